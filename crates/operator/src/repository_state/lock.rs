//! Prevents conflicting Jobs (backup, pin, maintenance, delete) from starting on the same repository
//! (`docs/design/deletion.md#repository-lock`). The table of conflicts is [`holdfast_core::repository_state::lock::rule`].
//!
//! A running Job is itself the durable lock. An in-process mutex per repository covers only the time between looking
//! for conflicting Jobs on the API server and creating the new Job, so that of two contenders the second sees the first.

use super::lease::DeletionLease;
use crate::cache::keys::{ObjectKey, QueueKey};
use crate::cache::views::{JobView, RepositoryView};
use crate::context::{Context, Error};
use holdfast_api::decode::Undecodable;
use holdfast_api::names;
use holdfast_api::repository::Engine;
use holdfast_core::purge::names::repository_label;
pub use holdfast_core::repository_state::lock::{Deletes, Operation};
use holdfast_core::repository_state::lock::{Rule, needs_lock, rule};
use holdfast_protocol::ids::RepositoryId;
use holdfast_runtime::read;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use kube::api::{Api, ListParams};
use kube::{Resource as _, ResourceExt};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// The mutexes of all repositories, by unique ID.
#[derive(Default)]
pub struct Locks {
    repositories: parking_lot::Mutex<HashMap<RepositoryId, Arc<Mutex<()>>>>,
    /// Serializes counting and creating delete Jobs under the cluster-wide limit. Taken after a repository's lock.
    pub delete_job_limit: Mutex<()>,
}

impl Locks {
    async fn lock(&self, unique_id: &RepositoryId) -> OwnedMutexGuard<()> {
        let mutex = {
            let mut all = self.repositories.lock();
            Arc::clone(all.entry(unique_id.to_owned()).or_default())
        };
        mutex.lock_owned().await
    }
}

/// Permission to create a Job. Hold it until the create request has returned.
#[must_use]
pub struct Guard {
    _mutex: Option<OwnedMutexGuard<()>>,
}

/// The operation that must finish first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocker {
    pub operation: Operation,
    /// For messages, such as `Job apps/nightly` or `pod nightly-x7k2p`.
    pub holder: String,
}

/// Locks the repository for starting `operation`, or returns the operation to wait for.
pub async fn acquire(
    ctx: &Context,
    repository: &RepositoryView,
    operation: Operation,
) -> Result<Result<Guard, Blocker>, Error> {
    let unique_id = repository.unique_id().unwrap_or_default();
    let exclusive = engine_is_exclusive(repository.spec.engine) || has_exclusive_deletes(ctx, unique_id);
    let deletes = if exclusive {
        Deletes::Exclusive
    } else {
        Deletes::Concurrent
    };
    acquire_by_id(ctx, unique_id, deletes, operation).await
}

pub(super) async fn acquire_by_id(
    ctx: &Context,
    unique_id: &RepositoryId,
    deletes: Deletes,
    starting: Operation,
) -> Result<Result<Guard, Blocker>, Error> {
    if !needs_lock(starting, deletes) {
        return Ok(Ok(Guard { _mutex: None }));
    }

    let mutex = ctx.locks.lock(unique_id).await;
    for operation in Operation::ALL {
        let holder = match rule(starting, operation, deletes) {
            Rule::Overlap | Rule::WaitWithTimeout => None,
            Rule::Wait => running(ctx, unique_id, operation).await?,
            Rule::Yield => is_deleting(ctx, unique_id)
                .await?
                .then(|| "a delete Job".to_owned()),
            Rule::WaitIfSameSnapshot => pin_of_pending_deletion(ctx, unique_id).await?,
        };
        if let Some(holder) = holder {
            return Ok(Err(Blocker { operation, holder }));
        }
    }
    Ok(Ok(Guard { _mutex: Some(mutex) }))
}

/// Whether deleting from this repository is safe only while nothing else writes to it.
#[must_use]
pub fn has_exclusive_deletes(ctx: &Context, unique_id: &RepositoryId) -> bool {
    let repositories = ctx.cache.repositories_of(&queue(unique_id));
    repositories
        .iter()
        .any(|view| engine_is_exclusive(view.spec.engine))
}

/// Mirrors the engine crate, which the operator does not link. An unknown engine is assumed to be exclusive.
fn engine_is_exclusive(engine: Engine) -> bool {
    engine != Engine::Restic
}

pub(super) fn queue(unique_id: &RepositoryId) -> QueueKey {
    QueueKey::Physical(unique_id.to_owned())
}

/// The value of the operation label on the operation's Jobs.
fn operation_label(operation: Operation) -> &'static str {
    match operation {
        Operation::Delete => names::OP_DELETE_BATCH,
        Operation::Maintenance => names::OP_MAINTENANCE,
        Operation::Pin => names::OP_PIN,
        Operation::Backup => names::OP_BACKUP,
    }
}

