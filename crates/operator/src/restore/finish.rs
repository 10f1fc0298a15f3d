//! Completes a Restore: records its statistics, rebinds a populated volume to the target PVC and reports the
//! result.

use super::act::{cleanup, delete_job, delete_jobs};
use super::decide::Written;
use super::observe::{RestoreFacts, Target};
use super::pvcs::Pvc;
use super::report;
use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use crate::jobs::{self, Owner};
use crate::metrics::BackupResult;
use holdfast_api::restore::{NotRestored, RestoreProgress, RestoreStatus};
use holdfast_api::snapshot::RunFailure;
use holdfast_core::restore::{ReasonClass, RestoreReason};
use holdfast_protocol::restore::Unrestored;
use holdfast_runtime::queue::Next;
use holdfast_runtime::read::find;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::api::Api;
use kube::runtime::events::EventType;
use serde_json::json;
use std::time::Duration;

/// Records the statistics of the finished restore Job.
pub async fn written(
    ctx: &Context,
    facts: &RestoreFacts,
    written: &Written,
    now: Timestamp,
) -> Result<Next, Error> {
    // The Job may stay as the owner of the prime PVC, but no longer needs credentials.
    cleanup(ctx, facts).await?;
    let signed = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
    report::write(ctx, facts, |status| {
        status.progress = Some(RestoreProgress {
            bytes_restored: signed(written.bytes),
            bytes_total: Some(signed(written.bytes)),
            files_restored: signed(written.files),
        });
        status.not_restored = written.not_set.as_ref().map(not_restored);
        let mut timing = status.timing.clone().unwrap_or_default();
        timing.end_time = Some(now);
        let start = timing.start_time.unwrap_or(now);
        timing.duration_seconds = Some(now.duration_since(start).as_secs());
        status.timing = Some(timing);
        match &written.failed {
            Some(cause) => {
                status.failure = Some(RunFailure {
                    class: RestoreReason::MetadataNotRestored.reason().to_string(),
                    message: cause.clone(),
                });
                mark_attempted(status, facts);
                report::set_phase(status, facts, RestoreReason::MetadataNotRestored, cause, now);
            }
            None => {
                let message = "The data is restored. Waiting for the volume to be bound.";
                report::set_phase(status, facts, RestoreReason::WaitingForVolume, message, now);
            }
        }
    })
    .await?;
    if let Some(cause) = &written.failed {
        publish_result(ctx, facts, RestoreReason::MetadataNotRestored, cause, now).await;
    }
    // A populator's Job owns the prime PVC, so it must not expire before the volume is rebound.
    if let Some(job) = facts
        .job
        .as_ref()
        .filter(|_| !facts.rebinds() || written.failed.is_some())
    {
        jobs::set_ttl(ctx, &job.job).await?;
    }
    Ok(Next::Settled)
}

/// Marks the PVC as attempted for this generation, and drops entries of deleted PVCs.
pub(super) fn mark_attempted(status: &mut RestoreStatus, facts: &RestoreFacts) {
    let (Target::Populate(populate), Some(uid)) = (&facts.target, facts.populating_uid()) else {
        return;
    };
    if facts.is_edited() {
        status.finished_pvc_uids.clear();
    }
    status
        .finished_pvc_uids
        .retain(|ended| ended != uid && populate.find(ended).is_some());
    status.finished_pvc_uids.push(uid.to_owned());
}

