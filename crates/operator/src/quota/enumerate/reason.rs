//! How a store stands, in its condition `Ready`, in metrics and in the docs.

pub use holdfast_core::reasons::StoreReason;

/// Why a listing did not come about, or did not reach the end.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Trouble {
    /// The word.
    pub reason: StoreReason,
    /// The sentence.
    pub message: String,
}

impl Trouble {
    /// Both.
    #[must_use]
    pub fn new(reason: StoreReason, message: String) -> Self {
        Self { reason, message }
    }
}
