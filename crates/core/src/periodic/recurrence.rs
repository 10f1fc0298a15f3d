//! Decides when a periodic Job is due (`docs/design/runtime.md#periodic-jobs`).
//!
//! A run is due at the earliest of these times:
//!
//! - immediately, if a user's request differs from the one that the last run handled;
//! - the first scheduled time after the last run, so that missed runs collapse into one;
//! - the end of the [backoff](backoff::PERIODIC), if the last run failed.
//!
//! Only a finished Job counts as a run, so a run whose Job cannot be created stays due.

use crate::backoff;
use crate::schedule::Timetable;
use jiff::{SignedDuration, Timestamp};

/// A last run that is further in the future was recorded by a wrong clock, and must not postpone the next run.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_hours(1);

/// The schedule and history of one repeating task, such as a repository's full maintenance.
#[derive(Debug, Clone)]
pub struct Recurrence {
    /// `None` if the task runs only on request.
    pub timetable: Option<Timetable>,
    /// The creation time of the object, from which the first run is scheduled.
    pub created_at: Timestamp,
    /// An opaque value, usually of the `run-requested` annotation. Each new value requests one run.
    pub request: Option<String>,
    pub last: LastRun,
}

/// What the status records about a task's last Job. The default means that the task has never run.
#[derive(Debug, Clone, Default)]
pub struct LastRun {
    pub finished_at: Option<Timestamp>,
    /// Consecutive failed runs, including this one.
    pub failures: u32,
    /// The value of [`Recurrence::request`] when the run started.
    pub request: Option<String>,
}

impl Recurrence {
    /// Whether a request has not been handled yet.
    #[must_use]
    pub fn is_requested(&self) -> bool {
        self.request.is_some() && self.request != self.last.request
    }

    /// The time of the next scheduled run or retry, ignoring requests. It is in the past while the run is overdue.
    #[must_use]
    pub fn next_at(&self, now: Timestamp) -> Option<Timestamp> {
        let since = self
            .last
            .finished_at
            .filter(|at| at.duration_since(now) <= MAX_CLOCK_SKEW)
            .unwrap_or(self.created_at);

        let scheduled = self
            .timetable
            .as_ref()
            .and_then(|times| times.next_after(since).ok());
        let retry = (self.last.failures > 0).then(|| backoff::PERIODIC.next(self.last.failures, since));
        scheduled.into_iter().chain(retry).min()
    }
}

/// The result of [`due_runs`].
#[derive(Debug)]
pub struct DueRuns<T> {
    /// Requested tasks first, then the longest overdue, so that a frequent task cannot starve the others.
    pub due: Vec<(T, Recurrence)>,
    /// When the first of the other tasks becomes due.
    pub next_at: Option<Timestamp>,
}

/// Selects the tasks that are due at `now`. Tasks with equal priority keep their order.
#[must_use]
pub fn due_runs<T>(tasks: Vec<(T, Recurrence)>, now: Timestamp) -> DueRuns<T> {
    let mut due = Vec::new();
    let mut later = Vec::new();
    for (task, recurrence) in tasks {
        let due_at = if recurrence.is_requested() {
            Some(Timestamp::MIN)
        } else {
            recurrence.next_at(now)
        };
        match due_at {
            Some(at) if at <= now => due.push((at, (task, recurrence))),
            Some(at) => later.push(at),
            None => {}
        }
    }

    due.sort_by_key(|(at, _)| *at);
    DueRuns {
        due: due.into_iter().map(|(_, run)| run).collect(),
        next_at: later.into_iter().min(),
    }
}
