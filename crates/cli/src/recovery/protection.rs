//! Plans the policies, schedules and restore tests that a recovery creates from the settings that backups record
//! (`docs/design/recovery.md#recorded-protection`). Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::Result;
use holdfast_api::hooks::Hooks;
use holdfast_api::mover::MoverSpec;
use holdfast_api::policy::{CopyMethod, PolicyIdentity, Retention};
use holdfast_api::protection::{RecordedProtection, RecordedSchedule};
use holdfast_api::schedule::ScheduleTimes;
use holdfast_api::shared::{DeletionPolicy, RepositoryRef};
use holdfast_api::verification::Verification;
use holdfast_api::{Snapshot, SnapshotPolicy, SnapshotPolicySpec, SnapshotSchedule, manifest, names};
use holdfast_cache::retention::{Facts, Input};
use holdfast_cache::views::SnapshotView;
use holdfast_core::schedule::zone_name;
use holdfast_core::units;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use super::choice::Choice;
use super::namespace::NamespaceObjects;
use super::review;
use crate::backups::snapshots::{cluster, has_own_hostname, owner};
use crate::backups::{retention, snapshots};
use crate::client::text::printable;
use crate::client::{clock, objects};
use crate::protection::restore_test::manifests::{self, PlannedTest};
use crate::protection::restore_test::pod;
use crate::protection::restore_test::subject::Subject;
use crate::protection::{new_policy, schedule};

/// A recorded setting that a forged backup could abuse, and that therefore needs its own confirmation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Setting {
    /// Commands that run in the application's pods.
    #[value(skip)]
    Hooks,
    /// Restore tests, which run a command on a copy of the data.
    #[value(skip)]
    Tests,
    /// Retention that would prune an existing backup.
    Pruning,
    /// Backups as root, which `--allow-root` confirms.
    #[value(skip)]
    Root,
}

/// The texts with which a command asks the user to confirm a [`Setting`].
pub struct Confirmation {
    pub heading: &'static str,
    pub warning: String,
    pub question: &'static str,
}

impl Setting {
    /// The heading, the warning and the question for a setting whose retention would delete `pruned` backups. `None` for
    /// root, which is a question about the namespace.
    pub fn question(self, pruned: usize) -> Option<Confirmation> {
        let forgery = review::FORGERY_WARNING.to_owned();
        match self {
            Self::Hooks => Some(Confirmation {
                heading: "Hooks",
                warning: forgery,
                question: "Run these hooks in your pods?",
            }),
            Self::Tests => Some(Confirmation {
                heading: "Restore test",
                warning: forgery,
                question: "Run this test on copies of the PVCs?",
            }),
            Self::Pruning => {
                let warning = format!(
                    "These rules would delete {}. Anyone who has the repository's keys can forge them.",
                    units::count(pruned, "existing backup")
                );
                Some(Confirmation {
                    heading: "Retention",
                    warning,
                    question: "Apply these rules? Otherwise, every backup is kept.",
                })
            }
            Self::Root => None,
        }
    }
}

/// Explains why a policy has the copy method `Direct` instead of the recorded one.
pub const LIVE_VOLUME: &str = "Backups read the live volume, because the storage does not support the recorded copy \
    method. A database needs a VolumeSnapshotClass or a dump. To override this, set spec.copyMethod.";

/// A recorded policy of which something is missing.
#[derive(Debug)]
pub struct LostPolicy<'a> {
    pub record: RecordedProtection,
    /// The chosen backup of each of the policy's PVCs that the recovery restores or has restored.
    pub backups: BTreeMap<&'a str, &'a Snapshot>,
    /// The policy that an earlier recovery or a deployment tool has created.
    pub existing: Option<&'a SnapshotPolicy>,
    /// The schedules to create.
    pub schedules: Vec<SnapshotSchedule>,
    /// The missing settings that need their own confirmation.
    pub needs: BTreeSet<Setting>,
    /// The number of existing backups that the recorded retention does not keep.
    pub pruned: usize,
}

/// The settings that were recorded nearest in time to the chosen backup, by the same policy and cluster.
pub fn record_of(choice: &Choice<'_>, all: &[Snapshot]) -> Option<RecordedProtection> {
    let mut same: Vec<_> = all.iter().collect();
    same.retain(|s| snapshots::pvc(s) == Some(choice.pvc) && owner(s) == owner(choice.snapshot));
    same.sort_by_key(|s| {
        let distance = started(s).duration_since(choice.started()).abs();
        (cluster(s) != cluster(choice.snapshot), distance)
    });

    let mut texts = same
        .iter()
        .filter_map(|s| snapshots::discovered(s)?.protection.as_deref());
    RecordedProtection::decode(texts.next()?)
}

