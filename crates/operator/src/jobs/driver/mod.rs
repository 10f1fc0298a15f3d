//! Takes an existing Job to its end: keeps it up to date while it runs, then records its result and cleans up.

pub mod completion;
pub(super) mod events;
pub(crate) mod first_mount;
pub mod interruption;
pub(crate) mod job_quota;
pub mod last_success;
pub(super) mod lifecycle;
pub mod limits;
pub(crate) mod live_mount;
pub(super) mod lost_node;
pub mod output;
pub(super) mod stuck;
pub mod volume_wait;

use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::jobs::credentials::projection::{Consumer, ProjectedSecret};
use crate::jobs::operation::{Cleanup, Profile};
use crate::jobs::volumes::persistent_cache;
use crate::jobs::{Blocked, MoverJob, NoResult, delete, set_ttl};
use holdfast_api::mover::MoverSpec;
use holdfast_core::reasons::Reason;
use kube::api::PropagationPolicy;
use std::sync::Arc;

/// The state of a Job after [`drive`] or [`monitor`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// The pod is starting or running.
    Running,
    /// The API server rejects the pod, or its process does not respond.
    Blocked(Blocked),
    /// The pod had not started and its settings have changed or its cache is unusable. The Job is being deleted, because a pod template is
    /// immutable, and the controller creates it again.
    Replaced,
    /// The Job has succeeded or failed.
    Finished,
}

/// The current inputs of a Job, which may have changed since it was created.
pub struct Inputs<'a> {
    /// `None` if the repository object is gone.
    pub repository: Option<Arc<RepositoryView>>,
    /// The owner's own pod settings.
    pub overrides: Option<&'a MoverSpec>,
    /// Set if the owner can request projected credentials.
    pub credentials: Option<Consumer<'a>>,
}

/// Advances an existing Job by one step. Call it in every reconcile that finds the Job.
///
/// # Flow
/// 1. If `inputs.credentials` is set, a Job that a tenant could have forged for a central repository is deleted unread.
/// 2. An unfinished Job gets current projected credentials, and [`monitor`] replaces it if it cannot start as it is.
/// 3. For a finished Job, `record` stores the result. The projected Secret is then deleted, and the Job is deleted or
///    given a TTL, as the table in `operation.rs` specifies.
///
/// # Guarantees
/// The Job's pod holds the only copy of the result, so cleanup begins only after `record` succeeds. `record` runs again
/// if the cleanup is interrupted or the cache lags, and must therefore be idempotent.
///
/// # Errors
/// The error of `record` or of an API request. Calling `drive` again is safe.
pub async fn drive(
    ctx: &Context,
    job: &MoverJob,
    inputs: Inputs<'_>,
    record: impl Future<Output = Result<(), Error>>,
) -> Result<Progress, Error> {
    if inputs.credentials.is_some()
        && crate::jobs::central::is_untrusted(ctx, inputs.repository.as_deref(), &job.job)
    {
        delete(ctx, &job.job, PropagationPolicy::Foreground).await?;
        return Ok(Progress::Replaced);
    }

    if !job.is_finished() {
        if let Some(consumer) = &inputs.credentials {
            consumer.sync(ctx, &job.job).await?;
        }
        return monitor(ctx, job, inputs.repository.as_deref(), inputs.overrides).await;
    }

    record.await?;

    if let Some(consumer) = &inputs.credentials {
        ProjectedSecret::new(&consumer.owner, &job.job.key().name)
            .delete(ctx)
            .await?;
    }
    match Profile::of_job(&job.job).map_or(Cleanup::Delete, |profile| profile.cleanup) {
        Cleanup::Delete | Cleanup::DeleteUnowned => {
            delete(ctx, &job.job, PropagationPolicy::Background).await?
        }
        Cleanup::DefaultTtl | Cleanup::ConfiguredTtl => set_ttl(ctx, &job.job).await?,
    }
    Ok(Progress::Finished)
}

/// The part of [`drive`] that replaces an outdated Job, for a controller whose recording takes several reconciles.
pub async fn monitor(
    ctx: &Context,
    job: &MoverJob,
    repository: Option<&RepositoryView>,
    overrides: Option<&MoverSpec>,
) -> Result<Progress, Error> {
    if job.is_finished() {
        return Ok(Progress::Finished);
    }

    if stuck::startup_obstacle(job).is_some()
        && job.is_past_startup(ctx.clock.now())
        && repository.is_some_and(|repository| stuck::is_outdated(ctx, &job.job, repository, overrides))
    {
        tracing::info!(job = %job.job.key(), "replacing a Job that has not started because its settings changed");
        // Foreground deletion keeps the old and the new pod from overlapping.
        delete(ctx, &job.job, PropagationPolicy::Foreground).await?;
        return Ok(Progress::Replaced);
    }

    // Without its repository, the Job could not be created again.
    if repository.is_some() && Box::pin(persistent_cache::discard_if_unusable(ctx, job)).await? {
        return Ok(Progress::Replaced);
    }

    let reason = match job.output.outcome() {
        Err(NoResult::PodRejected(_)) => Reason::ApiRequestRejected,
        Err(NoResult::NotResponding(_)) => Reason::JobNotResponding,
        Ok(_) | Err(_) => return Ok(Progress::Running),
    };
    Ok(Progress::Blocked(Blocked::new(reason, job.progress_message())))
}
