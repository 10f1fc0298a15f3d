//! Reports the status conditions that show a problem, unless the health of a PVC accounts for them.
//!
//! The tables of condition types and reasons say which conditions are problems. An unknown reason is an error.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use holdfast_api::repository::Mode;
use holdfast_api::restore::RestorePhase;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{Maintenance, Restore, Snapshot, SnapshotPolicy, conditions as c};
use holdfast_cache::health::PvcState;
use holdfast_cache::keys::RepositoryKey;
use holdfast_core::health::MAX_WAIT;
use holdfast_core::reasons::{self, Reason, Remedy};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::Resource as _;

use super::{GRACE, pvcs};
use crate::backups::deletions::{Deletion, State};
use crate::client::any_object::AnyObject;
use crate::client::object_name::ObjectName;
use crate::diagnosis::Severity::{self, Error, Warning};
use crate::diagnosis::health::Volume;
use crate::diagnosis::index::Index;
use crate::diagnosis::{Finding, FindingReason, Message, Related, remedies};

/// How long a failed Restore is an error if it changed no existing PVC.
const HARMLESS_FAILURE: SignedDuration = SignedDuration::from_hours(24);
/// How long a run may wait for a free slot before that is a warning. Waiting is never an error, but a late PVC is.
const LONG_QUEUE: SignedDuration = SignedDuration::from_mins(10);

/// The conditions that report the result of one backup or restore.
const RUN_CONDITIONS: [&c::Type; 4] = [
    c::READY,
    c::STALLED,
    c::HOOKS_SUCCEEDED,
    c::SECURITY_CONTEXT_COMPATIBLE,
];

/// Ends the message about a held deletion.
pub const DATA_IS_KEPT: &str = "No data is deleted without approval.";

/// The findings for the conditions of all objects, with their remedies.
pub fn findings(index: &Index<'_>, volumes: &[Volume<'_>], now: Timestamp) -> Vec<Finding> {
    let relevance = Relevance::new(index, volumes);
    let mut newest_first: Vec<_> = index.inventory.objects.iter().collect();
    newest_first.sort_by_cached_key(|object| Reverse(object.started()));

    let mut groups = BTreeMap::<_, Finding>::new();
    for object in newest_first {
        let related = index.related(object);
        for mut finding in of_object(&relevance, object, &related, now) {
            finding.related = related.clone();
            groups
                .entry(GroupKey::of(&finding))
                .and_modify(|first| first.similar += 1)
                .or_insert_with(|| remedies::add(index, finding, object));
        }
    }
    groups.into_values().collect()
}

/// What the findings have in common that are reported as one.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct GroupKey {
    namespace: Option<String>,
    /// `None` for a Snapshot, because the newest one represents all those of its PVC.
    object: Option<ObjectName>,
    related: Related,
    reason: FindingReason,
    severity: Severity,
}

impl GroupKey {
    fn of(finding: &Finding) -> Self {
        let object = &finding.object;
        Self {
            namespace: object.namespace.clone(),
            object: (!object.is::<Snapshot>()).then(|| object.clone()),
            related: finding.related.clone(),
            reason: finding.reason.clone(),
            severity: finding.severity,
        }
    }
}