fn started(snapshot: &Snapshot) -> jiff::Timestamp {
    snapshots::started(snapshot).unwrap_or_default()
}

/// The lost policies of the `restored` PVCs, sorted by name. A policy that a user has created is never changed.
pub fn find<'a>(restored: &[&Choice<'a>], objects: &'a NamespaceObjects) -> Vec<LostPolicy<'a>> {
    let mut newest_first = restored.to_vec();
    newest_first.sort_by_key(|choice| std::cmp::Reverse(choice.started()));

    let mut by_name = BTreeMap::<String, (RecordedProtection, BTreeMap<_, _>)>::new();
    for choice in newest_first {
        let Some(record) = record_of(choice, &objects.snapshots) else {
            continue;
        };
        if objects
            .policies_of(choice.pvc)
            .all(|policy| policy.name_any() == record.policy)
        {
            let entry = by_name.entry(record.policy.clone());
            let (_, backups) = entry.or_insert_with(|| (record, BTreeMap::new()));
            backups.insert(choice.pvc, choice.snapshot);
        }
    }

    let lost = by_name.into_values();
    lost.filter_map(|(record, backups)| LostPolicy::new(record, backups, objects))
        .collect()
}

/// The number of `backups` that the rules do not keep.
pub fn count_pruned<'a>(
    rules: Option<&Retention>,
    backups: impl Iterator<Item = &'a Snapshot>,
    pvcs: &[PersistentVolumeClaim],
) -> usize {
    let usable = backups.filter(|&backup| snapshots::is_available(backup) && has_own_hostname(backup));
    let views: Vec<_> = usable
        .map(|backup| Arc::new(SnapshotView::from(backup)))
        .collect();
    let facts = Facts {
        rules,
        sizes: views
            .iter()
            .filter_map(|view| view.discovered()?.sizes.as_deref())
            .collect(),
        snapshots: views.clone(),
        ..Facts::default()
    };
    let pvc = |name: &str| crate::backups::retention::pvc_state(pvcs, &views.first()?.key().namespace, name);
    Input::new(facts, pvc, clock::now()).retain().prune.len()
}

/// The number of `all` backups of a namespace that the recorded policy of the `backups` would prune.
pub fn pruned_by<'a>(
    record: &RecordedProtection,
    backups: &BTreeMap<&str, &Snapshot>,
    all: impl Iterator<Item = &'a Snapshot>,
    pvcs: &[PersistentVolumeClaim],
) -> usize {
    // All PVCs of the policy count, because a repeated command or a selector can add the others.
    let owners: BTreeSet<_> = backups.values().map(|backup| owner(backup)).collect();
    let history = all.filter(|s| owners.contains(&owner(s)));

    match record.deletion_policy {
        Some(DeletionPolicy::Retain | DeletionPolicy::Orphan) => 0,
        Some(DeletionPolicy::Delete | DeletionPolicy::Unknown) | None => {
            count_pruned(record.retention.as_ref(), history, pvcs)
        }
    }
}

impl<'a> LostPolicy<'a> {
    /// Returns `None` if nothing is missing.
    fn new(
        mut record: RecordedProtection,
        backups: BTreeMap<&'a str, &'a Snapshot>,
        objects: &'a NamespaceObjects,
    ) -> Option<Self> {
        let existing = objects
            .policies
            .iter()
            .find(|policy| policy.name_any() == record.policy);
        let is_unmanaged = record.managed_by.is_none();
        if is_unmanaged && existing.is_some_and(|policy| !policy.annotations().contains_key(names::RECOVERED))
        {
            return None;
        }

        if let Some(test) = &mut record.test {
            review::restrict(test, backups.keys().copied());
        }
        let pruned = pruned_by(&record, &backups, objects.snapshots.iter(), &objects.pvcs);

        let lost = Self {
            schedules: missing_schedules(&record, existing, objects),
            needs: missing_settings(&record, existing, objects, pruned),
            record,
            backups,
            existing,
            pruned,
        };

        let lacks_pvc = lost.backups.keys().any(|pvc| !objects.is_protected(pvc));
        (lacks_pvc || !lost.needs.is_empty() || !lost.schedules.is_empty()).then_some(lost)
    }

    /// Whether the recovery would write anything. A deployment tool may be responsible for all objects.
    pub fn has_work(&self) -> bool {
        self.record.managed_by.is_none() || !self.needs.is_empty() || !self.schedules.is_empty()
    }

