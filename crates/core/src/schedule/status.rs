//! Derives a SnapshotSchedule's `Ready` condition from the scheduling decision.

use super::{MAX_POLICIES, ScheduleWait, Timetable};
use crate::reasons::Reason;
use jiff::{SignedDuration, Timestamp};

/// How long after a scheduled time its backup counts as missed.
const OVERDUE_GRACE: SignedDuration = SignedDuration::from_mins(15);

/// The contents of a schedule's `Ready` condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Readiness {
    pub ready: bool,
    pub reason: Reason,
    pub message: String,
}

/// The condition of a schedule that waits for `wait`, or that skipped the run at `missed`.
#[must_use]
pub fn ready_condition(wait: Option<ScheduleWait>, missed: Option<Timestamp>) -> Readiness {
    if let Some(wait) = wait {
        return Readiness {
            ready: is_ready(wait),
            reason: wait.reason(),
            message: wait_message(wait),
        };
    }

    let message = match missed {
        Some(at) => format!("The run at {at} was skipped because it missed startingDeadlineSeconds."),
        None => "The next run is shown in status.nextSchedule.".into(),
    };
    Readiness {
        ready: true,
        reason: Reason::Scheduled,
        message,
    }
}

/// A schedule that is suspended or waits for the previous backup is ready.
fn is_ready(wait: ScheduleWait) -> bool {
    match wait {
        ScheduleWait::Suspended
        | ScheduleWait::PreviousRunPending
        | ScheduleWait::ReplacementHeld
        | ScheduleWait::PreviousRunActive => true,
        ScheduleWait::PolicyNotReady
        | ScheduleWait::FanoutTooLarge
        | ScheduleWait::BlockedOnUnreadableRun
        | ScheduleWait::UnknownConcurrencyPolicy => false,
    }
}

fn wait_message(wait: ScheduleWait) -> String {
    let message = match wait {
        ScheduleWait::Suspended => {
            "spec.schedule.suspend is true, so no backups start. Set it to false to resume."
        }
        ScheduleWait::PolicyNotReady => {
            "No referenced SnapshotPolicy is ready: it is missing, invalid, suspended or terminating. \
             Check the policy's conditions. The backup starts once a policy is ready."
        }
        ScheduleWait::FanoutTooLarge => {
            return format!(
                "The run was skipped because spec.policySelector matches more than {MAX_POLICIES} policies. \
                 Narrow the selector, or use several schedules."
            );
        }
        ScheduleWait::PreviousRunPending | ScheduleWait::ReplacementHeld => {
            "The run was skipped because the previous Snapshot is still pending. Check that Snapshot's conditions."
        }
        ScheduleWait::PreviousRunActive => {
            "The next backup is waiting for the running one to finish (concurrencyPolicy: Forbid)."
        }
        ScheduleWait::BlockedOnUnreadableRun => {
            "A Snapshot of this schedule has a phase that this version does not recognize. Upgrade Holdfast."
        }
        ScheduleWait::UnknownConcurrencyPolicy => {
            "This version does not recognize the value of spec.schedule.concurrencyPolicy. Upgrade Holdfast."
        }
    };
    message.to_owned()
}

/// When a policy's backups become overdue: 15 minutes after the second scheduled time after `since`, whether or not
/// those runs have started. `None` if the timetable has no such time.
#[must_use]
pub fn overdue_at(timetable: &Timetable, since: Timestamp) -> Option<Timestamp> {
    let first = timetable.next_after(since).ok()?;
    let second = timetable.next_after(first).ok()?;
    second.checked_add(OVERDUE_GRACE).ok()
}
