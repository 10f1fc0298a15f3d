//! Creates the temporary ("prime") PVC that a restore Job fills, and moves its volume to the target PVC
//! (`docs/design/restores.md#new-pvcs`).
//!
//! The first Job owns the prime PVC, also in the operator's namespace, where the Restore cannot own anything. That Job
//! therefore stays until the Restore ends, even if later attempts replace it.

use super::new_pvc;
use crate::cache::views::JobView;
use crate::cache::volumes::VolumeView;
use crate::context::{Context, Error};
use crate::jobs::volumes::{recorded, shared};
use crate::jobs::{StartError, job_reference, managed_metadata};
use crate::restore::facts::RestoreFacts;
use crate::restore::pvcs::Pvc;
use crate::restore::step::{POLL_INTERVAL, RestoreStep};
use crate::restore::{job, status};
use holdfast_api::{drivers, names};
use holdfast_core::restore::RestoreReason;
use holdfast_runtime::queue::Next;
use holdfast_runtime::read::find;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::Api;
use kube::{Resource as _, ResourceExt as _};
use serde_json::json;
use std::time::Duration;

/// How long to wait before checking whether a moved volume is bound to the target PVC.
const REBIND_DELAY: Duration = Duration::from_secs(1);

/// Whether deleting `job` would delete the prime PVC.
pub fn is_owned_by(facts: &RestoreFacts, job: &JobView) -> bool {
    let mut owners = facts
        .prime_pvc
        .iter()
        .flat_map(|prime| prime.object.owner_references());
    owners.any(|owner| owner.uid == job.uid())
}

/// The recorded PersistentVolume, or else the volume of the prime PVC.
pub(super) fn volume(facts: &RestoreFacts) -> Option<&str> {
    facts
        .recorded_volume()
        .or_else(|| facts.prime_pvc.as_ref()?.volume.as_deref())
}

/// Fails the Restore if an unrelated PVC has the name of the prime PVC.
pub(super) fn check(facts: &RestoreFacts, remedy: &str) -> Option<RestoreStep> {
    let prime = facts.prime_pvc.as_ref().filter(|prime| !facts.created(prime))?;
    let message = format!(
        "PVC {} has the name of this Restore's temporary PVC but was not created by it. {remedy}",
        prime.name
    );
    Some(RestoreStep::Fail(RestoreReason::RestoreFailed, message))
}

/// Returns the next step of the hand-over, or `None` once the target PVC is bound to the volume.
pub(super) fn hand_over(facts: &RestoreFacts, remedy: &str) -> Option<RestoreStep> {
    if let Some(pvc) = facts.target_pvc()
        && let Some(volume) = volume(facts)
    {
        if pvc.volume.iter().any(|bound| bound != volume) {
            return Some(new_pvc::already_exists(pvc));
        }
        if pvc.bound {
            return None;
        }
        // If the prime PVC is gone, the volume's claimRef shows whether it was rebound in time.
        return Some(RestoreStep::Rebind(volume.to_owned(), Box::new(pvc.clone())));
    }

    let Some(prime) = &facts.prime_pvc else {
        let message = format!("The temporary PVC was deleted before its volume was rebound. {remedy}");
        return Some(RestoreStep::Fail(RestoreReason::RestoreFailed, message));
    };
    let message = format!("Waiting for the temporary PVC {} to be bound.", prime.name);
    Some(RestoreStep::Wait(
        RestoreReason::WaitingForVolume,
        message,
        POLL_INTERVAL,
    ))
}

/// Creates a prime PVC like `target`, after recording its name. Garbage collection deletes it with its Job, or with the
/// Restore if the volume stays empty.
pub async fn create(ctx: &Context, facts: &RestoreFacts, target: &Pvc) -> Result<(), StartError> {
    let name = job::prime_name(facts);
    if facts.recorded_prime() != Some(&name) {
        status::update(ctx, facts, |status| {
            status.target.get_or_insert_default().pvc_prime = Some(name)
        })
        .await?;
        return Ok(());
    }

    let namespace = facts.job_namespace();
    let mut prime = manifest(facts, target);
    job::pod_labels(ctx, facts).add_to(&mut prime.metadata);
    let job = facts
        .job
        .as_ref()
        .filter(|job| job.job.key().namespace == namespace);
    let owner = job.map(|job| job_reference(&job.job.key().name, JobView::uid(&job.job)));
    prime
        .owner_references_mut()
        .extend(owner.or_else(|| facts.restore.owner_ref(&())));

    let result = ctx.writer.create(&ctx.api(namespace), &prime).await;
    result
        .map(drop)
        .map_err(|error| new_pvc::not_created(&prime, error))
}

