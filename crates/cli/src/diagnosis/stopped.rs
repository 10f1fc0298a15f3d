//! Reads what a PVC and its Snapshots record about its scheduled backups (`docs/design/health.md#stopped-backups`).

use holdfast_api::health::{Problem, PvcHealth, ScheduledBackups};
use holdfast_api::protection::RecordedProtection;
use holdfast_api::{Snapshot, SnapshotPolicy};
use holdfast_cache::health::PvcState;
use holdfast_cache::stopped::{is_reportable, was_scheduled};
use holdfast_core::health::stopped::{Cause, Stop, Usage};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;

use super::index::Index;
use crate::backups::snapshots;
use crate::client::object_name::ObjectName;

/// The PVC's newest backup from the time of a schedule.
fn last_scheduled<'a>(backups: impl Iterator<Item = &'a Snapshot>) -> Option<&'a Snapshot> {
    let mut backups: Vec<_> = backups.collect();
    backups.sort_by_key(|backup| snapshots::started(backup));
    backups
        .into_iter()
        .rfind(|backup| was_scheduled(&(*backup).into()))
}

/// The settings of a policy and its schedules, and a backup that the policy took.
pub struct Record<'a> {
    pub backup: &'a Snapshot,
    pub protection: RecordedProtection,
}

/// The last settings with a schedule that a PVC's `backups` record, and the backup that records them.
pub fn record<'a>(backups: &[&'a Snapshot]) -> Option<Record<'a>> {
    let listed = backups
        .iter()
        .copied()
        .filter(|backup| snapshots::discovered(backup).is_some());
    let backup = last_scheduled(listed)?;

    let protection = snapshots::protection(backup)?;
    Some(Record { backup, protection })
}

/// The last policy that backed up the PVC on a schedule. It may no longer exist.
pub fn last_policy(index: &Index<'_>, pvc: &ObjectName) -> Option<ObjectName> {
    let recorded = index.scheduled.get(pvc)?.policy.clone();
    let name = recorded.or_else(|| Some(record(index.backups_of(pvc))?.protection.policy))?;
    Some(ObjectName::new::<SnapshotPolicy>(pvc.namespace.as_deref(), &name))
}

/// The problem that the operator has recorded on a PVC without a policy. `health` has the PVC's other problems.
pub fn problem(
    pvc: &PersistentVolumeClaim,
    record: &ScheduledBackups,
    health: &PvcHealth,
) -> Option<Problem> {
    let recorded = record.stop?;
    let stop = Stop {
        cause: Cause::NoPolicy,
        since: recorded.since,
    };

    // Only the operator checks the usage, so its severity applies.
    is_reportable(stop.cause, &PvcState::of(pvc), health).then(|| Problem {
        severity: recorded.severity,
        ..Problem::new(&health.pvc, &stop.problem(Usage::Unused, stop.since))
    })
}
