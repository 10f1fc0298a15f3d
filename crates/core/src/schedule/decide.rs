//! Decides whether a SnapshotSchedule creates Snapshots now, and for which of its policies.
//!
//! Each scheduled time (slot) runs at most once. A late slot still runs unless `startingDeadlineSeconds` has
//! passed. Each policy has at most one backup waiting to start, so backups do not pile up during a repository
//! outage.
//!
//! The caller creates the Snapshots (AlreadyExists counts as success), cancels replaced backups, then updates
//! `lastSchedule` and `nextSchedule`.

use super::cron::ScheduleError;
use super::timetable::Timetable;
use jiff::{SignedDuration, Timestamp};

/// Maximum number of Snapshots per run. More usually means that the selector is too broad.
pub const MAX_POLICIES: usize = 100;

/// `spec.concurrencyPolicy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Concurrency {
    /// A due slot waits until no run is active.
    Forbid,
    /// Runs may overlap.
    Allow,
    /// A due slot cancels and replaces the running backup.
    Replace,
    /// An unrecognized value; nothing runs.
    Unknown,
}

/// Counts of a policy's unfinished Snapshots, excluding terminating ones and that of the due slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Runs {
    /// Backups that have started.
    pub started: u32,
    /// Backups waiting for a prerequisite.
    pub pending: u32,
    /// Snapshots with an unrecognized phase.
    pub unreadable: u32,
}

/// Observed state of a SnapshotSchedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduleFacts {
    /// `metadata.creationTimestamp`.
    pub created_at: Timestamp,
    /// `spec.schedule.suspend`.
    pub suspend: bool,
    /// `spec.schedule.runOnCreate`.
    pub run_on_create: bool,
    /// `spec.schedule.startingDeadlineSeconds`.
    pub starting_deadline: Option<SignedDuration>,
    /// `spec.schedule.concurrencyPolicy`.
    pub concurrency: Concurrency,
    /// One entry per source and repository of each policy that exists and is neither terminating nor suspended.
    pub policies: Vec<Runs>,
    /// `status.nextSchedule.at`.
    pub recorded_slot: Option<Timestamp>,
    /// `status.lastSchedule.at`: the slot that ran last.
    pub last: Option<Timestamp>,
    /// The cron expression, time zone or jitter changed since `nextSchedule` was computed.
    pub timetable_changed: bool,
}

impl ScheduleFacts {
    /// The slot that runs next, or `None` if it must be computed from the timetable.
    fn pending_slot(&self) -> Option<Timestamp> {
        if self.timetable_changed {
            return None;
        }

        let is_first_run = self.run_on_create && self.last.is_none();
        self.recorded_slot.or(is_first_run.then_some(self.created_at))
    }

    /// The first second at which `slot` has missed its starting deadline.
    fn expiry_of(&self, slot: Timestamp) -> Option<Timestamp> {
        let deadline = slot.checked_add(self.starting_deadline?).ok()?;
        deadline.checked_add(SignedDuration::from_secs(1)).ok()
    }
}

/// The actions for one schedule reconcile.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SchedulePlan {
    /// The slot to create Snapshots for.
    pub run: Option<Timestamp>,
    /// The action for each policy, in input order; empty if no slot runs.
    pub turns: Vec<Turn>,
    /// A due slot that is skipped.
    pub missed: Option<Timestamp>,
    /// Why the due slot does not run.
    pub wait: Option<ScheduleWait>,
    /// Desired `status.nextSchedule.at`, written after the Snapshots exist.
    pub next_slot: Timestamp,
    /// When to requeue; `None` if a watch event ends the wait.
    pub wake_at: Option<Timestamp>,
}

impl SchedulePlan {
    /// A plan that does nothing until `next_slot`.
    fn idle(wait: Option<ScheduleWait>, next_slot: Timestamp) -> Self {
        Self {
            run: None,
            turns: Vec::new(),
            missed: None,
            wait,
            next_slot,
            wake_at: Some(next_slot),
        }
    }

    /// A plan that skips the due `slot`.
    fn skip(slot: Timestamp, wait: Option<ScheduleWait>, next_slot: Timestamp) -> Self {
        Self {
            missed: Some(slot),
            ..Self::idle(wait, next_slot)
        }
    }
}

/// The action for one policy when a slot runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turn {
    /// Start a backup.
    Run,
    /// Start a backup and cancel the running ones.
    Replace,
    /// Skip the slot for this policy.
    Wait(ScheduleWait),
}

