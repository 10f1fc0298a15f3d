//! Decides which namespaces may use a repository, and reads its connection timeout and health probe settings.

use crate::cache::Cache;
use crate::cache::keys::{self, ObjectKey, RepositoryKey};
use crate::cache::views::RepositoryView;
pub use crate::cache::views::allows;
use crate::context::{Context, Error};
use holdfast_api::repository::{OnProbeFailure, RepositoryPhase};
use holdfast_api::{ClusterRepository, Maintenance, Repository, names};
use holdfast_core::repository::health::{self, Probe};
use holdfast_runtime::write::ignore_gone;
use jiff::{SignedDuration, Timestamp};
use kube::Api;
use kube::api::Patch;
use serde_json::json;
use std::sync::Arc;

const MIN_PROBE_REQUEST_INTERVAL: SignedDuration = SignedDuration::from_mins(1);

/// Why an object cannot use the repository that it references. The message is meant for a condition.
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    #[error("The repository reference must have kind Repository or ClusterRepository.")]
    UnknownKind,
    #[error("{0} does not exist. Create it.")]
    NotFound(RepositoryKey),
    #[error(
        "Holdfast cannot decode {0}. Correct the field that its event UndecodableObject and `kubectl holdfast doctor` name."
    )]
    Undecodable(RepositoryKey),
    #[error("Namespace {namespace} may not use {repository}: {cause}.")]
    NotAllowed {
        namespace: String,
        repository: RepositoryKey,
        cause: &'static str,
    },
}

/// Checks that `namespace` may use the repository.
pub fn check_namespace(cache: &Cache, view: &RepositoryView, namespace: &str) -> Result<(), AccessError> {
    let labels = cache.namespace_view(namespace).map(|n| n.labels);
    let cause = match &view.allowed {
        None if view.key.namespace() == Some(namespace) => return Ok(()),
        Some(allowed) if allows(allowed, namespace, &labels.unwrap_or_default()) => return Ok(()),
        None => "a Repository can only be used from its own namespace",
        Some(_) => "the namespace is not in its spec.allowedNamespaces",
    };

    Err(AccessError::NotAllowed {
        namespace: namespace.to_owned(),
        repository: view.key.clone(),
        cause,
    })
}

/// Whether a Maintenance in `namespace` may maintain the repository.
#[must_use]
pub fn may_maintain(ctx: &Context, view: &RepositoryView, namespace: &str) -> bool {
    let operator = &ctx.settings.namespace;
    namespace == view.maintenance_namespace(operator)
        && (namespace == operator || check_namespace(&ctx.cache, view, namespace).is_ok())
}

/// The Maintenance objects that may maintain the same physical repository, excluding terminating ones.
#[must_use]
pub fn maintenances(ctx: &Context, repository: &RepositoryKey) -> Vec<Arc<Maintenance>> {
    let mut views = ctx.cache.repositories_of(&ctx.cache.queue_of(repository));
    views.extend(ctx.cache.repository(repository));

    let mut all = ctx
        .cache
        .maintenances(|_, m| m.metadata.deletion_timestamp.is_none());
    all.retain(|maintenance| {
        let namespace = ObjectKey::of(&**maintenance).namespace;
        let target = keys::resolve(&maintenance.spec.repository, &namespace);
        views
            .iter()
            .any(|view| target.as_ref() == Some(&view.key) && may_maintain(ctx, view, &namespace))
    });
    all
}

/// Whether the repository has connected before, has a valid spec and has not failed. It may be degraded.
#[must_use]
pub fn is_initialized(view: &RepositoryView) -> bool {
    let failed = view.status.phase == Some(RepositoryPhase::Failed);
    view.unique_id().is_some() && !failed && view.spec_errors.is_empty()
}

/// Requests a health probe, at most once a minute.
pub async fn request_probe(ctx: &Context, key: &RepositoryKey, now: Timestamp) -> Result<(), Error> {
    let Some(view) = ctx.cache.repository(key) else {
        return Ok(());
    };
    let last: Option<Timestamp> = view
        .annotation(names::REVERIFY_REQUESTED_AT)
        .and_then(|at| at.parse().ok());
    if last.is_some_and(|at| at <= now && now.duration_since(at) < MIN_PROBE_REQUEST_INTERVAL) {
        return Ok(());
    }

    let patch = json!({ "metadata": { "annotations": { names::REVERIFY_REQUESTED_AT: now.to_string() } } });
    // The cached version is often outdated, because the same failure has just requested a scan in the status.
    let patch = Patch::Merge(patch);
    let written = if let Some(namespace) = key.namespace() {
        let api = ctx.api::<Repository>(namespace);
        ignore_gone(ctx.writer.patch_unversioned(&api, key.name(), &patch).await)
    } else {
        let api: Api<ClusterRepository> = Api::all(ctx.client.clone());
        ignore_gone(ctx.writer.patch_unversioned(&api, key.name(), &patch).await)
    };
    Ok(written?)
}

/// Returns `spec.health.probe` with defaults applied.
#[must_use]
pub fn probe(view: &RepositoryView) -> Probe {
    let default = Probe::default();
    let Some(spec) = view.spec.health.as_ref().and_then(|h| h.probe.as_ref()) else {
        return default;
    };
    let holdfast_api::repository::Probe {
        enabled,
        interval,
        failure_threshold,
        on_failure,
    } = spec;

    let interval = interval.as_deref().and_then(holdfast_api::shared::duration);
    Probe {
        enabled: *enabled,
        interval: interval.unwrap_or(default.interval),
        threshold: failure_threshold.unwrap_or(default.threshold),
        degrades: match on_failure {
            OnProbeFailure::Degrade | OnProbeFailure::Unknown => true,
            OnProbeFailure::Alert => false,
        },
    }
}

/// Deadline of the next connection attempt, in seconds.
#[must_use]
pub fn deadline(view: &RepositoryView) -> i64 {
    let known = view.status.connection.as_ref().and_then(|c| c.deadline_seconds);
    known.unwrap_or(0).max(initial_deadline(view))
}

/// The connection deadline before any timeout has extended it, in seconds.
#[must_use]
pub fn initial_deadline(view: &RepositoryView) -> i64 {
    let bootstrap = view.spec.bootstrap.as_ref();
    let configured = bootstrap.and_then(|b| b.failure_policy.as_ref()?.active_deadline_seconds);
    configured.unwrap_or(health::FIRST_DEADLINE)
}

/// Extra seconds that a slow repository needs to connect, to be added to the deadline of other Jobs.
#[must_use]
pub fn extra_connect_seconds(view: &RepositoryView) -> i64 {
    deadline(view).saturating_sub(health::FIRST_DEADLINE).max(0)
}

/// Looks up a referenced repository; `None` stands for an unknown kind.
pub fn find(cache: &Cache, key: Option<&RepositoryKey>) -> Result<Arc<RepositoryView>, AccessError> {
    let key = key.ok_or(AccessError::UnknownKind)?;
    match cache.repository(key) {
        Some(view) => Ok(view),
        None if cache.is_undecodable(key) => Err(AccessError::Undecodable(key.clone())),
        None => Err(AccessError::NotFound(key.clone())),
    }
}
