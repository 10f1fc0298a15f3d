//! Creates and replaces the Job that copies a repository for a RepositoryReplication.

use super::observe::{generation, request};
use super::report::Activity;
use super::{Checked, delete_extra, source};
use crate::cache::keys::ObjectKey;
use crate::cache::views::RepositoryView;
use crate::context::Context;
use crate::jobs::{self, MoverJob, StartError, blocked};
use holdfast_api::{RepositoryReplication, names};
use holdfast_core::periodic::replication::Step;
use holdfast_core::reasons::Reason;
use holdfast_protocol::replication::DeleteExtra;
use holdfast_runtime::read::find;
use kube::ResourceExt;
use kube::api::PropagationPolicy;

pub async fn apply(
    ctx: &Context,
    replication: &RepositoryReplication,
    source: &RepositoryView,
    job: Option<&MoverJob>,
    rules: Option<DeleteExtra>,
    step: Step,
) -> Checked<Activity> {
    if let (Step::Replace, Some(job)) = (&step, job) {
        jobs::delete(ctx, &job.job, PropagationPolicy::Foreground).await?;
    }
    match step {
        Step::Suspend => Ok(Activity::Suspended),
        Step::Monitor | Step::Replace => Ok(Activity::Running(
            if job.is_some_and(|job| job.is_slow_to_start(ctx.clock.now())) {
                Reason::PodNotStarted
            } else {
                Reason::Running
            },
            job.map(MoverJob::progress_message).unwrap_or_default(),
        )),
        Step::Invalid(error) => Err(blocked(Reason::InvalidSchedule, error.to_string())),
        Step::Wait(due) => Ok(Activity::Scheduled(due)),
        Step::Start => {
            source::check_ready(source)?;
            Box::pin(start(ctx, replication, source, rules)).await
        }
    }
}

async fn start(
    ctx: &Context,
    replication: &RepositoryReplication,
    source: &RepositoryView,
    rules: Option<DeleteExtra>,
) -> Checked<Activity> {
    let obstacle = rules.as_ref().and_then(|_| delete_extra::obstacle(ctx, source));
    let rules = rules.map(|rules| DeleteExtra {
        withheld: obstacle.is_some(),
        ..rules
    });
    let mut mover = StartError::split(super::job::mover(ctx, replication, source, rules).await)??;
    mover.annotate(names::RUN_REQUESTED, request(replication));
    mover.annotate(names::REPLICATION_GENERATION, generation(replication));
    if let Some(obstacle) = obstacle {
        mover.annotate(names::DELETE_EXTRA_WITHHELD, obstacle);
    }
    let key = ObjectKey::of(replication);
    let job = mover.key();
    // The cache may not show the result of the previous Job yet.
    let is_current = async {
        let latest = find::<RepositoryReplication>(&ctx.api(&key.namespace), &key.name).await?;
        Ok(latest.is_some_and(|latest| latest.resource_version() == replication.resource_version()))
    };
    jobs::start_if(ctx, mover, is_current).await??;
    Ok(Activity::Running(
        Reason::Running,
        format!("Job {job} is starting."),
    ))
}
