//! Periodically cleans up after snapshot deletions: removes expired log ConfigMaps, abandoned delete Jobs and idle Leases.
//! Removes the bin entries and resumes the backup Jobs of a Repository that is gone.
//!
//! Runs on the leader. Nothing is deleted while another operator manages the same API group.

use crate::cache::Cache;
use crate::cache::keys::QueueKey;
use crate::context::{Context, Error};
use crate::repository_state::lease::DeletionLease;
use crate::repository_state::{backups, batch_log, lock};
use holdfast_api::{DeletedSnapshot, names};
use holdfast_runtime::read;
use holdfast_runtime::write::{Namespaced, WriteError};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::coordination::v1::Lease;
use kube::ResourceExt;
use kube::api::ListParams;
use std::sync::Arc;
use std::time::Duration;

/// Delay before the first run.
pub const INITIAL_DELAY: Duration = Duration::from_secs(10 * 60);
/// Time between runs.
pub const INTERVAL: Duration = Duration::from_secs(3_600);
const LEASE_TTL: SignedDuration = SignedDuration::from_hours(1);
/// How long after its expiry a bin entry waits for its Repository to be created again.
const ABANDONED_ENTRY_TTL: SignedDuration = SignedDuration::from_hours(24);

/// Runs one cleanup.
///
/// # Errors
///
/// If an API request fails, or this replica is no longer the leader. The next cleanup does the remaining work.
pub async fn collect_garbage(ctx: &Context, now: Timestamp) -> Result<(), Error> {
    if !ctx.cache.is_synced() {
        return Ok(());
    }

    backups::resume_orphaned(ctx).await?;
    if ctx.foreign.alive().is_some() {
        return Ok(());
    }

    batch_log::expire(ctx, now).await?;

    // These bin entries have no repository object, so no Job can delete their data. If the repository is connected
    // again, a scan discovers the data.
    for entry in abandoned(&ctx.cache, now - ABANDONED_ENTRY_TTL) {
        delete(ctx, &*entry).await?;
    }

    delete_old_jobs(ctx, now).await?;
    delete_idle_leases(ctx, now).await
}

/// Deletes the finished delete Jobs whose result no queue has collected.
async fn delete_old_jobs(ctx: &Context, now: Timestamp) -> Result<(), Error> {
    for job in ctx.cache.batch_jobs() {
        let age = job.creation_timestamp().map(|time| now.duration_since(time.0));
        if age.is_some_and(|age| age > batch_log::TTL)
            && job.is_terminal()
            && job.metadata.deletion_timestamp.is_none()
        {
            delete(ctx, &*job).await?;
        }
    }

    Ok(())
}

async fn delete_idle_leases(ctx: &Context, now: Timestamp) -> Result<(), Error> {
    let api = ctx.api::<Lease>(&ctx.settings.namespace);
    let selector = format!("{}={}", names::MANAGED_BY_LABEL, names::MANAGED_BY);

    for object in read::list(&api, &ListParams::default().labels(&selector)).await? {
        let renewed = object.spec.as_ref().and_then(|spec| spec.renew_time.as_ref());
        if renewed.is_some_and(|time| now.duration_since(time.0) > LEASE_TTL)
            && let Some(lease) = DeletionLease::from_object(object.clone())
            && !is_in_use(ctx, &lease).await?
        {
            delete(ctx, &object).await?;
        }
    }

    Ok(())
}

async fn is_in_use(ctx: &Context, lease: &DeletionLease) -> Result<bool, Error> {
    let id = &lease.unique_id;
    let jobs = ctx.cache.batch_jobs();
    let in_use = lease.has_durable_state()
        || ctx.cache.has_bin_entries(id)
        || !ctx.cache.pending(&QueueKey::Physical(id.clone())).is_empty()
        || jobs
            .iter()
            .any(|job| job.annotation(names::DELETE_REPOSITORY_ID) == Some(id));

    if in_use {
        return Ok(true);
    }

    match lease.job() {
        Some(job) => Ok(lock::get_job(ctx, &job).await?.is_some()),
        None => Ok(false),
    }
}

async fn delete<K: Namespaced>(ctx: &Context, object: &K) -> Result<(), Error> {
    tracing::info!(kind = %K::kind(&()), name = object.name_any(), "deleting an unused object");
    match ctx.writer.delete_unchanged(object).await {
        Err(WriteError::Conflict) => Ok(()),
        result => Ok(result?),
    }
}

/// The entries that expired before `cutoff` and whose repository no Repository or ClusterRepository connects to.
fn abandoned(cache: &Cache, cutoff: Timestamp) -> Vec<Arc<DeletedSnapshot>> {
    let mut entries = Vec::new();
    for unique_id in cache.bin_repositories() {
        let queue = QueueKey::Physical(unique_id.clone());
        if cache.repositories_of(&queue).is_empty() {
            entries.extend(cache.bin_entries_of(&unique_id));
        }
    }

    entries.retain(|entry| entry.spec.expires_at < cutoff && !entry.is_undelete_requested());
    entries
}
