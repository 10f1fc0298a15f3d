//! Exponential backoff for retrying failed deletions, repository connections and periodic Jobs
//! (`docs/design/deletion.md#failures`).
//!
//! Each Snapshot and each repository object has its own failure counter.

use jiff::{SignedDuration, Timestamp};

/// A delay that doubles with each consecutive failure, up to a maximum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    initial: SignedDuration,
    max: SignedDuration,
}

/// Backoff of a Snapshot whose deletion failed: 1 minute to 1 hour.
pub const MEMBER: Backoff = Backoff {
    initial: SignedDuration::from_mins(1),
    max: SignedDuration::from_hours(1),
};

/// Backoff of a repository that a bootstrap or delete Job could not reach: 15 seconds to 10 minutes.
pub const REPOSITORY: Backoff = Backoff {
    initial: SignedDuration::from_secs(15),
    max: SignedDuration::from_mins(10),
};

/// Backoff of a scheduled backup whose retries repeat its hooks: 2 to 10 minutes. The application gets time to run between
/// its pauses.
pub const HOOKS: Backoff = Backoff {
    initial: SignedDuration::from_mins(2),
    max: REPOSITORY.max,
};

/// Backoff of a restore that was interrupted while it wrote: 10 seconds to 2 minutes. The maximum is short because an
/// application is waiting for the volume.
pub const RESTORE: Backoff = Backoff {
    initial: SignedDuration::from_secs(10),
    max: SignedDuration::from_mins(2),
};

/// Backoff of failed maintenance, verification and replication: 1 minute to 24 hours. The maximum is long because one
/// attempt can download a whole backup.
pub const PERIODIC: Backoff = Backoff {
    initial: SignedDuration::from_mins(1),
    max: SignedDuration::from_hours(24),
};

impl Backoff {
    /// Returns the delay after `failures` consecutive failures, or zero if there were none.
    #[must_use]
    pub fn pause(self, failures: u32) -> SignedDuration {
        match failures {
            0 => SignedDuration::ZERO,
            // Further doublings exceed every maximum.
            1..=12 => (self.initial * (1 << (failures - 1))).min(self.max),
            13.. => self.max,
        }
    }

    /// Returns the time of the next attempt, truncated to seconds as the API server stores it.
    #[must_use]
    pub fn next(self, failures: u32, now: Timestamp) -> Timestamp {
        let at = now.checked_add(self.pause(failures)).unwrap_or(Timestamp::MAX);
        Timestamp::from_second(at.as_second()).unwrap_or(at)
    }

    /// Whether the recorded retry time `next` is still ahead. A time beyond the maximum delay came from a
    /// wrong clock and is ignored, so that it cannot block retries indefinitely.
    #[must_use]
    pub fn waits(self, next: Timestamp, now: Timestamp) -> bool {
        next > now && next.duration_since(now) <= self.max
    }
}
