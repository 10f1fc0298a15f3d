//! Runs kopia's web UI for a repository with `spec.server`, as a Deployment and a Service
//! (`docs/design/movers.md`).
//!
//! The UI's namespace is recorded in the status before anything is created there, so that a moved or removed UI is
//! always cleaned up. If the spec cannot be applied, the UI is stopped: the old pod may have a weaker login.

mod act;
mod objects;
mod pod;

use crate::cache::keys::RepositoryKey;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::repository_state::status;
use holdfast_api::names;
use holdfast_core::server::{ServerFacts, decide};
use holdfast_runtime::queue::Next;

/// Reconciles the web UI of one Repository or ClusterRepository.
///
/// # Errors
/// [`Error::Conflict`] if the object has changed, or the error of an API request. Obstacles are reported in conditions.
pub async fn reconcile(ctx: &Context, key: &RepositoryKey) -> Result<Next, Error> {
    if !ctx.cache.is_synced() {
        return Ok(Next::AwaitChange);
    }
    let cached = ctx.cache.repository(key);
    if !cached.is_some_and(|v| v.spec.server.is_some() || v.status.server.is_some() || has_finalizer(&v)) {
        return Ok(Next::AwaitChange);
    }

    // The connection was reconciled just before, and the cache may lack that status.
    let Some(view) = status::read(ctx, key).await?.map(Box::new) else {
        return Ok(Next::AwaitChange);
    };

    let plan = decide(&observe(ctx, &view));
    tracing::debug!(
        deploy = plan.deploy,
        remove_from = plan.remove_from,
        "planned the web UI"
    );
    Box::pin(act::apply(ctx, &view, plan)).await
}

fn observe<'a>(ctx: &'a Context, view: &'a RepositoryView) -> ServerFacts<'a> {
    let server = match view.metadata.deletion_timestamp {
        None => view.spec.server.as_deref(),
        Some(_) => None,
    };
    let default_namespace = view.job_namespace(&ctx.settings.namespace);
    ServerFacts {
        enabled: ctx.settings.kopia_ui,
        desired: server.map(|server| server.namespace.as_deref().unwrap_or(default_namespace)),
        recorded: view.status.server.as_ref().and_then(|s| s.namespace.as_deref()),
    }
}

fn has_finalizer(view: &RepositoryView) -> bool {
    let mut finalizers = view.metadata.finalizers.iter().flatten();
    view.key.namespace().is_none() && finalizers.any(|name| name == names::SERVER_FINALIZER)
}
