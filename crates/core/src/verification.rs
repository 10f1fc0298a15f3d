//! Decides when to check that a SnapshotPolicy's backups are readable (`spec.verification`).

use crate::schedule::{ScheduleError, Timetable};
use jiff::{SignedDuration, Timestamp};

const MAX_WAIT: SignedDuration = SignedDuration::from_hours(24);

/// The state of the quick or deep check of one source in one repository.
pub struct Check {
    /// Whether a backup has succeeded.
    pub has_backup: bool,
    /// Whether a user requested a run that has not finished yet.
    pub requested: bool,
    /// The end of the last run, or else the policy's creation time.
    pub since: Timestamp,
    /// The run times or a validation message; `None` if the check only runs on request.
    pub timetable: Option<Result<Timetable, String>>,
}

/// The checks to run, identified by the caller's keys.
pub struct Plan<K> {
    /// The due checks, longest overdue first. The first check that can start runs.
    pub due: Vec<K>,
    /// The time until another check is due, capped at 24 hours.
    pub wait: Option<SignedDuration>,
}

/// Selects the due checks among those that have a backup.
///
/// # Errors
/// The validation message of the first invalid schedule.
pub fn decide<K>(checks: Vec<(K, Check)>, now: Timestamp) -> Result<Plan<K>, String> {
    let mut runs = Vec::new();
    for (key, check) in checks {
        runs.extend(due_at(&check)?.filter(|_| check.has_backup).map(|at| (at, key)));
    }
    runs.sort_by_key(|(at, _)| *at);
    let (due, later): (Vec<_>, Vec<_>) = runs.into_iter().partition(|(at, _)| *at <= now);
    Ok(Plan {
        due: due.into_iter().map(|(_, key)| key).collect(),
        wait: later.first().map(|(at, _)| at.duration_since(now).min(MAX_WAIT)),
    })
}

/// The first scheduled time after the last run, so that missed runs collapse into one. A manual request is always due.
fn due_at(check: &Check) -> Result<Option<Timestamp>, String> {
    match &check.timetable {
        _ if check.requested => Ok(Some(Timestamp::UNIX_EPOCH)),
        None => Ok(None),
        Some(Ok(timetable)) => timetable.next_after(check.since).map(Some).map_err(describe),
        Some(Err(message)) => Err(message.clone()),
    }
}

/// Formats a schedule error without the field path of a SnapshotSchedule.
#[must_use]
pub fn describe(error: ScheduleError) -> String {
    error.to_string().replace("spec.schedule.", "")
}
