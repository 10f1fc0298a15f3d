//! Rules for the Jobs that repeat on a schedule: maintenance, verification and replication.

pub mod maintenance;
mod recurrence;
pub mod verification;

pub use recurrence::{DueRuns, LastRun, Recurrence, due_runs};
