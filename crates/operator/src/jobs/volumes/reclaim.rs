//! Has the storage of temporary PVCs and VolumeSnapshots deleted, even if their class retains it.

use super::shared;
use super::staging::{api, contents, is_copy_name, volume_snapshots};
use crate::cache::volumes::VolumeView;
use crate::context::{Context, Error};
use holdfast_api::own_pvc::OwnPvc;
use holdfast_api::{drivers, names};
use holdfast_runtime::read::{find, list};
use holdfast_runtime::write::ignore_gone;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt as _;
use kube::api::{Api, DynamicObject, ListParams, PropagationPolicy};
use serde_json::json;

/// Reclaims the retained PersistentVolumes and VolumeSnapshotContents of temporary copies that were garbage-collected,
/// or deleted during provisioning, and the volumes that a populator never handed over. One failure does not stop the
/// others.
pub async fn reclaim_staged_volumes(ctx: &Context) -> Result<(), Error> {
    // Only all volumes together show which of them share a directory.
    if !ctx.cache.is_synced() {
        return Ok(());
    }

    let volumes = Api::<PersistentVolume>::all(ctx.client.clone());
    let mut result = Ok(());
    for volume in list(&volumes, &ListParams::default()).await? {
        result = result.and(stop_retaining(ctx, &volume).await);
    }

    let all = match list(&contents(ctx), &ListParams::default()).await {
        Err(kube::Error::Api(status)) if status.code == 404 => return result,
        other => other?,
    };
    for content in all {
        result = result.and(reclaim_content(ctx, &content).await);
    }
    result
}

/// Deletes a temporary VolumeSnapshot that has lost its owner, or its content if the VolumeSnapshot is gone.
async fn reclaim_content(ctx: &Context, content: &DynamicObject) -> Result<(), Error> {
    let Some(SnapshotReference { namespace, name, uid }) = temporary_snapshot_of(content) else {
        return Ok(());
    };
    stop_retaining_content(ctx, content).await?;

    let snapshots = api(ctx, namespace, &volume_snapshots());
    let found = find(&snapshots, name).await?;
    match found.filter(|snapshot| snapshot.uid().as_deref() == Some(uid)) {
        Some(snapshot) if is_orphaned(&snapshot) => {
            ctx.writer
                .delete(&snapshots, name, uid, None, PropagationPolicy::Background)
                .await?;
        }
        Some(_) => {}
        None => {
            let name = content.name_any();
            let uid = content.uid().unwrap_or_default();
            ctx.writer
                .delete(&contents(ctx), &name, &uid, None, PropagationPolicy::Background)
                .await?;
        }
    }
    Ok(())
}

/// `kubectl delete --cascade=orphan` leaves a VolumeSnapshot that no quota covers and the tenant may not delete.
fn is_orphaned(snapshot: &DynamicObject) -> bool {
    snapshot.labels().get(names::MANAGED_BY_LABEL).map(String::as_str) == Some(names::MANAGED_BY)
        && snapshot.owner_references().is_empty()
        && snapshot.metadata.deletion_timestamp.is_none()
}

/// The `volumeSnapshotRef` of a VolumeSnapshotContent.
struct SnapshotReference<'a> {
    namespace: &'a str,
    name: &'a str,
    uid: &'a str,
}

/// The temporary VolumeSnapshot that a VolumeSnapshotContent was provisioned for. Such a content is named after the
/// VolumeSnapshot's UID, unlike an existing content that a look-alike VolumeSnapshot was bound to.
fn temporary_snapshot_of(content: &DynamicObject) -> Option<SnapshotReference<'_>> {
    let reference = &content.data["spec"]["volumeSnapshotRef"];
    let namespace = reference["namespace"].as_str()?;
    let name = reference["name"].as_str()?;
    let uid = reference["uid"].as_str()?;

    let is_temporary = is_copy_name(name) && content.name_any() == format!("snapcontent-{uid}");
    is_temporary.then_some(SnapshotReference { namespace, name, uid })
}

pub(super) async fn stop_retaining_content_of(ctx: &Context, snapshot: &DynamicObject) -> Result<(), Error> {
    if let Some(name) = snapshot.data["status"]["boundVolumeSnapshotContentName"].as_str()
        && let Some(content) = find(&contents(ctx), name).await?
    {
        stop_retaining_content(ctx, &content).await?;
    }
    Ok(())
}

/// Changes the deletion policy of a temporary VolumeSnapshotContent from Retain to Delete.
async fn stop_retaining_content(ctx: &Context, content: &DynamicObject) -> Result<(), Error> {
    if temporary_snapshot_of(content).is_some() && content.data["spec"]["deletionPolicy"] == "Retain" {
        let name = content.name_any();
        let version = content.resource_version().unwrap_or_default();
        let patch = json!({ "spec": { "deletionPolicy": "Delete" } });
        ignore_gone(ctx.writer.patch(&contents(ctx), &name, &version, patch).await)?;
    }
    Ok(())
}

/// Changes the reclaim policy from Retain to Delete if the volume was provisioned for a temporary PVC. Such a volume
/// is named after the PVC's UID, so a tenant cannot get an existing volume deleted by binding a look-alike PVC to it.
/// The name says nothing about the directory, so a volume that may have other data is retained.
pub(crate) async fn stop_retaining(ctx: &Context, volume: &PersistentVolume) -> Result<(), Error> {
    let name = volume.name_any();
    let spec = volume.spec.clone().unwrap_or_default();
    let pvc = spec.claim_ref.unwrap_or_default();

    // A populator's volume keeps its policy while it can still be rebound to the target PVC.
    let is_released = volume
        .status
        .iter()
        .any(|status| status.phase.as_deref() == Some("Released"));
    let is_temporary = match OwnPvc::of(&pvc.name.unwrap_or_default()) {
        Some(OwnPvc::Stage | OwnPvc::TestCopy) => true,
        Some(OwnPvc::Prime) => is_released,
        Some(OwnPvc::Cache) | None => false,
    };
    let is_provisioned_for_pvc = pvc.uid.is_some_and(|uid| name.ends_with(&format!("-{uid}")));

    if !is_temporary
        || shared::keep(ctx, &VolumeView::of(volume), false).await?.is_some()
        || !is_provisioned_for_pvc
        || spec.persistent_volume_reclaim_policy.as_deref() != Some("Retain")
    {
        return Ok(());
    }

    let class = shared::class_of(ctx, Some(&spec.storage_class_name.unwrap_or_default())).await?;
    if class.as_ref().and_then(drivers::shared_directory).is_none() {
        let api = Api::<PersistentVolume>::all(ctx.client.clone());
        let version = volume.resource_version().unwrap_or_default();
        let patch = json!({ "spec": { "persistentVolumeReclaimPolicy": "Delete" } });
        ignore_gone(ctx.writer.patch(&api, &name, &version, patch).await)?;
    }
    Ok(())
}
