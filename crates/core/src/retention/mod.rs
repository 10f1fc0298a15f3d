//! Decides which Snapshots retention and the failed-run history limit prune
//! (`docs/design/retention.md#pruning`).
//!
//! Pinned snapshots are always kept. A missing or empty retention policy prunes nothing, so a mistake cannot
//! empty a repository. Callers omit terminating and discovered Snapshots.

pub mod adopt;
pub mod ended;
pub mod gfs;
pub mod history;
pub mod justify;
pub mod pruned_by;
pub mod recreated;
pub mod shrink;

pub use gfs::{Completed, Keep, KeepReason, Retained, retain};
