//! Decides which Snapshots retention prunes (`docs/design/retention.md#pruning`).
//!
//! Pinned and exempt snapshots are always kept. A missing or empty retention policy prunes nothing, so a mistake cannot
//! empty a repository. Callers omit terminating, vanished and discovered Snapshots.

pub mod ended;
pub mod gfs;
pub mod justify;
pub mod pruned_by;
pub mod recreated;
pub mod shrink;

pub use gfs::{Completed, Keep, KeepReason, Retained, retain};
