//! Builds new policies, schedules, restore tests and caches.

pub mod auto;
pub mod classes;
pub mod copy_method;
pub mod mover_resources;
pub mod new_policy;
pub mod persistent_cache;
pub mod repositories;
pub mod restore_test;
pub mod schedule;
