//! Helpers for the end-to-end tests and the demo, which run against a cluster with Holdfast installed.
//!
//! Results are observed independently of the operator: Jobs through a watch ([`jobs`]) and snapshots by
//! reading the repository's volume ([`count`]). Every wait has a timeout ([`wait`]).

pub mod count;
pub mod cozystack;
pub mod deletions;
pub mod jobs;
pub mod kill;
pub mod lab;
pub mod movers;
pub mod objects;
pub mod pods;
pub mod progress;
pub mod quota;
pub mod recycle_bin;
pub mod restores;
pub mod scenario;
pub mod seed;
pub mod testkit;
pub mod tier;
pub mod wait;

pub use lab::Lab;
pub use scenario::Scenario;
pub use wait::{Poll, TIMEOUT, eventually, none_left, until, until_every};
