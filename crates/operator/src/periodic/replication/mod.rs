//! Reconciles RepositoryReplication objects: runs the Jobs that copy a kopia repository to a second location
//! (`docs/design/backups.md#replication`). The Jobs only read the source, so they take no repository lock.

mod act;
mod delete_extra;
mod job;
mod observe;
mod report;
mod source;

use crate::cache::keys::{self, ObjectKey};
use crate::context::{Context, Error};
use crate::jobs::{self, Inputs, MoverJob, Owner, Progress, StartError};
use holdfast_api::{RepositoryReplication, names};
use holdfast_core::periodic::replication::decide;
use holdfast_runtime::queue::Next;
use jiff::SignedDuration;
use kube::api::PropagationPolicy;
use report::Activity;
use std::time::Duration;

const POLL: Next = Next::After(Duration::from_secs(15));
/// Much shorter than the lifetime of the deletion log that [`delete_extra`] reads.
const RESYNC: SignedDuration = SignedDuration::from_mins(10);

type Checked<T> = Result<T, StartError>;

/// Reconciles one RepositoryReplication.
pub async fn reconcile(ctx: &Context, key: &ObjectKey) -> Result<Next, Error> {
    if !ctx.cache.is_synced() {
        return Ok(Next::Settled);
    }
    let Some(replication) = ctx
        .cache
        .replication(key)
        .filter(|r| r.metadata.deletion_timestamp.is_none())
    else {
        ctx.metrics.replication(&key.namespace, &key.name, None, false);
        return delete_extra::forget(ctx, key).await.map(|()| Next::Settled);
    };
    let job = Owner::of(&*replication)
        .find(ctx, Some(names::OP_REPLICATE), None)
        .await?;
    if let Some(job) = job
        .as_ref()
        .filter(|job| job.job.metadata.deletion_timestamp.is_none())
    {
        let source = keys::resolve(&replication.spec.source_ref, &key.namespace);
        let inputs = Inputs {
            repository: source.and_then(|key| ctx.cache.repository(&key)),
            overrides: replication.spec.mover.as_ref(),
            credentials: None,
        };
        match Box::pin(jobs::drive(
            ctx,
            job,
            inputs,
            report::record(ctx, &replication, job),
        ))
        .await?
        {
            Progress::Finished | Progress::Replaced => return Ok(POLL),
            // The Job's progress message reports a rejected pod.
            Progress::Running | Progress::Blocked(_) => {}
        }
    }
    let advanced = Box::pin(advance(ctx, &replication, job.as_ref())).await;
    let activity = StartError::split(advanced)?.unwrap_or_else(Activity::Blocked);
    if let (Some(job), Activity::Blocked(_) | Activity::Suspended) = (&job, &activity) {
        jobs::delete(ctx, &job.job, PropagationPolicy::Foreground).await?;
    }
    report::write(ctx, &replication, &activity).await?;
    Ok(match activity {
        Activity::Scheduled(at) => at
            .duration_since(ctx.clock.now())
            .clamp(SignedDuration::ZERO, RESYNC)
            .into(),
        Activity::Suspended => RESYNC.into(),
        Activity::Running(..) | Activity::Blocked(_) => POLL,
    })
}

async fn advance(
    ctx: &Context,
    replication: &RepositoryReplication,
    job: Option<&MoverJob>,
) -> Checked<Activity> {
    let source = source::resolve(ctx, replication)?;
    let rules = delete_extra::record_deletions(ctx, replication, &source).await?;
    let facts = observe::facts(ctx, replication, &source, job, rules.is_some());
    let step = decide(&facts, ctx.clock.now());
    act::apply(ctx, replication, &source, job, rules, step).await
}
