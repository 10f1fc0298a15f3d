//! Collects what a backup records about the origin of its data (`docs/design/history.md#what-is-recorded`).

use crate::cache::keys::ObjectKey;
use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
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
    let record = provenance::history(ctx, pvc, volume.as_ref(), policy.as_deref()).record_backup();
    Ok(record.map(|record| {
        Provenance {
            policy_pvcs,
            ..record
        }
        .to_string()
    }))
}

/// Whether the Job would store a new PVC's data under the record of the earlier PVC. Only a scheduled pod keeps its PVC
/// from being deleted.
pub fn is_outdated(ctx: &Context, view: &SnapshotView) -> bool {
    let reads_copy = view.status.as_ref().is_some_and(|status| status.staged.is_some());
    let current = view
        .pvc()
        .and_then(|name| ctx.cache.pvc(&ObjectKey::new(view.key().namespace, name)));
    !reads_copy
        && current
            .zip(view.provenance())
            .is_some_and(|(pvc, record)| pvc.uid != record.pvc_uid)
}
