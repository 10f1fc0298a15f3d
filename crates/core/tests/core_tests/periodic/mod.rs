//! Tests the rules for periodic Jobs.

mod maintenance;
mod recurrence;
