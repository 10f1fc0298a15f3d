//! Starts the watches and the workers that call each feature's reconciler.

pub mod watch;
mod worker;

pub use worker::{reconcile_restore, reconcile_snapshot, start};
