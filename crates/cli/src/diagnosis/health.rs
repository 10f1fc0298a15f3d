//! Collects the health that the operator publishes for each PVC, and puts it in plain words
//! (`docs/design/plugin.md#health`). This module has no rule of its own for what is healthy.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_api::health::{MissingNamespace, Problem, ProblemSeverity, PvcHealth, RepositoryHealth};
use holdfast_api::listing::Listing;
use holdfast_api::{Restore, Snapshot, SnapshotPolicy};
use holdfast_cache::keys::ObjectKey;
use holdfast_core::health::Kind;
use holdfast_core::reasons::Reason;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use serde::Serialize;

use super::index::Index;
use super::inventory::Inventory;
use super::{Related, Severity, stopped};
use crate::backups::{catalog, snapshots};
use crate::client::any_object::AnyObject;
use crate::client::object_name::ObjectName;

/// The time within which the operator normally publishes the effect of a change.
pub const PUBLISHING_DELAY: SignedDuration = SignedDuration::from_secs(3);

/// The backups of one PVC in one repository.
#[derive(Debug)]
pub struct Volume<'a> {
    pub health: PvcHealth,
    /// The policy that backs up the PVC, or did so and still has its backups.
    pub policy: Option<&'a SnapshotPolicy>,
    pub repository: Option<ObjectName>,
    /// False if the operator has not evaluated the PVC for the policy's current spec.
    pub is_evaluated: bool,
}

impl Volume<'_> {
    pub fn pvc(&self) -> ObjectName {
        ObjectName::new::<PersistentVolumeClaim>(Some(&self.health.namespace), &self.health.pvc)
    }

    pub fn related(&self) -> Related {
        Related {
            policy: self.policy.map(ObjectName::of),
            pvc: Some(self.pvc()),
            repository: self.repository.clone(),
        }
    }

    /// Whether the published health says that the PVC does not exist.
    pub fn is_absent(&self) -> bool {
        let mut problems = self.health.problems.iter();
        self.health.retired
            || problems.any(|problem| {
                problem.reason == Reason::PvcMissing || cause(problem) == Some(Reason::SourcePvcMissing)
            })
    }

    /// Whether the PVC lacks the Snapshot of a good backup, and a scan is about to create Snapshots.
    fn is_being_listed(&self, index: &Index<'_>, repository: Option<&AnyObject>) -> bool {
        let namespace = &self.health.namespace;
        let good = self.health.last_good_backup.as_ref();
        good.is_none_or(|good| {
            index
                .get(&ObjectName::new::<Snapshot>(Some(namespace), &good.snapshot))
                .is_none()
        }) && match repository {
            Some(repository) => catalog::listing(repository, namespace) == Listing::Pending,
            None => index.inventory.is_being_listed(),
        }
    }

    /// The most urgent problem, or else why the PVC gets no backups or has none.
    pub fn state(&self, index: &Index<'_>) -> State {
        let repository = self.repository.as_ref().and_then(|name| index.get(name));
        let urgent = self
            .health
            .problems
            .iter()
            .min_by_key(|problem| Severity::from(problem.severity));
        if !self.is_evaluated || index.inventory.operator.may_be_stopped() {
            State::new("Unknown", "Unknown", Tone::Warn)
        } else if let Some(problem) = urgent
            && (problem.severity == ProblemSeverity::Error || !self.is_being_listed(index, repository))
        {
            let tone = match problem.severity {
                ProblemSeverity::Error => Tone::Bad,
                ProblemSeverity::Warning => Tone::Warn,
            };
            State::new(&problem.reason, label(problem), tone)
        } else if self.health.retired {
            State::new("Retired", "Retired", Tone::Plain)
        } else if self.policy.is_some_and(|policy| policy.spec.suspend)
            || repository.is_some_and(AnyObject::is_suspended)
        {
            State::new("Suspended", "Suspended", Tone::Warn)
        } else if self.is_being_listed(index, repository) {
            State::new("BeingListed", "Being listed", Tone::Warn)
        } else if self.health.stopped_since.is_some() {
            State::new("Unscheduled", "Not scheduled", Tone::Plain)
        } else if self.health.last_good_backup.is_none() {
            State::new("Pending", "No backup yet", Tone::Warn)
        } else {
            State::new("Healthy", "Healthy", Tone::Good)
        }
    }
}

/// A PVC's health at a glance.
#[derive(Debug, Clone, Serialize)]
pub struct State {
    /// For scripts: the reason of a problem, or `Healthy`, `Pending`, `BeingListed`, `Suspended`, `Unscheduled`,
    /// `Retired` or `Unknown`.
    pub state: String,
    /// For people.
    pub label: String,
    pub tone: Tone,
}

impl State {
    pub fn new(state: &str, label: &str, tone: Tone) -> Self {
        Self {
            state: state.to_owned(),
            label: label.to_owned(),
            tone,
        }
    }
}

/// How a state is coloured. The most urgent is the least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Tone {
    Bad,
    Warn,
    Good,
    Plain,
}

