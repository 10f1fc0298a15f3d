//! Runs the Jobs that check whether a SnapshotPolicy's backups are readable (`spec.verification`).
//!
//! A quick run checks every snapshot of the policy's source and reads a sample of the data. A deep run restores the
//! newest snapshot to a temporary volume. Both only read the repository, and a policy has at most one such Job.
//! Each combination of a source and a repository is checked separately.

mod report;
mod start;

use crate::cache::keys::ObjectKey;
use crate::cache::targets::{self, Target};
use crate::context::{Context, Error};
use crate::jobs::projection::{Consumer, ProjectedSecret};
use crate::jobs::{self, MoverJob, Owner, StartError, blocked};
use crate::runtime::queue::Next;
use holdfast_api::policy::SnapshotPolicyStatus;
use holdfast_api::verification::{VerificationRun, VerificationSchedule};
use holdfast_api::{SnapshotPolicy, names, shared};
use holdfast_core::schedule::Timetable;
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use kube::api::PropagationPolicy;
use std::sync::Arc;
use std::time::Duration;

const POLL: Next = Next::After(Duration::from_secs(30));

type Checked<T> = Result<T, StartError<&'static str>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Quick,
    Deep,
}

/// Reconciles the verification of one SnapshotPolicy.
pub async fn reconcile(ctx: &Context, key: &ObjectKey) -> Result<Next, Error> {
    let policy = ctx.cache.policy(key).filter(|_| ctx.cache.is_synced());
    let Some(policy) = policy.filter(|p| p.metadata.deletion_timestamp.is_none()) else {
        ctx.metrics.verification(&key.namespace, &key.name, None, false);
        return Ok(Next::Settled);
    };
    let owner = Owner::of(&*policy);
    let (next, obstacle) = match owner.find(ctx, Some(names::OP_VERIFY), None).await? {
        Some(job) if job.is_finished() => {
            report::record(ctx, &policy, &job).await?;
            ProjectedSecret::new(&owner, &job.job.key().name)
                .delete(ctx)
                .await?;
            jobs::delete(ctx, &job.job, PropagationPolicy::Background).await?;
            return Ok(POLL);
        }
        Some(job) => {
            monitor(ctx, &policy, &job).await?;
            (POLL, job.rejection().map(|blocked| blocked.convert()))
        }
        None => match StartError::split(start_if_due(ctx, &policy).await)? {
            Ok(next) => (next, None),
            Err(blocked) => (POLL, Some(blocked)),
        },
    };
    report::write(ctx, &policy, policy.status.clone().unwrap_or_default(), obstacle).await?;
    Ok(next)
}

/// The source and repository that a Job checks; `None` if the policy no longer lists them.
fn target_of(policy: &Arc<SnapshotPolicy>, job: &MoverJob) -> Option<Target> {
    let id = job.job.annotation(names::VERIFIES);
    targets::of(policy)
        .into_iter()
        .find(|target| id.is_none_or(|id| id == target.id()))
}

/// The key in `status.verifications`.
fn run_key(target: &Target, mode: Mode) -> String {
    format!(
        "{}/{}",
        if mode == Mode::Deep { "deep" } else { "quick" },
        target.id()
    )
}

fn projects_credentials(policy: &SnapshotPolicy) -> bool {
    policy.spec.credential_projection.iter().any(|c| c.enabled)
}

fn last_run(target: &Target, mode: Mode) -> Option<&VerificationRun> {
    run_in(target.policy.status.as_ref()?, target, mode)
}

fn run_in<'a>(status: &'a SnapshotPolicyStatus, target: &Target, mode: Mode) -> Option<&'a VerificationRun> {
    match mode {
        _ if !target.is_whole_policy() => status.verifications.get(&run_key(target, mode)),
        Mode::Quick => status.quick_verification.as_ref(),
        Mode::Deep => status.deep_verification.as_ref(),
    }
}

