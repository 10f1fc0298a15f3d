//! Decides when repository maintenance, which reclaims the space of deleted snapshots, must wait, and who owns it.

pub mod lease;

/// The maintenance mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Effort {
    /// Inexpensive tasks only.
    Quick,
    /// All tasks, including garbage collection.
    Full,
}

impl Effort {
    /// The name used in the spec and in metrics.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Quick => "quick",
            Self::Full => "full",
        }
    }
}

/// Other activity on the physical repository (`docs/design/deletion.md#deletion-queues`).
#[derive(Debug, Clone, Copy, Default)]
pub struct RepositoryActivity {
    /// The chart's `deletions.paused`.
    pub deletions_paused: bool,
    pub mass_deletion_held: bool,
    /// A delete Job is active or waiting for exclusive access.
    pub deleting: bool,
}

crate::causes! {
    /// Why a due maintenance run does not start.
    MaintenanceWait {
        DeletionsPaused => DeletionsPaused,
        MassDeletionHeld => MassDeletionHeld,
        DeletionsRunning => RepositoryBusy,
    }
}

impl MaintenanceWait {
    #[must_use]
    pub fn message(self) -> String {
        match self {
            Self::DeletionsPaused | Self::MassDeletionHeld => self.reason().message(),
            Self::DeletionsRunning => {
                "Maintenance waits for a delete Job that is running or pending.".to_owned()
            }
        }
    }
}

/// What a maintenance run does with the data of deleted snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeletedData {
    Kept,
    Removed,
}

/// Returns why a due run, scheduled or requested, must wait.
///
/// Accidentally deleted data is recoverable until maintenance removes it, so a run that removes it waits while
/// deletions are paused or held. A waiting delete Job goes before any run.
#[must_use]
pub fn wait(activity: RepositoryActivity, deleted_data: DeletedData) -> Option<MaintenanceWait> {
    let frees_space = deleted_data == DeletedData::Removed;
    if frees_space && activity.deletions_paused {
        Some(MaintenanceWait::DeletionsPaused)
    } else if frees_space && activity.mass_deletion_held {
        Some(MaintenanceWait::MassDeletionHeld)
    } else {
        activity.deleting.then_some(MaintenanceWait::DeletionsRunning)
    }
}
