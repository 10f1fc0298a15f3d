//! Applies a Snapshot's `spec.pin` to the repository with a Job. A pinned snapshot is exempt from retention, and
//! storing the pin in the repository lets it survive the loss of the cluster (`docs/design/retention.md#pins`).
//!
//! - Pinning changes the snapshot's ID. The new ID and the result are recorded in one status update. If the result
//!   is lost, later Jobs and scans find the snapshot by its source and start time.
//! - The Job's name is recorded before the Job is created, so that a delete Job cannot overlook it.
//! - Only pins that Holdfast created are removed.

mod result;
mod start;

use crate::cache::keys::{ObjectKey, QueueKey};
use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::jobs::{self, Blocked, Inputs, MoverJob, Owner, Progress, StartError, backup};
use crate::repository_state::journal::{self, Entry, NewEntry};
use crate::repository_state::snapshot_status::{
    needs_pin_result, observed_pin, pin_status, set_pinned, update, update_conditions,
};
use holdfast_api::conditions::{self, ConditionStatus, PINNED};
use holdfast_api::names;
use holdfast_api::snapshot::{PinStatus, UnmanagedCause};
use holdfast_core::backoff;
use holdfast_core::history::Place;
use holdfast_core::pins::{Hold, PinFacts, PinReason, PinStep, decide};
use holdfast_runtime::queue::Next;
use jiff::{SignedDuration, Timestamp};
use serde_json::json;

const POLL_INTERVAL: SignedDuration = SignedDuration::from_secs(10);
/// The time between two attempts to write to a journal that the API server rejects.
const REJECTED_INTERVAL: SignedDuration = SignedDuration::from_mins(5);

/// Reconciles the pin of a succeeded or discovered Snapshot that is not being deleted.
pub async fn reconcile(ctx: &Context, view: &SnapshotView) -> Result<Next, Error> {
    let now = ctx.clock.now();
    if let Some(next) = Box::pin(save_discovered_pin(ctx, view)).await? {
        return Ok(next);
    }
    if let Some(job) = Owner::of(view).find(ctx, Some(names::OP_PIN), None).await? {
        return Box::pin(drive(ctx, view, &job, now)).await;
    }

    let never_pinned = view.status.as_ref().is_none_or(|s| {
        s.pin.is_none() && s.pinned.is_none() && conditions::get(&s.conditions, PINNED).is_none()
    });
    if never_pinned && !view.spec.pin {
        return Ok(Next::AwaitChange);
    }

    let duplicate = find_duplicate(ctx, view);
    let step = decide(&observe(view, duplicate.as_ref(), now), now);
    tracing::debug!(?step, "chose a step for the pin");
    match step {
        PinStep::Nothing => Ok(Next::AwaitChange),
        PinStep::Report(reason) => report_pin_state(ctx, view, reason, duplicate, now).await,
        PinStep::Wait(at) => Ok(at.duration_since(now).max(POLL_INTERVAL).into()),
        PinStep::Job { on } => match start::start(ctx, view, on).await {
            Ok(()) => Ok(Next::AwaitChange),
            Err(StartError::Blocked(blocked)) => report_blocked(ctx, view, blocked, now).await,
            Err(StartError::Failed(error)) => Err(error),
        },
    }
}

/// Copies a changed `spec.pin` of a discovered Snapshot to the journal. The Snapshot has no finalizer that could do that
/// later, and its backup is never rewritten to pin it. Returns `None` if there is nothing to save.
async fn save_discovered_pin(ctx: &Context, view: &SnapshotView) -> Result<Option<Next>, Error> {
    let pinned = view.spec.pin;
    let is_changed = view.is_discovered() && view.discovered().is_some_and(|found| found.pin_saved != pinned);
    let (true, Some(unique_id), Some(id)) = (is_changed, view.recorded_unique_id(), view.snapshot_id())
    else {
        return Ok(None);
    };

    let entry = Entry {
        pinned,
        unpins: !pinned,
        ..Entry::default()
    };
    let amendment = NewEntry::amendment(ctx, unique_id, id, entry);
    if !journal::amend(ctx, vec![amendment]).await? {
        return Ok(Some(REJECTED_INTERVAL.into()));
    }

    let patch = json!({ "discovered": { "pinSaved": pinned } });
    ctx.writer.update_status(view, patch).await?;
    Ok(Some(Next::AwaitChange))
}

