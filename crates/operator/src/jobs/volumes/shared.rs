//! Keeps the PVCs that Holdfast creates away from the data of other PVCs. Some provisioners take a volume's directory from
//! a template, accept an existing directory, and delete it with the volume (`docs/design/movers.md#shared-directories`).

use crate::cache::keys::ObjectKey;
use crate::cache::volumes::VolumeView;
use crate::context::{Context, Error};
use crate::jobs::driver::stuck;
use crate::jobs::pod::application::phase;
use crate::jobs::{MoverJob, StartError, blocked};
use holdfast_api::own_pvc::OwnPvc;
use holdfast_api::reference::is_name;
use holdfast_api::{drivers, names};
use holdfast_core::reasons::Reason;
use holdfast_protocol::outcome::OperationResult;
use holdfast_protocol::{CACHE_VOLUME, TARGET_VOLUME};
use holdfast_runtime::read::{find, list};
use holdfast_runtime::write::ignore_gone;
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;
use kube::api::{Api, ListParams, Patch};
use serde_json::json;

/// Reads the StorageClass that a PVC with this `spec.storageClassName` gets.
pub async fn class_of(ctx: &Context, name: Option<&str>) -> Result<Option<StorageClass>, Error> {
    let api = Api::<StorageClass>::all(ctx.client.clone());
    Ok(match name {
        None => drivers::default_class(&list(&api, &ListParams::default()).await?).cloned(),
        // The name is untrusted and becomes part of a request path.
        Some(name) if is_name(name) => find(&api, name).await?,
        Some(_) => None,
    })
}

/// What a new PVC is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The copy that a backup reads. No Job checks its files.
    Copy,
    /// A restore that a user has asked for.
    Restore,
    /// A cache or a test. Files that the driver puts in every volume would leave a retained volume with each run.
    Scratch,
}

const IF_STORAGE_FILES: &str = "If the files are the storage's own, create the PVC yourself, check that it has no \
    application's files, and restore into it with --overwrite (spec.target.pvcRef and spec.options.overwriteFiles)";

/// Blocks if a new PVC of this class may get the directory of another PVC. `remedy` ends the message.
pub async fn check_class(
    ctx: &Context,
    namespace: &str,
    name: Option<&str>,
    purpose: Purpose,
    remedy: &str,
) -> Result<(), StartError> {
    let class = class_of(ctx, name).await?;
    let name = class
        .as_ref()
        .map_or_else(|| name.unwrap_or_default().to_owned(), StorageClass::name_any);

    // Only the namespace's own volumes count, because a tenant can put files in them.
    let kept = ctx
        .cache
        .volumes(|volume| volume.is_kept && volume.class == name && volume.claim.namespace == namespace);
    let learned = kept
        .iter()
        .find(|kept| purpose == Purpose::Scratch || !has_own_directory(ctx, kept));
    let known = class.as_ref().and_then(drivers::shared_directory);
    match known.or_else(|| Some(explain(ctx, learned?, purpose))) {
        Some(cause) => Err(blocked(Reason::VolumeShared, format!("{cause}. {remedy}"))),
        None => Ok(()),
    }
}

/// Whether the volume shows a directory that no other volume has. Its files then say nothing against its class.
fn has_own_directory(ctx: &Context, volume: &VolumeView) -> bool {
    volume.shows_directory && ctx.cache.volumes_within(volume).is_empty()
}

/// Does not name the other volume, which may belong to another tenant.
fn explain(ctx: &Context, kept: &VolumeView, purpose: Purpose) -> String {
    let avoided = if has_own_directory(ctx, kept) {
        "cache or test PVC"
    } else {
        "PVC"
    };
    let text = format!(
        "StorageClass {} gave PVC {} a directory with other data, so its PersistentVolume {} is retained. Holdfast creates no \
         {avoided} of that class in this namespace until an administrator corrects the class and deletes that \
         PersistentVolume, which leaves its files",
        kept.class, kept.claim.name, kept.name
    );
    if purpose == Purpose::Restore && ctx.cache.volumes_within(kept).is_empty() {
        return format!("{text}. {IF_STORAGE_FILES}");
    }
    text
}

