//! Tests of restores.

pub mod identities;
pub mod progress;
pub mod user;
