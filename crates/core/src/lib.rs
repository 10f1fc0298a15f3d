//! The decision logic of the Holdfast backup operator, as pure functions.
//!
//! This crate does no I/O and reads no clock: observed state and the current time go in, a plan comes out.
//! Every decision has a CamelCase reason that is used in conditions, events, metrics and docs.
//!
//! Callers pass an explicit unknown value for anything they cannot read, never a default.
//!
//! Each of these entry points has an example:
//!
//! - [`schedule::Timetable`] computes when a schedule runs.
//! - [`retention::retain`] selects the backups to prune.
//! - [`deletion::wave()`] decides what happens to the data of deleted Snapshots.
//! - [`recycle_bin::assess`] decides which deleted backups cannot expire without approval.
//! - [`history::History`] decides which backup has a PVC's data.

pub mod backoff;
pub mod catalog;
pub mod command;
pub mod deletion;
pub mod hash;
pub mod health;
pub mod history;
pub mod identity;
pub mod jobs;
pub mod periodic;
pub mod pins;
pub mod purge;
pub mod reasons;
pub mod recycle_bin;
pub mod repository;
pub mod repository_state;
pub mod restore;
pub mod retention;
pub mod schedule;
pub mod server;
pub mod units;

pub use holdfast_protocol::metadata::DatabaseKind;
pub use holdfast_protocol::{ids, lenient, text};
