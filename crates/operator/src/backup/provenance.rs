//! Collects what a backup records about the origin of its data (`docs/design/history.md#what-is-recorded`).

use crate::cache::keys::ObjectKey;
use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::jobs::BackupVolume;
use crate::{provenance, targets};
use holdfast_core::history::Provenance;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use std::collections::BTreeSet;

/// The value of `status.provenance`. `pvc` is the workload's PVC, also if the Job reads a temporary copy.
pub async fn record(
    ctx: &Context,
    view: &SnapshotView,
    pvc: Option<&PersistentVolumeClaim>,
) -> Result<Option<String>, Error> {
    // A VolumeSnapshot keeps its data, whatever has happened to the PVC since.
    if let Some(recorded) = view.provenance()
        && BackupVolume::is_volume_snapshot_taken(ctx, view).await?
    {
        return Ok(Some(recorded.to_string()));
    }
    let Some(pvc) = pvc else {
        return Ok(None);
    };

    let volume = provenance::read_volume(ctx, pvc).await?;
    let policy = view.policy().and_then(|key| ctx.cache.policy(&key));
    let policy_pvcs = policy.as_ref().map(|policy| {
        let all = targets::active(&ctx.cache, policy);
        all.iter()
            .map(targets::Target::pvc_name)
            .collect::<BTreeSet<_>>()
            .len()
    });

    let history = provenance::history(ctx, pvc, volume.as_ref(), policy.as_deref());
    Ok(history.record_backup().map(|record| {
        Provenance {
            requested_at: view.metadata.creation_timestamp.as_ref().map(|time| time.0),
            policy_pvcs,
            policy: view.policy().map(|key| key.name),
            files_digest: policy.map(|policy| policy.spec.files_digest()),
            ..record
        }
        .to_string()
    }))
}

/// Whether the PVC was re-created since the Snapshot stored its provenance. `record` is the current result of [`record`].
pub fn is_of_other_pvc(view: &SnapshotView, record: Option<&str>) -> bool {
    let records = view.provenance().zip(record.and_then(Provenance::parse));
    records.is_some_and(|(old, new)| old.pvc_uid != new.pvc_uid)
}

/// Whether the Job would store a new PVC's data under the record of the earlier PVC. Only a scheduled pod keeps its PVC
/// from being deleted, and a clone can be provisioned as late as that.
pub fn is_outdated(ctx: &Context, view: &SnapshotView) -> bool {
    let current = view
        .pvc()
        .and_then(|name| ctx.cache.pvc(&ObjectKey::new(view.key().namespace, name)));
    !BackupVolume::uses_volume_snapshot(view)
        && current
            .zip(view.provenance())
            .is_some_and(|(pvc, record)| pvc.uid != record.pvc_uid)
}
