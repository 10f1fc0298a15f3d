//! Scheduling and ownership of repository maintenance, which reclaims the space of deleted snapshots.
//!
//! Accidentally deleted data is recoverable until maintenance removes it. A run that reclaims space therefore
//! waits while a mass deletion awaits approval or a scan that verifies recent deletions is due. Maintenance and
//! delete Jobs never overlap, and a waiting delete Job goes first. A missed run is made up once.

pub mod decide;
pub mod lease;
pub mod managed;
mod reason;

pub use decide::{Choice, DeletionQueue, Facts, Plan, Repository, Request, Track, decide};
pub use reason::{MaintenanceReason, ReasonClass};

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
