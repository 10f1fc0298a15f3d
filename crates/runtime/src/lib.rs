//! Controller infrastructure shared by the backup and quota features: watches, work queues, leader election,
//! task supervision, API access, events, metrics and the HTTP servers.
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod certs;
pub mod clock;
pub mod condition_set;
pub mod endpoints;
mod error;
pub mod events;
pub mod foreign;
pub mod leader;
pub mod lease;
pub mod lease_store;
pub mod log;
pub mod metrics;
pub mod progress;
pub mod queue;
pub mod read;
pub mod results;
pub mod review;
pub mod scrapes;
pub mod server;
pub mod shutdown;
pub mod stall;
pub mod store;
pub mod supervisor;
pub mod tasks;
pub mod tls;
pub mod turns;
pub mod utf8;
pub mod watch;
pub mod worker;
pub mod write;

pub use error::Error;
