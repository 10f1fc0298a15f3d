//! Gathers the inputs for deciding about a repository's terminating Snapshots: its Lease, its delete Jobs and the
//! related objects. Most come from the cache, but an object counts as absent only after the API server confirms it.

use super::results::release_repository;
use super::snapshot_status::assigned_job;
use super::{Reconciler, bin};
use crate::cache::keys::parse_repository;
use crate::cache::keys::{ObjectKey, QueueKey};
use crate::cache::queue::{BatchJob, CacheMisses, Uncached, missing_job, queue};
use crate::cache::views::{JobView, RepositoryView};
use crate::cache::{Pending, ResolvedTo, facts};
use crate::context::{Context, Error};
use crate::jobs;
use crate::repository_state::backups::Backups;
use crate::repository_state::lease::DeletionLease;
use crate::repository_state::{acknowledgement, lock};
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
    pub(super) async fn observe(ctx: &'a Context, key: &'a QueueKey) -> Result<Option<Self>, Error> {
        let now = ctx.clock.now();
        let pending = ctx.cache.pending(key);
        let repositories = ctx.cache.repositories_of(key);
        let has_state = repositories.iter().any(|view| needs_lease(view));
        let mut lease = None;
        if let QueueKey::Physical(id) = key
            && (!pending.is_empty()
                || has_state
                || ctx.cache.has_bin_entries(id)
                || !ctx.cache.batch_jobs().is_empty())
        {
            // First, so that a former leader cannot submit anything from here on.
            lease = Some(DeletionLease::acquire(ctx, id).await?);
        }
        let jobs = delete_jobs(ctx, key, lease.as_ref(), &pending).await?;
        // Without the Lease, a delete Job that the cache lacks would go unnoticed.
        if matches!(key, QueueKey::Physical(id) if lease.is_none() && ctx.cache.has_bin_entries(id)) {
            return Err(Error::Conflict);
        }
        let mut bin = bin::review(ctx, key, &jobs, now);
        let has_deletions = !pending.is_empty() || !bin.expired.is_empty();
        let mut cache_misses = CacheMisses::default();
        if has_deletions {
            let crds: Api<PartialObjectMeta<CustomResourceDefinition>> = Api::all(ctx.client.clone());
            let Some(crd) = crds.get_opt(Snapshot::crd_name()).await? else {
                return Ok(None);
            };
            cache_misses = confirm_absent(ctx, &pending).await?;
            cache_misses.crd_terminating = crd.metadata.deletion_timestamp.is_some();
        }
        cache_misses.expired = std::mem::take(&mut bin.expired);
        let mut uncached = Uncached::default();
        if let Some(lease) = &mut lease {
            cache_misses.latch = lease.latch();
            if lease
                .job()
                .is_some_and(|named| !jobs.iter().any(|j| j.job.key() == named))
            {
                // The Job was never created or has been deleted.
                release_repository(ctx, key, Some(lease), now).await?;
            }
            if let Some(backups) = Backups::of(ctx, key).filter(|_| has_deletions) {
                uncached.writers = Some(backups.summarize(backups.cached(), lease).await?);
            }
        }
        let mut observed = queue(
            &ctx.cache,
            &ctx.settings.namespace,
            key,
            &jobs,
            &cache_misses,
            &uncached,
        );
        match (&mut lease, key) {
            (Some(lease), _) => {
                acknowledgement::reject_reused(ctx, lease, &mut observed.queue.repositories).await?
            }
            // The annotation reached the cache during this reconcile.
            (None, QueueKey::Physical(_)) if observed.repositories.values().any(|view| needs_lease(view)) => {
                return Err(Error::Conflict);
            }
            (None, _) => {}
        }
        Ok(Some(Self {
            ctx,
            key,
            now,
            lease,
            cache_misses,
            observed,
            bin,
            requeue: None,
        }))
    }
}

/// Whether the repository has a hold or an acknowledgement, which the Lease also tracks.
fn needs_lease(view: &RepositoryView) -> bool {
    let facts = facts::repository(view);
    facts.latest_held_deletion_at.is_some()
        || facts.acknowledgement.is_some()
        || ack::used_values(&facts).count() > 0
}

