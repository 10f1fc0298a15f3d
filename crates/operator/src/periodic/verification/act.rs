//! Starts, monitors and cleans up the Job that verifies a SnapshotPolicy's backups.

use super::{Checked, Mode, projects_credentials, report, start, target_of};
use crate::cache::targets::Target;
use crate::context::{Context, Error};
use crate::jobs::projection::Consumer;
use crate::jobs::{self, Inputs, MoverJob, Owner, Progress, StartError, blocked};
use holdfast_api::SnapshotPolicy;
use holdfast_core::periodic::verification::Plan;
use holdfast_core::reasons::Reason;
use holdfast_runtime::queue::Next;
use std::sync::Arc;
use std::time::Duration;

const POLL: Next = Next::After(Duration::from_secs(30));

/// The due checks, or the validation message of a schedule.
type Decision = Result<Plan<(Target, Mode)>, String>;

/// Handles the existing Job, or else starts a due check.
pub(super) async fn apply(
    ctx: &Context,
    policy: &Arc<SnapshotPolicy>,
    job: Option<MoverJob>,
    decision: Decision,
) -> Result<Next, Error> {
    let (next, obstacle) = match job {
        Some(job) => match Box::pin(drive(ctx, policy, &job)).await? {
            Progress::Finished | Progress::Replaced => return Ok(POLL),
            Progress::Blocked(blocked) => (POLL, Some(blocked)),
            Progress::Running => (POLL, None),
        },
        None => match StartError::split(start_first(ctx, policy, decision).await)? {
            Ok(next) => (next, None),
            Err(blocked) => (POLL, Some(blocked)),
        },
    };
    report::write(ctx, policy, policy.status.clone().unwrap_or_default(), obstacle).await?;
    Ok(next)
}

async fn drive(ctx: &Context, policy: &Arc<SnapshotPolicy>, job: &MoverJob) -> Result<Progress, Error> {
    let repository = target_of(ctx, policy, job).and_then(|target| target.repository_key());
    let overrides = start::pod_settings(policy);
    let inputs = Inputs {
        repository: repository.as_ref().and_then(|key| ctx.cache.repository(key)),
        overrides: overrides.as_ref(),
        credentials: Some(Consumer {
            owner: Owner::of(&**policy),
            repository,
            unique_id: None,
            requested: projects_credentials(policy),
        }),
    };
    jobs::drive(ctx, job, inputs, report::record(ctx, policy, job)).await
}

async fn start_first(ctx: &Context, policy: &SnapshotPolicy, decision: Decision) -> Checked<Next> {
    let Some(spec) = &policy.spec.verification else {
        return Ok(Next::Settled);
    };
    let plan = decision.map_err(|error| {
        blocked(
            Reason::InvalidSchedule,
            format!("A schedule in spec.verification is invalid: {error}"),
        )
    })?;
    let mut result: Checked<Next> = Ok(plan.wait.map_or(Next::Settled, Into::into));
    for (target, mode) in plan.due {
        match Box::pin(start::start(ctx, &target, spec, mode)).await {
            // An unavailable repository must not keep the others from being checked.
            Err(obstacle @ StartError::Blocked(_)) => result = result.and(Err(obstacle)),
            started => return started.and(result).map(|_| POLL),
        }
    }
    result
}
