//! Completes a Restore: records its statistics and reports the result.

use super::act::{cleanup, delete_job, delete_jobs};
use super::decide::Written;
use super::observe::{RestoreFacts, Target};
use super::{new_pvc, report};
use crate::context::{Context, Error};
use crate::jobs::{self, Owner};
use crate::metrics::BackupResult;
use holdfast_api::restore::{NotRestored, RestorePhase, RestoreProgress, RestoreStatus};
use holdfast_api::snapshot::RunFailure;
use holdfast_core::restore::{ReasonClass, RestoreReason};
use holdfast_protocol::restore::Unrestored;
use holdfast_runtime::queue::Next;
use jiff::Timestamp;
use kube::runtime::events::EventType;

/// Records the statistics of the finished restore Job.
pub async fn written(
    ctx: &Context,
    facts: &RestoreFacts,
    written: &Written,
    now: Timestamp,
) -> Result<Next, Error> {
    // The Job may stay as the owner of the prime PVC, but no longer needs credentials.
    cleanup(ctx, facts).await?;
    if written.failed.is_some() {
        new_pvc::delete_reservation(ctx, facts).await?;
    }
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
    // The Job owns the prime PVC, so it must not expire before the volume is rebound.
    if let Some(job) = facts.job.as_ref().filter(|_| !facts.rebinds()) {
        jobs::set_ttl(ctx, &job.job).await?;
    }
    Ok(Next::Settled)
}

/// Records why files are missing. The Restore fails only after its new PVC has received the other files.
pub async fn salvaged(
    ctx: &Context,
    facts: &RestoreFacts,
    cause: String,
    now: Timestamp,
) -> Result<Next, Error> {
    cleanup(ctx, facts).await?;
    report::write(ctx, facts, |status| {
        status.timing.get_or_insert_default().end_time = Some(now);
        status.failure = Some(RunFailure {
            class: RestoreReason::RestoreFailed.reason().to_string(),
            message: cause,
        });
    })
    .await?;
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
    if failed {
        new_pvc::delete_reservation(ctx, facts).await?;
    }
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

/// Gives a TTL to the Jobs that an interrupted [`end`] left behind.
pub async fn expire_jobs(ctx: &Context, facts: &RestoreFacts) -> Result<(), Error> {
    if !matches!(
        facts.phase(),
        Some(RestorePhase::Completed | RestorePhase::Failed)
    ) {
        return Ok(());
    }
    for job in Owner::of(&*facts.view).jobs(ctx) {
        if job.spec.ttl_seconds_after_finished.is_none() && job.metadata.deletion_timestamp.is_none() {
            jobs::set_ttl(ctx, &job).await?;
        }
    }
    Ok(())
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
