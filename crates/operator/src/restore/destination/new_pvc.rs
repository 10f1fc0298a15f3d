//! Creates the PVC of `spec.target.pvc` (`docs/design/restores.md#new-pvcs`).
//!
//! The PVC starts as a *reservation*: its `volumeName` is the volume that the prime PVC still holds. It therefore takes
//! its name and its quota, but no provisioner acts on it and no pod can mount it.

use crate::context::{Context, Error};
use crate::jobs::volumes::recorded;
use crate::jobs::{StartError, admission, blocked};
use crate::restore::facts::RestoreFacts;
use crate::restore::job;
use crate::restore::pvcs::Pvc;
use crate::restore::step::RestoreStep;
use holdfast_api::names;
use holdfast_api::reference::is_name;
use holdfast_api::restore::{NewPvc, ResolvedRestore};
use holdfast_core::reasons::Reason;
use holdfast_core::restore::RestoreReason;
use holdfast_quota_core::amount;
use holdfast_runtime::read::find;
use holdfast_runtime::write::{WriteError, ignore_gone};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimSpec, VolumeResourceRequirements,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::api::Api;
use kube::{Resource as _, ResourceExt as _};
use serde_json::json;

/// Fails the Restore if an unrelated PVC has the requested name.
pub(super) fn check(facts: &RestoreFacts) -> Option<RestoreStep> {
    let pvc = facts.named_pvc.as_ref()?;
    if facts.created(pvc) {
        return None;
    }
    Some(already_exists(pvc))
}

/// Returns a step unless the PVC names the prime PVC's volume, or the prime PVC has no volume yet.
pub(super) fn reserve(facts: &RestoreFacts) -> Option<RestoreStep> {
    let prime = facts.prime_pvc.as_ref().filter(|prime| prime.volume.is_some())?;
    match &facts.named_pvc {
        None => Some(RestoreStep::CreatePvc),
        Some(pvc) if pvc.volume != prime.volume => pvc.is_pending().then_some(RestoreStep::DeleteReservation),
        // A tenant can replace the PVC with a look-alike that uses less quota.
        Some(pvc) if pvc.is_pending() && pvc.storage() != prime.storage() => Some(already_exists(pvc)),
        Some(_) => None,
    }
}

pub(super) fn already_exists(pvc: &Pvc) -> RestoreStep {
    let message = format!(
        "PVC {} already exists and was not created by this Restore. To restore into an existing PVC, create a new \
         Restore with spec.target.pvcRef.",
        pvc.name
    );
    RestoreStep::Fail(RestoreReason::TargetExists, message)
}

/// The PVC as the API server would create it now.
///
/// # Errors
/// Blocks if the API server rejects the PVC, for example because of a ResourceQuota.
pub(super) async fn dry_run(ctx: &Context, facts: &RestoreFacts, new: &NewPvc) -> Result<Pvc, StartError> {
    let pvc = manifest(ctx, facts, new).await?;
    let result = ctx.writer.create_dry_run(&ctx.api(facts.namespace()), &pvc).await;
    result.map(Pvc::from).map_err(|error| not_created(&pvc, error))
}

/// Creates the reservation. Without a prime PVC, the PVC is an ordinary one.
pub(super) async fn create(ctx: &Context, facts: &RestoreFacts, new: &NewPvc) -> Result<(), StartError> {
    let mut pvc = manifest(ctx, facts, new).await?;
    if let Some(prime) = &facts.prime_pvc {
        pvc.spec
            .insert(prime.storage())
            .volume_name
            .clone_from(&prime.volume);
        let original = facts.resolved().and_then(|resolved| resolved.volume.as_ref());
        recorded::add_populator(&mut pvc, original);
        prime.share_node_with(&mut pvc);
        // Kubernetes annotates only the prime PVC. Without the driver, `protect` would not use VolumeSnapshots.
        if let Some(driver) = prime.object.annotations().get(names::STORAGE_PROVISIONER) {
            pvc.annotations_mut()
                .insert(names::STORAGE_PROVISIONER.into(), driver.clone());
        }
        pvc.owner_references_mut().extend(facts.restore.owner_ref(&()));
    }

    let api = ctx.api(&pvc.namespace().unwrap_or_default());
    let result = ctx.writer.create(&api, &pvc).await;
    result.map(drop).map_err(|error| not_created(&pvc, error))
}

/// Blocks the Restore if the API server refused to create `pvc`.
pub(super) fn not_created(pvc: &PersistentVolumeClaim, error: WriteError) -> StartError {
    let name = pvc.name_any();
    let message = if matches!(error, WriteError::Conflict) {
        format!("Waiting for the previous PVC {name} to be deleted.")
    } else {
        match Error::from(error) {
            error if let Some(denial) = admission::denial(&format!("PVC {name}"), &error) => return denial,
            error if error.is_rejection() => format!("Cannot create PVC {name}: {error}."),
            error => return error.into(),
        }
    };
    blocked(Reason::WaitingForVolume, message)
}

