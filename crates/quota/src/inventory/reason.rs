//! The error type for bucket listings, reported in a BackupStore's `Ready` condition.

use holdfast_core::reasons::Reason;

/// Why a listing could not start or complete.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ListingError {
    /// The condition reason.
    pub reason: Reason,
    pub message: String,
}

impl ListingError {
    /// Creates an error from a condition reason and message.
    #[must_use]
    pub fn new(reason: Reason, message: String) -> Self {
        Self { reason, message }
    }
}
