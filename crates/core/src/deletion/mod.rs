//! Decides whether deleting Snapshot objects also deletes their backup data, and holds mass deletions for
//! user approval (`docs/design/deletion.md`).
//!
//! The entry point, [`wave()`], plans all pending deletions of one physical repository (a deletion queue).
//! When an input is unknown, the deletion counts toward the threshold but is not carried out. The caller
//! applies the [`DeletionPlan`] in its documented order. Before creating a delete Job, it plans again from uncached
//! reads and submits only the result of [`DeletionPlan::confirm`].
//!
//! - [`guard`]: per-Snapshot rules 1 to 8; [`breaker`]: rule 9, the threshold; [`ack`]: user approval.
//! - [`messages`]: condition and event text; [`crate::purge`]: the Jobs that delete the data.

pub mod ack;
pub mod breaker;
pub mod facts;
pub mod guard;
pub mod messages;
pub mod plan;
mod report;
mod requeue;
pub mod settings;
pub mod verdict;
pub mod wave;

pub use facts::*;
pub use plan::*;
pub use settings::Settings;
pub use verdict::*;
pub use wave::wave;
