//! Creates the temporary PVC that a backup reads instead of the live volume, from a CSI VolumeSnapshot or clone.
//!
//! The objects are named after the Snapshot's UID and owned by it, so a restarted operator finds them and the garbage
//! collector deletes them at the latest. Objects with another owner are never used or deleted.

use super::persistent_cache::free_quota;
use super::reclaim::{stop_retaining, stop_retaining_content_of};
use crate::cache::ResolvedTo;
use crate::context::{Context, Error};
use crate::jobs::admission::{self, PodLabels};
use crate::jobs::driver::volume_wait::provisioning_error;
use crate::jobs::operation::DEFAULT_STARTUP_SECONDS;
use crate::jobs::{Mover, Owner, StartError, blocked, managed_metadata};
use holdfast_api::policy::{CopyMethod, Staging};
use holdfast_api::{drivers, names};
use holdfast_core::reasons::Reason;
use holdfast_protocol::metadata::BackupMetadata;
use holdfast_protocol::work::Operation;
use holdfast_quota_core::amount;
use holdfast_runtime::read::{find, list};
use jiff::SignedDuration;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, ListParams, PropagationPolicy};
use serde_json::{Value, json};

const GROUP: &str = "snapshot.storage.k8s.io";
const DEFAULT_TIMEOUT: SignedDuration = SignedDuration::from_mins(10);
/// The default while the driver uploads a VolumeSnapshot that has been taken, or copies data into the temporary PVC.
pub(crate) const DEFAULT_TRANSFER_TIMEOUT: SignedDuration = SignedDuration::from_hours(24);

/// A policy's settings for copying a PVC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CsiCopy {
    pub(crate) pvc: String,
    pub(crate) method: CopyMethod,
    pub(crate) snapshot_class: Option<String>,
    pub(crate) options: Staging,
    pub(crate) read_only: bool,
    /// Whether hooks keep the application paused while the temporary PVC is provisioned.
    pub(crate) pauses_application: bool,
}

/// A PVC that the cluster can copy.
pub(crate) struct CopyableSource {
    claim: Value,
    /// `None` for a clone.
    snapshot_class: Option<String>,
}

/// The name of both the VolumeSnapshot and the temporary PVC.
pub fn name(owner: &Owner) -> String {
    format!("{}{}", names::STAGE_PREFIX, owner.uid)
}

/// Whether a PVC or VolumeSnapshot is named like a temporary copy. A tenant can choose such a name too.
pub(crate) fn is_copy_name(name: &str) -> bool {
    name.starts_with(names::STAGE_PREFIX)
}

pub(crate) fn snapshot_resource(kind: &str, plural: &str) -> ApiResource {
    ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(GROUP, "v1", kind), plural)
}

pub(crate) fn volume_snapshots() -> ApiResource {
    snapshot_resource("VolumeSnapshot", "volumesnapshots")
}

pub(crate) fn contents(ctx: &Context) -> Api<DynamicObject> {
    let resource = snapshot_resource("VolumeSnapshotContent", "volumesnapshotcontents");
    Api::all_with(ctx.client.clone(), &resource)
}

pub(crate) fn pvcs() -> ApiResource {
    ApiResource::erase::<PersistentVolumeClaim>(&())
}

pub(crate) fn api(ctx: &Context, namespace: &str, resource: &ApiResource) -> Api<DynamicObject> {
    Api::namespaced_with(ctx.client.clone(), namespace, resource)
}

fn is_owned(object: &DynamicObject, owner: &Owner) -> bool {
    object.owner_references().iter().any(|o| o.uid == owner.uid)
}

impl CsiCopy {
    /// `staging.timeout`; `None` means unlimited.
    fn timeout(&self) -> Option<SignedDuration> {
        match &self.options.timeout {
            Some(text) => holdfast_api::shared::duration(text).filter(|timeout| !timeout.is_zero()),
            None => Some(DEFAULT_TIMEOUT),
        }
    }

    /// The timeout while the driver transfers data and the application runs; `None` means unlimited.
    fn transfer_timeout(&self) -> Option<SignedDuration> {
        match self.options.timeout {
            Some(_) => self.timeout(),
            None => Some(DEFAULT_TRANSFER_TIMEOUT),
        }
    }

    /// The value of [`names::COPY_SECONDS`].
    pub(crate) fn copy_seconds(&self) -> i64 {
        self.transfer_timeout()
            .map_or(i64::MAX, |timeout| timeout.as_secs())
    }