impl From<ProblemSeverity> for Severity {
    fn from(severity: ProblemSeverity) -> Self {
        match severity {
            ProblemSeverity::Error => Self::Error,
            ProblemSeverity::Warning => Self::Warning,
        }
    }
}

/// The kind of the problem. `None` if a later version of the operator has reported it.
pub fn kind(problem: &Problem) -> Option<Kind> {
    Kind::ALL
        .iter()
        .copied()
        .find(|kind| problem.reason == kind.reason())
}

/// The underlying failure or wait, if the problem has one that this version knows.
pub fn cause(problem: &Problem) -> Option<Reason> {
    Reason::parse(problem.cause.as_ref()?)
}

fn label(problem: &Problem) -> &str {
    match kind(problem) {
        Some(Kind::Missing) => "Missing",
        Some(Kind::HalfRestored) => "Half restored",
        Some(Kind::Recreated) => "Re-created",
        Some(Kind::Shrunk) => "Shrunk",
        Some(Kind::Held) => "Deletion held",
        Some(Kind::Damaged) => "Damaged",
        Some(Kind::Blocked) if cause(problem) == Some(Reason::QuotaExceeded) => "Blocked by quota",
        Some(Kind::Blocked) => "Blocked",
        Some(Kind::Failing) => "Failing",
        Some(Kind::Late) => "Late",
        Some(Kind::NoBackup) => "No backup",
        Some(Kind::TestFailing) => "Test failing",
        Some(Kind::Stopped) if cause(problem) == Some(Reason::Suspended) => "Suspended",
        Some(Kind::Stopped) => "Stopped",
        None => &problem.reason,
    }
}

/// Every PVC of a policy, and every other PVC that has a problem, sorted by namespace and name.
pub fn volumes<'a>(index: &Index<'a>, now: Timestamp) -> Vec<Volume<'a>> {
    let inventory = index.inventory;
    let mut volumes: Vec<_> = inventory.iter().flat_map(of_policy).collect();
    for (repository, health) in of_repositories(inventory) {
        let selected = health
            .pvcs
            .iter()
            .filter(|entry| inventory.includes(&entry.namespace));
        volumes.extend(selected.map(|entry| without_policy(entry.clone(), Some(repository.object_name()))));
    }
    if inventory.has_all_pvcs {
        volumes.extend(unpublished(index, &volumes, now));
        add_stops(index, &mut volumes, now);
    }
    volumes.sort_by_cached_key(Volume::pvc);
    volumes
}

/// Adds the problem `BackupsStopped` of each PVC without a policy, which the operator publishes on the PVC.
fn add_stops<'a>(index: &Index<'a>, volumes: &mut Vec<Volume<'a>>, now: Timestamp) {
    let positions: BTreeMap<_, _> = volumes.iter().map(Volume::pvc).zip(0_usize..).collect();
    for pvc in index.inventory.pvcs_without_policy() {
        let name = ObjectName::of(pvc);
        let Some(record) = index.scheduled.get(&name) else {
            continue;
        };
        if let Some(&position) = positions.get(&name) {
            let health = &mut volumes[position].health;
            let problem = stopped::problem(pvc, record, health);
            health.problems.extend(problem);
            continue;
        }
        let backups = index.backups_of(&name).iter().copied();
        let mut health = snapshots::health(&ObjectKey::of(pvc), Some(pvc), backups, now);
        // The operator, which knows more than this evaluation, has published no other problem.
        health.problems.clear();
        health.repository.clone_from(&record.repository.name);
        if let Some(problem) = stopped::problem(pvc, record, &health) {
            health.problems.push(problem);
            volumes.push(Volume {
                health,
                policy: stopped::last_policy(index, &name)
                    .and_then(|policy| index.get(&policy)?.get::<SnapshotPolicy>()),
                repository: Some(ObjectName::repository(
                    &record.repository,
                    name.namespace.as_deref(),
                )),
                is_evaluated: true,
            });
        }
    }
}

/// The deleted namespaces that are selected, each with a ClusterRepository that has its backups.
pub fn missing_namespaces(inventory: &Inventory) -> impl Iterator<Item = (&AnyObject, &MissingNamespace)> {
    of_repositories(inventory)
        .flat_map(|(repository, health)| {
            health
                .missing_namespaces
                .iter()
                .map(move |missing| (repository, missing))
        })
        .filter(|(_, missing)| inventory.includes(&missing.name))
}

/// The repositories that have published their health.
pub fn of_repositories(inventory: &Inventory) -> impl Iterator<Item = (&AnyObject, &RepositoryHealth)> {
    let all = inventory.objects.iter().chain(&inventory.unused_repositories);
    all.filter_map(|object| Some((object, object.repository_status()?.pvc_health.as_ref()?)))
}

