//! The obstacles that keep a Job from starting.

use crate::context::Error;
use holdfast_core::reasons::Reason;

/// An obstacle that the controller reports in a condition and checks again later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocked {
    /// The condition reason.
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
}

/// Lets a sequence of checks return both obstacles and errors with `?`.
#[derive(Debug)]
pub enum StartError {
    /// To be reported in a condition.
    Blocked(Blocked),
    /// Fails the reconcile.
    Failed(Error),
}

impl StartError {
    /// Separates obstacles (inner result) from errors (outer result).
    pub fn split<T>(result: Result<T, Self>) -> Result<Result<T, Blocked>, Error> {
        match result {
            Ok(value) => Ok(Ok(value)),
            Err(Self::Blocked(blocked)) => Ok(Err(blocked)),
            Err(Self::Failed(error)) => Err(error),
        }
    }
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
