//! Tests of the decision to retain, hold or delete a snapshot.

pub mod cache_barrier;
pub mod cluster_repository;
pub mod edge_cases;
pub mod history;
mod isolation;
pub mod kopiur_jobs;
pub mod policy_deleted;
pub mod queue;
pub mod races;
pub mod recycle_bin;
pub mod reporting;
pub mod schedule_deleted;
