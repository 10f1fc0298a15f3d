//! Collects the settings that a backup records about its policy (`docs/design/plugin.md#recorded-protection`).

use super::observe::BackupInputs;
use crate::cache::Cache;
use crate::cache::keys::ObjectKey;
use holdfast_api::mover::MoverSpec;
use holdfast_api::protection::{
    Manager, RecordedProtection, RecordedSchedule, RecordedTest, SCHEDULES_LIMIT,
};
use holdfast_api::{SnapshotPolicy, names};
use kube::ResourceExt as _;

/// The record for a backup with these inputs.
pub fn record(cache: &Cache, inputs: &BackupInputs) -> RecordedProtection {
    let key = ObjectKey::of(inputs.policy.as_ref());
    // The policy of the inputs is reduced to one source, which has lost its selector.
    let whole = cache.policy(&key);
    let policy = whole.as_deref().unwrap_or(&inputs.policy);
    let spec = &policy.spec;
    let selected = cache.selected_pvcs(policy, usize::MAX).into_iter();
    let mut selected = selected.filter(|(_, pvc)| pvc == inputs.source.pvc());
    let selector = selected.find_map(|(index, _)| spec.sources.get(index)?.pvc_selector.as_ref());
    let defaults = inputs.repository.spec.schedule_defaults.clone();
    let defaults = defaults.unwrap_or_default();
    let schedules = cache.schedules_of(policy).into_iter().take(SCHEDULES_LIMIT);
    let schedules = schedules.map(|schedule| {
        let times = &schedule.spec.schedule;
        RecordedSchedule {
            cron: times.cron.clone(),
            timezone: times.timezone.clone().or_else(|| defaults.timezone.clone()),
            jitter: times.jitter.clone().or_else(|| defaults.jitter.clone()),
            suspend: times.suspend,
            managed_by: Manager::of(&schedule.metadata),
        }
    });
    let health = policy.status.iter().flat_map(|status| &status.health);
    let mut entries = health.flat_map(|health| &health.pvcs);
    let entry = entries
        .find(|entry| entry.pvc == inputs.source.pvc() && entry.repository == inputs.repository.key.name());
    RecordedProtection {
        policy: key.name,
        managed_by: Manager::of(&policy.metadata),
        selector: selector.map(|selector| selector.label_selector.clone()),
        schedules: schedules.collect(),
        retention: spec.retention.clone(),
        files: spec.files.clone(),
        copy_method: spec.copy_method,
        user: user(spec.mover.as_ref(), &inputs.mover),
        hooks: spec.hooks.clone(),
        test: test(cache, policy),
        last_good_backup_time: entry.and_then(|entry| Some(entry.last_good_backup.as_ref()?.start_time)),
        truncated: false,
    }
}

/// The configured user. A user that is inherited from a root pod is marked as root, so that a recovery asks for it.
fn user(configured: Option<&MoverSpec>, effective: &MoverSpec) -> Option<MoverSpec> {
    let mut user = configured?.identity_only();
    if effective.requests_privileges() && !user.requests_privileges() {
        user.privileged_mode = Some(true);
    }
    (user != MoverSpec::default()).then_some(user)
}

/// The test that `protect` has noted on the policy, unless it was deleted or a deployment tool manages it.
fn test(cache: &Cache, policy: &SnapshotPolicy) -> Option<RecordedTest> {
    let note = policy.annotations().get(names::RESTORE_TEST_SETTINGS)?;
    let key = ObjectKey::of(policy);
    let exists = cache.restores_in(&key.namespace).iter().any(|restore| {
        let source = restore.spec.source.from_policy.as_ref();
        restore.is_test()
            && source.is_some_and(|source| source.name == key.name)
            && Manager::of(&restore.metadata).is_none()
    });
    if exists {
        serde_json::from_str(note).ok()
    } else {
        None
    }
}