/// A prime PVC like `target`, without an owner.
pub(super) fn manifest(facts: &RestoreFacts, target: &Pvc) -> PersistentVolumeClaim {
    let mut prime = PersistentVolumeClaim {
        metadata: managed_metadata(facts.job_namespace(), &job::prime_name(facts)),
        spec: Some(target.storage()),
        status: None,
    };

    let uid = facts.restore.uid().unwrap_or_default();
    prime
        .annotations_mut()
        .insert(names::CREATED_BY_RESTORE.into(), uid);
    prime
        .annotations_mut()
        .extend(recorded::kind_annotations(target.object.annotations()));

    // The node of a reservation belongs to an earlier prime PVC.
    if !facts.created(target) {
        target.share_node_with(&mut prime);
    }
    prime
}

/// The result of [`rebind`].
pub enum Rebind {
    /// Kubernetes has yet to bind the target PVC.
    Pending(Next),
    /// The volume is lost.
    Failed(RestoreReason, String),
}

/// Moves the volume's `claimRef` from the prime PVC to the target PVC in a single patch.
pub async fn rebind(
    ctx: &Context,
    facts: &RestoreFacts,
    volume: &str,
    pvc: &Pvc,
    now: Timestamp,
) -> Result<Rebind, Error> {
    if facts.recorded_volume() != Some(volume) {
        let class = shared::class_of(ctx, pvc.storage().storage_class_name.as_deref()).await?;
        let is_named = class.is_some_and(|class| drivers::names_directory_after_pvc(&class));
        status::update(ctx, facts, |status| {
            let target = status.target.get_or_insert_default();
            target.volume = Some(volume.to_owned());
            target.directory_name = is_named.then(|| job::prime_name(facts));
        })
        .await?;
        return Ok(Rebind::Pending(Next::AwaitChange));
    }

    let api: Api<PersistentVolume> = Api::all(ctx.client.clone());
    let Some(found) = find(&api, volume).await? else {
        let message = format!("The restored PersistentVolume {volume} was deleted.");
        return Ok(Rebind::Failed(RestoreReason::RestoreFailed, message));
    };

    let reference = found
        .spec
        .as_ref()
        .and_then(|s| s.claim_ref.clone())
        .unwrap_or_default();
    if reference.uid.as_deref() == Some(pvc.uid.as_str()) {
        new_pvc::mark_restored(ctx, facts, now).await?;
        return Ok(Rebind::Pending(POLL_INTERVAL.into()));
    }

    let Some(prime) = &facts.prime_pvc else {
        let message = format!("The temporary PVC was deleted before volume {volume} was rebound.");
        return Ok(Rebind::Failed(RestoreReason::RestoreFailed, message));
    };
    if reference.uid.as_deref() != Some(prime.uid.as_str()) {
        let message = format!("The restored PersistentVolume {volume} is now bound to an unrelated PVC.");
        return Ok(Rebind::Failed(RestoreReason::PopulateHijacked, message));
    }

    // No Job has checked a volume that stays empty.
    if let Some(cause) = shared::keep(ctx, &VolumeView::of(&found), false).await? {
        return Ok(Rebind::Failed(RestoreReason::VolumeShared, format!("{cause}.")));
    }

    new_pvc::disown(ctx, facts).await?;
    let mut patch = json!({ "spec": { "claimRef": {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "namespace": facts.namespace(),
        "name": pvc.name,
        "uid": pvc.uid,
        "resourceVersion": pvc.object.metadata.resource_version,
    } } });
    // Provisioners name a volume after its PVC's UID, so an existing volume behind a look-alike prime PVC is never deleted.
    if pvc.name.ends_with(names::TEST_COPY_SUFFIX) && volume.ends_with(&format!("-{}", prime.uid)) {
        patch["spec"]["persistentVolumeReclaimPolicy"] = json!("Delete");
    }

    let version = found.metadata.resource_version.unwrap_or_default();
    ctx.writer.patch(&api, volume, &version, patch).await?;
    Ok(Rebind::Pending(Next::After(REBIND_DELAY)))
}
