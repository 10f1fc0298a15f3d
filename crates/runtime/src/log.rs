//! The log lines that all reconcilers share (`docs/design/runtime.md#logs`).
//!
//! The info level has only changes, so an idle operator logs nothing. No level has the body of an object or a
//! request, because it can be a Secret or contain the environment of a Job.

use holdfast_api::conditions::{self, RECONCILING, STALLED};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::Api;
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::HashMap;
use std::fmt::Debug;
use tokio::time::Instant;
use tracing::{Level, Metadata};

/// Resources that support a run and record no backup. Health probes create and delete them on an idle cluster too.
const SUPPORTING: [&str; 4] = ["jobs", "secrets", "configmaps", "leases"];

/// The modules in which an unauthenticated request can cause a log line.
const EXPOSED: [&str; 4] = [
    "holdfast_quota::admission",
    "holdfast_runtime::review",
    "kube_client",
    "rustls",
];
const LINES_PER_MINUTE: u64 = 20;

/// A log filter that limits the lines per minute of each statement that an unauthenticated request can reach. Debug
/// lines are not limited.
///
/// It drops the warnings of kube's client, which quote the whole response if it cannot be decoded. The caller gets the error.
pub fn filter() -> impl Fn(&Metadata<'_>) -> bool {
    let windows = Mutex::new(HashMap::new());

    move |event| {
        if event.target() == "kube_client::client" && *event.level() == Level::WARN {
            return false;
        }
        if *event.level() > Level::INFO || !EXPOSED.iter().any(|module| event.target().starts_with(module)) {
            return true;
        }

        let mut windows = windows.lock();
        let statement = (event.target().to_owned(), event.line());
        let (since, lines) = windows.entry(statement).or_insert((Instant::now(), 0));
        if since.elapsed().as_secs() >= 60 {
            (*since, *lines) = (Instant::now(), 0);
        }
        *lines += 1;
        *lines <= LINES_PER_MINUTE
    }
}

/// Logs the step that a reconciler has chosen, at debug level. `step` is an enum, of which only the name of the variant
/// is logged.
pub fn step(step: &impl Debug) {
    tracing::debug!(step = %variant_name(step), "chose a step");
}

/// The name of an enum's variant, without the objects that it holds.
#[must_use]
pub fn variant_name(value: &impl Debug) -> String {
    let text = format!("{value:?}");
    text.chars().take_while(char::is_ascii_alphanumeric).collect()
}

/// The object that a write changed.
pub struct Object<'a> {
    /// The plural name of the kind.
    resource: &'a str,
    /// `<namespace>/<name>`, or the name of a cluster-scoped object.
    key: String,
}

impl<'a> Object<'a> {
    /// The object with this name in the collection of `api`.
    #[must_use]
    pub fn new<K: kube::Resource>(api: &'a Api<K>, name: &str) -> Self {
        let resource = api.resource_url().rsplit('/').next().unwrap_or_default();
        let key = match api.namespace() {
            Some(namespace) => format!("{namespace}/{name}"),
            None => name.to_owned(),
        };
        Self { resource, key }
    }

    /// Logs that the object was created or deleted.
    pub(crate) fn lifecycle(&self, action: &str) {
        let Self { resource, key } = self;
        if SUPPORTING.contains(resource) {
            tracing::debug!(%resource, object = %key, "{action}");
        } else {
            tracing::info!(%resource, object = %key, "{action}");
        }
    }

    /// Logs any other write, at debug level.
    pub(crate) fn updated(&self) {
        tracing::debug!(resource = %self.resource, object = %self.key, "updated");
    }

    /// Logs a new phase, which an Artifact calls its state. `patch` has only the status fields that changed.
    pub(crate) fn phase(&self, patch: &Value) {
        if let Some(phase) = patch["phase"].as_str().or(patch["state"].as_str()) {
            tracing::info!(resource = %self.resource, object = %self.key, %phase, "phase changed");
        }
    }

    /// Logs each condition whose status or reason changed. A message alone changes too often, for example with progress.
    pub fn conditions(&self, before: &[Condition], after: &[Condition]) {
        for new in after {
            let old = conditions::get(before, &new.type_);
            let is_same = old.is_some_and(|old| old.status == new.status && old.reason == new.reason);
            // These two repeat the reason and message of `Ready`.
            let repeats_ready = new.type_ == RECONCILING.name || new.type_ == STALLED.name;

            if !is_same && !repeats_ready {
                tracing::info!(
                    resource = %self.resource,
                    object = %self.key,
                    condition = %new.type_,
                    status = %new.status,
                    reason = %new.reason,
                    // Quoted and escaped, because it can contain a tenant's text.
                    detail = new.message,
                    "condition changed"
                );
            }
        }
    }
}
