//! Tests of repository scans and the Snapshots that they create.

pub mod adoption;
pub mod reappeared;
mod recovery;
pub mod scans;
mod vanished;
