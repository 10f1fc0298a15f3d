//! Tests of the backup controllers together with the quota controllers.

pub mod first_start;
pub mod snapshots;
