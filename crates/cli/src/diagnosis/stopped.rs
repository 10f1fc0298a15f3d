//! Reads what the Snapshots say about a PVC whose scheduled backups have stopped
//! (`docs/design/health.md#stopped-backups`).

use holdfast_api::Snapshot;
use holdfast_api::health::{Problem, PvcHealth};
use holdfast_api::protection::RecordedProtection;
use holdfast_api::workload::uses_pvc;
use holdfast_cache::health::PvcState;
use holdfast_cache::stopped::{is_reportable, was_scheduled};
use holdfast_core::health::stopped::{Cause, Stop};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use super::inventory::Inventory;
use crate::backups::snapshots;

/// The PVC's newest backup from the time of a schedule.
fn last_scheduled<'a>(backups: impl Iterator<Item = &'a Snapshot>) -> Option<&'a Snapshot> {
    let mut backups: Vec<_> = backups.collect();
    backups.sort_by_key(|backup| snapshots::started(backup));
    backups
        .into_iter()
        .rfind(|backup| snapshots::view_of(backup).is_ok_and(|view| was_scheduled(&view)))
}

/// The last settings with a schedule that a PVC's `backups` record, and the backup that records them.
pub fn record<'a>(backups: &[&'a Snapshot]) -> Option<(&'a Snapshot, RecordedProtection)> {
    let listed = backups
        .iter()
        .copied()
        .filter(|backup| snapshots::discovered(backup).is_some());
    let backup = last_scheduled(listed)?;
    Some((
        backup,
        RecordedProtection::decode(snapshots::discovered(backup)?.protection.as_ref()?)?,
    ))
}

/// The problem of a PVC without a policy, for a user who cannot read it in the repository's status.
pub fn unpublished<'a>(
    inventory: &Inventory,
    pvc: &PersistentVolumeClaim,
    backups: impl Iterator<Item = &'a Snapshot>,
    health: &PvcHealth,
    now: Timestamp,
) -> Option<Problem> {
    let cause = Cause::NoPolicy;
    if pvc.metadata.deletion_timestamp.is_some() || !is_reportable(cause, &PvcState::of(pvc), health) {
        return None;
    }
    // A scan creates the Snapshot soon after the deletion of the policy.
    let since = last_scheduled(backups)?
        .creation_timestamp()?
        .max(pvc.creation_timestamp()?)
        .0;
    let is_used = inventory.pods.iter().any(|pod| uses_pvc(pod, &health.pvc))
        || inventory.applications.iter().any(|application| {
            application.namespace == pvc.metadata.namespace && application.pod_with(&health.pvc).is_some()
        });
    Some(Problem::new(
        &health.pvc,
        &Stop { cause, since }.problem(is_used, now),
    ))
}
