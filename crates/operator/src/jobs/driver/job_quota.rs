//! Deletes finished Jobs early if they use up a ResourceQuota (`docs/reference/movers.md#logs`).
//!
//! Only a Job with a TTL is deleted, because the TTL shows that its result is recorded, and that it stays only for its log.

use crate::cache::views::JobView;
use crate::context::{Context, Error};
use futures::StreamExt as _;
use holdfast_quota_core::amount::units;
use holdfast_runtime::read::list;
use k8s_openapi::api::core::v1::ResourceQuota;
use kube::api::{ListParams, PropagationPolicy};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The limits that count a finished Job. Unlike `count/pods`, `pods` counts no finished pod.
const LIMITS: [&str; 2] = ["count/jobs.batch", "count/pods"];
/// How often the full quotas are checked, because a Job can finish after its quota has filled up.
const INTERVAL: Duration = Duration::from_secs(10);
/// The time that Kubernetes gets to lower a quota's usage.
const RECOUNT: Duration = Duration::from_secs(1);

/// If a quota is the cause of this `rejection`, deletes the namespace's finished Jobs and returns a conflict to try again.
pub(super) async fn make_room(ctx: &Context, namespace: &str, rejection: &str) -> Result<(), Error> {
    let jobs = finished(ctx, namespace);
    if !rejection.contains("exceeded quota") || jobs.is_empty() {
        return Ok(());
    }
    delete(ctx, &jobs).await?;
    tokio::time::sleep(RECOUNT).await;
    Err(Error::Conflict)
}

/// Keeps finished Jobs out of full quotas, because the operator does not see the rejection of a tenant's Job. Never returns.
pub async fn watch(ctx: Arc<Context>) {
    let mut changes = ctx.changes::<ResourceQuota>((), "");
    let mut full = BTreeSet::new();
    loop {
        let changed = changes.by_ref().take_until(tokio::time::sleep(INTERVAL));
        let filled = changed.filter_map(async |quota| is_full(&quota).then_some(quota.metadata.namespace?));
        full.extend(filled.collect::<Vec<_>>().await);

        for namespace in full.clone() {
            match relieve(&ctx, &namespace).await {
                Ok(true) => _ = full.remove(&namespace),
                Ok(false) => {}
                Err(error) => tracing::warn!(namespace, %error, "cannot delete the finished Jobs; retrying"),
            }
        }
    }
}

/// Deletes the namespace's finished Jobs if a quota is still full. Returns whether all its quotas are known to have room.
async fn relieve(ctx: &Context, namespace: &str) -> Result<bool, Error> {
    let jobs = finished(ctx, namespace);
    if jobs.is_empty() || !ctx.leadership.is_leader() || ctx.foreign.alive().is_some() {
        return Ok(false);
    }
    if !list(&ctx.api(namespace), &ListParams::default())
        .await?
        .iter()
        .any(is_full)
    {
        return Ok(true);
    }
    delete(ctx, &jobs).await.map(|()| false)
}

fn is_full(quota: &ResourceQuota) -> bool {
    let room = |key: &str| {
        let status = quota.status.as_ref()?;
        let [hard, used] = [&status.hard, &status.used].map(|all| units(&all.as_ref()?.get(key)?.0).ok());
        Some(hard?.saturating_sub(used?))
    };
    LIMITS.into_iter().filter_map(room).any(|room| room <= 0)
}

fn finished(ctx: &Context, namespace: &str) -> Vec<Arc<JobView>> {
    ctx.cache.jobs(|job| {
        job.metadata.namespace.as_deref() == Some(namespace)
            && job.metadata.deletion_timestamp.is_none()
            && job.spec.ttl_seconds_after_finished.is_some()
            && job.is_terminal()
    })
}

async fn delete(ctx: &Context, jobs: &[Arc<JobView>]) -> Result<(), Error> {
    for job in jobs {
        crate::jobs::delete(ctx, job, PropagationPolicy::Background).await?;
    }
    Ok(())
}
