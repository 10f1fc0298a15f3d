//! Reconciles a BackupJob with the Artifact object that counts its run against the quota.
//!
//! A succeeded job stays pending until its Backup is recorded or an uncached read finds none. Until then, its
//! admission reservation may be the only thing that counts it.

use super::cache::LedgerWrite;
use super::{SYNC_REQUEUE, write};
use crate::QuotaContext;
use crate::cache::Kind;
use crate::cache::views::JobView;
use holdfast_api::{Backup, names};
use holdfast_quota_core::capability::{self, JOBS, Resource, VELERO_BACKUPS};
use holdfast_quota_core::driver::RunState;
use holdfast_quota_core::runs::{self, JobStart, Phase, ResultLookup, RunEnd, RunFact};
use holdfast_quota_core::{Change, JobEntry, Record, State};
use holdfast_runtime::Error;
use holdfast_runtime::queue::Next;
use jiff::{SignedDuration, Timestamp};
use kube::api::{Api, ListParams};
use kube::core::{ApiResource, DynamicObject, GroupVersionKind, PartialObjectMeta};
use std::time::Duration;

/// The requeue delay while an existing Backup has not reached the cache.
const BACKUP_REQUEUE: Duration = Duration::from_secs(2);
/// Older unrecorded jobs are assumed to predate the ledger.
const RECENT: SignedDuration = SignedDuration::from_mins(10);

/// The observed state of a BackupJob and its run.
pub(super) fn run_fact(ctx: &QuotaContext, view: &JobView, result: ResultLookup) -> RunFact {
    let strategy = ctx.cache.strategy_of(&view.class, &view.application);
    let driver = match ctx.cache.driver_run(&view.namespace, &view.name) {
        // Keep counting after the driver finishes, because Cozystack may still create the Backup.
        RunState::Completed | RunState::Failed if view.phase != Phase::Failed => RunState::Running,
        state @ (RunState::Unobserved | RunState::Running | RunState::Completed | RunState::Failed) => state,
    };

    RunFact {
        job: JobEntry {
            uid: view.uid.to_string(),
            name: view.name.to_string(),
            created_at: view.created_at,
        },
        namespace: view.namespace.to_string(),
        namespace_uid: ctx
            .cache
            .namespace(&view.namespace)
            .map(|namespace| namespace.uid),
        strategy: strategy.map(|strategy| strategy.kind),
        application: (*view.application).clone(),
        phase: view.phase,
        started_at: view.started_at,
        driver,
        result,
    }
}

/// Reconciles one BackupJob by UID.
pub(super) async fn job(ctx: &QuotaContext, uid: &str) -> Result<Next, Error> {
    let now = ctx.clock.now();
    let Some(view) = ctx.cache.job(uid) else {
        // A job that cannot be decoded still exists.
        if ctx.cache.has_job(uid) {
            return Ok(Next::AwaitChange);
        }
        if !ctx.cache.is_synced(&Kind::Job) {
            return Ok(Next::After(SYNC_REQUEUE));
        }
        return deleted_job(ctx, uid, now).await;
    };

    let fact = run_fact(ctx, &view, ResultLookup::NotChecked);
    let writes = ctx.ledger.decide(|ledger| runs::run_seen(ledger, &fact, now));
    let awaits_backup = is_in_flight(ctx, uid) || is_untracked(ctx, &view, now);
    if !writes.is_empty() || fact.phase != Phase::Succeeded || !awaits_backup {
        persist_run(ctx, writes).await?;
        return Ok(Next::AwaitChange);
    }

    // The job succeeded but its Backup is not recorded; the watch may be lagging.
    let name = view.backup.as_deref().unwrap_or(&view.name);
    if result_exists(ctx, &view.namespace, name, view.created_at).await? {
        return Ok(Next::After(BACKUP_REQUEUE));
    }

    let lookup = if ctx.backlog.is_new(view.created_at) {
        ResultLookup::AbsentForNewJob
    } else {
        ResultLookup::Absent
    };
    let fact = run_fact(ctx, &view, lookup);
    let writes = ctx.ledger.decide(|ledger| runs::run_seen(ledger, &fact, now));
    write::persist(ctx, writes).await?;
    Ok(Next::AwaitChange)
}

/// Persists the changes of a run that did not succeed. A run for which Cozystack created no driver object wrote nothing,
/// so it is not charged. `status.startedAt` cannot show this, because it is set before the application is looked up.
pub(super) async fn persist_run(ctx: &QuotaContext, mut writes: Vec<LedgerWrite>) -> Result<(), Error> {
    if let Some(Change::Write(record)) = writes.first().map(|write| &write.change)
        && record.state == State::Retained
        && !is_job_deleted_with_owner(ctx, record)
        && has_no_driver_object(ctx, record).await?
    {
        writes.remove(0);
    }

    write::persist(ctx, writes).await
}

/// A driver's Job is deleted with its BackupJob, so its absence does not prove that it never ran.
fn is_job_deleted_with_owner(ctx: &QuotaContext, run: &Record) -> bool {
    let driver = run.subject.strategy().and_then(capability::known);
    driver.is_some_and(|driver| driver.resource == JOBS)
        && run.job.as_ref().is_some_and(|job| !ctx.cache.has_job(&job.uid))
}

