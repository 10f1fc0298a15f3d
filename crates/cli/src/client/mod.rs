//! Reads and changes the cluster with the user's credentials. This layer returns data and prints nothing.

pub mod any_object;
pub mod application;
pub mod approval;
pub mod backup_source;
pub mod browse;
pub mod budget;
pub mod catalog;
pub mod connect;
pub mod deletions;
pub mod diagnosis;
pub mod failure;
pub mod inventory;
pub mod kinds;
mod kubeconfig;
pub mod manifest;
pub mod mover_resources;
pub mod new_policy;
pub mod objects;
pub mod operator;
pub mod pages;
pub mod patch;
pub mod persistent_cache;
pub mod pods;
pub mod policy_runs;
pub mod policy_target;
pub mod progress;
mod proxy;
pub mod pvc_group;
pub mod quota;
pub mod recovery;
pub mod restore_test;
pub mod restore_user;
pub mod retention;
pub mod rollback_state;
pub mod runs;
pub mod schedule;
pub mod snapshots;
pub mod source;
pub mod stored_size;
pub mod target;
pub mod text;
pub mod workload;

use std::sync::OnceLock;

/// Field manager for the plugin's writes.
pub const MANAGER: &str = holdfast_api::names::CLI_FIELD_MANAGER;

static WARNING_HANDLER: OnceLock<fn(&str)> = OnceLock::new();

/// Sets the function that receives warnings about requests that succeeded. Only the first call has an effect.
pub fn set_warning_handler(handler: fn(&str)) {
    let _ = WARNING_HANDLER.set(handler);
}

fn warn(message: &str) {
    if let Some(handler) = WARNING_HANDLER.get() {
        handler(message);
    }
}
