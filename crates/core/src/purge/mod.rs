//! Deletes the data of Snapshots and expired bin entries in batches (`docs/design/deletion.md#batches`).
//!
//! [`crate::deletion`] decides whether data may be deleted. This module decides when, and in which Job.
//!
//! - [`batch`]: Job contents; [`exclusive`]: ordering with backups; [`split`]: crashing Jobs; [`names`]: Job names.

pub mod batch;
pub mod exclusive;
mod expired;
pub mod names;
mod plan;
pub mod split;

pub use expired::ExpiredEntry;
pub(crate) use plan::plan;
