//! Rules for the Jobs that repeat on a schedule: maintenance, verification and replication.

pub mod maintenance;
pub mod replication;
pub mod verification;
