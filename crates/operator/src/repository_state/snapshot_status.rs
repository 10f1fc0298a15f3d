//! Updates the parts of a Snapshot's status that mirror the repository: the snapshot ID, whether the snapshot is
//! pinned, and whether it has vanished. Backup Jobs, pin Jobs and repository scans all report these facts.

use crate::cache::views::{SnapshotStatusView, SnapshotView};
use crate::context::{Context, Error};
use holdfast_api::conditions::{self, ConditionStatus, PINNED, VANISHED};
use holdfast_api::diff;
use holdfast_api::snapshot::{DisplayValues, PinStatus, SnapshotPhase};
use holdfast_core::pins::{PinReason, Seen};
use holdfast_core::reasons::Reason;
use holdfast_protocol::ids::SnapshotId;
use holdfast_runtime::condition_set::ConditionSet;
use jiff::Timestamp;

/// Patches the status if `change` modifies it, and returns a conflict if `view` is stale.
pub async fn update(
    ctx: &Context,
    view: &SnapshotView,
    change: impl FnOnce(&mut SnapshotStatusView),
) -> Result<(), Error> {
    let before = view.status.clone().unwrap_or_default();
    let mut status = before.clone();
    change(&mut status);
    if status.phase != Some(SnapshotPhase::Running) {
        status.progress = None;
    }

    if let Some(mut patch) = diff::merge_patch(&before, &status) {
        // The cache does not hold `status.display`, so it is written with the fields that it is derived from.
        if display(&before) != display(&status) {
            patch["display"] = serde_json::json!(display(&status));
        }
        ctx.writer.update_status(view, patch).await?;
    }
    Ok(())
}

fn display(status: &SnapshotStatusView) -> DisplayValues {
    let size = status.stats.as_ref().map(|stats| stats.size_bytes);
    DisplayValues::new(status.snapshot.as_ref(), size, status.timing.as_ref())
}

/// Like [`update`], for changes that only affect conditions.
pub async fn update_conditions(
    ctx: &Context,
    view: &SnapshotView,
    now: Timestamp,
    change: impl FnOnce(&mut ConditionSet<'_>),
) -> Result<(), Error> {
    update(ctx, view, |status| {
        change(&mut ConditionSet::new(
            &mut status.conditions,
            &view.metadata,
            now,
        ));
    })
    .await
}

/// Whether [`mark_vanished`] also publishes a warning event for the Snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VanishedEvent {
    Publish,
    Omit,
}

/// Sets the `Vanished` condition: the snapshot is no longer in the repository.
pub async fn mark_vanished(
    ctx: &Context,
    view: &SnapshotView,
    message: &str,
    event: VanishedEvent,
    now: Timestamp,
) -> Result<(), Error> {
    update_conditions(ctx, view, now, |c| {
        c.set(VANISHED, ConditionStatus::True, Reason::SnapshotVanished, message)
    })
    .await?;

    if event == VanishedEvent::Publish {
        ctx.events
            .warn(view, Reason::SnapshotVanished, message, "CheckRepository")
            .await;
    }
    Ok(())
}

/// Sets the `Vanished` condition to False if it is True.
pub fn listed_again(status: &mut SnapshotStatusView, generation: Option<i64>, now: Timestamp) {
    let list = &mut status.conditions;
    if conditions::is_true(list, VANISHED) {
        let message = "The backup is in the repository again and counts toward retention.";
        conditions::set(
            list,
            VANISHED,
            ConditionStatus::False,
            Reason::AsExpected,
            message,
            generation,
            now,
        );
    }
}

/// Returns `status.pin`.
#[must_use]
pub fn pin_status(view: &SnapshotView) -> Option<&PinStatus> {
    view.status.as_ref()?.pin.as_ref()
}

/// Whether a terminating Snapshot still needs the result of a pin Job, if that Job exists. Once the Snapshot is assigned
/// to a delete Job, that Job finds the new ID itself.
#[must_use]
pub fn needs_pin_result(view: &SnapshotView) -> bool {
    let deletion = view.status.as_ref().and_then(|status| status.deletion.as_ref());
    pin_status(view).is_some_and(|pin| pin.job.is_some())
        && deletion.is_none_or(|deletion| deletion.job.is_none())
}

/// The pin state that was last read from the repository.
#[must_use]
pub fn observed_pin(view: &SnapshotView) -> Seen {
    Seen {
        pinned: view.status.as_ref().and_then(|s| s.pinned) == Some(true),
        set_by_operator: pin_status(view).is_some_and(|pin| pin.set_by_operator),
    }
}

/// Records the snapshot ID and pin state read at `read_at`. A condition that reports a failed pin Job is kept.
pub fn record_pin(
    status: &mut SnapshotStatusView,
    id: &SnapshotId,
    observed: Seen,
    read_at: Timestamp,
    generation: Option<i64>,
    now: Timestamp,
) {
    if let Some(snapshot) = status.snapshot.as_mut() {
        id.clone_into(&mut snapshot.kopia_snapshot_id);
    }
    status.pinned = Some(observed.pinned);

    let pin = status.pin.get_or_insert_default();
    pin.set_by_operator = observed.set_by_operator;
    pin.read_at = Some(read_at);
    pin.result_lost_at = None;
    if pin.last_error.is_none() {
        set_pinned(status, PinReason::of(observed), "", generation, now);
    }
}

/// When the result of a pin Job was lost. The snapshot may have had a different ID since then.
#[must_use]
pub fn pin_result_lost_at(view: &SnapshotView) -> Option<Timestamp> {
    pin_status(view)?.result_lost_at
}

/// Whether the recorded pin state predates a scan, and no pin Job could be changing the snapshot ID.
#[must_use]
pub fn pin_is_older_than(view: &SnapshotView, scan_start: Timestamp) -> bool {
    let Some(pin) = pin_status(view) else {
        return true;
    };
    let last_change = pin.read_at.max(pin.result_lost_at);
    pin.job.is_none() && last_change.is_none_or(|at| at < scan_start)
}

/// Sets the `Pinned` condition. `detail` is the message for reasons that have no fixed one.
pub fn set_pinned(
    status: &mut SnapshotStatusView,
    reason: PinReason,
    detail: &str,
    generation: Option<i64>,
    now: Timestamp,
) {
    let list = &mut status.conditions;
    let (pinned, message) = match reason {
        PinReason::Pinned => (
            ConditionStatus::True,
            "The backup is pinned in the repository, so retention never prunes it.",
        ),
        PinReason::PinnedInRepository => (
            ConditionStatus::True,
            "The backup was pinned outside Holdfast, so retention never prunes it. To unpin it, use the \
             kopia or restic CLI.",
        ),
        PinReason::NotPinned => (
            ConditionStatus::False,
            "The backup is not pinned in the repository.",
        ),
        PinReason::PinJobFailed | PinReason::SharedSnapshot => (ConditionStatus::False, detail),
        PinReason::PinJobRunning => (ConditionStatus::Unknown, detail),
    };
    conditions::set(list, PINNED, pinned, reason, message, generation, now);
}
