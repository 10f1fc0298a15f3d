//! Detects stale `pruned-by` annotations on Snapshots that retention marked but never deleted
//! (`docs/design/retention.md#prune-annotations`).
//!
//! They are removed so that a later deletion by a user is not mistaken for a prune and exempted from
//! mass-deletion protection.

use crate::deletion::guard::PRUNE_ANNOTATION_TTL;
use jiff::Timestamp;

/// Whether a non-terminating Snapshot's `pruned-at` is too old, in the future or unreadable.
#[must_use]
pub fn is_left_over(pruned_at: Option<Timestamp>, now: Timestamp) -> bool {
    pruned_at.is_none_or(|pruned_at| now.duration_since(pruned_at).abs() > PRUNE_ANNOTATION_TTL)
}