    /// The startup deadline of a pod that also waits for the temporary PVC.
    pub(crate) fn startup_seconds(&self, mover: &Mover) -> i64 {
        let extra = self.timeout().map_or(i64::MAX, |timeout| timeout.as_secs());
        mover
            .startup_seconds
            .unwrap_or(DEFAULT_STARTUP_SECONDS)
            .saturating_add(extra)
    }

    fn unsupported(&self, cause: &str) -> StartError {
        let pvc = &self.pvc;
        let method = self.method;
        let message = format!(
            "Cannot back up PVC {pvc} with copyMethod {method:?}: {cause}. To read the live volume \
             instead, set copyMethod: Direct in the SnapshotPolicy."
        );
        blocked(Reason::StagingFailed, message)
    }

    /// Checks that the cluster can copy the PVC.
    pub(crate) async fn inspect(&self, ctx: &Context, namespace: &str) -> Result<CopyableSource, StartError> {
        let pvc = api(ctx, namespace, &pvcs()).get(&self.pvc).await?;
        let source = &pvc.data;
        let Some(volume) = source["spec"]["volumeName"].as_str() else {
            let error = provisioning_error(ctx, &pvc).await?;
            let cause = error
                .as_deref()
                .unwrap_or("some StorageClasses wait for the application's first pod");
            let message = format!(
                "PVC {} has no volume yet ({cause}). Backups wait until the PVC is bound.",
                self.pvc
            );
            return Err(blocked(Reason::WaitingForVolume, message));
        };
        let volume = find(&Api::<PersistentVolume>::all(ctx.client.clone()), volume).await?;
        let Some(driver) = volume.and_then(|v| v.spec?.csi).map(|csi| csi.driver) else {
            return Err(self.unsupported("its volume is not provided by a CSI driver"));
        };

        let class = self.options.storage_class_name.as_deref();
        let Some(class) = class
            .or(source["spec"]["storageClassName"].as_str())
            .filter(|name| !name.is_empty())
        else {
            return Err(self.unsupported("it has no StorageClass and staging.storageClassName is not set"));
        };
        let found = find(&Api::<StorageClass>::all(ctx.client.clone()), class).await?;
        if found.is_none_or(|found| found.provisioner != driver) {
            let message = format!(
                "StorageClass {class} does not exist or does not use CSI driver {driver}, which \
                 provides the source volume. Set staging.storageClassName in the SnapshotPolicy to a class \
                 of that driver."
            );
            return Err(blocked(Reason::StagedClassMismatch, message));
        }

        let remedy = "In the SnapshotPolicy, set copyMethod: Direct, or set staging.storageClassName to another class.";
        super::shared::check_class(ctx, namespace, Some(class), super::shared::Purpose::Copy, remedy).await?;

        let snapshot_class = if self.method == CopyMethod::Clone {
            None
        } else {
            Some(self.choose_snapshot_class(ctx, &driver).await?)
        };
        Ok(CopyableSource {
            claim: pvc.data,
            snapshot_class,
        })
    }

    async fn choose_snapshot_class(&self, ctx: &Context, driver: &str) -> Result<String, StartError> {
        let resource = snapshot_resource("VolumeSnapshotClass", "volumesnapshotclasses");
        let api = Api::<DynamicObject>::all_with(ctx.client.clone(), &resource);
        let classes = match list(&api, &ListParams::default()).await {
            Err(kube::Error::Api(status)) if status.code == 404 => {
                return Err(self.unsupported("the VolumeSnapshot CRDs are not installed"));
            }
            other => other?,
        };

        let class = drivers::snapshot_class(&classes, driver, self.snapshot_class.as_deref());
        class.map(ResourceExt::name_any).map_err(|lacks| {
            self.unsupported(&format!(
                "CSI driver {driver} has {lacks}. Set volumeSnapshotClassName to one of its classes"
            ))
        })
    }

    /// Creates the temporary PVC and returns its spec. It may be unbound, because its StorageClass can wait for a pod.
    pub(crate) async fn stage(&self, ctx: &Context, owner: &Owner) -> Result<Value, StartError> {
        let spec = self.claim_spec(ctx, owner).await?;
        let mut pvc = ensure(ctx, owner, &pvcs(), spec).await?;
        Ok(pvc.data["spec"].take())
    }

