//! Rules for the snapshots that a scan finds in a repository.

pub mod adopt;
