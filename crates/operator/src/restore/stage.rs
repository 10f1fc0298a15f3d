//! Names the stages of a Restore (`docs/design/restores.md#stages`).

use holdfast_api::Restore;
use holdfast_api::restore::{Resolution, ResolvedRestore, RestorePhase};

/// How far a Restore has come. A stage that has a snapshot holds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage<'a> {
    /// No snapshot is recorded. A lookup Job may be searching the repository.
    Selecting,
    /// The Restore waits until it may write. The target is unchanged.
    Preparing(&'a ResolvedRestore),
    /// A Job is about to be created, is running, or has a result that is not recorded yet.
    Writing(&'a ResolvedRestore),
    /// An attempt has ended early. The Restore keeps its volume and waits for the next attempt.
    Interrupted(&'a ResolvedRestore),
    /// The files are in the temporary PVC, whose volume has to be moved to the target PVC.
    HandingOver,
    /// There is no snapshot, and the Restore proceeds without data.
    LeavingEmpty,
    /// The Restore has completed or failed. A volume populator starts over with its next PVC.
    Finished,
    /// A newer version of the operator wrote the status.
    Unknown,
}

impl<'a> Stage<'a> {
    /// Derives the stage from the status. The first row that applies decides:
    ///
    /// | Status | Stage |
    /// |---|---|
    /// | `phase` is `Completed` or `Failed` | `Finished` |
    /// | no `resolved` | `Selecting` |
    /// | `resolved.resolution` is `NoSnapshot` | `LeavingEmpty` |
    /// | no `timing` | `Preparing` |
    /// | `timing.endTime` is set | `HandingOver` |
    /// | `job` is set | `Writing` |
    /// | otherwise | `Interrupted` |
    ///
    /// Each transition is one versioned patch of the status, which precedes the actions of the new stage.
    #[must_use]
    pub fn of(restore: &'a Restore) -> Self {
        let Some(status) = &restore.status else {
            return Self::Selecting;
        };
        match status.phase {
            Some(RestorePhase::Completed | RestorePhase::Failed) => return Self::Finished,
            Some(RestorePhase::Unknown) => return Self::Unknown,
            Some(RestorePhase::Pending | RestorePhase::Resolving | RestorePhase::Restoring) | None => {}
        }

        let Some(snapshot) = &status.resolved else {
            return Self::Selecting;
        };
        match (snapshot.resolution, &status.timing) {
            (Resolution::Unknown, _) => Self::Unknown,
            (Resolution::NoSnapshot, _) => Self::LeavingEmpty,
            (Resolution::Snapshot, None) => Self::Preparing(snapshot),
            (Resolution::Snapshot, Some(timing)) if timing.end_time.is_some() => Self::HandingOver,
            (Resolution::Snapshot, Some(_)) if status.job.is_some() => Self::Writing(snapshot),
            (Resolution::Snapshot, Some(_)) => Self::Interrupted(snapshot),
        }
    }

    /// The snapshot, if its files have yet to be written.
    #[must_use]
    pub fn snapshot_to_write(self) -> Option<&'a ResolvedRestore> {
        match self {
            Self::Preparing(snapshot) | Self::Writing(snapshot) | Self::Interrupted(snapshot) => {
                Some(snapshot)
            }
            Self::Selecting | Self::HandingOver | Self::LeavingEmpty | Self::Finished | Self::Unknown => None,
        }
    }

    /// Whether the first attempt has started and the last one has not ended.
    #[must_use]
    pub fn is_under_way(self) -> bool {
        matches!(self, Self::Writing(_) | Self::Interrupted(_))
    }
}
