//! Accesses the cluster with the user's credentials: the kubeconfig, the proxy, paged lists, patches and errors.

pub mod any_object;
pub mod arguments;
pub mod budget;
pub mod clock;
pub mod connect;
mod credentials;
pub mod failure;
pub mod kinds;
mod kubeconfig;
pub mod manifest;
pub mod object_name;
pub mod objects;
pub mod operator;
pub mod pages;
pub mod patch;
mod proxy;
pub mod text;
pub mod tls;
pub mod wait;

use std::sync::OnceLock;

/// Field manager for the plugin's writes.
pub const MANAGER: &str = holdfast_api::names::CLI_FIELD_MANAGER;

static WARNING_HANDLER: OnceLock<fn(&str)> = OnceLock::new();

/// Sets the function that receives warnings about requests that succeeded. Only the first call has an effect.
pub fn set_warning_handler(handler: fn(&str)) {
    let _ = WARNING_HANDLER.set(handler);
}

/// Passes `message` to the warning handler, if one is set.
pub fn warn(message: &str) {
    if let Some(handler) = WARNING_HANDLER.get() {
        handler(message);
    }
}
