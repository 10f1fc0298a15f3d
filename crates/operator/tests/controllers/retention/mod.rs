//! Tests of pruning.

pub mod many_prunes;
pub mod prunes;
