//! Deletes the central Jobs whose owner is gone, and the VolumeSnapshotContents whose Job is gone. Kubernetes cannot
//! collect these, because an owner reference cannot point into another namespace.
//!
//! The cache selects the candidates, and the API server confirms each one. Nothing of a tenant is deleted.

use super::source;
use crate::cache::keys::ObjectKey;
use crate::cache::views::{JobView, SnapshotView};
use crate::context::{Context, Error};
use crate::jobs;
use crate::jobs::volumes::staging;
use crate::repository_state::lock::get_job;
use holdfast_api::{Restore, SnapshotPolicy, names};
use holdfast_runtime::read::{find, list};
use holdfast_runtime::write::Namespaced;
use kube::ResourceExt;
use kube::api::{ListParams, ObjectMeta, PropagationPolicy};
use kube::core::PartialObjectMeta;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const INTERVAL: Duration = Duration::from_secs(15);

/// Calls [`collect`] periodically on the leader, until `end` is cancelled.
pub async fn run(ctx: Arc<Context>, end: CancellationToken) {
    loop {
        tokio::select! {
            biased;
            () = end.cancelled() => return,
            () = tokio::time::sleep(INTERVAL) => {}
        }

        if ctx.leadership.is_leader()
            && ctx.cache.is_synced()
            && let Err(error) = Box::pin(collect(&ctx)).await
        {
            tracing::warn!(%error, "cannot clean up after central Jobs; retrying");
        }
    }
}

/// Runs one cleanup. A failure skips only the object that caused it.
pub async fn collect(ctx: &Context) -> Result<(), Error> {
    let mut result = Ok(());
    let jobs = ctx
        .cache
        .jobs(|job| super::is_central(ctx, job) && job.metadata.deletion_timestamp.is_none());
    for job in jobs {
        result = result.and(collect_job(ctx, &job).await);
    }

    let of_tenants = ListParams::default().labels(names::TENANT_LABEL);
    let contents = match list(&staging::contents(ctx), &of_tenants).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Vec::new(),
        other => other?,
    };
    for content in contents {
        let name = content.name_any();
        if let Some(job) = content.annotations().get(names::CENTRAL_JOB)
            && name.starts_with(names::CENTRAL_STAGE_PREFIX)
        {
            let job = ObjectKey::new(&ctx.settings.namespace, job);
            result = result.and(collect_content(ctx, &name, &job).await);
        }
    }

    result
}

async fn collect_job(ctx: &Context, job: &JobView) -> Result<(), Error> {
    let key = ObjectKey::new(
        job.label(names::TENANT_LABEL).unwrap_or_default(),
        job.annotation(names::JOB_OWNER).unwrap_or_default(),
    );
    let has_owner = match job.label(names::OP_LABEL) {
        Some(names::OP_BACKUP | names::OP_PIN) => {
            let cached = ctx.cache.snapshot(&key).map(|owner| owner.metadata.clone());
            has_owner::<SnapshotView>(ctx, job, &key, cached).await?
        }
        Some(names::OP_RESTORE | names::OP_RESOLVE) => {
            let cached = ctx.cache.restore(&key).map(|owner| owner.metadata.clone());
            has_owner::<Restore>(ctx, job, &key, cached).await?
        }
        Some(names::OP_VERIFY) => {
            let cached = ctx.cache.policy(&key).map(|owner| owner.metadata.clone());
            has_owner::<SnapshotPolicy>(ctx, job, &key, cached).await?
        }
        // An operation that a newer release added. Its owner is unknown, so the Job stays.
        _ => true,
    };
    if has_owner {
        return Ok(());
    }

    if job.spec.ttl_seconds_after_finished.is_none() {
        Box::pin(jobs::backup::request_scan(ctx, job)).await;
    }
    tracing::info!(job = %job.key(), owner = %key, "deleting a central Job whose owner is gone");
    // In the foreground, the Job holds the repository lock and the tenant's slot until its pod has stopped.
    jobs::delete(ctx, job, PropagationPolicy::Foreground).await
}

/// Whether the Job's owner exists. The API server confirms its absence.
async fn has_owner<K: Namespaced + Send + Sync>(
    ctx: &Context,
    job: &JobView,
    key: &ObjectKey,
    cached: Option<ObjectMeta>,
) -> Result<bool, Error> {
    if cached.is_some_and(|owner| keeps_job(&owner, job)) {
        return Ok(true);
    }

    let latest = find(&ctx.api::<PartialObjectMeta<K>>(&key.namespace), &key.name).await?;
    Ok(latest.is_some_and(|owner| keeps_job(&owner.metadata, job)))
}

/// A tenant's own finalizer must not keep a Job. With Holdfast's finalizer, the deletion controller still needs it.
fn keeps_job(owner: &ObjectMeta, job: &JobView) -> bool {
    let reads_result = matches!(job.label(names::OP_LABEL), Some(names::OP_BACKUP | names::OP_PIN));
    let has_finalizer = owner
        .finalizers
        .iter()
        .flatten()
        .any(|name| name == names::FINALIZER);

    owner.uid.as_deref() == job.label(names::OWNER_UID_LABEL)
        && (owner.deletion_timestamp.is_none() || (reads_result && has_finalizer))
}

/// Whether the Job may still read the VolumeSnapshotContent `name`.
fn needs_content(ctx: &Context, job: &JobView, name: &str) -> bool {
    // A Job that was stopped for its Snapshot's deletion never runs again.
    let is_cancelled = job.is_stopped() && !job.is_suspended_for_batch();
    !job.is_terminal() && !is_cancelled && source::name_of(ctx, job).as_deref() == Some(name)
}

async fn collect_content(ctx: &Context, name: &str, job: &ObjectKey) -> Result<(), Error> {
    if ctx
        .cache
        .job(job)
        .is_some_and(|job| needs_content(ctx, &job, name))
        || get_job(ctx, job)
            .await?
            .is_some_and(|job| needs_content(ctx, &job, name))
    {
        return Ok(());
    }
    source::delete(ctx, name).await
}
