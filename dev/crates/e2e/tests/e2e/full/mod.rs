//! Long scenarios, which only `cargo xtask test --full` runs.

mod backup_store;
mod block;
mod central;
mod console;
mod data;
mod docs;
mod guides;
mod hooks;
mod lost_history;
mod quota_and_bin;
mod repositories;
mod stateful_set;
mod tenants;

mod sources;