/// The annotation that holds the repository's unique ID on the operation's Jobs.
fn unique_id_annotation(operation: Operation) -> &'static str {
    match operation {
        Operation::Delete => names::DELETE_REPOSITORY_ID,
        Operation::Maintenance => names::MAINTENANCE_REPOSITORY_ID,
        Operation::Pin => names::PIN_REPOSITORY_ID,
        Operation::Backup => names::BACKUP_REPOSITORY_ID,
    }
}

/// Whether the Job is an unfinished `operation` on this repository.
#[must_use]
pub fn is_running(job: &JobView, unique_id: &RepositoryId, operation: Operation) -> bool {
    job.label(names::OP_LABEL) == Some(operation_label(operation))
        && job.annotation(unique_id_annotation(operation)) == Some(unique_id)
        && !job.is_terminal()
}

/// Describes a Job or pod that is running `operation` on this repository. Absence is confirmed with the API server.
pub async fn running(
    ctx: &Context,
    unique_id: &RepositoryId,
    operation: Operation,
) -> Result<Option<String>, Error> {
    match operation {
        Operation::Backup | Operation::Pin => {
            let jobs = unfinished_jobs(ctx, None, operation).await?;
            Ok(describe_running(&jobs, unique_id, operation))
        }
        Operation::Delete => running_delete(ctx, unique_id).await,
        Operation::Maintenance => running_maintenance(ctx, unique_id).await,
    }
}

async fn running_delete(ctx: &Context, unique_id: &RepositoryId) -> Result<Option<String>, Error> {
    if let Some(job) = describe_running(&ctx.cache.batch_jobs(), unique_id, Operation::Delete) {
        return Ok(Some(job));
    }

    // The Lease names a new delete Job before the cache has it.
    let Some(key) = DeletionLease::read(ctx, unique_id).await?.job() else {
        return Ok(None);
    };
    let job = get_job(ctx, &key).await?;
    Ok(job.filter(|job| !job.is_terminal()).as_ref().map(describe))
}

async fn running_maintenance(ctx: &Context, unique_id: &RepositoryId) -> Result<Option<String>, Error> {
    let operation = Operation::Maintenance;
    if let Some(job) = ctx
        .cache
        .jobs(|job| is_running(job, unique_id, operation))
        .first()
    {
        return Ok(Some(describe(job)));
    }

    for view in ctx.cache.repositories_of(&queue(unique_id)) {
        let namespace = view.maintenance_namespace(&ctx.settings.namespace);
        let jobs = unfinished_jobs(ctx, Some(namespace), operation).await?;
        if let Some(job) = describe_running(&jobs, unique_id, operation) {
            return Ok(Some(job));
        }
        if let Some(pod) = unfinished_pod(ctx, &view, operation, names::MAINTENANCE_REPO_LABEL).await? {
            return Ok(Some(format!("pod {}", pod.name_any())));
        }
    }
    Ok(None)
}

fn describe_running(jobs: &[Arc<JobView>], unique_id: &RepositoryId, operation: Operation) -> Option<String> {
    let job = jobs.iter().find(|job| is_running(job, unique_id, operation))?;
    Some(describe(job))
}

fn describe(job: &JobView) -> String {
    format!("Job {}", job.key())
}

/// Whether a delete Job is running on this repository or waiting to start.
///
/// # Errors
/// Fails if the repository's Lease or the Job that it names cannot be read.
pub async fn is_deleting(ctx: &Context, unique_id: &RepositoryId) -> Result<bool, Error> {
    if running(ctx, unique_id, Operation::Delete).await?.is_some() {
        return Ok(true);
    }

    // The Lease can still record a wait after the last pending deletion is gone.
    if ctx.cache.pending(&queue(unique_id)).is_empty() {
        return Ok(false);
    }
    let lease = DeletionLease::read(ctx, unique_id).await?;
    Ok(lease.waiting_since().is_some())
}

/// A pin Job is recorded in the Snapshot's status before it is created. If the cache misses that update, assigning the
/// Snapshot to a delete Job fails with a conflict.
async fn pin_of_pending_deletion(ctx: &Context, unique_id: &RepositoryId) -> Result<Option<String>, Error> {
    for pending in ctx.cache.pending(&queue(unique_id)) {
        let view = pending.snapshot;
        let Some(name) = view.status.as_ref().and_then(|s| s.pin.as_ref()?.job.as_ref()) else {
            continue;
        };

        let namespace = view.key().namespace;
        let mut keys = vec![ObjectKey::new(&namespace, name)];
        if ctx.settings.central_movers {
            let name = holdfast_core::jobs::central_job_name(&namespace, name, view.uid());
            keys.push(ObjectKey::new(&ctx.settings.namespace, name));
        }

        for key in keys {
            if let Some(job) = get_job(ctx, &key).await?
                && is_running(&job, unique_id, Operation::Pin)
            {
                return Ok(Some(describe(&job)));
            }
        }
    }
    Ok(None)
}

