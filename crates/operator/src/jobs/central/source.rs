//! Makes a tenant's CSI snapshot readable for a backup Job in the operator's namespace.
//!
//! The VolumeSnapshot is taken in the tenant's namespace as usual. A second VolumeSnapshotContent, which never deletes
//! the storage snapshot, imports it into the operator's namespace. The Job is created first and describes these
//! objects in an annotation, so a tenant has no more copies than Jobs.

use crate::cache::views::JobView;
use crate::context::{Context, Error};
use crate::jobs::owner::controlling_job;
use crate::jobs::pod::colocation;
use crate::jobs::pod::source::use_copy;
use crate::jobs::volumes::{persistent_cache, reclaim, shared, staging};
use crate::jobs::{BackupVolume, Mover, StartError, Workloads, blocked, managed_metadata};
use holdfast_api::names;
use holdfast_api::policy::CopyMethod;
use holdfast_api::workload::is_block;
use holdfast_core::hash::hex_digest_of;
use holdfast_core::reasons::Reason;
use holdfast_runtime::read::find;
use holdfast_runtime::write::WriteError;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt;
use kube::api::{Api, DynamicObject, PropagationPolicy};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// With node-local storage, this label names the node whose snapshotter manages a VolumeSnapshotContent.
const SNAPSHOTTER_LABEL: &str = "snapshot.storage.kubernetes.io/managed-by";
/// Upper bound of the time that a pod may wait for its volume.
const MAX_STARTUP_SECONDS: i64 = 6 * 3600;
/// The same while the driver is copying data.
const MAX_COPY_SECONDS: i64 = staging::DEFAULT_TRANSFER_TIMEOUT.as_secs();

/// The objects that import a tenant's VolumeSnapshot, as [`prepare`] records them in [`names::CENTRAL_SOURCE`].
#[derive(Serialize, Deserialize)]
struct ImportPlan {
    /// The name of all three objects.
    name: String,
    /// The spec of the VolumeSnapshotContent.
    #[serde(default)]
    content: Value,
    /// The value of [`SNAPSHOTTER_LABEL`].
    snapshotter: Option<String>,
    /// The spec of the PVC.
    #[serde(default)]
    claim: Value,
}

/// Checks that the source PVC is a filesystem that is really bound, and returns its volume.
pub async fn check(ctx: &Context, namespace: &str, pvc: &str) -> Result<PersistentVolume, StartError> {
    let claim = find(&ctx.api::<PersistentVolumeClaim>(namespace), pvc)
        .await?
        .unwrap_or_default();
    if is_block(&claim) {
        let message = format!(
            "PVC {pvc} is a block volume, which central movers cannot back up. Use a Repository in this namespace."
        );
        return Err(blocked(Reason::StagingFailed, message));
    }

    let volume = match claim.spec.and_then(|spec| spec.volume_name) {
        Some(name) => find(&Api::<PersistentVolume>::all(ctx.client.clone()), &name).await?,
        None => None,
    };

    let message = format!("PVC {pvc} is not bound to a volume. The backup starts once it is.");
    volume
        .filter(|volume| claim_uid(volume).is_some_and(|uid| Some(uid) == claim.metadata.uid.as_deref()))
        .ok_or_else(|| blocked(Reason::StagingFailed, message))
}

/// The UID of the volume's PVC. A PVC can name any volume, so only this reference proves the binding.
fn claim_uid(volume: &PersistentVolume) -> Option<&str> {
    volume.spec.as_ref()?.claim_ref.as_ref()?.uid.as_deref()
}