    /// Takes the VolumeSnapshot, if any, and returns the spec of the temporary PVC.
    pub(crate) async fn claim_spec(&self, ctx: &Context, owner: &Owner) -> Result<Value, StartError> {
        let CopyableSource {
            claim: source,
            snapshot_class,
        } = self.inspect(ctx, &owner.key.namespace).await?;
        let mut spec = json!({
            "accessModes": source["spec"]["accessModes"],
            "storageClassName": source["spec"]["storageClassName"],
            "dataSource": { "kind": "PersistentVolumeClaim", "name": self.pvc },
        });
        if source["spec"]["volumeMode"] == "Block" {
            spec["volumeMode"] = json!("Block");
        }
        // A requested change of the class may be impossible, and must not stop the backups.
        let attributes = match source["status"]["modifyVolumeStatus"].as_object() {
            Some(_) => &source["status"]["currentVolumeAttributesClassName"],
            None => &source["spec"]["volumeAttributesClassName"],
        };
        if attributes.is_string() {
            spec["volumeAttributesClassName"] = attributes.clone();
        }

        let mut restore_size = Value::Null;
        if let Some(class) = snapshot_class {
            restore_size = self.take_snapshot(ctx, owner, &class).await?;
            spec["dataSource"] = json!({ "apiGroup": GROUP, "kind": "VolumeSnapshot", "name": name(owner) });
        }

        let size = largest_size(&[
            &restore_size,
            &source["status"]["capacity"]["storage"],
            &source["spec"]["resources"]["requests"]["storage"],
        ]);
        spec["resources"] = json!({ "requests": { "storage": size } });

        let Staging {
            storage_class_name,
            access_modes,
            timeout: _, // Read by `Self::timeout`.
        } = &self.options;
        if let Some(class) = storage_class_name {
            spec["storageClassName"] = json!(class);
        }
        if !access_modes.is_empty() {
            spec["accessModes"] = json!(access_modes);
        }

        Ok(spec)
    }

    /// Blocks until the VolumeSnapshot is ready, then returns its `restoreSize`.
    async fn take_snapshot(&self, ctx: &Context, owner: &Owner, class: &str) -> Result<Value, StartError> {
        let source = json!({ "persistentVolumeClaimName": self.pvc });
        let spec = json!({ "source": source, "volumeSnapshotClassName": class });
        let snapshot = ensure(ctx, owner, &volume_snapshots(), spec).await?;
        ctx.volume_snapshot_used.notify_one();

        let name = snapshot.name_any();
        let status = &snapshot.data["status"];
        if status["readyToUse"] == true {
            // Do not leave this to the cleanup. If the Snapshot is deleted first, the garbage collector deletes the
            // VolumeSnapshot, and its retained content would leak.
            stop_retaining_content_of(ctx, &snapshot).await?;
            return Ok(status["restoreSize"].clone());
        }

        // The snapshot controller retries after errors, so only the timeout is final.
        let error = status["error"]["message"]
            .as_str()
            .map(|text| format!(" Last error: {text}"))
            .unwrap_or_default();
        let timeout = if is_taken(status) {
            self.transfer_timeout()
        } else {
            self.timeout()
        };
        if let (Some(timeout), Some(created)) = (timeout, snapshot.creation_timestamp())
            && ctx.clock.now().duration_since(created.0) > timeout
        {
            let message = format!(
                "VolumeSnapshot {name} was not ready within {timeout:#}. Check the CSI snapshot \
                 controller and driver, raise staging.timeout, or set copyMethod: Direct.{error}"
            );
            return Err(blocked(Reason::StagingTimedOut, message));
        }

        let message = format!("Waiting for VolumeSnapshot {name} to become ready.{error}");
        Err(blocked(Reason::WaitingForVolumeSnapshot, message))
    }
}

/// The request of a copy, from these quantities. A PVC smaller than its data source never binds, a volume can be larger
/// than its PVC requested, and some drivers report only the bytes in use as a snapshot's `restoreSize`.
pub(crate) fn largest_size(sizes: &[&Value]) -> Value {
    let known = sizes.iter().filter_map(|size| size.as_str());
    json!(known.max_by_key(|size| amount::units(size).ok()))
}

