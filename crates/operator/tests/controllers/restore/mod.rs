//! Tests of restores.

mod concurrency;
mod exclusive;
pub mod identities;
pub mod new_pvc;
mod one_job;
mod one_time;
mod populator;
pub mod progress;
mod resume;
mod test_runs;
pub mod user;