fn not_restored(not_set: &Unrestored) -> NotRestored {
    let signed = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
    NotRestored {
        owners: signed(not_set.owners),
        modes: signed(not_set.modes),
        times: signed(not_set.times),
        xattrs: signed(not_set.xattrs),
        special_files: signed(not_set.special_files),
        examples: not_set.examples.clone(),
    }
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
    let api: Api<PersistentVolume> = Api::all(ctx.client.clone());
    let Some(found) = find(&api, volume).await? else {
        let message =
            format!("The restored PersistentVolume {volume} was deleted. Re-create the target PVC.");
        return end(ctx, facts, RestoreReason::RestoreFailed, &message, now).await;
    };
    let reference = found
        .spec
        .as_ref()
        .and_then(|s| s.claim_ref.clone())
        .unwrap_or_default();
    if reference.uid.as_deref() == Some(pvc.uid.as_str()) {
        return Ok(Next::After(Duration::from_secs(1)));
    }
    let namespace = ObjectKey::of(facts.view.as_ref()).namespace;
    let prime = match &facts.target {
        Target::Populate(populate) => populate.prime.as_ref(),
        Target::New(_) | Target::Existing(_) | Target::Unread => None,
    };
    let Some(prime) = prime else {
        let message = format!(
            "The temporary PVC was deleted before volume {volume} was rebound. Re-create the \
             target PVC."
        );
        return end(ctx, facts, RestoreReason::RestoreFailed, &message, now).await;
    };
    if reference.uid.as_deref() != Some(prime.uid.as_str()) {
        let message = format!(
            "The restored PersistentVolume {volume} is now bound to an unrelated PVC. \
            Re-create the target PVC to restore again."
        );
        return end(ctx, facts, RestoreReason::PopulateHijacked, &message, now).await;
    }
    let patch = json!({ "spec": { "claimRef": {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "namespace": namespace,
        "name": pvc.name,
        "uid": pvc.uid,
        "resourceVersion": pvc.object.metadata.resource_version,
    } } });
    let version = found.metadata.resource_version.unwrap_or_default();
    ctx.writer.patch(&api, volume, &version, patch).await?;
    Ok(Next::After(Duration::from_secs(1)))
}

/// Records the final phase and cleans up the Jobs.
pub async fn end(
    ctx: &Context,
    facts: &RestoreFacts,
    reason: RestoreReason,
    message: &str,
    now: Timestamp,
) -> Result<Next, Error> {
    let failed = reason.class() == ReasonClass::Failed;
    cleanup(ctx, facts).await?;
    let written = report::write(ctx, facts, |status| {
        status.failure = failed.then(|| RunFailure {
            class: reason.reason().to_string(),
            message: message.to_owned(),
        });
        status.target_unchanged = failed && super::checks::is_target_unchanged(facts);
        status.next_attempt_at = None;
        mark_attempted(status, facts);
        if !failed
            && facts.rebinds()
            && let Some(target) = &mut status.target
        {
            target.pvc_prime = None;
        }
        report::set_phase(status, facts, reason, message, now);
    })
    .await?;
    if written {
        publish_result(ctx, facts, reason, message, now).await;
    }
    let unfinished = facts.job.as_ref().is_some_and(|job| !job.is_finished());
    if facts.rebinds() && !failed {
        // This also garbage-collects the prime PVC.
        delete_jobs(ctx, &Owner::of(&*facts.view).jobs(ctx)).await?;
    } else if unfinished {
        // Stop the Job from retrying. If this fails, the next reconcile deletes it.
        delete_job(ctx, facts).await?;
    } else if let Some(job) = &facts.job {
        jobs::set_ttl(ctx, &job.job).await?;
    }
    Ok(Next::Settled)
}

async fn publish_result(
    ctx: &Context,
    facts: &RestoreFacts,
    reason: RestoreReason,
    message: &str,
    now: Timestamp,
) {
    // Neither looking inside a backup nor a dry run counts as a restore.
    if facts.browses() || facts.view.spec.dry_run {
        return;
    }
    let failed = reason.class() == ReasonClass::Failed;
    let (kind, action, result) = if failed {
        (EventType::Warning, "ReadConditions", BackupResult::Failed)
    } else {
        (EventType::Normal, "Restore", BackupResult::Succeeded)
    };
    let start = facts
        .view
        .status
        .as_ref()
        .and_then(|s| s.timing.as_ref()?.start_time);
    let took = start.map_or(0.0, |start| now.duration_since(start).as_secs_f64());
    ctx.metrics.restored(result, took);
    ctx.events
        .publish(&facts.view, kind, reason.reason(), message, action)
        .await;
}