    /// The repository of the backups, as a policy of their namespace names it.
    pub fn repository(&self) -> Option<RepositoryRef> {
        let status = self.backups.values().next()?.status.as_ref()?;
        let mut reference = status.resolved.as_ref()?.repository.clone()?;
        reference.namespace = None;
        Some(reference)
    }

    /// The policy for the restored `pvcs`, which are among `all` PVCs of the namespace. It has only those of
    /// [`Self::needs`] that are `confirmed`. An existing policy only gains what it lacks.
    pub fn policy(
        &self,
        namespace: &str,
        pvcs: &[&PersistentVolumeClaim],
        all: &[PersistentVolumeClaim],
        confirmed: &BTreeSet<Setting>,
    ) -> SnapshotPolicy {
        let record = &self.record;
        let mut policy = self
            .existing
            .cloned()
            .unwrap_or_else(|| self.new_policy(namespace));

        let mut added = pvcs.to_vec();
        added.retain(|pvc| {
            !policy.reported_pvcs().contains(&pvc.name_any().as_str())
                && policy.spec.selector_of(pvc.labels()).is_none()
        });

        let spec = &mut policy.spec;
        let has_default_paths = self.backups.keys().all(|pvc| self.path_override(pvc).is_none());
        let selector = if has_default_paths {
            record.selector.clone()
        } else {
            None
        };
        for mut source in new_policy::sources(selector, &added, all) {
            source.source_path_override = source.pvc.as_ref().and_then(|pvc| self.path_override(&pvc.name));
            spec.sources.push(source);
        }

        for setting in self.needs.intersection(confirmed) {
            match setting {
                Setting::Hooks => spec.hooks.clone_from(&record.hooks),
                Setting::Pruning => spec.retention.clone_from(&record.retention),
                Setting::Root => {
                    let user = record.user.clone().unwrap_or_default();
                    let settings = user.own.over(&spec.mover.take().unwrap_or_default().own);
                    spec.mover = Some(MoverSpec {
                        own: settings,
                        ..user
                    });
                }
                Setting::Tests => {}
            }
        }

        // An existing policy without the annotation has been accepted as it is.
        if self.existing.is_none()
            && policy.spec.hooks.is_none()
            && let Some(hooks) = record.intended_hooks()
        {
            note_missing_hooks(&mut policy, &hooks);
        }
        policy
    }

    /// The policy without sources, and without the settings that need their own confirmation.
    fn new_policy(&self, namespace: &str) -> SnapshotPolicy {
        let record = &self.record;
        let mut spec = SnapshotPolicySpec {
            repository: self.repository(),
            copy_method: record.copy_method,
            default_deletion_policy: record.deletion_policy.unwrap_or_default(),
            adoption: record.adoption,
            files: record.files.clone(),
            ..new_policy::fixed_settings()
        };

        if record.unverified {
            spec.verification = Some(Verification::default());
        }
        if self.pruned == 0 {
            spec.retention.clone_from(&record.retention);
        }
        if !record.needs_root() {
            spec.mover.clone_from(&record.user);
        }

        // The inherited user could be root.
        if let Some(mover) = &mut spec.mover
            && mover.inherit_security_context_from.is_some()
        {
            mover.privileged_mode = Some(false);
        }

        // The same username and paths continue the history of the backups.
        let username = self.backups.values().next().map(|backup| owner(backup).username);
        if username != Some(&record.policy) {
            spec.identity = Some(PolicyIdentity {
                username: username.map(str::to_owned),
                hostname: None,
            });
        }

        let mut metadata = objects::metadata(namespace, &record.policy);
        metadata.annotations = Some([(names::RECOVERED.to_owned(), "true".to_owned())].into());
        SnapshotPolicy {
            metadata,
            spec,
            status: None,
        }
    }

    /// The source path of the PVC's backup, unless it is the default one.
    fn path_override(&self, pvc: &str) -> Option<String> {
        let path = snapshots::path(self.backups.get(pvc)?)?;
        (path != format!("/pvc/{pvc}")).then(|| path.to_owned())
    }

    /// The restore tests for the restored `pvcs`.
    pub fn tests(
        &self,
        policy: &SnapshotPolicy,
        pvcs: &[&PersistentVolumeClaim],
        pod_labels: &BTreeMap<String, String>,
    ) -> Result<Vec<PlannedTest>> {
        let Some(test) = &self.record.test else {
            return Ok(Vec::new());
        };
        let protected = |claim: &str| pvcs.iter().copied().find(|pvc| pvc.name_any() == claim);
        let subjects = test
            .pods
            .iter()
            .filter_map(|pod| Subject::new(pod.clone(), None, protected));

        let command = pod::shell_command(&test.script);
        let tests = subjects.enumerate().map(|(index, subject)| {
            let name = manifests::name(&self.record.policy, index);
            let pod = pod::build(&subject, &name, &command, None);
            PlannedTest::new(policy, &name, &pod, pod_labels, None)
        });
        tests.collect()
    }

