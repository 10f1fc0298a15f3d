//! Runs the Jobs that repeat on a schedule: maintenance, verification and replication.

mod driver;
pub mod maintenance;
pub mod replication;
mod timetable;
pub mod verification;
