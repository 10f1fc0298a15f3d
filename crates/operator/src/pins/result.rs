//! Records the result of a Job that pinned or unpinned a snapshot, including the snapshot's new ID.

use super::clear_job;
use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::jobs::{MoverJob, Output, UNEXPECTED_RESULT};
use crate::repository_state::scan;
use crate::repository_state::snapshot_status::{listed_again, pin_status, record_pin, set_pinned, update};
use holdfast_core::backoff;
use holdfast_core::pins::{PinReason, Seen};
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::outcome::OperationResult;
use jiff::Timestamp;

/// The number of consecutive failures that triggers a Warning event.
const WARN_AT_ATTEMPT: u32 = 3;

struct PinResult {
    /// The snapshot's ID after the change.
    snapshot_id: SnapshotId,
    observed: Seen,
}

/// Why a pin Job has no usable result. The message is stored in `status.pin.lastError`.
#[derive(Debug, thiserror::Error)]
enum PinError {
    #[error("{0}.")]
    JobFailed(String),
    #[error("the Job connected to a different repository than the Snapshot's.")]
    OtherRepository,
    #[error("{}", UNEXPECTED_RESULT)]
    UnexpectedResult,
}

/// Records the result unless that was already done.
pub async fn record(ctx: &Context, view: &SnapshotView, job: &MoverJob, now: Timestamp) -> Result<(), Error> {
    let recorded = pin_status(view).and_then(|pin| pin.job.as_deref());
    if recorded.is_none_or(|name| !job.job.is_named(name)) {
        return Ok(());
    }

    let PinResult {
        snapshot_id,
        observed,
    } = match parse_result(view, &job.output) {
        Ok(result) => result,
        Err(error) => return record_failure(ctx, view, &job.output, error.to_string(), now).await,
    };

    // Quota accounting follows the new ID of an unmanaged backup only through a scan.
    if view.unmanaged().is_some()
        && let Some(repository) = view
            .recorded_repository()
            .and_then(|key| ctx.cache.repository(&key))
    {
        scan::request(ctx, &repository, now).await?;
    }

    let generation = view.metadata.generation;
    update(ctx, view, |status| {
        clear_job(status.pin.get_or_insert_default(), now);
        record_pin(status, &snapshot_id, observed, now, generation, now);
        listed_again(status, generation, now);
    })
    .await
}

async fn record_failure(
    ctx: &Context,
    view: &SnapshotView,
    output: &Output,
    cause: String,
    now: Timestamp,
) -> Result<(), Error> {
    // A Job that connected to the right repository may have changed the ID before it failed.
    let outcome = output.outcome().ok();
    let id_uncertain = outcome.is_none_or(|o| o.unique_id.as_ref() == view.recorded_unique_id());

    // Request the scan before the Job is cleared, so that a conflict repeats the request.
    if id_uncertain
        && let Some(repository) = view
            .recorded_repository()
            .and_then(|key| ctx.cache.repository(&key))
    {
        scan::request(ctx, &repository, now).await?;
    }

    let attempts = pin_status(view).map_or(0, |pin| pin.attempts).saturating_add(1);
    let reason = PinReason::PinJobFailed;
    let next = backoff::MEMBER.next(attempts, now);
    let message = format!("The pin Job failed: {cause} Retrying at {next}.");
    update(ctx, view, |status| {
        let pin = status.pin.get_or_insert_default();
        clear_job(pin, now);
        pin.attempts = attempts;
        pin.last_error = Some(cause);
        pin.next_attempt_at = Some(next);
        if id_uncertain {
            pin.result_lost_at = Some(now);
        }
        set_pinned(status, reason, &message, view.metadata.generation, now);
    })
    .await?;

    if attempts == WARN_AT_ATTEMPT {
        ctx.events
            .warn(view, reason.reason(), &message, "CheckRepository")
            .await;
    }
    Ok(())
}

/// Accepts only a successful result for this Snapshot from its own repository.
fn parse_result(view: &SnapshotView, output: &Output) -> Result<PinResult, PinError> {
    let outcome = output
        .outcome()
        .map_err(|cause| PinError::JobFailed(cause.to_string()))?;
    if let Some(failure) = &outcome.error {
        return Err(PinError::JobFailed(
            failure.message.trim_end_matches('.').to_owned(),
        ));
    }
    if outcome.unique_id.as_ref() != view.recorded_unique_id() {
        return Err(PinError::OtherRepository);
    }

    if let OperationResult::Pinned {
        uid,
        snapshot_id,
        pinned,
        set_by_operator,
    } = outcome.result.clone()
        && uid == view.uid()
    {
        let observed = Seen {
            pinned,
            set_by_operator,
        };
        return Ok(PinResult {
            snapshot_id,
            observed,
        });
    }
    Err(PinError::UnexpectedResult)
}