/// Checks with an uncached read. `false` also means unknown.
pub(super) async fn has_no_driver_object(ctx: &QuotaContext, run: &Record) -> Result<bool, Error> {
    let Some(job) = &run.job else {
        return Ok(false);
    };
    let Some(driver) = run.subject.strategy().and_then(capability::known) else {
        return Ok(false);
    };

    // A local snapshot is deleted with its BackupJob, and when that fails.
    if run.subject.strategy().is_some_and(capability::is_local) {
        return Ok(true);
    }

    let Resource {
        group,
        version,
        plural,
    } = driver.resource;
    let resource = ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(group, version, ""), plural);
    let mut selector = format!("{}={}", names::OWNED_BY_JOB, job.name);
    let api: Api<DynamicObject> = if driver.resource == VELERO_BACKUPS {
        selector = format!("{selector},{}={}", names::OWNED_BY_JOB_NAMESPACE, run.namespace());
        Api::all_with(ctx.client.clone(), &resource)
    } else {
        Api::namespaced_with(ctx.client.clone(), run.namespace(), &resource)
    };

    match api.list_metadata(&ListParams::default().labels(&selector)).await {
        Ok(list) => Ok(list.items.is_empty()),
        // A missing CRD or permission proves nothing.
        Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 404) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Handles a deleted BackupJob, whose run counts until the driver reports an outcome or its object is gone.
async fn deleted_job(ctx: &QuotaContext, uid: &str, now: Timestamp) -> Result<Next, Error> {
    let run = ctx.ledger.read(|ledger| {
        let run = ledger.get(uid)?;
        Some((run.namespace().to_owned(), run.job.clone()?))
    });
    let state = run.as_ref().map_or(RunState::Unobserved, |(namespace, job)| {
        ctx.cache.driver_run(namespace, &job.name)
    });
    let job_start = match ctx.cache.job_start(uid) {
        JobStart::Never if state == RunState::Running => JobStart::Unknown,
        start @ (JobStart::Unknown | JobStart::Never | JobStart::At(_)) => start,
    };

    let writes = match (state, &run) {
        (RunState::Completed, Some((namespace, job))) => {
            // The Backup watch may lag behind the watches of BackupJobs and driver objects.
            if is_unrecorded(ctx, namespace, job)
                && result_exists(ctx, namespace, &job.name, job.created_at).await?
            {
                return Ok(Next::After(BACKUP_REQUEUE));
            }
            finish_run(ctx, namespace, &job.name, uid, RunEnd::Completed, now)
        }
        (RunState::Failed, Some((namespace, job))) => {
            finish_run(ctx, namespace, &job.name, uid, RunEnd::Failed, now)
        }
        (RunState::Unobserved | RunState::Running, _) | (_, None) => ctx.ledger.decide(|ledger| {
            let change = runs::job_deleted(ledger, uid, job_start, now);
            change.into_iter().collect()
        }),
    };

    write::persist(ctx, writes).await?;
    ctx.cache.forget_start_time(uid);
    Ok(Next::AwaitChange)
}

/// The writes that end the run of a deleted BackupJob. Its data is charged at the driver object's location, if known.
fn finish_run(
    ctx: &QuotaContext,
    namespace: &str,
    name: &str,
    uid: &str,
    end: RunEnd,
    now: Timestamp,
) -> Vec<LedgerWrite> {
    let at = ctx.cache.run_location(namespace, name);
    let uploaded = at.as_ref().and_then(|at| ctx.cache.uploaded_bytes(at));

    ctx.ledger.decide(|ledger| {
        let changes = runs::run_finished(ledger, uid, end, now);
        match &at {
            Some(at) => runs::locate(ledger, changes, at, uploaded),
            None => changes,
        }
    })
}

fn is_unrecorded(ctx: &QuotaContext, namespace: &str, job: &JobEntry) -> bool {
    ctx.ledger
        .read(|ledger| !ledger.has_backup_for(namespace, &job.name, job.created_at))
}

/// Whether a recent job has neither a run record nor a recorded Backup, so that only its reservation counts
/// it.
pub(super) fn is_untracked(ctx: &QuotaContext, view: &JobView, now: Timestamp) -> bool {
    let is_recent = view
        .created_at
        .is_none_or(|created| now.duration_since(created) < RECENT);

    is_recent
        && ctx.ledger.read(|ledger| {
            ledger.get(&view.uid).is_none()
                && !ledger.has_backup_for(&view.namespace, &view.name, view.created_at)
        })
}

fn is_in_flight(ctx: &QuotaContext, uid: &str) -> bool {
    ctx.ledger
        .read(|ledger| ledger.get(uid).is_some_and(|run| run.state == State::InFlight))
}

/// Checks with an uncached read for a Backup of this name that is not older than the job.
async fn result_exists(
    ctx: &QuotaContext,
    namespace: &str,
    name: &str,
    job_created_at: Option<Timestamp>,
) -> Result<bool, Error> {
    let api: Api<PartialObjectMeta<Backup>> = Api::namespaced(ctx.client.clone(), namespace);
    let found = match holdfast_runtime::read::find(&api, name).await {
        Ok(found) => found,
        // The Backup CRD is not installed.
        Err(kube::Error::Api(status)) if status.code == 404 => None,
        Err(error) => return Err(error.into()),
    };

    Ok(found.is_some_and(|backup| {
        let created = backup.metadata.creation_timestamp.map(|time| time.0);
        job_created_at.is_none_or(|job| created.is_none_or(|backup| backup >= job))
    }))
}

#[cfg(test)]
mod tests;
