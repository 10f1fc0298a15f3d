//! Tests of the decision to retain, hold or delete a snapshot.

pub mod cluster_repository;
pub mod edge_cases;
pub mod flow;
pub mod history;
mod isolation;
pub mod policy_deleted;
pub mod queue;
pub mod races;
pub mod reporting;
pub mod schedule_deleted;
