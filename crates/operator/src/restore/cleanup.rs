//! Deletes a Restore's Jobs, and maintains the temporary Secret that gives a Job the credentials of a ClusterRepository.

use super::facts::RestoreFacts;
use super::job;
use crate::cache::views::JobView;
use crate::context::{Context, Error};
use crate::jobs::credentials::projection::{Consumer, ProjectedSecret, Projection};
use crate::jobs::{self, Owner};
use kube::api::PropagationPolicy;
use std::sync::Arc;

/// Syncs the Secret of a running Job. Returns a message if the permission was revoked.
pub async fn sync_credentials(
    ctx: &Context,
    facts: &RestoreFacts,
    job: &JobView,
) -> Result<Option<String>, Error> {
    let consumer = Consumer {
        owner: Owner::of(&*facts.restore),
        repository: facts.repository_key(),
        unique_id: facts.resolved().and_then(|r| r.unique_id.as_ref()),
        setting: facts.restore.spec.credential_projection.clone(),
    };
    Ok(match consumer.sync(ctx, job).await? {
        Some(Projection::Revoked(message)) => Some(message),
        Some(Projection::Current) | None => None,
    })
}

/// Syncs the Secret while the Restore waits. Deletes it if no Job needs it or the permission cannot be checked.
pub async fn sync_credentials_while_waiting(ctx: &Context, facts: &RestoreFacts) -> Result<(), Error> {
    match &facts.job {
        Some(job) if !job.is_finished() && facts.repository_key().is_some() => {
            sync_credentials(ctx, facts, &job.job).await.map(drop)
        }
        _ => delete_credentials(ctx, facts).await,
    }
}

/// Deletes the Secret of the Job named in the status, even if that Job was never created.
async fn delete_credentials(ctx: &Context, facts: &RestoreFacts) -> Result<(), Error> {
    if let Some(job) = &facts.status().job {
        let owner = Owner::of(&*facts.restore);
        ProjectedSecret::new(&owner, &job.name).delete(ctx).await?;
    }
    Ok(())
}

/// Releases the credentials and the progress entry of the current Job.
pub async fn release_job(ctx: &Context, facts: &RestoreFacts) -> Result<(), Error> {
    delete_credentials(ctx, facts).await?;
    ctx.results.progress().forget(&job::progress_id(facts));
    Ok(())
}

/// Deletes a Job in the foreground, so that it stays visible as long as its pod can still write. Garbage collection
/// deletes the prime PVC that it owns.
pub async fn delete_job(ctx: &Context, job: &JobView) -> Result<(), Error> {
    jobs::delete(ctx, job, PropagationPolicy::Foreground).await
}

pub async fn delete_jobs(ctx: &Context, jobs: &[Arc<JobView>]) -> Result<(), Error> {
    for job in jobs {
        delete_job(ctx, job).await?;
    }
    Ok(())
}

/// Gives a TTL to the Jobs of a finished Restore that have none.
pub async fn expire_jobs(ctx: &Context, facts: &RestoreFacts) -> Result<(), Error> {
    for job in Owner::of(&*facts.restore).jobs(ctx) {
        if job.spec.ttl_seconds_after_finished.is_none() && job.metadata.deletion_timestamp.is_none() {
            jobs::set_ttl(ctx, &job).await?;
        }
    }
    Ok(())
}