/// Returns the queue's delete Jobs, including any that are not in the cache yet.
async fn delete_jobs(
    ctx: &Context,
    key: &QueueKey,
    lease: Option<&DeletionLease>,
    pending: &[Pending],
) -> Result<Vec<BatchJob>, Error> {
    let mut views = ctx.cache.batch_jobs();
    views.retain(|job| {
        let repository = job.annotation(names::JOB_OWNER).and_then(parse_repository);
        repository.is_some_and(|r| ctx.cache.queue_of(&r) == *key)
            || matches!(key, QueueKey::Physical(id) if job.annotation(names::DELETE_REPOSITORY_ID) == Some(id))
    });
    let assigned = |pending: &Pending| {
        let repository = pending.snapshot.recorded_repository()?;
        let namespace = repository.namespace().unwrap_or(&ctx.settings.namespace);
        Some(ObjectKey::new(namespace, assigned_job(&pending.snapshot)?))
    };
    let mut expected: BTreeSet<ObjectKey> = match lease {
        Some(lease) => lease.job().into_iter().collect(),
        // The Repository object was deleted or re-created, so only the Snapshots name the Job.
        None => pending.iter().filter_map(assigned).collect(),
    };
    expected.retain(|key| !views.iter().any(|job| job.key() == *key));
    for key in expected {
        let job = lock::get_job(ctx, &key).await?.map(Arc::new);
        views.extend(job.filter(|j| j.label(names::OP_LABEL) == Some(names::OP_DELETE_BATCH)));
    }
    views.sort_by_key(|job| job.key());
    let mut jobs = Vec::new();
    for job in views {
        jobs.extend(inspect(ctx, job).await?);
    }
    Ok(jobs)
}

async fn inspect(ctx: &Context, job: Arc<JobView>) -> Result<Option<BatchJob>, Error> {
    let (job, not_started) = diagnose(ctx, job).await?;
    let annotation = |name| job.annotation(name).unwrap_or_default();
    let Some(repository) = parse_repository(annotation(names::JOB_OWNER)) else {
        tracing::warn!(job = %job.key(), "ignoring a delete Job that names no repository");
        return Ok(None);
    };

    let uids = annotation(names::DELETE_MEMBERS).split(',');
    Ok(Some(BatchJob {
        members: uids.filter(|uid| !uid.is_empty()).map(str::to_owned).collect(),
        unique_id: annotation(names::DELETE_REPOSITORY_ID).to_owned(),
        repository,
        started: not_started.is_none(),
        pending_reason: not_started.unwrap_or_default(),
        job,
    }))
}

/// Returns the Job, marked as finished if only sidecars are left, and the cause if no container can have started.
async fn diagnose(ctx: &Context, job: Arc<JobView>) -> Result<(Arc<JobView>, Option<String>), Error> {
    if job.is_terminal() {
        return Ok((job, None));
    }
    let pods = lock::pods(&ctx.client, &job).await?;
    let started = facts::started(&job, &pods);
    if started && pods.is_empty() {
        return Ok((job, None));
    }
    let observed = jobs::driver::output::diagnose(ctx, job, pods).await?;
    let cause = observed
        .output
        .outcome()
        .err()
        .filter(|_| !started)
        .map(ToString::to_string);
    Ok((observed.job, cause))
}

/// Asks the API server, once per object, for everything that the Snapshots refer to and the cache does not have.
async fn confirm_absent(ctx: &Context, pending: &[Pending]) -> Result<CacheMisses, Error> {
    let mut cache_misses = CacheMisses::default();
    let mut repositories = BTreeSet::new();
    let mut policies = BTreeSet::new();
    let mut schedules = BTreeSet::new();
    for Pending { snapshot, .. } in pending {
        if ctx.cache.resolve(snapshot) == ResolvedTo::Gone {
            match snapshot.recorded_repository() {
                Some(repository) => _ = repositories.insert(repository),
                None => policies.extend(snapshot.policy().filter(|key| ctx.cache.policy(key).is_none())),
            }
        }
        let owner = snapshot.schedule_owner();
        let owner = owner.map(|(_, name)| ObjectKey::new(snapshot.key().namespace, name));
        schedules.extend(owner.filter(|key| ctx.cache.schedule(key).is_none()));
        if let Some(key) = missing_job(&ctx.cache, snapshot) {
            let job = lock::get_job(ctx, &key).await?;
            match job.filter(|j| j.label(names::OWNER_UID_LABEL) == Some(snapshot.uid())) {
                Some(job) => _ = cache_misses.present_jobs.insert(key, Arc::new(job)),
                None => _ = cache_misses.absent_jobs.insert(key),
            }
        }
    }
    for key in repositories {
        let found = match key.namespace() {
            Some(namespace) => exists::<Repository>(ctx.api(namespace), key.name()).await?,
            None => exists::<ClusterRepository>(Api::all(ctx.client.clone()), key.name()).await?,
        };
        cache_misses.repositories.extend(found.then_some(key));
    }
    for key in schedules {
        let schedule = read::find(&ctx.api(&key.namespace), &key.name).await?;
        cache_misses
            .schedules
            .extend(schedule.map(|schedule| (key, schedule)));
    }
    for key in policies {
        let found = exists::<SnapshotPolicy>(ctx.api(&key.namespace), &key.name).await?;
        cache_misses.policies.extend(found.then_some(key));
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
