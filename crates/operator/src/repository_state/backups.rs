//! Suspends and resumes backup Jobs around a delete Job, for engines such as kopia where a concurrent backup can bring
//! deleted snapshots back (`docs/design/deletion.md#repository-lock`).
//!
//! Running backups are waited for; only Jobs whose containers have not started are suspended. An annotation on the Job
//! records the suspension, so that the Job is resumed even after an operator restart.

use super::lease::DeletionLease;
use super::lock::{self, Operation};
use crate::cache::keys::{ObjectKey, QueueKey};
use crate::cache::views::JobView;
use crate::context::{Context, Error};
use holdfast_api::{conditions, names};
use holdfast_core::purge::exclusive::{self, Turn, Writers};
use holdfast_core::reasons::Reason;
use holdfast_protocol::ids::RepositoryId;
use holdfast_runtime::write::WriteError;
use jiff::Timestamp;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// How long to wait for the pods of suspended Jobs to terminate.
const STOP_POLLS: u32 = 20;
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Which of the suspended Jobs to resume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resume {
    All,
    /// Another delete Job is waiting. Jobs that are still stopping stay suspended, or its wait would never end.
    OnlyStopped,
}

/// The backup Jobs that have not stopped.
struct ActiveJobs {
    /// The number of Jobs that may be running, including those being stopped.
    running: usize,
    not_started: Vec<Arc<JobView>>,
}

/// The backups of one repository whose deletions need exclusive access.
#[derive(Clone, Copy)]
pub struct Backups<'a> {
    ctx: &'a Context,
    unique_id: &'a RepositoryId,
}

impl<'a> Backups<'a> {
    /// Returns `None` if backups and deletions may overlap on this repository.
    #[must_use]
    pub fn of(ctx: &'a Context, key: &'a QueueKey) -> Option<Self> {
        let QueueKey::Physical(unique_id) = key else {
            return None;
        };
        lock::has_exclusive_deletes(ctx, unique_id).then_some(Self { ctx, unique_id })
    }

    /// The unfinished backup Jobs in the cache.
    #[must_use]
    pub fn cached(self) -> Vec<Arc<JobView>> {
        self.ctx
            .cache
            .jobs(|job| lock::is_running(job, self.unique_id, Operation::Backup))
    }

    /// The unfinished backup Jobs on the API server.
    pub async fn list(self) -> Result<Vec<Arc<JobView>>, Error> {
        let mut jobs = lock::unfinished_jobs(self.ctx, None, Operation::Backup).await?;
        jobs.retain(|job| lock::is_running(job, self.unique_id, Operation::Backup));
        Ok(jobs)
    }

    /// Counts the Jobs by state for the deletion plan.
    pub async fn summarize(self, jobs: Vec<Arc<JobView>>, lease: &DeletionLease) -> Result<Writers, Error> {
        let suspended = jobs
            .iter()
            .filter(|job| job.is_stopped() && job.is_suspended_for_batch())
            .count();

        let ActiveJobs { running, not_started } = self.classify(jobs).await?;
        Ok(Writers {
            running,
            not_started: not_started.len(),
            suspended,
            queued: self.deferred().len(),
            waiting_since: lease.waiting_since(),
            batch_ended: lease.job_finished_at(),
        })
    }

    async fn classify(self, mut jobs: Vec<Arc<JobView>>) -> Result<ActiveJobs, Error> {
        jobs.retain(|job| !job.is_stopped());
        let mut running = 0;
        let mut not_started = Vec::new();
        for job in jobs {
            let status = job.status.clone().unwrap_or_default();
            let has_run = status.ready > 0 || status.failed > 0 || status.succeeded > 0;
            if has_run
                || job.spec.suspend == Some(true)
                || lock::may_have_started(&job, &lock::pods(&self.ctx.client, &job).await?)
            {
                running += 1;
            } else {
                not_started.push(job);
            }
        }
        Ok(ActiveJobs { running, not_started })
    }

    /// Suspends the Jobs that have not started. Returns whether the delete Job may be created: no backup can be writing,
    /// or the wait has timed out. The caller holds the repository lock.
    pub async fn suspend(self, writers: &Writers, now: Timestamp) -> Result<bool, Error> {
        if writers.not_started == 0 {
            return Ok(true);
        }

        // A container may have started since the plan was made.
        let ActiveJobs {
            mut running,
            not_started,
        } = self.classify(self.list().await?).await?;
        if !may_delete(writers, running, now) {
            return Ok(false);
        }

        for job in &not_started {
            tracing::info!(job = %job.key(), "suspending a backup Job until the delete Job has finished");
            if !set_suspended(self.ctx, job, Some(now)).await? {
                running += 1;
            }
        }
        if !may_delete(writers, running, now) {
            return Ok(false);
        }

        let still_running = self.wait_until_stopped(not_started).await?;
        Ok(may_delete(writers, still_running, now))
    }

    /// Returns the number of Jobs that may still have a pod after the wait.
    async fn wait_until_stopped(self, mut jobs: Vec<Arc<JobView>>) -> Result<usize, Error> {
        for _ in 0..STOP_POLLS {
            for job in std::mem::take(&mut jobs) {
                let latest = lock::get_job(self.ctx, &job.key()).await?;
                if latest.is_some_and(|j| j.uid() == job.uid() && !j.is_terminal() && !j.is_stopped()) {
                    jobs.push(job);
                }
            }
            if jobs.is_empty() {
                break;
            }
            tokio::time::sleep(STOP_POLL_INTERVAL).await;
        }
        Ok(jobs.len())
    }

