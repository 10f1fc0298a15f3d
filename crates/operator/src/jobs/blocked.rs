//! The obstacles that keep a Job from starting.

use crate::context::Error;
use crate::repository_state::access::AccessError;
use holdfast_core::reasons::Reason;

/// An obstacle that the controller reports in a condition and checks again later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocked {
    pub reason: Reason,
    /// The cause and the remedy.
    pub message: String,
}

impl Blocked {
    /// Pairs a reason with its message.
    pub fn new(reason: Reason, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { reason, message }
    }

    /// Uses the reason's standard message.
    #[must_use]
    pub fn because(reason: Reason) -> Self {
        Self::new(reason, reason.message())
    }
}

/// Why a Job did not start. Checks pass it up with `?`, and the controller matches on it once.
#[derive(Debug)]
pub enum StartError {
    /// To be reported in a condition.
    Blocked(Blocked),
    /// Fails the reconcile.
    Failed(Error),
}

/// Creates a [`StartError::Blocked`].
pub fn blocked(reason: Reason, message: impl Into<String>) -> StartError {
    StartError::Blocked(Blocked::new(reason, message))
}

impl<E: Into<Error>> From<E> for StartError {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

impl From<Blocked> for StartError {
    fn from(blocked: Blocked) -> Self {
        Self::Blocked(blocked)
    }
}

impl From<AccessError> for Blocked {
    fn from(error: AccessError) -> Self {
        let reason = match error {
            AccessError::UnknownKind | AccessError::NotFound(_) | AccessError::Undecodable(_) => {
                Reason::RepositoryNotFound
            }
            AccessError::NotAllowed { .. } => Reason::NamespaceNotAllowed,
        };
        Self::new(reason, error.to_string())
    }
}

impl From<AccessError> for StartError {
    fn from(error: AccessError) -> Self {
        Self::Blocked(error.into())
    }
}
