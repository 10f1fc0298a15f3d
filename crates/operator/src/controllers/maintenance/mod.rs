//! Maintenance: a repository's space is freed on schedules, by a mover Job of its own.
//!
//! **Promises.** One maintenance Job for each physical repository, never beside a delete batch: both ask under one gate,
//! live, until their Job is created. What a run needs is named in a condition when it is missing, and looked for again.
//! A result is recorded once, before its Job goes.
//!
//! **Assumes.** A Job comes to an end by itself, at its deadline at the latest: a delete batch waits for it.

mod act;
mod observe;
pub mod provided;
mod record;
mod report;
#[cfg(test)]
mod tests;

use crate::cache::keys::{ObjectKey, QueueKey};
use crate::cache::views::JobView;
use crate::context::{Context, Error};
use crate::runtime::queue::Next;
use holdfast_api::names;
use holdfast_core::deletion::names::repository_label;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};

/// One pass over one Maintenance.
///
/// # Errors
/// [`Error`].
pub async fn reconcile(ctx: &Context, key: &ObjectKey) -> Result<Next, Error> {
    let Some(view) = ctx.cache.maintenance(key) else {
        return Ok(Next::Settled);
    };
    if view.metadata.deletion_timestamp.is_some() || !ctx.cache.is_synced() {
        return Ok(Next::Settled);
    }
    let now = ctx.clock.now();
    let observed = observe::observe(ctx, key, view, now).await?;
    act::apply(ctx, &observed, now).await
}

/// Whether a Job maintains the physical repository of this unique id and has not ended.
#[must_use]
pub fn works_on(job: &JobView, unique_id: &str) -> bool {
    job.label(names::OP_LABEL) == Some(names::OP_MAINTENANCE)
        && job.annotation(names::MAINTAINS) == Some(unique_id)
        && !job.is_terminal()
}

/// What still maintains the physical repository, in words: a Job that has not ended, or a pod whose Job is gone. Read live
/// where the movers of its objects run; of an object that is gone, as the world has it.
///
/// # Errors
/// [`Error`].
pub async fn live(ctx: &Context, unique_id: &str) -> Result<Option<String>, Error> {
    let of_kind = format!("{}={}", names::OP_LABEL, names::OP_MAINTENANCE);
    if let Some(job) = ctx.cache.jobs(|job| works_on(job, unique_id)).first() {
        return Ok(Some(format!("Job {}", job.key())));
    }
    let queue = QueueKey::Physical(unique_id.to_owned());
    for view in ctx.cache.repositories_of(&queue) {
        let place = view.place(&ctx.settings.namespace);
        let api: Api<JobView> = Api::namespaced(ctx.client.clone(), place);
        let jobs = api.list(&ListParams::default().labels(&of_kind)).await?;
        if let Some(job) = jobs.items.iter().find(|job| works_on(job, unique_id)) {
            return Ok(Some(format!("Job {}", job.key())));
        }
        let api: Api<Pod> = Api::namespaced(ctx.client.clone(), place);
        let of_repository = format!(
            "{of_kind},{}={}",
            names::MAINTENANCE_REPO_LABEL,
            repository_label(&view.key)
        );
        let pods = api.list(&ListParams::default().labels(&of_repository)).await?;
        let alive = pods.items.into_iter().find(|pod| {
            let phase = pod.status.as_ref().and_then(|s| s.phase.as_deref());
            !matches!(phase, Some("Succeeded" | "Failed"))
        });
        if let Some(pod) = alive {
            return Ok(Some(format!("pod {}", pod.metadata.name.unwrap_or_default())));
        }
    }
    Ok(None)
}