    /// Whether the test can be created from its recorded pods, without the application.
    pub fn can_create_test(&self, allows_root: bool) -> bool {
        self.record.test.as_ref().is_some_and(|test| {
            !test.pods.is_empty() && (allows_root || !test.pods.iter().any(pod::may_run_as_root))
        })
    }

    /// Everything that `setting` applies, as indented lines.
    pub fn describe_setting(&self, setting: Setting) -> Result<String> {
        let record = &self.record;
        match setting {
            Setting::Hooks => review::content(&record.hooks),
            Setting::Tests => review::content(&record.test.clone().map(review::without_own_settings)),
            Setting::Root => review::content(&record.user),
            Setting::Pruning => Ok(format!("  {}\n", describe_retention(record))),
        }
    }
}

/// Gives a new policy an error until a user adds these recorded hooks or accepts their lack.
pub fn note_missing_hooks(policy: &mut SnapshotPolicy, hooks: &Hooks) {
    let text = serde_json::json!(hooks).to_string();
    policy
        .annotations_mut()
        .insert(names::HOOKS_MISSING.to_owned(), text);
}

/// The recorded settings that are missing and need their own confirmation. `pruned` is as in [`LostPolicy`].
fn missing_settings(
    record: &RecordedProtection,
    existing: Option<&SnapshotPolicy>,
    objects: &NamespaceObjects,
    pruned: usize,
) -> BTreeSet<Setting> {
    let mut missing = BTreeSet::new();

    let has_test = objects.restores.iter().any(|restore| {
        let source = restore.spec.source.from_policy.as_ref();
        restore.is_test() && source.is_some_and(|source| source.name == record.policy)
    });
    if record.test.is_some() && !has_test {
        missing.insert(Setting::Tests);
    }

    // The other settings are part of the policy, which a deployment tool may manage.
    if record.managed_by.is_some() {
        return missing;
    }

    let spec = existing.map(|policy| policy.spec.clone()).unwrap_or_default();
    let has_root = spec.mover.as_ref().is_some_and(MoverSpec::needs_consent);
    if record.hooks.is_some() && spec.hooks.is_none() {
        missing.insert(Setting::Hooks);
    }
    if pruned > 0 && spec.retention.is_none() {
        missing.insert(Setting::Pruning);
    }
    if record.needs_root() && !has_root {
        missing.insert(Setting::Root);
    }
    missing
}

/// The recorded schedules that no deployment tool manages, unless the policy already has a schedule.
fn missing_schedules(
    record: &RecordedProtection,
    existing: Option<&SnapshotPolicy>,
    objects: &NamespaceObjects,
) -> Vec<SnapshotSchedule> {
    if let Some(policy) = existing
        && objects
            .schedules
            .iter()
            .any(|schedule| schedule::schedules(schedule, policy))
    {
        return Vec::new();
    }

    let unmanaged = record
        .schedules
        .iter()
        .filter(|schedule| schedule.managed_by.is_none());
    unmanaged
        .zip(schedule_names(&record.policy))
        .map(|(recorded, name)| new_schedule(&objects.namespace, &record.policy, name, recorded))
        .filter(|new| !schedule_exists(new, objects))
        .collect()
}

fn schedule_exists(new: &SnapshotSchedule, objects: &NamespaceObjects) -> bool {
    objects.schedules.iter().any(|schedule| {
        schedule.metadata.name == new.metadata.name && schedule.spec.policy_ref == new.spec.policy_ref
    })
}

/// The endless sequence `POLICY`, `POLICY-2`, `POLICY-3`.
pub fn schedule_names(policy: &str) -> impl Iterator<Item = String> {
    std::iter::once(policy.to_owned()).chain((2..).map(move |number| format!("{policy}-{number}")))
}

/// The schedule `name`, which runs the policy at the recorded times, or nightly if the CRD refuses those.
pub fn new_schedule(
    namespace: &str,
    policy: &str,
    name: String,
    recorded: &RecordedSchedule,
) -> SnapshotSchedule {
    let mut new = schedule::nightly(namespace, policy);
    new.metadata.name = Some(name);
    new.spec.schedule.suspend = recorded.suspend;
    if let Some(times) = valid_times(recorded) {
        new.spec.schedule = times;
    }
    new
}

