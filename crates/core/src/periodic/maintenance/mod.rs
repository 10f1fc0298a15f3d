//! Defines the modes of repository maintenance, which reclaims the space of deleted snapshots, and decides who owns it.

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
