//! Tests of the Jobs that delete snapshot data in batches.

pub mod batches;
pub mod cache_barrier;
pub mod exclusive_deletes;
pub mod kopiur_jobs;
pub mod lost_deletions;
