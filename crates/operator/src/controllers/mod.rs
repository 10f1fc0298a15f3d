//! The controllers for the backup custom resources, with their watches and workers. No controller imports
//! another.

pub mod deletion;
pub mod maintenance;
mod pin;
pub mod policy;
pub mod replication;
pub mod repository;
pub mod restore;
pub mod schedule;
pub mod server;
mod snapshot;
pub mod verification;
pub mod watch;
mod worker;

pub use worker::{reconcile_snapshot, start};
