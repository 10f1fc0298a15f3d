//! Tests of the Jobs that delete snapshot data in batches.

pub mod batches;
pub mod exclusive_deletes;
pub mod lost_deletions;
