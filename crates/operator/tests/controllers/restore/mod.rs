//! Tests of restores.

pub mod identities;
mod populator;
pub mod progress;
pub mod user;
