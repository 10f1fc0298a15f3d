//! Gathers the inputs for deciding about a repository's terminating Snapshots: its Lease, its delete Jobs and the
//! related objects. Most come from the cache, but an object counts as absent only after the API server confirms it.

use super::queue::{CacheMisses, QueueInputs, Uncached, missing_job, queue};
use super::{Reconciler, facts};
use crate::cache::keys::{ObjectKey, QueueKey};
use crate::cache::views::RepositoryView;
use crate::cache::{Pending, ResolvedTo};
use crate::context::{Context, Error};
use crate::repository_state::backups::Backups;
use crate::repository_state::lease::DeletionLease;
use crate::repository_state::{acknowledgement, lock};
use crate::{purge, recycle_bin};
use holdfast_api::{ClusterRepository, Repository, Snapshot, SnapshotPolicy, names};
use holdfast_core::deletion::ack;
use holdfast_runtime::read;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::CustomResourceExt;
use kube::api::Api;
use kube::core::PartialObjectMeta;
use std::collections::BTreeSet;
use std::sync::Arc;

impl<'a> Reconciler<'a> {
    /// Returns `None` if the Snapshot CRD does not exist, in which case the cached Snapshots are stale.
    pub(crate) async fn observe(ctx: &'a Context, key: &'a QueueKey) -> Result<Option<Self>, Error> {
        let now = ctx.clock.now();
        let pending = ctx.cache.pending(key);

        // First, so that a former leader cannot submit anything from here on.
        let mut lease = acquire_lease(ctx, key, &pending).await?;
        let jobs = purge::delete_jobs(ctx, key, lease.as_ref(), &pending).await?;
        // Without the Lease, a delete Job that the cache lacks would go unnoticed.
        if matches!(key, QueueKey::Physical(id) if lease.is_none() && ctx.cache.has_bin_entries(id)) {
            return Err(Error::Conflict);
        }

        let mut bin = recycle_bin::review(ctx, key, &jobs, now);
        let has_deletions = !pending.is_empty() || !bin.expired.is_empty();
        let mut inputs = QueueInputs::default();
        if has_deletions {
            let crds: Api<PartialObjectMeta<CustomResourceDefinition>> = Api::all(ctx.client.clone());
            let Some(crd) = crds.get_opt(Snapshot::crd_name()).await? else {
                return Ok(None);
            };
            inputs.misses = confirm_absent(ctx, &pending).await?;
            inputs.crd_terminating = crd.metadata.deletion_timestamp.is_some();
        }
        inputs.expired = std::mem::take(&mut bin.expired);

        let mut uncached = Uncached::default();
        if let Some(lease) = &mut lease {
            inputs.latch = lease.latch();
            if let Some(named) = lease.job()
                && !jobs.iter().any(|batch| batch.job.key() == named)
            {
                // The Job was never created or has been deleted.
                purge::release_repository(ctx, key, Some(lease), now).await?;
            }
            if has_deletions && let Some(backups) = Backups::of(ctx, key) {
                uncached.writers = Some(backups.summarize(backups.cached(), lease).await?);
            }
        }

        let mut observed = queue(ctx, key, &jobs, &inputs, &uncached);
        if let Some(lease) = &mut lease {
            acknowledgement::reject_reused(ctx, lease, &mut observed.queue.repositories).await?;
        } else if matches!(key, QueueKey::Physical(_))
            && observed.repositories.values().any(|view| needs_lease(view))
        {
            // The annotation reached the cache during this reconcile.
            return Err(Error::Conflict);
        }

        Ok(Some(Self {
            ctx,
            key,
            now,
            lease,
            inputs,
            observed,
            bin,
            requeue: None,
        }))
    }
}

/// Takes over the repository's Lease, unless the queue is idle or the repository's unique ID is unknown.
async fn acquire_lease(
    ctx: &Context,
    key: &QueueKey,
    pending: &[Pending],
) -> Result<Option<DeletionLease>, Error> {
    let QueueKey::Physical(id) = key else {
        return Ok(None);
    };

    let has_state = ctx
        .cache
        .repositories_of(key)
        .iter()
        .any(|view| needs_lease(view));
    let is_idle = pending.is_empty()
        && !has_state
        && !ctx.cache.has_bin_entries(id)
        && ctx.cache.batch_jobs().is_empty();
    if is_idle {
        return Ok(None);
    }

    Ok(Some(DeletionLease::acquire(ctx, id).await?))
}

/// Whether the repository has a hold or an acknowledgement, which the Lease also tracks.
fn needs_lease(view: &RepositoryView) -> bool {
    let facts = facts::repository(view);
    facts.latest_held_deletion_at.is_some()
        || facts.acknowledgement.is_some()
        || ack::used_values(&facts).count() > 0
}

/// Asks the API server, once per object, for everything that the Snapshots refer to and the cache does not have.
async fn confirm_absent(ctx: &Context, pending: &[Pending]) -> Result<CacheMisses, Error> {
    let mut cache_misses = CacheMisses::default();
    let mut repositories = BTreeSet::new();
    let mut policies = BTreeSet::new();
    let mut schedules = BTreeSet::new();

    for Pending { snapshot, .. } in pending {
        if ctx.cache.resolve(snapshot) == ResolvedTo::Gone {
            if let Some(repository) = snapshot.recorded_repository() {
                repositories.insert(repository);
            } else {
                policies.extend(snapshot.policy().filter(|key| ctx.cache.policy(key).is_none()));
            }
        }

        let owner = snapshot.schedule_owner();
        let owner = owner.map(|owner| ObjectKey::new(snapshot.key().namespace, &owner.name));
        schedules.extend(owner.filter(|key| ctx.cache.schedule(key).is_none()));

        if let Some(key) = missing_job(&ctx.cache, snapshot) {
            let job = lock::get_job(ctx, &key).await?;
            if let Some(job) = job
                && job.label(names::OWNER_UID_LABEL) == Some(snapshot.uid())
            {
                cache_misses.present_jobs.insert(key, Arc::new(job));
            } else {
                cache_misses.absent_jobs.insert(key);
            }
        }
    }

    for key in repositories {
        let found = match key.namespace() {
            Some(namespace) => exists::<Repository>(ctx.api(namespace), key.name()).await?,
            None => exists::<ClusterRepository>(Api::all(ctx.client.clone()), key.name()).await?,
        };
        if found {
            cache_misses.repositories.insert(key);
        }
    }

    for key in schedules {
        let schedule = read::find(&ctx.api(&key.namespace), &key.name).await?;
        if let Some(schedule) = schedule {
            cache_misses.schedules.insert(key, schedule);
        }
    }

    for key in policies {
        let found = exists::<SnapshotPolicy>(ctx.api(&key.namespace), &key.name).await?;
        if found {
            cache_misses.policies.insert(key);
        }
    }

    Ok(cache_misses)
}

/// Reads only metadata, so that an object with an undecodable spec still counts.
async fn exists<K: holdfast_runtime::write::Object>(
    api: Api<PartialObjectMeta<K>>,
    name: &str,
) -> Result<bool, Error> {
    Ok(read::find(&api, name).await?.is_some())
}
