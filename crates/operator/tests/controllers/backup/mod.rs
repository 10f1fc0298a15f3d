//! Tests of taking backups.

pub mod block;
pub mod concurrency;
pub mod csi;
mod drivers;
pub mod hooks;
pub mod identity;
pub mod identity_migration;
pub mod interrupted;
mod mounts;
pub mod progress;
pub mod selectors;
mod spec_fields;
pub mod targets;