/// Takes the tenant's VolumeSnapshot, and adds the PVC that [`provide`] will create to the Job.
pub(in crate::jobs) async fn prepare(
    ctx: &Context,
    source: &BackupVolume,
    workloads: &Workloads,
    mover: &mut Mover,
) -> Result<(), StartError> {
    let copy = match source {
        BackupVolume::Copy(copy) if copy.method == CopyMethod::Snapshot => copy,
        BackupVolume::Copy(_) | BackupVolume::Direct { .. } => {
            return Err(blocked(
                Reason::StagingFailed,
                "Central movers need copyMethod: Snapshot.",
            ));
        }
    };

    let owner = mover.owner.clone();
    let volume = check(ctx, &owner.key.namespace, source.pvc()).await?;
    let mut claim = copy.claim_spec(ctx, &owner).await?;
    let remedy = "Set staging.storageClassName in the SnapshotPolicy to another class.";
    shared::check_class(
        ctx,
        &ctx.settings.namespace,
        claim["storageClassName"].as_str(),
        shared::Purpose::Copy,
        remedy,
    )
    .await?;
    let content = verified_content(ctx, mover, &volume).await?;
    colocation::follow_volume(workloads, mover, source.pvc(), &volume).await?;

    // A Job that replaces another gets new objects, because a VolumeSnapshotContent binds only once.
    let unique = hex_digest_of([owner.uid.clone(), ctx.clock.now().to_string()], 12);
    let name = format!("{}{unique}", names::CENTRAL_STAGE_PREFIX);
    claim["dataSource"]["name"] = json!(name);

    // The size in the tenant's VolumeSnapshot is not trusted.
    let capacity = json!(volume.spec)["capacity"]["storage"].clone();
    let bytes = content.data["status"]["restoreSize"].as_i64();
    let restore_size = json!(bytes.map(|bytes| bytes.to_string()));
    claim["resources"]["requests"]["storage"] = staging::largest_size(&[&restore_size, &capacity]);

    let plan = ImportPlan {
        content: imported_spec(&content, &ctx.settings.namespace, &name),
        snapshotter: content.labels().get(SNAPSHOTTER_LABEL).cloned(),
        name,
        claim,
    };
    mover.annotate(names::CENTRAL_SOURCE, json!(plan));

    mover.startup_seconds = Some(copy.startup_seconds(mover).min(MAX_STARTUP_SECONDS));
    mover.annotate(names::COPY_SECONDS, copy.copy_seconds().min(MAX_COPY_SECONDS));

    use_copy(ctx, workloads, mover, copy, plan.name, &plan.claim).await?;
    Ok(())
}

/// The spec of a second VolumeSnapshotContent for the same storage snapshot, bound to the named VolumeSnapshot.
fn imported_spec(content: &DynamicObject, namespace: &str, name: &str) -> Value {
    let original = &content.data["spec"];
    let mut imported = json!({
        "deletionPolicy": "Retain",
        "driver": original["driver"],
        "source": { "snapshotHandle": content.data["status"]["snapshotHandle"] },
        "volumeSnapshotRef": { "namespace": namespace, "name": name },
    });

    for field in ["volumeSnapshotClassName", "sourceVolumeMode"] {
        if !original[field].is_null() {
            imported[field] = original[field].clone();
        }
    }
    imported
}

/// The VolumeSnapshotContent of the tenant's VolumeSnapshot, if it was taken of `volume`. A tenant can replace the
/// VolumeSnapshot, so only its UID is used. The content is cluster-scoped and written by the snapshot controller.
async fn verified_content(
    ctx: &Context,
    mover: &Mover,
    volume: &PersistentVolume,
) -> Result<DynamicObject, StartError> {
    let namespace = &mover.owner.key.namespace;
    let name = staging::name(&mover.owner);
    let snapshots = staging::api(ctx, namespace, &staging::volume_snapshots());
    let uid = find(&snapshots, &name)
        .await?
        .and_then(|snapshot| snapshot.uid())
        .ok_or(Error::Conflict)?;

    let content = find(&staging::contents(ctx), &format!("snapcontent-{uid}")).await?;
    let message =
        format!("VolumeSnapshot {name} is not a snapshot of the source PVC. Delete that VolumeSnapshot.");
    content
        .filter(|content| {
            content.data["spec"]["volumeSnapshotRef"]["uid"] == uid && is_taken_of(content, volume)
        })
        .ok_or_else(|| blocked(Reason::StagingFailed, message))
}

/// Whether the driver has taken the VolumeSnapshotContent of this volume.
fn is_taken_of(content: &DynamicObject, volume: &PersistentVolume) -> bool {
    let Some(csi) = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref()) else {
        return false;
    };

    let spec = &content.data["spec"];
    content.data["status"]["snapshotHandle"].is_string()
        && spec["driver"] == csi.driver
        && spec["source"]["volumeHandle"] == csi.volume_handle
}

/// What [`prepare`] recorded in a central backup Job.
fn plan_of(ctx: &Context, job: &JobView) -> Option<ImportPlan> {
    // A tenant can put this annotation on a Job in its own namespace.
    if !super::is_central(ctx, job) {
        return None;
    }

    serde_json::from_str(job.annotation(names::CENTRAL_SOURCE)?).ok()
}

