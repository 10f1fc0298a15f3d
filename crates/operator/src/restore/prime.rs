//! Creates the temporary ("prime") PVC that a restore Job fills, and moves its volume to the target PVC.

use super::decide::POLL_INTERVAL;
use super::finish::end;
use super::observe::RestoreFacts;
use super::pvcs::Pvc;
use super::{hand_over, new_pvc, report};
use crate::cache::keys::ObjectKey;
use crate::cache::views::JobView;
use crate::context::{Context, Error};
use crate::jobs::{StartError, managed_metadata};
use holdfast_api::names;
use holdfast_core::restore::RestoreReason;
use holdfast_runtime::queue::Next;
use holdfast_runtime::read::find;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::Api;
use kube::{Resource as _, ResourceExt as _};
use serde_json::json;
use std::time::Duration;

/// Creates the prime PVC, after recording its name. Garbage collection deletes it with its Job, or with the Restore if
/// the volume stays empty.
pub async fn create(ctx: &Context, facts: &RestoreFacts) -> Result<(), StartError> {
    let name = facts.prime();
    if facts.recorded_prime() != Some(&name) {
        report::write(ctx, facts, |status| {
            status.target.get_or_insert_default().pvc_prime = Some(name)
        })
        .await?;
        return Ok(());
    }
    let target = new_pvc::admitted(ctx, facts).await?;
    let namespace = facts.job_namespace();
    let mut prime = PersistentVolumeClaim {
        metadata: managed_metadata(&namespace, &name),
        spec: Some(target.storage()),
        status: None,
    };
    let job = facts
        .job
        .as_ref()
        .filter(|job| job.job.key().namespace == namespace);
    let owner = job.map(|job| OwnerReference {
        api_version: "batch/v1".into(),
        kind: "Job".into(),
        name: job.job.key().name,
        uid: JobView::uid(&job.job).to_owned(),
        ..OwnerReference::default()
    });
    prime
        .owner_references_mut()
        .extend(owner.or_else(|| facts.view.owner_ref(&())));
    let uid = facts.view.uid().unwrap_or_default();
    prime
        .annotations_mut()
        .insert(names::CREATED_BY_RESTORE.into(), uid);
    if facts.populates() {
        target.share_node_with(&mut prime);
    }
    let result = ctx.writer.create(&ctx.api(&namespace), &prime).await;
    result
        .map(drop)
        .map_err(|error| new_pvc::not_created(&prime, error, ""))
}

/// Moves the volume's `claimRef` from the prime PVC to the target PVC in a single patch.
pub async fn rebind(
    ctx: &Context,
    facts: &RestoreFacts,
    volume: &str,
    pvc: &Pvc,
    now: Timestamp,
) -> Result<Next, Error> {
    if facts.volume() != Some(volume) {
        report::write(ctx, facts, |status| {
            status.target.get_or_insert_default().volume = Some(volume.to_owned());
        })
        .await?;
        return Ok(Next::Settled);
    }
    let remedy = hand_over::how_to_retry(facts);
    let api: Api<PersistentVolume> = Api::all(ctx.client.clone());
    let Some(found) = find(&api, volume).await? else {
        let message = format!("The restored PersistentVolume {volume} was deleted. {remedy}");
        return end(ctx, facts, RestoreReason::RestoreFailed, &message, now).await;
    };
    let reference = found
        .spec
        .as_ref()
        .and_then(|s| s.claim_ref.clone())
        .unwrap_or_default();
    if reference.uid.as_deref() == Some(pvc.uid.as_str()) {
        new_pvc::mark_restored(ctx, facts, now).await?;
        return Ok(POLL_INTERVAL.into());
    }
    let namespace = ObjectKey::of(facts.view.as_ref()).namespace;
    let Some(prime) = &facts.prime_pvc else {
        let message = format!("The temporary PVC was deleted before volume {volume} was rebound. {remedy}");
        return end(ctx, facts, RestoreReason::RestoreFailed, &message, now).await;
    };
    if reference.uid.as_deref() != Some(prime.uid.as_str()) {
        let message =
            format!("The restored PersistentVolume {volume} is now bound to an unrelated PVC. {remedy}");
        return end(ctx, facts, RestoreReason::PopulateHijacked, &message, now).await;
    }
    new_pvc::disown(ctx, facts).await?;
    let mut patch = json!({ "spec": { "claimRef": {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "namespace": namespace,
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
    Ok(Next::After(Duration::from_secs(1)))
}
