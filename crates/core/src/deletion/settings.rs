//! Operator-wide settings for snapshot deletion: batch limits, timers and the pause switch.

use super::facts::RepositoryFacts;
use jiff::SignedDuration;

/// Deletion settings. [`Default`] gives the values of `docs/design/deletion.md#batches`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// How long a new deletion waits to be grouped with others.
    pub quiet_window: SignedDuration,
    /// Maximum number of Snapshots per batch; 0 is treated as 1.
    pub max_members: usize,
    /// Maximum sum of [`crate::deletion::SnapshotFacts::document_bytes`] per batch.
    pub max_bytes: usize,
    /// `maxConcurrentDeleteJobs`: cluster-wide limit on delete Jobs; 0 is unlimited.
    pub max_jobs: u32,
    /// `deletions.paused`: no delete Jobs are created.
    pub paused: bool,
    /// Threshold for repositories that do not set one.
    pub default_threshold: u32,
    /// Recovery window for repositories that do not set one. 0 disables the bin.
    pub default_recovery_window: SignedDuration,
    /// How long a Job may take to start before it is cancelled.
    pub start_within: SignedDuration,
    /// Requeue interval while an input is unknown.
    pub recheck: SignedDuration,
}

impl Settings {
    /// The longest recovery window of the objects that share a repository, or 0 if there are none.
    #[must_use]
    pub fn recovery_window(&self, repositories: &[RepositoryFacts]) -> SignedDuration {
        repositories
            .iter()
            .map(|repository| repository.recovery_window.unwrap_or(self.default_recovery_window))
            .max()
            .unwrap_or_default()
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            quiet_window: SignedDuration::from_secs(10),
            max_members: 200,
            // The job spec is limited to 128 KiB, of which 16 KiB are reserved for other fields.
            max_bytes: 112 * 1024,
            max_jobs: 0,
            paused: false,
            default_threshold: 10,
            default_recovery_window: crate::recycle_bin::DEFAULT_WINDOW,
            start_within: SignedDuration::from_mins(5),
            recheck: SignedDuration::from_secs(15),
        }
    }
}
