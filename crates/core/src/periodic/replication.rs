//! Decides when to start or replace the Job that copies a backup repository to a second location
//! (`docs/design/backups.md#replication`).

use crate::schedule::{ScheduleError, Timetable};
use jiff::{SignedDuration, Timestamp};

/// The state of a RepositoryReplication.
pub struct Facts {
    /// `spec.suspend`.
    pub suspended: bool,
    /// The current Job.
    pub job: Option<Job>,
    /// Whether a user requested a run that has not finished yet.
    pub requested: bool,
    /// The end of the last run, or else the object's creation time.
    pub since: Timestamp,
    /// The number of consecutive failed runs.
    pub failures: u32,
    /// The run times.
    pub timetable: Result<Timetable, ScheduleError>,
}

/// The state of a replication Job.
pub struct Job {
    /// Whether the spec changed after the Job was created.
    pub outdated: bool,
    /// Whether the Job may delete from the destination although the source's state now forbids deletions.
    pub deletes_unsafely: bool,
}

/// The controller's next action.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Stop any Job.
    Suspend,
    /// Leave the Job running.
    Monitor,
    /// Delete the Job. The run is still due, so a new Job continues the copy.
    Replace,
    /// Report the invalid schedule.
    Invalid(ScheduleError),
    /// Wait until this time.
    Wait(Timestamp),
    /// Create a Job.
    Start,
}

/// Chooses the next action.
#[must_use]
pub fn decide(facts: &Facts, now: Timestamp) -> Step {
    match &facts.job {
        _ if facts.suspended => Step::Suspend,
        Some(job) if job.outdated || job.deletes_unsafely => Step::Replace,
        Some(_) => Step::Monitor,
        None => match due_at(facts) {
            Ok(due) if due > now => Step::Wait(due),
            Ok(_) => Step::Start,
            Err(error) => Step::Invalid(error),
        },
    }
}

/// The first scheduled time after the last run, so that missed runs collapse into one. A failed run is retried
/// sooner, and a manual request is always due.
fn due_at(facts: &Facts) -> Result<Timestamp, ScheduleError> {
    let scheduled = facts.timetable.clone()?.next_after(facts.since)?;
    if facts.requested {
        return Ok(Timestamp::UNIX_EPOCH);
    }
    // From one minute to about four hours.
    let delay = facts
        .failures
        .checked_sub(1)
        .map(|earlier| SignedDuration::from_mins(1 << earlier.min(8)));
    let retry = delay.and_then(|delay| facts.since.checked_add(delay).ok());
    Ok(retry.map_or(scheduled, |retry| retry.min(scheduled)))
}