/// The name of the temporary objects of a central backup Job.
pub(super) fn name_of(ctx: &Context, job: &JobView) -> Option<String> {
    plan_of(ctx, job).map(|plan| plan.name)
}

/// Creates the VolumeSnapshotContent, VolumeSnapshot and PVC that the pod of a central backup Job waits for. Does
/// nothing for other Jobs. The Job owns the last two; [`super::gc`] covers the first.
pub async fn provide(ctx: &Context, job: &JobView) -> Result<(), StartError> {
    if job.metadata.deletion_timestamp.is_some() {
        return Ok(());
    }
    let Some(plan) = plan_of(ctx, job) else {
        return Ok(());
    };

    let name = plan.name.clone();
    let key = job.key();
    let claims = staging::api(ctx, &key.namespace, &staging::pvcs());
    if find(&claims, &name).await?.is_some() {
        return Ok(());
    }

    create(ctx, &staging::contents(ctx), &content_manifest(job, &plan)).await?;

    let snapshot = json!({ "source": { "volumeSnapshotContentName": name } });
    for (resource, spec) in [
        (staging::volume_snapshots(), snapshot),
        (staging::pvcs(), plan.claim),
    ] {
        let mut object = DynamicObject::new(&name, &resource).data(json!({ "spec": spec }));
        object.metadata = managed_metadata(&key.namespace, &name);
        object
            .owner_references_mut()
            .push(controlling_job(&key.name, job.uid()));
        create(ctx, &staging::api(ctx, &key.namespace, &resource), &object).await?;
    }
    Ok(())
}

/// The VolumeSnapshotContent of `plan`, with the metadata by which [`super::gc`] finds its Job.
fn content_manifest(job: &JobView, plan: &ImportPlan) -> DynamicObject {
    let resource = staging::snapshot_resource("VolumeSnapshotContent", "volumesnapshotcontents");
    let mut content = DynamicObject::new(&plan.name, &resource).data(json!({ "spec": plan.content }));

    let labels = [
        (names::MANAGED_BY_LABEL, Some(names::MANAGED_BY)),
        (names::TENANT_LABEL, job.label(names::TENANT_LABEL)),
        (SNAPSHOTTER_LABEL, plan.snapshotter.as_deref()),
    ];
    for (label, value) in labels {
        content
            .labels_mut()
            .extend(value.map(|value| (label.to_owned(), value.to_owned())));
    }
    content
        .annotations_mut()
        .insert(names::CENTRAL_JOB.to_owned(), job.key().name);
    content
}

async fn create(ctx: &Context, api: &Api<DynamicObject>, object: &DynamicObject) -> Result<(), StartError> {
    let error = match ctx.writer.create(api, object).await {
        Ok(_) | Err(WriteError::Conflict) => return Ok(()),
        Err(error) => Error::from(error),
    };
    if !error.is_rejection() {
        return Err(error.into());
    }
    Box::pin(persistent_cache::free_quota(ctx, &ctx.settings.namespace, &error)).await?;

    let message = format!("Cannot create the central copy {}: {error}", object.name_any());
    Err(blocked(Reason::ApiRequestRejected, message))
}

/// Deletes the objects that [`provide`] created for the Job.
pub(in crate::jobs) async fn release(ctx: &Context, job: &JobView) -> Result<(), Error> {
    match name_of(ctx, job) {
        Some(name) => delete(ctx, &name).await,
        None => Ok(()),
    }
}

/// Deletes the VolumeSnapshotContent last, because it is how the garbage collection finds the others.
pub(super) async fn delete(ctx: &Context, name: &str) -> Result<(), Error> {
    let namespace = &ctx.settings.namespace;
    for api in [
        staging::api(ctx, namespace, &staging::pvcs()),
        staging::api(ctx, namespace, &staging::volume_snapshots()),
        staging::contents(ctx),
    ] {
        let Some(object) = find(&api, name).await? else {
            continue;
        };

        if let Some(volume) = object.data["spec"]["volumeName"].as_str()
            && let Some(volume) = find(&Api::<PersistentVolume>::all(ctx.client.clone()), volume).await?
        {
            reclaim::stop_retaining(ctx, &volume).await?;
        }

        if object.metadata.deletion_timestamp.is_none() {
            let uid = object.uid().unwrap_or_default();
            ctx.writer
                .delete(&api, name, &uid, None, PropagationPolicy::Background)
                .await?;
        }
    }
    Ok(())
}
