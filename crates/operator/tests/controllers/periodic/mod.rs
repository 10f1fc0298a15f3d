//! Tests of maintenance, verification and replication.

pub mod maintenance;
pub mod managed_maintenance;
pub mod replication;
pub mod verification;