crate::causes! {
    /// Why a due slot does not run.
    ScheduleWait {
        Suspended => Suspended,
        PolicyNotReady => PolicyNotReady,
        FanoutTooLarge => FanoutTooLarge,
        /// The previous backup is running (`concurrencyPolicy: Forbid`).
        PreviousRunActive => WaitingForBackup,
        /// The previous backup has not started.
        PreviousRunPending => WaitingForBackup,
        ReplacementHeld => ReplacementHeld,
        BlockedOnUnreadableRun => BlockedOnUnreadableRun,
        UnknownConcurrencyPolicy => VersionMismatch,
    }
}

impl ScheduleWait {
    /// Whether the slot is skipped. Otherwise it runs when the wait ends.
    #[must_use]
    pub fn skips_slot(self) -> bool {
        match self {
            Self::Suspended | Self::FanoutTooLarge | Self::PreviousRunPending | Self::ReplacementHeld => true,
            Self::PolicyNotReady
            | Self::PreviousRunActive
            | Self::BlockedOnUnreadableRun
            | Self::UnknownConcurrencyPolicy => false,
        }
    }
}

/// Decides whether the recorded slot runs now, and computes the next one.
///
/// # Errors
/// [`ScheduleError::Never`] if there is no next slot.
pub fn decide(
    facts: &ScheduleFacts,
    timetable: &Timetable,
    now: Timestamp,
) -> Result<SchedulePlan, ScheduleError> {
    let suspended = facts.suspend.then_some(ScheduleWait::Suspended);

    let Some(slot) = facts.pending_slot() else {
        // As in a CronJob, a slot between the creation and the first reconcile still runs.
        let is_new = facts.recorded_slot.is_none() && facts.last.is_none();
        let since = if is_new { facts.created_at.min(now) } else { now };
        return Ok(SchedulePlan::idle(suspended, timetable.next_after(since)?));
    };
    if slot > now {
        return Ok(SchedulePlan::idle(suspended, slot));
    }
    if facts.last.is_some_and(|last| last >= slot) {
        // The slot already ran, but `nextSchedule` was not advanced.
        return Ok(SchedulePlan::idle(suspended, timetable.next_after(now)?));
    }

    let is_too_late = facts
        .starting_deadline
        .is_some_and(|deadline| now.duration_since(slot) > deadline);
    if facts.suspend || is_too_late {
        return Ok(SchedulePlan::skip(slot, suspended, timetable.next_after(now)?));
    }

    Ok(match turns(facts) {
        Ok(turns) => SchedulePlan {
            run: Some(slot),
            turns,
            ..SchedulePlan::idle(None, timetable.next_after(now)?)
        },
        Err(wait) if wait.skips_slot() => SchedulePlan::skip(slot, Some(wait), timetable.next_after(now)?),
        Err(wait) => SchedulePlan {
            wake_at: facts.expiry_of(slot),
            ..SchedulePlan::idle(Some(wait), slot)
        },
    })
}

/// Returns each policy's action. If all are blocked, returns a wait, preferring one that keeps the slot.
fn turns(facts: &ScheduleFacts) -> Result<Vec<Turn>, ScheduleWait> {
    if facts.policies.len() > MAX_POLICIES {
        return Err(ScheduleWait::FanoutTooLarge);
    }

    let turns: Vec<Turn> = facts
        .policies
        .iter()
        .map(|runs| turn(facts.concurrency, *runs))
        .collect();
    let waits: Vec<ScheduleWait> = turns
        .iter()
        .filter_map(|turn| match turn {
            Turn::Run | Turn::Replace => None,
            Turn::Wait(wait) => Some(*wait),
        })
        .collect();
    if waits.len() < turns.len() {
        return Ok(turns);
    }

    let keeps = waits.iter().find(|wait| !wait.skips_slot());
    Err(keeps
        .or(waits.first())
        .copied()
        .unwrap_or(ScheduleWait::PolicyNotReady))
}

fn turn(concurrency: Concurrency, runs: Runs) -> Turn {
    let unreadable = Turn::Wait(ScheduleWait::BlockedOnUnreadableRun);
    match concurrency {
        Concurrency::Unknown => Turn::Wait(ScheduleWait::UnknownConcurrencyPolicy),
        Concurrency::Forbid if runs.unreadable > 0 => unreadable,
        Concurrency::Forbid if runs.started > 0 => Turn::Wait(ScheduleWait::PreviousRunActive),
        Concurrency::Forbid | Concurrency::Allow if runs.pending > 0 => {
            Turn::Wait(ScheduleWait::PreviousRunPending)
        }
        Concurrency::Forbid | Concurrency::Allow => Turn::Run,
        Concurrency::Replace if runs.unreadable > 0 => unreadable,
        Concurrency::Replace if runs.pending > 0 => Turn::Wait(ScheduleWait::ReplacementHeld),
        Concurrency::Replace if runs.started > 0 => Turn::Replace,
        Concurrency::Replace => Turn::Run,
    }
}