/// Reads a Job, bypassing the cache.
pub async fn get_job(ctx: &Context, key: &ObjectKey) -> Result<Option<JobView>, Error> {
    Ok(read::find(&ctx.api(&key.namespace), &key.name).await?)
}

/// Lists the unfinished Jobs of an operation in one namespace or in all, bypassing the cache.
pub async fn unfinished_jobs(
    ctx: &Context,
    namespace: Option<&str>,
    operation: Operation,
) -> Result<Vec<Arc<JobView>>, Error> {
    let api: Api<JobView> = namespace.map_or_else(|| Api::all(ctx.client.clone()), |name| ctx.api(name));
    let selector = format!("{}={}", names::OP_LABEL, operation_label(operation));
    let mut jobs = read::list(&api, &ListParams::default().labels(&selector)).await?;
    jobs.retain(|job| !job.is_terminal());
    Ok(jobs.into_iter().map(Arc::new).collect())
}

/// Finds an unfinished pod of an operation, even if its Job was deleted. `label` is the label that names the repository.
pub async fn unfinished_pod(
    ctx: &Context,
    repository: &RepositoryView,
    operation: Operation,
    label: &str,
) -> Result<Option<Pod>, Error> {
    let api = ctx.api::<Pod>(if operation == Operation::Maintenance {
        repository.maintenance_namespace(&ctx.settings.namespace)
    } else {
        repository.job_namespace(&ctx.settings.namespace)
    });

    let value = repository_label(&repository.key);
    let selector = format!(
        "{}={},{label}={value}",
        names::OP_LABEL,
        operation_label(operation)
    );
    let pods = list_pods(&api, &selector).await?;
    Ok(pods.into_iter().find(|pod| {
        let phase = pod.status.as_ref().and_then(|s| s.phase.as_deref());
        !matches!(phase, Some("Succeeded" | "Failed"))
    }))
}

/// Lists the pods that the Job controls.
pub async fn pods(client: &kube::Client, job: &JobView) -> Result<Vec<Pod>, kube::Error> {
    let api: Api<Pod> = Api::namespaced(client.clone(), &job.key().namespace);
    let selector = format!("batch.kubernetes.io/controller-uid={}", job.uid());
    let mut pods = list_pods(&api, &selector).await?;
    // A tenant can forge an owner reference, but admission reserves this label.
    pods.retain(|pod| pod.labels().contains_key(names::OP_LABEL));
    pods.retain(|pod| {
        pod.owner_references().iter().any(|owner| {
            let is_job = owner.kind == Job::kind(&()) && owner.api_version.starts_with("batch/");
            is_job && owner.controller == Some(true) && owner.uid == job.uid()
        })
    });
    Ok(pods)
}

async fn list_pods(api: &Api<Pod>, selector: &str) -> Result<Vec<Pod>, kube::Error> {
    let pods = read::list_decoded(api, &ListParams::default().labels(selector)).await?;
    Ok(pods
        .into_iter()
        .map(|pod| pod.0.unwrap_or_else(pod_in_unknown_phase))
        .collect())
}

/// An undecodable pod may be running, so it is represented by its metadata and the phase Unknown.
fn pod_in_unknown_phase(error: Undecodable) -> Pod {
    tracing::warn!(%error, "assuming that a malformed pod is running");
    let status = PodStatus {
        phase: Some("Unknown".to_owned()),
        ..PodStatus::default()
    };
    Pod {
        metadata: error.metadata,
        spec: None,
        status: Some(status),
    }
}

/// Whether any container of the Job may have started. A pod that the Job counted but that no longer exists
/// may have run.
#[must_use]
pub fn may_have_started(job: &JobView, pods: &[Pod]) -> bool {
    let counted = job
        .status
        .as_ref()
        .is_some_and(|s| s.active > 0 || s.failed > 0 || s.succeeded > 0 || s.terminating > 0);
    if pods.is_empty() {
        return counted || job.is_terminal();
    }
    job.is_terminal() || pods.iter().any(pod_may_have_started)
}

fn pod_may_have_started(pod: &Pod) -> bool {
    let Some(status) = &pod.status else {
        return false;
    };
    if !matches!(status.phase.as_deref(), None | Some("Pending")) {
        return true;
    }
    status.container_statuses.iter().flatten().any(|c| {
        let state = c.state.as_ref();
        c.restart_count > 0
            || c.started == Some(true)
            || state.is_some_and(|s| s.running.is_some() || s.terminated.is_some())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_restic_deletes_alongside_other_writers() {
        assert!(engine_is_exclusive(Engine::Kopia));
        assert!(!engine_is_exclusive(Engine::Restic));
        assert!(engine_is_exclusive(Engine::Unknown));
    }
}
