//! Alternates delete Jobs and backup Jobs on repositories whose engine needs exclusive access to delete
//! safely (`docs/design/deletion.md#repository-lock`).
//!
//! A delete Job waits up to ten minutes for running backups, then runs concurrently. While it runs, new
//! backup Jobs are deferred or suspended; afterwards they have priority for five minutes, so neither side
//! starves.
//!
//! Callers hold the repository lock while they read the inputs and act. Future timestamps are treated as now.

use super::batch::after;
use jiff::{SignedDuration, Timestamp};

/// How long a batch waits for running backups.
pub const MAX_BATCH_WAIT: SignedDuration = SignedDuration::from_mins(10);
/// How long deferred backups have priority after a batch.
pub const WRITERS_FIRST: SignedDuration = SignedDuration::from_mins(5);

/// The backups (writers) of one physical repository.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Writers {
    /// Unfinished Jobs whose container may have started.
    pub running: usize,
    /// Jobs with no started container. They are suspended just before a batch is submitted.
    pub not_started: usize,
    /// Jobs suspended for a batch, with no remaining pods.
    pub suspended: usize,
    /// Backups deferred by a batch that have no Job yet.
    pub queued: usize,
    /// When the batch started waiting; stored in the queue's Lease.
    pub waiting_since: Option<Timestamp>,
    /// When the last batch finished; stored in the queue's Lease.
    pub batch_ended: Option<Timestamp>,
}

/// Whether a batch may be submitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Turn {
    /// Submit: no backup is running.
    Alone,
    /// Submit: backups are still running but the wait has timed out.
    ConcurrentWithWriters,
    /// Wait for running backups, at most until this time.
    AfterWriters(Timestamp),
    /// Wait for deferred backups, at most until this time.
    BackupsHavePriority(Timestamp),
}

/// Decides whether a batch may be submitted at `now`.
#[must_use]
pub fn turn(writers: &Writers, now: Timestamp) -> Turn {
    let priority_until = writers.batch_ended.map(|at| after(at.min(now), WRITERS_FIRST));
    let deferred = writers.queued + writers.not_started + writers.suspended;
    if let Some(until) = priority_until
        && until > now
        && deferred > 0
    {
        return Turn::BackupsHavePriority(until);
    }

    if writers.running == 0 {
        return Turn::Alone;
    }

    let since = writers.waiting_since.map_or(now, |since| since.min(now));
    let until = after(since, MAX_BATCH_WAIT);
    if until <= now {
        Turn::ConcurrentWithWriters
    } else {
        Turn::AfterWriters(until)
    }
}