/// Returns the owner's object of this kind, creating it if necessary.
async fn ensure(
    ctx: &Context,
    owner: &Owner,
    resource: &ApiResource,
    spec: Value,
) -> Result<DynamicObject, StartError> {
    let api = api(ctx, &owner.key.namespace, resource);
    let name = name(owner);

    let cause = match find(&api, &name).await? {
        Some(old) if !is_owned(&old, owner) => "an unrelated object has that name. Delete it.".to_owned(),
        Some(old) if old.metadata.deletion_timestamp.is_some() => {
            let message = format!(
                "Waiting for the deletion of {} {name}, which an earlier attempt created.",
                resource.kind
            );
            return Err(blocked(Reason::WaitingForVolume, message));
        }
        Some(old) => return Ok(old),
        None => {
            let mut object = DynamicObject::new(&name, resource).data(json!({ "spec": spec }));
            object.metadata = managed_metadata(&owner.key.namespace, &name);
            pod_labels(ctx, owner).add_to(&mut object.metadata);
            object.owner_references_mut().push(owner.reference());
            match ctx.writer.create(&api, &object).await.map_err(Error::from) {
                Err(error) if error.is_rejection() => {
                    if let Some(denial) = admission::denial(&format!("{} {name}", resource.kind), &error) {
                        return Err(denial);
                    }
                    Box::pin(free_quota(ctx, &owner.key.namespace, &error)).await?;
                    error.to_string()
                }
                created => return Ok(created?),
            }
        }
    };

    let message = format!("Cannot create {} {name}: {cause}", resource.kind);
    Err(blocked(Reason::StagingFailed, message))
}

/// The `podLabels` of a Snapshot. Hooks create its VolumeSnapshot before its Job is described.
fn pod_labels(ctx: &Context, owner: &Owner) -> PodLabels {
    let Some(snapshot) = ctx.cache.snapshot(&owner.key) else {
        return PodLabels::default();
    };

    let policy = snapshot.policy().and_then(|key| ctx.cache.policy(&key));
    let repository = match ctx.cache.resolve(&snapshot) {
        ResolvedTo::Repository(key) => ctx.cache.repository(&key),
        ResolvedTo::Gone | ResolvedTo::Unknown => None,
    };
    PodLabels::of(
        policy.as_ref().and_then(|policy| policy.spec.mover.as_ref()),
        repository.as_deref(),
    )
}

/// The state of a backup's VolumeSnapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Capture {
    Absent,
    Requested,
    /// The driver has fixed the point in time. It may still be uploading data.
    Taken,
}

/// Whether the status of a VolumeSnapshot shows that the driver has fixed its point in time.
fn is_taken(status: &Value) -> bool {
    status["readyToUse"] == true || status["creationTime"].is_string()
}

/// Reads the state of the owner's VolumeSnapshot, uncached.
pub(crate) async fn capture(ctx: &Context, owner: &Owner) -> Result<Capture, Error> {
    let snapshots = api(ctx, &owner.key.namespace, &volume_snapshots());
    let found = find(&snapshots, &name(owner))
        .await?
        .filter(|found| is_owned(found, owner) && found.metadata.deletion_timestamp.is_none());

    Ok(match found.as_ref().map(|snapshot| &snapshot.data["status"]) {
        Some(status) if is_taken(status) => Capture::Taken,
        Some(_) => Capture::Requested,
        None => Capture::Absent,
    })
}

/// Adds the `creationTime` of the backup's VolumeSnapshot, which must be ready, to the tag that the Job stores.
pub(crate) async fn record_data_time(ctx: &Context, mover: &mut Mover) -> Result<(), Error> {
    let snapshots = api(ctx, &mover.owner.key.namespace, &volume_snapshots());
    let snapshot = snapshots.get(&name(&mover.owner)).await?;
    let taken = snapshot.data["status"]["creationTime"].as_str();

    if let Operation::Backup { items } = &mut mover.document.operation
        && let [item] = &mut items[..]
        && let Some(mut metadata) = BackupMetadata::from_tags(&item.tags)
    {
        metadata.data_time = taken.and_then(|text| text.parse().ok());
        // The engine cannot start before its Job exists.
        metadata.data_time = metadata.data_time(ctx.clock.now());
        item.tags.extend([metadata.tag()]);
    }
    Ok(())
}

/// Deletes the temporary PVC and then the VolumeSnapshot, whose deletion a pending PVC would block.
pub async fn cleanup(ctx: &Context, owner: &Owner) -> Result<(), Error> {
    for resource in [pvcs(), volume_snapshots()] {
        let api = api(ctx, &owner.key.namespace, &resource);
        let name = name(owner);
        let Some(object) = find(&api, &name).await?.filter(|o| is_owned(o, owner)) else {
            continue;
        };

        let volumes = Api::<PersistentVolume>::all(ctx.client.clone());
        if let Some(volume) = object.data["spec"]["volumeName"].as_str()
            && let Some(volume) = find(&volumes, volume).await?
        {
            stop_retaining(ctx, &volume).await?;
        }
        stop_retaining_content_of(ctx, &object).await?;

        if object.metadata.deletion_timestamp.is_none() {
            let uid = object.uid().unwrap_or_default();
            ctx.writer
                .delete(&api, &name, &uid, None, PropagationPolicy::Background)
                .await?;
        }
    }
    Ok(())
}