fn of_object(
    relevance: &Relevance<'_>,
    object: &AnyObject,
    related: &Related,
    now: Timestamp,
) -> Vec<Finding> {
    let name = object.object_name();
    let run_matters = relevance.run_matters(object, related);

    let undecodable = object
        .decoding_error()
        .map(|error| Finding::new(Error, &name, Reason::UndecodableObject, error));
    let mut findings: Vec<_> = undecodable.into_iter().collect();

    if run_matters {
        findings.extend(retried_restore(object, now));
    }

    for condition in object.conditions() {
        let Some(&kind) = c::TYPES.iter().find(|kind| condition.type_ == **kind) else {
            continue;
        };
        let Some(severity) = severity(object, kind, condition, now) else {
            continue;
        };
        if (!run_matters && RUN_CONDITIONS.contains(&kind)) || relevance.is_redundant(object, condition) {
            continue;
        }

        let names_problem = kind.problem == Some(true) && kind != c::STALLED;
        let reason = if names_problem {
            kind.into()
        } else {
            FindingReason::parse(&condition.reason)
        };
        let mut finding = Finding::new(severity, &name, reason, "");
        finding.message = message(object, condition);
        finding.cause = Reason::parse(&condition.reason);
        findings.push(finding);
    }

    // Of several conditions with one reason, the most severe is reported.
    findings.sort_by_key(|finding| finding.severity);
    let mut seen = BTreeSet::new();
    findings
        .retain(|finding| seen.insert(finding.cause.map_or(finding.reason.clone(), FindingReason::Known)));

    if !object.ignored.is_empty() {
        let paths: Vec<_> = object.ignored.iter().map(|field| field.path()).collect();
        let advice = object.ignored.iter().map(|field| format!("{}.", field.message()));
        let text = format!("Holdfast ignores {}.", paths.join(" and "));
        findings.push(Finding::new(Warning, &name, Reason::InvalidSpec, &text).explain(advice));
    }

    findings
}

/// The last failure of a Restore that is being retried. Its conditions show no failure while the next attempt runs.
fn retried_restore(object: &AnyObject, now: Timestamp) -> Option<Finding> {
    let restore = object.get::<Restore>()?;
    let failure = object.failure()?;
    if object.has_failed() {
        return None;
    }

    let severity = if is_minor_restore(restore, now) {
        Warning
    } else {
        Error
    };
    let reason = FindingReason::parse(&failure.class);
    Some(Finding::new(
        severity,
        &object.object_name(),
        reason,
        &failure.message,
    ))
}

/// The message of a finding about the object's condition. The conditions of some remedies have a kubectl command that acts
/// without a confirmation. A finding does not quote those, because it lists its own commands, with the safe one first.
pub fn message(object: &AnyObject, condition: &Condition) -> Message {
    let protection = object
        .repository_status()
        .and_then(|status| status.deletion_protection.as_ref());
    match Reason::parse(&condition.reason).map(Reason::remedy) {
        Some(Remedy::DecideDeletions) if condition.type_ == c::EXPIRY_HELD => {
            let held = protection
                .and_then(|protection| protection.bin.as_ref())
                .map_or(0, |bin| bin.held);
            Message::new(
                format!("Backups in the recycle bin that cannot expire without approval: {held}."),
                &["Any others expire on their dates, unless you undelete them."],
            )
        }
        Some(Remedy::DecideDeletions) => {
            let summary = protection.and_then(|protection| protection.hold_summary.as_deref());
            Message::new(summary.unwrap_or("A mass deletion is held."), &[DATA_IS_KEPT])
        }
        Some(Remedy::DecideReplication) => Message::new(
            "Replication is stopped, because the source lost backups that the destination still has.",
            &[DATA_IS_KEPT],
        ),
        Some(Remedy::DecideJournal) => Message::new(
            "Adoption of existing backups is paused, because the record of retained backups is incomplete.",
            &[
                "The repository's condition JournalIncomplete has the cause. Adoption resumes when a scan finds an object for every backup.",
            ],
        ),
        Some(Remedy::DecidePrivileges) => Message::new(
            "The Job would run as root or with other elevated privileges (spec.mover.privilegedMode or a security context), which the namespace does not allow.",
            &[],
        ),
        Some(Remedy::RetainVolume) => Message::new(
            "Deleting the repository's PVC or its namespace would destroy all backups.",
            &[],
        ),
        Some(_) | None => Message::new(&condition.message, &[]),
    }
}

/// Decides which conditions add something to the published health.
struct Relevance<'a> {
    index: &'a Index<'a>,
    /// The volumes of each policy.
    policies: BTreeMap<ObjectName, Vec<&'a Volume<'a>>>,
    /// The runs whose details are in the finding of their PVC.
    evidence: BTreeSet<ObjectName>,
    /// When each PVC was last restored.
    restored: BTreeMap<ObjectName, Timestamp>,
}