async fn monitor(ctx: &Context, policy: &Arc<SnapshotPolicy>, job: &MoverJob) -> Result<(), Error> {
    let repository = target_of(policy, job).and_then(|target| target.repository_key());
    let consumer = Consumer {
        owner: Owner::of(&**policy),
        repository: repository.clone(),
        unique_id: None,
        requested: projects_credentials(policy),
    };
    consumer.sync(ctx, &job.job).await?;
    if let Some(repository) = repository.and_then(|key| ctx.cache.repository(&key)) {
        jobs::replace_if_outdated(ctx, job, &repository, start::pod_settings(policy).as_ref()).await?;
    }
    Ok(())
}

async fn start_if_due(ctx: &Context, policy: &Arc<SnapshotPolicy>) -> Checked<Next> {
    let Some(spec) = policy.spec.verification.as_ref().filter(|_| !policy.spec.suspend) else {
        return Ok(Next::Settled);
    };
    let quick = spec.quick.as_ref().map(|quick| (Mode::Quick, &quick.schedule));
    let deep = spec.deep.as_ref().map(|deep| (Mode::Deep, &deep.schedule));
    let mut due = Vec::new();
    for target in targets::of(policy) {
        let has_backup = target.last_success(&ctx.cache).is_some();
        for (mode, schedule) in quick.into_iter().chain(deep) {
            let at = due_at(ctx, &target, mode, schedule.as_ref()).map_err(|error| {
                blocked(
                    "InvalidSchedule",
                    format!("A schedule in spec.verification is invalid: {error}"),
                )
            })?;
            due.extend(at.filter(|_| has_backup).map(|at| (at, mode, target.clone())));
        }
    }
    due.sort_by_key(|(at, ..)| *at);
    let (now, mut result) = (ctx.clock.now(), Ok(Next::Settled));
    for (at, mode, target) in due {
        if at > now {
            return result.and(Ok(at
                .duration_since(now)
                .min(SignedDuration::from_hours(24))
                .into()));
        }
        match Box::pin(start::start(ctx, &target, spec, mode)).await {
            // An unavailable repository must not keep the others from being checked.
            Err(obstacle @ StartError::Blocked(_)) => result = result.and(Err(obstacle)),
            started => return started.and(result).map(|_| POLL),
        }
    }
    result
}

/// The first scheduled time after the last run, so that missed runs collapse into one. A manual request is always due.
fn due_at(
    ctx: &Context,
    target: &Target,
    mode: Mode,
    schedule: Option<&VerificationSchedule>,
) -> Result<Option<Timestamp>, String> {
    let policy = &target.policy;
    let (last, request) = (
        last_run(target, mode),
        policy.annotations().get(names::RUN_REQUESTED),
    );
    if request.is_some() && request != last.and_then(|run| run.request.as_ref()) {
        return Ok(Some(Timestamp::UNIX_EPOCH));
    }
    let Some(schedule) = schedule.cloned() else {
        return Ok(None);
    };
    let repository = target.repository_key().and_then(|key| ctx.cache.repository(&key));
    let defaults = repository
        .and_then(|r| r.spec.schedule_defaults.clone())
        .unwrap_or_default();
    let jitter = match schedule.jitter.or(defaults.jitter) {
        Some(text) => shared::duration(&text).ok_or("jitter must be a duration such as 30m")?,
        None => SignedDuration::ZERO,
    };
    let (timezone, uid) = (
        schedule.timezone.or(defaults.timezone),
        policy.uid().unwrap_or_default(),
    );
    let since = last
        .map(|run| run.finished_at)
        .or(policy.creation_timestamp().map(|t| t.0));
    Timetable::new(&schedule.cron, timezone.as_deref(), jitter, &uid)
        .and_then(|timetable| timetable.next_after(since.unwrap_or(Timestamp::UNIX_EPOCH)))
        .map(Some)
        .map_err(|error| error.to_string().replace("spec.schedule.", ""))
}