/// Sets `Retain` on a volume of Holdfast's if its directory has other data. Returns an explanation for such a volume.
pub async fn keep(
    ctx: &Context,
    volume: &VolumeView,
    has_foreign_files: bool,
) -> Result<Option<String>, Error> {
    let purpose = if OwnPvc::of(&volume.claim.name) == Some(OwnPvc::Prime) {
        Purpose::Restore
    } else {
        Purpose::Scratch
    };
    let cause = match ctx.cache.volumes_within(volume).first() {
        _ if volume.is_kept => return Ok(Some(explain(ctx, volume, purpose))),
        Some(other) => format!(
            "The directory is or contains that of PersistentVolume {}.",
            other.name
        ),
        None if has_foreign_files => "The directory had files that Holdfast did not write.".to_owned(),
        None => return Ok(None),
    };

    let api = Api::<PersistentVolume>::all(ctx.client.clone());
    let patch = Patch::Merge(json!({
        "metadata": { "annotations": { names::SHARED_DIRECTORY: cause } },
        "spec": { "persistentVolumeReclaimPolicy": "Retain" },
    }));
    ignore_gone(ctx.writer.patch_unversioned(&api, &volume.name, &patch).await)?;
    tracing::error!(volume = volume.name, pvc = %volume.claim, cause, "retaining a volume that has other data");
    Ok(Some(explain(ctx, volume, purpose)))
}

/// Applies [`keep`] to the volumes of those of Holdfast's PVCs that are `wanted`, even if no Job has mounted them, such as
/// an idle cache. Tries all before it returns the first error.
pub async fn keep_all(ctx: &Context, wanted: impl Fn(&ObjectKey) -> bool) -> Result<(), Error> {
    let is_wanted = |pvc: &ObjectKey| OwnPvc::of(&pvc.name).is_some() && wanted(pvc);
    let mut result = Ok(());
    for volume in ctx.cache.volumes(|volume| is_wanted(&volume.claim)) {
        result = result.and(keep(ctx, &volume, false).await.map(drop));
    }
    result
}

/// Applies [`keep`] to the volumes that were created for the Job's `pods`, and fails the Job if one has other data. Only
/// after this may the Job be deleted, because that deletes its PVCs.
pub(in crate::jobs) async fn check_job(
    ctx: &Context,
    observed: &mut MoverJob,
    pods: &[Pod],
) -> Result<(), Error> {
    let foreign = match observed.output.outcome().map(|outcome| &outcome.result) {
        Ok(OperationResult::ForeignFiles { volumes }) => volumes.clone(),
        Ok(_) | Err(_) => Vec::new(),
    };
    let has_new_target = observed.job.annotation(names::NEW_TARGET).is_some();
    // A cache does not affect the result, and some operations must not be abandoned while they run.
    let has_started = pods.iter().any(|pod| phase(pod) != "Pending");

    let mut shared = Vec::new();
    let mut is_provisioning = false;
    for pod in pods {
        for mounted in pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()) {
            let is_new_target = has_new_target && mounted.name == TARGET_VOLUME;
            let pvc = match &mounted.persistent_volume_claim {
                Some(pvc) if is_new_target || OwnPvc::of(&pvc.claim_name).is_some() => pvc.claim_name.clone(),
                None if mounted.ephemeral.is_some() => format!("{}-{}", pod.name_any(), mounted.name),
                Some(_) | None => continue,
            };

            let pvc = ObjectKey::new(observed.job.key().namespace, pvc);
            let has_foreign_files = foreign.contains(&mounted.name);
            let volumes = ctx
                .cache
                .volumes(|volume| volume.claim == pvc && !volume.is_released);
            if has_foreign_files && volumes.is_empty() && ctx.cache.pvc(&pvc).is_some_and(|pvc| pvc.is_bound)
            {
                // The watch has yet to deliver the volume.
                return Err(Error::Conflict);
            }

            is_provisioning |= volumes.is_empty() && phase(pod) == "Pending";
            let is_cache = mounted.name == CACHE_VOLUME;
            for volume in volumes {
                if let Some(cause) = keep(ctx, &volume, has_foreign_files).await?
                    && (has_foreign_files || !has_started || !is_cache)
                {
                    shared.push((is_cache, cause));
                }
            }
        }
    }

    // A volume that is provisioned after its PVC's deletion is deleted at once. The pod waits for it anyway.
    if let Some((is_cache, cause)) = shared.into_iter().min()
        && !is_provisioning
    {
        stuck::mark_volume_shared(observed, cause, is_cache);
    }
    Ok(())
}
