//! Tests of the mover Jobs that every feature uses.

pub mod central;
pub mod colocation;
pub mod mover_options;
pub mod persistent_cache;
pub mod pod_fields;
pub mod projection;
pub mod projection_faults;
pub mod stuck_jobs;