/// An earlier version may have recorded times that could never run.
fn valid_times(recorded: &RecordedSchedule) -> Option<ScheduleTimes> {
    let RecordedSchedule {
        cron,
        timezone,
        jitter,
        suspend,
        managed_by: _, // Read by the callers.
    } = recorded.clone();

    let mut new = schedule::nightly("any", "any");
    let times = &mut new.spec.schedule;
    times.cron = cron;
    times.timezone = timezone.map(|name| zone_name(&name).unwrap_or(name));
    times.jitter = jitter;
    times.suspend = suspend;
    let violations = manifest::violations(&serde_json::json!(new));
    violations
        .is_ok_and(|all| all.is_empty())
        .then_some(new.spec.schedule)
}

/// Formats a policy's recorded settings for the plan, as indented lines and without defaults. `method` is the copy method
/// that the policy gets.
pub fn describe(record: &RecordedProtection, method: CopyMethod) -> String {
    let mut lines: Vec<_> = record.schedules.iter().map(describe_schedule).collect();
    if lines.is_empty() {
        lines.push("Schedule: none".to_owned());
    }

    if let Some(tool) = record.managed_by {
        lines.push(format!("The policy is left to {}.", tool.name()));
    } else {
        lines.extend(describe_policy(record, method));
    }
    if record.test.is_some() {
        lines.push("Restore test: only if you confirm it".to_owned());
    }

    lines
        .iter()
        .map(|line| format!("  {}\n", printable(line)))
        .collect()
}

/// The lines of [`describe`] about the SnapshotPolicy itself.
fn describe_policy(record: &RecordedProtection, method: CopyMethod) -> Vec<String> {
    let mut lines = vec![describe_retention(record)];
    if let Some(policy) = record.deletion_policy {
        lines.push(format!("Deletion policy: {policy:?}"));
    }
    if let Some(adoption) = record.adoption {
        lines.push(format!("Adoption: {adoption:?}"));
    }

    if let Some(files) = &record.files
        && let Some(rules) = &files.ignore_rules
    {
        lines.push(format!("Excludes: {}", rules.join(", ")));
    }
    if method != CopyMethod::default() {
        lines.push(format!("Copy method: {method:?}"));
    }
    if method != record.copy_method {
        lines.push(LIVE_VOLUME.to_owned());
    }

    lines.extend(describe_user(record));
    if record.hooks.is_some() {
        lines.push("Hooks: only if you confirm them".to_owned());
    }

    let mut unrecorded = record.unrecorded.clone();
    if record.truncated {
        unrecorded.push("a large restore test, hooks, exclusions or further schedules".to_owned());
    }
    if !unrecorded.is_empty() {
        lines.push(format!(
            "Not recorded, so set these again: {}",
            unrecorded.join(", ")
        ));
    }
    lines
}

/// Formats a schedule as one line. The text is untrusted.
pub fn describe_schedule(schedule: &RecordedSchedule) -> String {
    let mut details = vec![schedule.timezone.clone().unwrap_or_else(|| "UTC".to_owned())];
    details.extend(schedule.suspend.then(|| "suspended".to_owned()));
    details.extend(schedule.managed_by.map(|tool| format!("left to {}", tool.name())));
    details.extend(
        valid_times(schedule)
            .is_none()
            .then(|| "invalid, so it runs nightly".to_owned()),
    );
    let when = schedule::describe_schedule(&schedule.cron);
    format!("Schedule: {when} ({})", details.join(", "))
}

fn describe_retention(record: &RecordedProtection) -> String {
    let rules = record.retention.as_ref().map(retention::describe);
    format!("Keeps: {}", rules.as_deref().unwrap_or("every backup"))
}

fn describe_user(record: &RecordedProtection) -> Option<String> {
    if record.needs_root() {
        return Some("User: root, only if you allow it".to_owned());
    }
    Some(format!("User: {}", record.user.as_ref()?.own.user()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_times_that_the_crd_refuses_become_the_default() {
        for (cron, is_valid) in [("0 3 * * MON-FRI", true), ("0 3 * * FRI-MON", false)] {
            let recorded = RecordedSchedule {
                cron: cron.to_owned(),
                suspend: true,
                ..RecordedSchedule::default()
            };
            let times = new_schedule("shop", "wiki", "wiki".to_owned(), &recorded)
                .spec
                .schedule;
            assert_eq!((times.cron == cron, times.suspend), (is_valid, true));
            assert_eq!(describe_schedule(&recorded).contains("invalid"), !is_valid);
        }
    }
}