    /// Resumes suspended Jobs; the caller ensures that no delete Job is running. Returns false if an update must be retried.
    pub async fn resume(self, which: Resume) -> Result<bool, Error> {
        let mut done = true;
        for job in self.cached() {
            let name = job.annotation(names::JOB_OWNER).unwrap_or_default();
            let tenant = job.tenant(&self.ctx.settings.namespace);
            let namespace = tenant.map_or_else(|| job.key().namespace, str::to_owned);
            let snapshot = self.ctx.cache.snapshot(&ObjectKey::new(namespace, name));
            let cancelled = snapshot.is_some_and(|view| view.metadata.deletion_timestamp.is_some());

            if job.is_suspended_for_batch() && !cancelled && (which == Resume::All || job.is_stopped()) {
                tracing::info!(job = %job.key(), "resuming a backup Job");
                done &= set_suspended(self.ctx, &job, None).await?;
            }
        }
        Ok(done)
    }

    /// Resumes suspended Jobs under the repository lock. Returns false if a delete Job is running or an update failed.
    pub async fn try_resume(self) -> Result<bool, Error> {
        if !self.cached().iter().any(|job| job.is_suspended_for_batch()) {
            return Ok(true);
        }
        match lock::acquire_by_id(
            self.ctx,
            self.unique_id,
            lock::Deletes::Exclusive,
            Operation::Backup,
        )
        .await?
        {
            Ok(_guard) => self.resume(Resume::All).await,
            Err(_) => Ok(false),
        }
    }

    /// Applies [`clear_stale_suspension`] to every Job.
    pub async fn clear_stale_suspensions(self) -> Result<bool, Error> {
        let mut done = true;
        for job in self.cached() {
            done &= clear_stale_suspension(self.ctx, &job).await?;
        }
        Ok(done)
    }

    /// Snapshots whose backup Job was not created because a delete Job was running.
    #[must_use]
    pub fn deferred(self) -> Vec<ObjectKey> {
        let mut snapshots = self.ctx.cache.unfinished_of(&lock::queue(self.unique_id));
        snapshots.retain(|view| {
            let status = view.status.as_ref();
            let ready = status.and_then(|s| conditions::get(&s.conditions, conditions::READY));
            ready.is_some_and(|c| c.reason == Reason::RepositoryBusy)
                && self.ctx.cache.jobs_of_snapshot(view).is_empty()
        });
        snapshots.iter().map(|view| view.key()).collect()
    }
}

/// Whether a delete Job may start while this many backups are `running`: there are none, or the wait has timed out.
fn may_delete(writers: &Writers, running: usize, now: Timestamp) -> bool {
    let writers = Writers {
        running,
        ..writers.clone()
    };
    running == 0 || exclusive::turn(&writers, now) == Turn::ConcurrentWithWriters
}

/// Resumes suspended Jobs whose Repository object was deleted, because no reconcile covers them.
pub async fn resume_orphaned(ctx: &Context) -> Result<(), Error> {
    let jobs = ctx.cache.jobs(JobView::is_suspended_for_batch);
    let ids: std::collections::BTreeSet<_> = jobs
        .iter()
        .filter_map(|job| job.annotation(names::BACKUP_REPOSITORY_ID))
        .map(RepositoryId::from)
        .collect();
    for unique_id in &ids {
        if !lock::has_exclusive_deletes(ctx, unique_id) {
            Backups { ctx, unique_id }.try_resume().await?;
        }
    }
    Ok(())
}

/// Removes the suspension annotation from a Job that a user has resumed, so that the operator does not undo a later
/// suspension by the user. Returns false if the update must be retried.
pub async fn clear_stale_suspension(ctx: &Context, job: &JobView) -> Result<bool, Error> {
    if job.spec.suspend == Some(true) || job.annotation(names::SUSPENDED_AT).is_none() {
        return Ok(true);
    }
    let patch = json!({ "metadata": { "annotations": { names::SUSPENDED_AT: null } } });
    try_patch(ctx, job, patch).await
}

async fn set_suspended(ctx: &Context, job: &JobView, since: Option<Timestamp>) -> Result<bool, Error> {
    let patch = json!({
        "metadata": { "annotations": { names::SUSPENDED_AT: since } },
        "spec": { "suspend": since.is_some() },
    });
    try_patch(ctx, job, patch).await
}

/// Returns false instead of an API error, so that one Job cannot block the others.
async fn try_patch(ctx: &Context, job: &JobView, patch: Value) -> Result<bool, Error> {
    match ctx.writer.update(job, patch).await {
        Ok(_) | Err(WriteError::Gone) => Ok(true),
        Err(WriteError::Conflict) => Ok(false),
        Err(WriteError::NotLeader) => Err(Error::NotLeader),
        Err(WriteError::Api(error)) => {
            tracing::warn!(job = %job.key(), %error, "cannot suspend or resume a backup Job; will retry");
            Ok(false)
        }
    }
}
