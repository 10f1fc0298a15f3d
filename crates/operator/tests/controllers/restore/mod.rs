//! Tests of restores.

mod exclusive;
pub mod identities;
pub mod new_pvc;
mod one_time;
mod populator;
pub mod progress;
mod test_runs;
pub mod user;
