//! Computes when to reconcile a repository's pending deletions again if no watch event arrives.
//!
//! Timed waits requeue when they expire and failed reads after a short interval. All other waits end with an
//! event.

use super::verdict::{DeletionVerdict, Wait};
use jiff::Timestamp;

/// Tracks the earliest requeue time.
pub(crate) struct Requeue {
    now: Timestamp,
    /// When to repeat a read that no event will replace.
    recheck: Timestamp,
    earliest: Option<Timestamp>,
}

impl Requeue {
    pub(crate) fn new(now: Timestamp, recheck: Timestamp) -> Self {
        Self {
            now,
            recheck,
            earliest: None,
        }
    }

    pub(crate) fn earliest(&self) -> Option<Timestamp> {
        self.earliest
    }

    /// Requeues at `time`, unless it has passed.
    pub(crate) fn at(&mut self, time: Timestamp) {
        if time > self.now {
            self.earliest = Some(self.earliest.map_or(time, |at| at.min(time)));
        }
    }

    /// Requeues for the wait of one deletion, if no event will end it.
    pub(crate) fn for_wait(&mut self, verdict: DeletionVerdict, deferred_by: Option<Wait>) {
        match verdict.wait().or(deferred_by) {
            Some(Wait::QuietWindow(until) | Wait::BackingOff(until) | Wait::RepositoryBackingOff(until)) => {
                self.at(until);
            }
            // A finishing backup Job does not trigger a reconcile of this queue.
            Some(Wait::BackupsRunning(until) | Wait::BackupsHavePriority(until)) => {
                self.at(until.min(self.recheck));
            }
            // Failed reads and changes in other queues produce no event, so poll.
            Some(
                Wait::ConflictingOperator
                | Wait::CacheNotSynced
                | Wait::BackupJobUnknown
                | Wait::JobNamespaceUnknown
                | Wait::OwnerUnknown
                | Wait::SharingUnknown
                | Wait::RepositoryUnreadable
                | Wait::RepositoryMismatch
                | Wait::NamespaceUnreadable
                | Wait::JobLimitReached
                | Wait::MaintenanceRunning,
            ) => self.at(self.recheck),
            // An event ends these.
            Some(
                Wait::BackupJobRunning
                | Wait::BackupResultPending
                | Wait::UnknownDeletionPolicy
                | Wait::UnknownOnScheduleDelete
                | Wait::SharedWithPending
                | Wait::SourceNotRecorded
                | Wait::RepositoryNotConnected
                | Wait::RepositorySuspended
                | Wait::RepositoryReadOnly
                | Wait::DeletionsPaused
                | Wait::MetadataTooLarge
                | Wait::BatchRunning
                | Wait::JobNotStarted
                | Wait::JobCancelling
                | Wait::NextBatch
                | Wait::BatchIsolated,
            )
            | None => {}
        }
    }
}
