//! Schedules repository scans that verify that deleted snapshots stay deleted
//! (`docs/design/deletion.md#verification-scans`).
//!
//! Each delete Job is verified ten minutes after it and any concurrent backup have finished, and again within
//! a day. Jobs share scans, so there is about one scan per ten minutes. A scan verifies only deletions
//! confirmed before it started.

use super::batch::after;
use jiff::{SignedDuration, Timestamp};

/// Delay between [`settled_at`] and the first scan.
pub const FIRST: SignedDuration = SignedDuration::from_mins(10);
/// Delay between [`settled_at`] and the final scan.
pub const DAY: SignedDuration = SignedDuration::from_hours(23);
/// Any scan after this delay counts as the final scan.
const LATE: SignedDuration = SignedDuration::from_hours(20);

/// A backup that was still running when a delete Job finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConcurrentWriter {
    /// The backup is still running.
    Running,
    /// The backup finished at this time.
    Ended(Timestamp),
}

/// Longest wait for a concurrent backup. Scans must run before the deletion record expires after one day.
pub const MAX_WRITER_WAIT: SignedDuration = SignedDuration::from_hours(12);

/// Returns when a batch and all its concurrent backups had finished, at most [`MAX_WRITER_WAIT`] after
/// `confirmed`. A running backup counts as finishing `now`.
#[must_use]
pub fn settled_at(confirmed: Timestamp, writers: &[ConcurrentWriter], now: Timestamp) -> Timestamp {
    let ends = writers.iter().map(|writer| match writer {
        ConcurrentWriter::Running => now,
        // Setting the clock back must not postpone a scan.
        ConcurrentWriter::Ended(at) => (*at).min(now),
    });
    ends.fold(confirmed, Timestamp::max)
        .min(after(confirmed, MAX_WRITER_WAIT))
}

/// Returns when the next scan is due. `confirmed` has the [`settled_at`] times of the last day's batches;
/// `last_scan` is the start of the latest complete listing.
#[must_use]
pub fn next(confirmed: &[Timestamp], last_scan: Option<Timestamp>) -> Option<Timestamp> {
    let not_since = |pause: SignedDuration| {
        confirmed
            .iter()
            .filter(move |at| last_scan.is_none_or(|last_scan| last_scan < after(**at, pause)))
    };
    let firsts = || not_since(FIRST).map(|at| after(*at, FIRST));
    // Cover as many batches as possible with one scan, at most doubling any batch's delay.
    let first = firsts()
        .max()
        .zip(firsts().min())
        .map(|(newest, oldest)| newest.min(after(oldest, FIRST)));
    let day = not_since(LATE).map(|at| after(*at, DAY)).min();
    [first, day].into_iter().flatten().min()
}

/// Returns the scan time after a batch is confirmed at `now`. An earlier recorded time is kept even if that
/// scan is running, because its completion schedules the next.
#[must_use]
pub fn scheduled(recorded: Option<Timestamp>, now: Timestamp) -> Timestamp {
    let soon = after(now, FIRST);
    recorded.map_or(soon, |at| at.min(soon))
}