/// Completes the pin Job of a terminating Snapshot, so that the recycle bin gets the snapshot's new ID.
pub async fn finish(ctx: &Context, view: &SnapshotView) -> Result<Next, Error> {
    match Owner::of(view).find(ctx, Some(names::OP_PIN), None).await? {
        Some(job) if needs_pin_result(view) => Box::pin(drive(ctx, view, &job, ctx.clock.now())).await,
        Some(_) => Ok(POLL_INTERVAL.into()),
        None => Ok(Next::AwaitChange),
    }
}

fn observe(view: &SnapshotView, duplicate: Option<&ObjectKey>, now: Timestamp) -> PinFacts {
    let located = view.source().is_some()
        && view.recorded_unique_id().is_some()
        && view.recorded_repository().is_some();
    // The only change to a discovered snapshot is the removal of Holdfast's pin, as the first step of purging it.
    let is_unpinning = !view.spec.pin && view.unmanaged().is_some_and(UnmanagedCause::allows_purge);
    let hold = if (view.is_discovered() && !is_unpinning) || !located {
        Some(Hold::NothingRecorded)
    } else if view.place() == Place::Vanished {
        Some(Hold::Vanished)
    } else {
        duplicate.is_some().then_some(Hold::Shared)
    };

    let next_attempt_at = pin_status(view).and_then(|pin| pin.next_attempt_at);
    PinFacts {
        wanted: view.spec.pin,
        seen: observed_pin(view),
        hold,
        next_attempt_at: next_attempt_at.filter(|at| backoff::MEMBER.waits(*at, now)),
    }
}

/// Finds another Snapshot with the same snapshot ID.
fn find_duplicate(ctx: &Context, view: &SnapshotView) -> Option<ObjectKey> {
    let queue = QueueKey::Physical(view.recorded_unique_id()?.to_owned());
    let all = ctx.cache.references(&queue, view.snapshot_id()?);
    let other = all.iter().find(|s| s.uid() != view.uid() && !s.is_discovered())?;
    Some(other.key())
}

/// Clears the recorded Job and its failures. Scans are ignored while a Job is recorded, so a lost result needs a
/// scan that starts after now.
fn clear_job(pin: &mut PinStatus, now: Timestamp) {
    if pin.job.take().is_some() && pin.result_lost_at.is_some() {
        pin.result_lost_at = Some(now);
    }

    pin.attempts = 0;
    pin.last_error = None;
    pin.next_attempt_at = None;
}

async fn report_blocked(
    ctx: &Context,
    view: &SnapshotView,
    blocked: Blocked,
    now: Timestamp,
) -> Result<Next, Error> {
    let Blocked { reason, message } = blocked;
    update_conditions(ctx, view, now, |list| {
        list.set(PINNED, ConditionStatus::False, reason, &message)
    })
    .await?;
    Ok(POLL_INTERVAL.into())
}

async fn drive(ctx: &Context, view: &SnapshotView, job: &MoverJob, now: Timestamp) -> Result<Next, Error> {
    let inputs = Inputs {
        repository: view
            .recorded_repository()
            .and_then(|key| ctx.cache.repository(&key)),
        overrides: None,
        credentials: Some(backup::credential_consumer(ctx, view)),
    };
    match jobs::drive(ctx, job, inputs, result::record(ctx, view, job, now)).await? {
        Progress::Finished | Progress::Replaced => return Ok(POLL_INTERVAL.into()),
        Progress::Blocked(blocked) => return report_blocked(ctx, view, blocked, now).await,
        Progress::Running => {}
    }

    let action = match job.job.annotation(names::PIN_TARGET) {
        Some("false") => "unpinning",
        _ => "pinning",
    };
    let message = format!("Job {} is {action} the backup in the repository.", job.job.key());
    let reason = PinReason::PinJobRunning;
    let generation = view.metadata.generation;
    update(ctx, view, |s| set_pinned(s, reason, &message, generation, now)).await?;
    Ok((POLL_INTERVAL * 2).into())
}

async fn report_pin_state(
    ctx: &Context,
    view: &SnapshotView,
    reason: PinReason,
    duplicate: Option<ObjectKey>,
    now: Timestamp,
) -> Result<Next, Error> {
    let other = duplicate.map(|key| key.to_string()).unwrap_or_default();
    let message = format!(
        "Cannot change the pin in the repository: Snapshot {other} has the same snapshot \
         ID, which pinning would change. spec.pin still protects this Snapshot from retention. Delete one of \
         the two Snapshots."
    );
    update(ctx, view, |status| {
        if let Some(pin) = &mut status.pin {
            clear_job(pin, now);
        }
        set_pinned(status, reason, &message, view.metadata.generation, now);
    })
    .await?;
    Ok(Next::AwaitChange)
}
