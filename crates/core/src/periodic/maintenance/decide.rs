//! Decides which repository maintenance run, if any, starts now.
//!
//! The priority is manual, then full, then quick; a blocked run does not block the others. A failed run is
//! retried with backoff, and scheduled times missed meanwhile are skipped. The caller records a result before
//! deleting its Job, and a full run also satisfies a due quick run.

use super::{Effort, MaintenanceReason};
use crate::backoff;
use crate::schedule::{self, Concurrency, Runs, ScheduleError, ScheduleFacts, Timetable};
use jiff::{SignedDuration, Timestamp};

/// Maintenance waits for a verification scan that is due within this time. The first scan runs 10 to 20
/// minutes after a delete Job ([`crate::deletion::verification`]).
pub const VERIFICATION_LEAD: SignedDuration = SignedDuration::from_mins(20);

/// Schedule and status of either quick or full maintenance.
#[derive(Debug, Clone)]
pub struct Track {
    /// The parsed schedule.
    pub timetable: Timetable,
    /// `status.<effort>.nextScheduledAt`.
    pub pinned: Option<Timestamp>,
    /// `status.<effort>.lastHandledAt`.
    pub last: Option<Timestamp>,
    /// The cron expression, time zone or jitter changed since `nextScheduledAt` was computed.
    pub changed: bool,
    /// Earliest retry after a failed run.
    pub next_attempt_at: Option<Timestamp>,
}

/// An outstanding request for a manual run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Request {
    /// Quick or full.
    pub effort: Effort,
    /// The timestamp in the request annotation.
    pub at: Timestamp,
}

/// State of the repository object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Repository {
    /// A mover can run. Includes degraded repositories, because maintenance may fix their slowness.
    Usable,
    /// No mover can run, for this reason.
    Unusable(MaintenanceReason),
}

/// Deletion activity on the physical repository (`docs/design/deletion.md#deletion-queues`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DeletionQueue {
    /// The chart's `deletions.paused`.
    pub paused: bool,
    /// A mass deletion is held.
    pub held: bool,
    /// Time of the next verification scan.
    pub recheck_at: Option<Timestamp>,
    /// A delete Job is active or waiting for exclusive access.
    pub deleting: bool,
    /// Another Maintenance has an active Job.
    pub other_running: bool,
}

/// Observed state of a Maintenance with a valid spec.
#[derive(Debug, Clone)]
pub struct Facts {
    /// `metadata.creationTimestamp`.
    pub created_at: Timestamp,
    /// Quick runs.
    pub quick: Track,
    /// Full runs.
    pub full: Track,
    /// The outstanding manual request.
    pub request: Option<Request>,
    /// State of the repository object.
    pub repository: Repository,
    /// An older Maintenance targets the same physical repository.
    pub another: bool,
    /// Deletion activity on the repository.
    pub queue: DeletionQueue,
    /// Whether the engine's quick maintenance can remove data of deleted snapshots.
    pub quick_frees: bool,
}

/// The run to start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Choice {
    /// Quick or full.
    pub effort: Effort,
    /// The scheduled time, or the timestamp of the manual request.
    pub slot: Timestamp,
    /// The run was requested manually.
    pub requested: bool,
}

/// The actions for one Maintenance reconcile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Plan {
    /// The run to start now.
    pub run: Option<Choice>,
    /// Why the highest-priority due run is blocked, or why no run can start.
    pub wait: Option<MaintenanceReason>,
    /// Desired `status.quick.nextScheduledAt`.
    pub quick: Timestamp,
    /// Desired `status.full.nextScheduledAt`.
    pub full: Timestamp,
    /// When to requeue.
    pub wake_at: Option<Timestamp>,
}

