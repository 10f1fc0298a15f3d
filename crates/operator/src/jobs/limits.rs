//! Delays new backup Jobs while a repository, or the whole cluster, runs `maxConcurrentJobs` backups and restores.
//! Restores and replications count toward the limit but never wait.

use super::{BlockReason, Mover, StartError, blocked};
use crate::cache::views::JobView;
use crate::context::Context;
use crate::repository::access;
use crate::runtime::read;
use holdfast_api::names;
use kube::api::{Api, ListParams};
use std::sync::Arc;
use tokio::sync::MutexGuard;

const COUNTED: [&str; 3] = [names::OP_BACKUP, names::OP_RESTORE, names::OP_REPLICATE];

/// Blocks if a limit is reached. Hold the guard until the Job is created, so that the next caller counts it.
pub(super) async fn acquire<'a>(
    ctx: &'a Context,
    mover: &Mover,
) -> Result<Option<MutexGuard<'a, ()>>, StartError> {
    if mover.op != names::OP_BACKUP || (repository_limit(mover) == 0 && ctx.settings.max_concurrent_jobs == 0)
    {
        return Ok(None);
    }
    // Waiting backups poll, so the API server is asked only once the cache shows a free slot.
    check(ctx, mover, &ctx.cache.jobs(|job| counts(job, mover)))?;
    let guard = ctx.locks.backup_job_limit.lock().await;
    let api: Api<JobView> = Api::all(ctx.client.clone());
    let mut running = Vec::new();
    for op in COUNTED {
        let params = ListParams::default().labels(&format!("{}={op}", names::OP_LABEL));
        let jobs = read::list(&api, &params).await?;
        running.extend(jobs.into_iter().filter(|job| counts(job, mover)).map(Arc::new));
    }
    check(ctx, mover, &running)?;
    Ok(Some(guard))
}

fn repository_limit(mover: &Mover) -> u32 {
    let concurrency = mover.repository.spec.concurrency.as_ref();
    concurrency.map_or(0, |c| c.max_concurrent_jobs)
}

fn counts(job: &JobView, mover: &Mover) -> bool {
    job.label(names::OP_LABEL).is_some_and(|op| COUNTED.contains(&op))
        && !job.is_terminal()
        && job.key() != mover.key()
}

fn check(ctx: &Context, mover: &Mover, running: &[Arc<JobView>]) -> Result<(), StartError> {
    let repository = &mover.repository;
    let same_repository = running.iter().filter(|job| {
        let id = job
            .annotation(names::WRITES_TO)
            .or(job.annotation(names::READS_FROM));
        id == repository.unique_id()
            && access::check_namespace(&ctx.cache, repository, &job.key().namespace).is_ok()
    });
    for (count, limit, setting) in [
        (
            same_repository.count(),
            repository_limit(mover),
            "the repository's spec.concurrency.maxConcurrentJobs",
        ),
        (
            running.len(),
            ctx.settings.max_concurrent_jobs,
            "the Helm value maxConcurrentJobs",
        ),
    ] {
        if limit > 0 && count >= limit as usize {
            let message = format!("Waiting for another backup or restore to finish: {setting} is {limit}.");
            return Err(blocked(BlockReason::ConcurrencyLimitReached, message));
        }
    }
    Ok(())
}
