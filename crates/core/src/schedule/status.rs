//! Derives a SnapshotSchedule's `Ready` condition from the scheduling decision.

use super::{MAX_POLICIES, ScheduleWait, Timetable};
use crate::reasons::Reason;
use jiff::{SignedDuration, Timestamp};

/// Returns the status, reason and message. A schedule that is suspended or waits for the previous backup is ready.
#[must_use]
pub fn ready_condition(wait: Option<ScheduleWait>, missed: Option<Timestamp>) -> (bool, Reason, String) {
    let Some(wait) = wait else {
        let message = match missed {
            Some(at) => format!("The run at {at} was skipped because it missed startingDeadlineSeconds."),
            None => "The next run is shown in status.nextSchedule.".into(),
        };
        return (true, Reason::Scheduled, message);
    };
    let too_many = format!(
        "The run was skipped because spec.policySelector matches more than {MAX_POLICIES} policies. Narrow the selector, or use several schedules."
    );
    let (ready, message) = match wait {
        ScheduleWait::Suspended => (
            true,
            "spec.schedule.suspend is true, so no backups start. Set it to false to resume.",
        ),
        ScheduleWait::PolicyNotReady => (
            false,
            "No referenced SnapshotPolicy is ready: it is missing, invalid, suspended or terminating, or selects no PVC. Check the policy's conditions. The backup starts once a policy is ready.",
        ),
        ScheduleWait::FanoutTooLarge => (false, too_many.as_str()),
        ScheduleWait::PreviousRunPending | ScheduleWait::ReplacementHeld => (
            true,
            "The run was skipped because the previous Snapshot is still pending. Check that Snapshot's conditions.",
        ),
        ScheduleWait::PreviousRunActive => (
            true,
            "The next backup is waiting for the running one to finish (concurrencyPolicy: Forbid).",
        ),
        ScheduleWait::BlockedOnUnreadableRun => (
            false,
            "A Snapshot of this schedule has a phase that this version does not recognize. Upgrade Holdfast.",
        ),
        ScheduleWait::UnknownConcurrencyPolicy => (
            false,
            "This version does not recognize the value of spec.schedule.concurrencyPolicy. Upgrade Holdfast.",
        ),
    };
    (ready, wait.reason(), message.into())
}

/// When a policy's backups become overdue: 15 minutes after the second scheduled time after `since`, whether or not
/// those runs have started. `None` if the timetable has no such time.
#[must_use]
pub fn overdue_at(timetable: &Timetable, since: Timestamp) -> Option<Timestamp> {
    let second = timetable.next_after(timetable.next_after(since).ok()?).ok()?;
    second.checked_add(SignedDuration::from_mins(15)).ok()
}