/// Selects the run to start and computes the next scheduled times.
///
/// # Errors
/// [`ScheduleError::Never`] if a schedule has no next time.
pub fn decide(facts: &Facts, now: Timestamp) -> Result<Plan, ScheduleError> {
    let quick = slot(facts.created_at, &facts.quick, now)?;
    let full = slot(facts.created_at, &facts.full, now)?;
    let requested = facts.request.map(|request| Choice {
        effort: request.effort,
        slot: request.at,
        requested: true,
    });
    let due = |slot: &Due, effort| {
        let choice = |slot| Choice {
            effort,
            slot,
            requested: false,
        };
        slot.due.filter(|_| slot.pause.is_none()).map(choice)
    };
    let candidates = [requested, due(&full, Effort::Full), due(&quick, Effort::Quick)];
    let mut plan = Plan {
        run: None,
        wait: global_blocker(facts),
        quick: quick.pin,
        full: full.pin,
        wake_at: [quick.wake_at, full.wake_at].into_iter().flatten().min(),
    };
    if plan.wait.is_some() {
        return Ok(plan);
    }
    for candidate in candidates.into_iter().flatten() {
        match run_blocker(facts, candidate.effort, now) {
            None => {
                plan.run = Some(candidate);
                break;
            }
            Some(reason) => {
                plan.wait.get_or_insert(reason);
            }
        }
    }
    if plan.wait == Some(MaintenanceReason::VerificationScanDue) {
        plan.wake_at = plan.wake_at.into_iter().chain(facts.queue.recheck_at).min();
    }
    if plan.run.is_none() && plan.wait.is_none() && (quick.pause.is_some() || full.pause.is_some()) {
        plan.wait = Some(MaintenanceReason::MaintenanceFailed);
    }
    Ok(plan)
}

/// Current state of one schedule.
struct Due {
    due: Option<Timestamp>,
    pin: Timestamp,
    /// The run is due but backing off until this time.
    pause: Option<Timestamp>,
    wake_at: Option<Timestamp>,
}

fn slot(created_at: Timestamp, track: &Track, now: Timestamp) -> Result<Due, ScheduleError> {
    let facts = ScheduleFacts {
        created_at,
        suspend: false,
        run_on_create: false,
        starting_deadline: None,
        concurrency: Concurrency::Allow,
        // One idle pseudo-policy: the caller checks for active runs.
        policies: vec![Runs::default()],
        pinned: track.pinned,
        last: track.last,
        timetable_changed: track.changed,
    };
    let plan = schedule::decide(&facts, &track.timetable, now)?;
    let pause = track
        .next_attempt_at
        .filter(|at| plan.run.is_some() && backoff::MAINTENANCE.waits(*at, now));
    Ok(Due {
        due: plan.run,
        // The scheduled time does not advance until the run is handled.
        pin: plan.run.unwrap_or(plan.pin),
        pause,
        wake_at: match plan.run {
            Some(_) => pause,
            None => Some(plan.pin),
        },
    })
}

/// Returns the reason, if any, that blocks all runs.
fn global_blocker(facts: &Facts) -> Option<MaintenanceReason> {
    match facts.repository {
        Repository::Unusable(reason) => Some(reason),
        Repository::Usable if facts.another => Some(MaintenanceReason::DuplicateMaintenance),
        Repository::Usable => None,
    }
}

/// Returns the reason, if any, that blocks this due run.
fn run_blocker(facts: &Facts, effort: Effort, now: Timestamp) -> Option<MaintenanceReason> {
    let frees = match effort {
        Effort::Quick => facts.quick_frees,
        Effort::Full => true,
    };
    let queue = facts.queue;
    let scan_due_soon = queue
        .recheck_at
        .is_some_and(|at| at.duration_since(now) <= VERIFICATION_LEAD);
    [
        (frees && queue.paused, MaintenanceReason::DeletionsPaused),
        (frees && queue.held, MaintenanceReason::MassDeletionHeld),
        (frees && scan_due_soon, MaintenanceReason::VerificationScanDue),
        (queue.deleting, MaintenanceReason::DeletionsRunning),
        (queue.other_running, MaintenanceReason::OtherMaintenanceRunning),
    ]
    .into_iter()
    .find_map(|(applies, reason)| applies.then_some(reason))
}