impl<'a> Relevance<'a> {
    fn new(index: &'a Index<'a>, volumes: &'a [Volume<'a>]) -> Self {
        let mut policies = BTreeMap::<_, Vec<_>>::new();
        let mut evidence = BTreeSet::new();
        for volume in volumes {
            if let Some(policy) = volume.policy {
                policies.entry(ObjectName::of(policy)).or_default().push(volume);
            }
            evidence.extend(
                volume
                    .health
                    .problems
                    .iter()
                    .filter_map(|problem| pvcs::evidence(volume, problem)),
            );
        }

        Self {
            index,
            policies,
            evidence,
            restored: last_restore_times(index),
        }
    }

    fn volumes_of(&self, policy: Option<&ObjectName>) -> impl Iterator<Item = &Volume<'a>> {
        policy
            .and_then(|name| self.policies.get(name))
            .into_iter()
            .flatten()
            .copied()
    }

    /// Whether the object's [`RUN_CONDITIONS`] are still of interest.
    fn run_matters(&self, object: &AnyObject, related: &Related) -> bool {
        if object.meta().deletion_timestamp.is_some() || self.evidence.contains(&object.object_name()) {
            return false;
        }

        if object.restore_phase() == Some(RestorePhase::Failed) {
            let restored = related.pvc.as_ref().and_then(|pvc| self.restored.get(pvc));
            return restored.is_none_or(|at| object.started().is_some_and(|started| *at <= started));
        }

        let Some(phase) = object.snapshot_phase() else {
            return true;
        };
        // Only the operator decides whether a failed backup still counts.
        if object.has_failed() || object.failure().is_some() {
            return false;
        }

        let mut volumes = self.volumes_of(related.policy.as_ref());
        match phase {
            // A flaw, such as skipped files, matters in the backup that a restore would use.
            SnapshotPhase::Succeeded => volumes
                .filter_map(|volume| volume.health.best_backup())
                .any(|good| object.meta().name.as_ref() == Some(&good.snapshot)),
            SnapshotPhase::Pending => related
                .pvc
                .as_ref()
                .is_none_or(|pvc| volumes.any(|volume| volume.health.pvc == pvc.name)),
            SnapshotPhase::Running
            | SnapshotPhase::Failed
            | SnapshotPhase::Deleting
            | SnapshotPhase::Discovered
            | SnapshotPhase::Unchanged
            | SnapshotPhase::Unknown => true,
        }
    }

    /// Whether the selected namespace has a deletion in the repository, with `state` if that is given. Always true for a
    /// Repository, and if all namespaces are selected.
    fn concerns_selection(&self, repository: &AnyObject, state: Option<State>) -> bool {
        let inventory = self.index.inventory;
        if repository.kind.namespaced || inventory.namespace.is_none() {
            return true;
        }

        let terminating = inventory
            .iter::<Snapshot>()
            .filter(|snapshot| snapshot.metadata.deletion_timestamp.is_some());
        let mut deletions = terminating
            .map(Deletion::of_snapshot)
            .chain(inventory.iter().map(Deletion::of_entry));

        let key = RepositoryKey::ClusterRepository {
            name: repository.object_name().name,
        };
        deletions.any(|deletion| {
            deletion.repository.as_ref() == Some(&key) && state.is_none_or(|state| state == deletion.state)
        })
    }

    /// Whether the condition repeats other findings, or reports something that the object does not need.
    fn is_redundant(&self, object: &AnyObject, condition: &Condition) -> bool {
        if condition.type_ == c::DAMAGE_FOUND {
            remedies::unverified_policies(self.index.inventory, object).is_empty()
        } else if condition.type_ == c::MASS_DELETION_HELD {
            !self.concerns_selection(object, Some(State::Held))
        } else if condition.type_ == c::EXPIRY_HELD {
            !self.concerns_selection(object, Some(State::ExpiryHeld))
        } else if condition.type_ == c::HISTORY_AT_RISK {
            let is_held = c::is_true(object.conditions(), c::EXPIRY_HELD)
                && self.concerns_selection(object, Some(State::ExpiryHeld));
            is_held || !self.concerns_selection(object, None)
        } else if condition.type_ == c::MAINTENANCE_CONFIGURED {
            object
                .repository_spec()
                .is_some_and(|spec| spec.mode == Mode::ReadOnly)
        } else if condition.reason == Reason::SourcePvcMissing || condition.reason == Reason::PvcTerminating {
            object.kind.is::<Snapshot>()
                || self
                    .volumes_of(Some(&object.object_name()))
                    .any(Volume::is_absent)
        } else {
            false
        }
    }
}