fn reservation(facts: &RestoreFacts) -> Option<&PersistentVolumeClaim> {
    let pvc = facts.named_pvc.as_ref()?;
    (facts.created(pvc) && pvc.is_pending()).then_some(&*pvc.object)
}

/// Whether no target PVC remains if the Restore fails now: it does not exist, or is still Pending and will be deleted.
#[must_use]
pub fn leaves_no_pvc(facts: &RestoreFacts) -> bool {
    facts.named_pvc.is_none() || reservation(facts).is_some()
}

/// Deletes the reservation, if any.
pub async fn delete_reservation(ctx: &Context, facts: &RestoreFacts) -> Result<(), Error> {
    if let Some(pvc) = reservation(facts) {
        ignore_gone(ctx.writer.delete_unchanged(pvc).await)?;
    }
    Ok(())
}

/// Makes the reservation, if any, outlive the Restore. The operator also stops managing its fields, which would
/// conflict with a later server-side apply.
pub(super) async fn disown(ctx: &Context, facts: &RestoreFacts) -> Result<(), Error> {
    let Some(pvc) = reservation(facts) else {
        return Ok(());
    };
    let mut owners = pvc.owner_references().to_vec();
    owners.retain(|owner| Some(&owner.uid) != facts.restore.metadata.uid.as_ref());

    // If no entry were left, the first apply would assign all fields to the manager `before-first-apply`.
    let kept =
        json!({ "f:metadata": { "f:annotations": { format!("f:{}", names::CREATED_BY_RESTORE): {} } } });
    let managers = json!([{
        "manager": names::FIELD_MANAGER, "operation": "Update", "apiVersion": "v1",
        "fieldsType": "FieldsV1", "fieldsV1": kept,
    }]);

    let patch = json!({ "metadata": { "ownerReferences": owners, "managedFields": managers } });
    ctx.writer.update(pvc, patch).await?;
    Ok(())
}

/// Annotates a reservation that has received its volume. Without an update of the PVC, Kubernetes would bind it only at
/// its next resync, up to 15 seconds later.
pub(super) async fn mark_restored(ctx: &Context, facts: &RestoreFacts, now: Timestamp) -> Result<(), Error> {
    if let Some(pvc) = reservation(facts).filter(|pvc| !pvc.annotations().contains_key(names::RESTORED_AT)) {
        let patch = json!({ "metadata": { "annotations": { names::RESTORED_AT: now } } });
        ctx.writer.update(pvc, patch).await?;
    }
    Ok(())
}

async fn manifest(ctx: &Context, facts: &RestoreFacts, new: &NewPvc) -> Result<PersistentVolumeClaim, Error> {
    let volume = facts.resolved().and_then(|resolved| resolved.volume.as_ref());
    let mut pvc = PersistentVolumeClaim {
        metadata: recorded::metadata(volume, facts.namespace(), &new.name),
        spec: Some(spec(ctx, new, facts.resolved()).await?),
        status: None,
    };

    let uid = facts.restore.uid().unwrap_or_default();
    pvc.annotations_mut()
        .insert(names::CREATED_BY_RESTORE.into(), uid);

    // The PVC outlives the Restore, and a policy could select it by `podLabels`, so it gets them only if it needs them.
    let labels = job::pod_labels(ctx, facts);
    if labels.0.is_some()
        && let Err(error) = ctx.writer.create_dry_run(&ctx.api(facts.namespace()), &pvc).await
        && admission::is_denial(&Error::from(error).to_string())
    {
        labels.add_to(&mut pvc.metadata);
    }
    Ok(pvc)
}

/// The spec of `spec.target.pvc`. Unset fields come from the PVC that was backed up.
async fn spec(
    ctx: &Context,
    new: &NewPvc,
    resolved: Option<&ResolvedRestore>,
) -> Result<PersistentVolumeClaimSpec, Error> {
    let recorded = resolved
        .and_then(|resolved| resolved.volume.clone())
        .unwrap_or_default();

    // The name is untrusted and becomes part of a request path.
    let class_name = recorded
        .storage_class_name
        .as_deref()
        .filter(|name| is_name(name));
    let class = match class_name {
        Some(name) => find(&Api::<StorageClass>::all(ctx.client.clone()), name).await?,
        None => None,
    };

    let provisioner = class.as_ref().map(|class| class.provisioner.as_str());
    let bytes = resolved.and_then(|resolved| resolved.size_bytes).unwrap_or(0);
    let NewPvc {
        storage_class_name,
        capacity,
        access_modes,
        name: _, // Part of the metadata.
    } = new.with_defaults(&recorded, provisioner, bytes, |size| amount::units(size).ok());
    Ok(PersistentVolumeClaimSpec {
        storage_class_name,
        access_modes: Some(access_modes),
        volume_mode: recorded.is_block().then(|| "Block".to_owned()),
        resources: Some(VolumeResourceRequirements {
            requests: capacity.map(|size| [("storage".to_owned(), Quantity(size))].into()),
            limits: None,
        }),
        ..PersistentVolumeClaimSpec::default()
    })
}
