//! Collects the settings that a backup records about its policy (`docs/design/recovery.md#recorded-protection`).

use super::observe::BackupInputs;
use crate::cache::Cache;
use crate::cache::keys::ObjectKey;
use holdfast_api::hooks::Hooks;
use holdfast_api::mover::MoverSpec;
use holdfast_api::protection::{
    HOOKS, Manager, RecordedProtection, RecordedSchedule, RecordedTest, SCHEDULES_LIMIT,
};
use holdfast_api::shared::DeletionPolicy;
use holdfast_api::verification::Verification;
use holdfast_api::{SnapshotPolicy, names};
use kube::ResourceExt as _;

/// The settings that a recovery resets to their defaults, and therefore names.
const UNRECORDED: [&str; 13] = [
    "credentialProjection",
    "repositories",
    "volumeSnapshotClassName",
    "staging",
    "deletion",
    "errorHandling",
    "upload",
    "failurePolicy",
    "verification.deep",
    "mover.resources",
    "mover.nodeSelector",
    "mover.tolerations",
    "mover.affinity",
];

/// Returns the policy and schedule settings to store with a backup. `None` if the SnapshotPolicy does not exist.
pub fn record(cache: &Cache, inputs: &BackupInputs) -> Option<RecordedProtection> {
    let key = ObjectKey::of(inputs.policy.as_ref());
    // The policy of the inputs is reduced to one source, which has lost its selector.
    let policy = &cache.policy(&key)?;
    let spec = &policy.spec;
    let index = cache.selector_of(policy, inputs.source.pvc());
    let selector = index.and_then(|index| spec.sources.get(index)?.pvc_selector.as_ref());

    let defaults = inputs
        .repository
        .spec
        .schedule_defaults
        .clone()
        .unwrap_or_default();
    let schedules = cache.schedules_of(policy);
    let truncated = schedules.len() > SCHEDULES_LIMIT;
    let schedules = schedules.into_iter().take(SCHEDULES_LIMIT).map(|schedule| {
        let times = &schedule.spec.schedule;
        RecordedSchedule {
            timezone: times.timezone.clone().or_else(|| defaults.timezone.clone()),
            jitter: times.jitter.clone().or_else(|| defaults.jitter.clone()),
            ..RecordedSchedule::of(&schedule)
        }
    });

    Some(RecordedProtection {
        policy: key.name,
        managed_by: Manager::of(&policy.metadata),
        selector: selector.map(|selector| selector.label_selector.clone()),
        schedules: schedules.collect(),
        retention: spec.retention.clone(),
        deletion_policy: Some(spec.default_deletion_policy)
            .filter(|policy| *policy != DeletionPolicy::Delete),
        adoption: spec.adoption,
        files: spec.files.clone(),
        unverified: spec.verification == Some(Verification::default()),
        copy_method: spec.copy_method,
        user: user(spec.mover.as_ref(), &inputs.mover),
        // The next recovery must ask about the hooks that this one left out.
        hooks: policy.intended_hooks().filter(|hooks| *hooks != Hooks::default()),
        test: restore_test(cache, policy),
        unrecorded: unrecorded_fields(policy),
        truncated,
    })
}

/// The paths of the fields that the policy sets and that a backup does not record.
fn unrecorded_fields(policy: &SnapshotPolicy) -> Vec<String> {
    let spec = serde_json::json!(policy.spec);
    let mut paths = Vec::new();
    for path in UNRECORDED {
        let value = path.split('.').fold(&spec, |value, key| &value[key]);
        if !value.is_null() {
            paths.push(path.to_owned());
        }
    }

    if policy.spec.sources.iter().any(|source| !source.read_only) {
        paths.push("sources.readOnly".to_owned());
    }
    if policy.missing_hooks() == Some(Hooks::default()) {
        paths.push(HOOKS.to_owned());
    }
    paths
}

/// The user and groups of the configured security context. Sets `privilegedMode` if they are inherited from a pod that
/// runs as root, so that a recovery asks about root.
fn user(configured: Option<&MoverSpec>, effective: &MoverSpec) -> Option<MoverSpec> {
    let mut user = configured?.identity_only();
    if effective.requests_privileges() && !user.requests_privileges() {
        user.privileged_mode = Some(true);
    }
    (user != MoverSpec::default()).then_some(user)
}

/// The test that `protect` has noted on the policy, unless it was deleted or a deployment tool manages it.
fn restore_test(cache: &Cache, policy: &SnapshotPolicy) -> Option<RecordedTest> {
    let note = policy.annotations().get(names::RESTORE_TEST_SETTINGS)?;
    let key = ObjectKey::of(policy);
    let exists = cache
        .restore_tests_of(&key)
        .iter()
        .any(|test| Manager::of(&test.metadata).is_none());

    if exists {
        // A tenant can edit the annotation, and an invalid one must not stop the backup.
        serde_json::from_str(note).ok()
    } else {
        None
    }
}
