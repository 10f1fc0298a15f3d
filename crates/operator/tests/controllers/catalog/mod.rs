//! Tests of repository scans and the Snapshots that they create.

pub mod adoption;
pub mod reappeared;
pub mod scans;
mod vanished;
