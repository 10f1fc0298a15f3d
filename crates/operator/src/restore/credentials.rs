//! Updates and deletes the temporary Secret that gives a Restore's Job the credentials of a ClusterRepository.

use super::job;
use super::observe::RestoreFacts;
use crate::cache::views::JobView;
use crate::context::{Context, Error};
use crate::jobs::Owner;
use crate::jobs::credentials::projection::{Consumer, ProjectedSecret, Projection};

/// Syncs the Secret of a running Job. Returns a message if the permission was revoked.
pub async fn sync(ctx: &Context, facts: &RestoreFacts, job: &JobView) -> Result<Option<String>, Error> {
    let consumer = Consumer {
        owner: Owner::of(&*facts.view),
        repository: facts.repository_key(),
        unique_id: facts.resolved().and_then(|r| r.unique_id.as_deref()),
        requested: job::projects_credentials(&facts.view),
    };
    Ok(match consumer.sync(ctx, job).await? {
        Some(Projection::Revoked(message)) => Some(message),
        Some(Projection::Current) | None => None,
    })
}

/// Syncs the Secret while the Restore waits. Deletes it if no Job needs it or the permission cannot be checked.
pub async fn while_waiting(ctx: &Context, facts: &RestoreFacts) -> Result<(), Error> {
    match &facts.job {
        Some(job) if !job.is_finished() && facts.repository_key().is_some() => {
            sync(ctx, facts, &job.job).await.map(drop)
        }
        _ => delete(ctx, facts).await,
    }
}

/// Deletes the Secret of the Job named in the status, even if that Job was never created.
pub async fn delete(ctx: &Context, facts: &RestoreFacts) -> Result<(), Error> {
    if let Some(job) = facts.view.status.as_ref().and_then(|s| s.job.as_ref()) {
        let owner = Owner::of(&*facts.view);
        ProjectedSecret::new(&owner, &job.name).delete(ctx).await?;
    }
    Ok(())
}
