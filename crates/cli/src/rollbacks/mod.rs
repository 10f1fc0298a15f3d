//! Stops and starts the application of a rollback, and records how far the rollback got.

pub mod lease;
pub mod rollback_state;
pub mod workload;
