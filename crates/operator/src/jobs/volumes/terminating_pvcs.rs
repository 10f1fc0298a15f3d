//! Deletes the finished Jobs that keep a deleted PVC in `Terminating`.
//!
//! Kubernetes keeps a PVC until every pod that mounted it is deleted, and finished Jobs stay for their logs. Only a Job
//! with a TTL is deleted, because the TTL shows that its result is recorded. The deletion of a populator's temporary PVC
//! also reclaims its volume, so that retries cannot pile up retained volumes between two garbage collections.

use super::shared::keep_all;
use crate::cache::keys::ObjectKey;
use crate::cache::views::JobView;
use crate::context::{Context, Error};
use holdfast_api::names;
use holdfast_api::workload::uses_pvc;
use holdfast_runtime::read;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::{ListParams, PropagationPolicy};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How often the terminating PVCs are checked, because a Job can finish after the deletion.
const INTERVAL: Duration = Duration::from_secs(10);

/// Releases the cache's terminating PVCs periodically, until `end` is cancelled.
pub async fn release_terminating_pvcs(ctx: Arc<Context>, end: CancellationToken) {
    // How many temporary PVCs had been deleted at each of the last two passes. Comparing with the older count gives
    // each deletion two passes, because the first can come before the volume is released.
    let mut older_count = 0;
    let mut last_count = 0;

    while end
        .run_until_cancelled(tokio::time::sleep(INTERVAL))
        .await
        .is_some()
    {
        if !ctx.leadership.is_leader() || ctx.foreign.alive().is_some() || !ctx.cache.is_synced() {
            continue;
        }

        if let Err(error) = keep_all(&ctx, |_| true).await {
            tracing::warn!(%error, "cannot retain the volumes that share a directory; retrying");
        }
        if let Err(error) = release_pvcs(&ctx).await {
            tracing::warn!(%error, "cannot delete the finished Jobs of terminating PVCs; retrying");
        }

        let deleted = ctx.cache.deleted_temporary_pvcs();
        if deleted != older_count
            && let Err(error) = crate::jobs::reclaim_staged_volumes(&ctx).await
        {
            tracing::warn!(%error, "cannot reclaim the volumes of temporary PVCs");
        }
        older_count = last_count;
        last_count = deleted;
    }
}

/// Deletes the Jobs with a recorded result whose pods mount a terminating PVC, such as the temporary copy of a backup.
/// One Job's failure does not stop the others.
pub async fn release_pvcs(ctx: &Context) -> Result<(), Error> {
    let pvcs = ctx.cache.terminating_pvcs();
    if pvcs.is_empty() {
        return Ok(());
    }

    let pvc_namespaces: BTreeSet<&str> = pvcs.iter().map(|pvc| pvc.namespace.as_str()).collect();
    let finished = ctx.cache.jobs(|job| {
        job.spec.ttl_seconds_after_finished.is_some()
            && job
                .metadata
                .namespace
                .as_deref()
                .is_some_and(|namespace| pvc_namespaces.contains(namespace))
    });

    let job_namespaces: BTreeSet<_> = finished.iter().map(|job| job.key().namespace).collect();
    let mut result = Ok(());
    for namespace in job_namespaces {
        let movers = ListParams::default().labels(names::OP_LABEL);
        let pods: Vec<Pod> = read::list(&ctx.api(&namespace), &movers).await?;
        for job in finished
            .iter()
            .filter(|job| job.metadata.namespace.as_ref() == Some(&namespace))
        {
            result = result.and(release_job(ctx, job, &pods, &pvcs).await);
        }
    }
    result
}

/// Deletes the Job if it has one of the `pods`, and that mounts a `terminating` PVC.
async fn release_job(
    ctx: &Context,
    job: &JobView,
    pods: &[Pod],
    terminating: &BTreeSet<ObjectKey>,
) -> Result<(), Error> {
    let is_own = |pod: &&Pod| pod.owner_references().iter().any(|owner| owner.uid == job.uid());
    let own: Vec<_> = pods.iter().filter(is_own).collect();
    let is_mounted = |pvc: &ObjectKey| own.iter().any(|pod| mounts(pod, pvc));
    if terminating.iter().any(is_mounted) {
        // The Job's PVCs can be deleted with it.
        keep_all(ctx, is_mounted).await?;
        crate::jobs::delete(ctx, job, PropagationPolicy::Background).await?;
    }
    Ok(())
}

fn mounts(pod: &Pod, pvc: &ObjectKey) -> bool {
    pod.metadata.namespace.as_ref() == Some(&pvc.namespace)
        && pod.spec.iter().any(|spec| uses_pvc(spec, &pvc.name))
}