/// Whether the objects show a change that may be too recent for the published health.
pub fn may_lag(inventory: &Inventory, now: Timestamp) -> bool {
    let conditions = inventory.objects.iter().flat_map(AnyObject::conditions);
    let tests = inventory
        .iter::<Restore>()
        .filter_map(|test| Some(test.test_status().last_run?.end_time));
    let mut changes = conditions
        .map(|condition| condition.last_transition_time.0)
        .chain(tests)
        .chain(
            inventory
                .pvcs
                .iter()
                .filter_map(|pvc| Some(pvc.creation_timestamp()?.0)),
        );
    // A deletion leaves no time behind.
    let existing: BTreeSet<_> = inventory.pvcs.iter().map(ObjectName::of).collect();
    let is_unnoticed = |volume: &Volume<'_>| {
        inventory.has_all_pvcs && !existing.contains(&volume.pvc()) && !volume.is_absent()
    };
    changes.any(|at| now.duration_since(at).abs() < PUBLISHING_DELAY)
        || inventory
            .iter()
            .flat_map(of_policy)
            .any(|volume| !volume.is_evaluated || is_unnoticed(&volume))
}

fn of_policy(policy: &SnapshotPolicy) -> Vec<Volume<'_>> {
    let namespace = policy.metadata.namespace.as_deref();
    let volume = |health: PvcHealth, is_evaluated| {
        let reference = policy
            .spec
            .repository_refs()
            .find(|reference| reference.name == health.repository);
        Volume {
            repository: reference.map(|reference| ObjectName::repository(reference, namespace)),
            policy: Some(policy),
            health,
            is_evaluated,
        }
    };
    let published = policy.status.as_ref().and_then(|status| status.health.as_ref());
    let is_current = published.is_some_and(|health| health.observed_generation == policy.metadata.generation);
    let entries = published.map_or(&[][..], |health| &health.pvcs);
    let mut volumes: Vec<_> = entries
        .iter()
        .map(|entry| volume(entry.clone(), is_current))
        .collect();
    // A PVC without an entry must not disappear from the report.
    for pvc in policy.reported_pvcs() {
        for repository in policy.spec.repository_refs() {
            if !entries
                .iter()
                .any(|entry| entry.pvc == pvc && entry.repository == repository.name)
            {
                let blank = PvcHealth {
                    namespace: namespace.unwrap_or_default().to_owned(),
                    pvc: pvc.to_owned(),
                    repository: repository.name.clone(),
                    ..PvcHealth::default()
                };
                volumes.push(volume(blank, false));
            }
        }
    }
    volumes
}

fn without_policy(health: PvcHealth, repository: Option<ObjectName>) -> Volume<'static> {
    Volume {
        health,
        policy: None,
        repository,
        is_evaluated: true,
    }
}

/// Runs the operator's evaluation for the PVCs whose problems would be in a status that is cut short, or that the user
/// may not read. A tenant usually may not read a ClusterRepository.
fn unpublished(index: &Index<'_>, published: &[Volume<'_>], now: Timestamp) -> Vec<Volume<'static>> {
    let known: BTreeSet<_> = published.iter().map(Volume::pvc).collect();
    let mut histories = BTreeMap::<_, Vec<_>>::new();
    for object in &index.inventory.objects {
        let Some(snapshot) = object.get::<Snapshot>() else {
            continue;
        };
        let related = index.related(object);
        if let Some(pvc) = related.pvc.clone().filter(|pvc| !known.contains(pvc)) {
            histories.entry(pvc).or_default().push((snapshot, related));
        }
    }
    let existing: BTreeMap<_, _> = index
        .inventory
        .pvcs
        .iter()
        .map(|pvc| (ObjectName::of(pvc), pvc))
        .collect();
    let evaluated = histories.into_iter().filter_map(|(pvc, history)| {
        let (_, related) = history
            .iter()
            .find(|(_, related)| !lists_every_problem(index, related))?;
        let backups = history.iter().map(|(snapshot, _)| *snapshot);
        let key = ObjectKey {
            namespace: pvc.namespace.clone()?,
            name: pvc.name.clone(),
        };
        let mut health = snapshots::health(&key, existing.get(&pvc).copied(), backups, now);
        // This evaluation cannot tell a running Restore from a failed one. A Restore that exists reports for itself.
        let exists = |name: &String| {
            index
                .get(&ObjectName::new::<Restore>(Some(&key.namespace), name))
                .is_some()
        };
        health
            .problems
            .retain(|problem| !problem.restore.as_ref().is_some_and(exists));
        (!health.problems.is_empty()).then(|| without_policy(health, related.repository.clone()))
    });
    evaluated.collect()
}

/// Whether the status of a backup's policy, or else of its repository, is readable and omits nothing.
fn lists_every_problem(index: &Index<'_>, related: &Related) -> bool {
    let get = |name: &Option<ObjectName>| index.get(name.as_ref()?);
    let omitted = || match get(&related.policy) {
        Some(policy) => Some(
            policy
                .get::<SnapshotPolicy>()?
                .status
                .as_ref()?
                .health
                .as_ref()?
                .omitted_pvcs,
        ),
        None => Some(
            get(&related.repository)?
                .repository_status()?
                .pvc_health
                .as_ref()?
                .omitted_pvcs,
        ),
    };
    omitted().is_some_and(|count| count.unwrap_or(0) == 0)
}