/// When each PVC was last restored.
fn last_restore_times(index: &Index<'_>) -> BTreeMap<ObjectName, Timestamp> {
    // A PVC records the restore of a whole backup. A restore of some paths leaves only its Restore.
    let pvcs = index.inventory.pvcs.iter();
    let whole = pvcs.filter_map(|pvc| {
        Some((
            ObjectName::of(pvc),
            PvcState::of(pvc).volume.provenance.restored?.at,
        ))
    });

    let completed = index.inventory.objects.iter().filter_map(|object| {
        if object.restore_phase()? != RestorePhase::Completed || object.get::<Restore>()?.spec.dry_run {
            return None;
        }
        index.related(object).pvc.zip(object.started())
    });

    // The map keeps the last entry of each PVC.
    let oldest_first: BTreeSet<_> = whole.chain(completed).collect();
    oldest_first.into_iter().collect()
}

/// `None` if the condition reports no problem.
fn severity(object: &AnyObject, kind: &c::Type, condition: &Condition, now: Timestamp) -> Option<Severity> {
    if c::is_suspended(condition) {
        // An object that is paused along with another one has nothing to resume.
        return object.is_suspended().then_some(Warning);
    }

    let problem_status = if kind.problem? { "True" } else { "False" };
    if condition.status != problem_status {
        return None;
    }

    let reason = Reason::parse(&condition.reason);
    let has_failed = kind == c::READY && object.has_failed();
    let waited = now.duration_since(condition.last_transition_time.0);
    // A Maintenance has this reason only after a week without a run.
    let is_postponed = reason == Some(Reason::WaitingForBackup) && object.object_name().is::<Maintenance>();
    if kind == c::READY && (is_postponed || reason == Some(Reason::ConcurrencyLimitReached)) {
        return (waited > LONG_QUEUE).then_some(Warning);
    }

    // A selector also matches nothing once its last PVC was retired.
    let is_minor = (reason == Some(Reason::SourcePvcMissing) && object.get().is_some_and(has_backed_up))
        || object.get().is_some_and(|restore| is_minor_restore(restore, now));

    match kind.severity.or(reason.map(Reason::severity)) {
        Some(reasons::Severity::Normal) => None,
        Some(reasons::Severity::Transient) if !has_failed && waited <= MAX_WAIT => {
            (waited > GRACE).then_some(Warning)
        }
        Some(reasons::Severity::Warning) if !has_failed => Some(Warning),
        Some(_) | None => Some(if is_minor { Warning } else { Error }),
    }
}

fn has_backed_up(policy: &SnapshotPolicy) -> bool {
    policy
        .status
        .iter()
        .any(|status| status.last_successful_snapshot.is_some())
}

/// Whether the problems of a Restore are only warnings, because no data is at risk.
fn is_minor_restore(restore: &Restore, now: Timestamp) -> bool {
    let target = &restore.spec.target;
    // The command that creates a dry run or a browse session shows its failure.
    if restore.spec.dry_run || target.browse.is_some() {
        return true;
    }

    let Some(status) = &restore.status else {
        return false;
    };

    // A user often repeats a failed restore with another target PVC. No later success then supersedes the failure, so
    // it would remain an error for ever.
    let changed_no_data = target.pvc.is_some() || (target.pvc_ref.is_some() && status.target_unchanged);
    let is_old = c::get(&status.conditions, c::STALLED)
        .is_some_and(|stalled| now.duration_since(stalled.last_transition_time.0) > HARMLESS_FAILURE);
    changed_no_data && status.phase == Some(RestorePhase::Failed) && is_old
}
