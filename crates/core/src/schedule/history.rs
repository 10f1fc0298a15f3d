//! Applies a SnapshotSchedule's `failedJobsHistoryLimit`: keeps the newest failed Snapshots and prunes the
//! rest.
//!
//! A limit of 0 keeps none. Callers omit terminating Snapshots.

use jiff::Timestamp;

/// The limit if the schedule sets none.
pub const DEFAULT_LIMIT: u32 = 10;

/// A failed Snapshot of the schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedRun {
    /// UID of the Snapshot.
    pub uid: String,
    /// End time, or else creation time.
    pub at: Timestamp,
}

/// UIDs beyond the limit, oldest first; ties by UID.
#[must_use]
pub fn beyond_limit(runs: &[FailedRun], limit: Option<u32>) -> Vec<String> {
    let limit = usize::try_from(limit.unwrap_or(DEFAULT_LIMIT)).unwrap_or(usize::MAX);
    let mut sorted: Vec<&FailedRun> = runs.iter().collect();
    sorted.sort_by(|a, b| b.at.cmp(&a.at).then(b.uid.cmp(&a.uid)));

    let mut beyond: Vec<String> = sorted
        .into_iter()
        .skip(limit)
        .map(|run| run.uid.clone())
        .collect();
    beyond.reverse();
    beyond
}
