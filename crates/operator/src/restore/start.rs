//! Starts the Jobs of a Restore. One reconcile records a Job in the status and the next one creates it, so that a crash
//! never leaves an unrecorded Job.

use super::destination::{Target, in_place};
use super::facts::{Query, RestoreFacts};
use super::step::{POLL_INTERVAL, PROGRESS_INTERVAL};
use super::write::{request, user};
use super::{finish, job, status};
use crate::cache::Dirty;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::jobs::driver::limits;
use crate::jobs::{self, Mover, StartError, Workloads};
use holdfast_api::restore::{ResolvedRestore, RestoreStatus};
use holdfast_core::reasons::Reason;
use holdfast_core::restore::RestoreReason;
use holdfast_protocol::work::Operation;
use holdfast_runtime::queue::Next;
use jiff::Timestamp;

const TARGET_SKIPPED: &str = "The backup exists and the restore has a user. The volume was not checked, because \
    it does not exist yet. Nothing was written, because spec.dryRun is set.";

/// Starts the Job that searches the repository.
pub async fn lookup(
    ctx: &Context,
    facts: &RestoreFacts,
    query: Query,
    repository: &RepositoryView,
    now: Timestamp,
) -> Result<Next, Error> {
    let mut wanted = query.wanted;
    wanted.selection = match &facts.restore.spec.selection {
        Some(selection) => selection.paths.clone(),
        None => vec!["/".to_owned()],
    };

    let mover = job::mover(ctx, facts, repository, Operation::Resolve { wanted });
    let message = format!("Job {} is searching the repository for the backup.", mover.key());
    lookup_job(ctx, facts, mover, &message, now).await
}

/// Starts `mover` as the Job of the stage `Selecting`.
pub async fn lookup_job(
    ctx: &Context,
    facts: &RestoreFacts,
    mover: Mover,
    message: &str,
    now: Timestamp,
) -> Result<Next, Error> {
    let start = record_or_create(ctx, facts, mover, |status| {
        status::set_phase(status, facts, RestoreReason::Resolving, message, now);
    });
    let result = Box::pin(start).await;
    report_if_blocked(ctx, facts, result, now).await
}

/// Starts the Job that writes `snapshot`, or ends a dry run that cannot have one.
pub async fn writing(
    ctx: &Context,
    facts: &RestoreFacts,
    snapshot: &ResolvedRestore,
    repository: &RepositoryView,
    now: Timestamp,
) -> Result<Next, StartError> {
    let target = Target::of(&facts.restore);
    let mut mover = request::mover(ctx, facts, snapshot, repository);
    let workloads = Workloads::of(&ctx.client, facts.namespace());
    let user = Box::pin(user::apply(ctx, facts, snapshot, &workloads, &mut mover)).await?;

    if facts.status().timing.is_none()
        && Box::pin(in_place::is_needed(ctx, facts, &workloads)).await?
        && !facts.restore.spec.dry_run
    {
        status::update(ctx, facts, in_place::record).await?;
        return Ok(Next::AwaitChange);
    }

    Box::pin(target.schedule(ctx, facts, &workloads, &mut mover)).await?;
    if !target.runs_job(facts) {
        if status::update(ctx, facts, |status| status.user = Some(user)).await? {
            return Ok(Next::AwaitChange);
        }
        let end = finish::end(ctx, facts, RestoreReason::RestoreSucceeded, TARGET_SKIPPED, now);
        return Ok(Box::pin(end).await?);
    }

    let action = if facts.restore.spec.dry_run {
        "checking"
    } else {
        "restoring to"
    };
    let message = format!(
        "Job {} is {action} PVC {} as user {}.",
        mover.key(),
        target.pvc_name(facts).unwrap_or_default(),
        user.uid.unwrap_or_default()
    );

    // The Job is created only after the status names it.
    if facts.status().job.is_some() {
        super::record::started(ctx, facts, now).await?;
    }

    let set_started = |status: &mut RestoreStatus| {
        // From the first start until the Restore ends, an admission policy keeps new pods off an existing volume.
        status
            .timing
            .get_or_insert_default()
            .start_time
            .get_or_insert(now);
        target.record_volume(facts, status.target.get_or_insert_default());
        status.user = Some(user);
        status::set_phase(status, facts, RestoreReason::Restoring, &message, now);
    };
    // This PVC is created after the Job is recorded, so its UID needs another write.
    if matches!(target, Target::NewPvcInPlace(_))
        && facts.status().job.is_some()
        && facts.recorded_pvc_uid().is_none()
    {
        status::update(ctx, facts, set_started).await?;
        return Ok(Next::AwaitChange);
    }
    Box::pin(record_or_create(ctx, facts, mover, set_started)).await
}

/// Starts a Job in two reconciles: the first writes its name and the changes of `record` to the status, and the next
/// creates it.
async fn record_or_create(
    ctx: &Context,
    facts: &RestoreFacts,
    mover: Mover,
    record: impl FnOnce(&mut RestoreStatus),
) -> Result<Next, StartError> {
    let key = mover.key();
    if facts.status().job.as_ref().is_none_or(|job| job.name != key.name) {
        // The slot comes first, because a recorded Job keeps other pods off the volume and counts as a change to it.
        limits::request_slot(ctx, &mover)?;
        let recorded = status::update(ctx, facts, |status| {
            status.job = Some(mover.status());
            status.next_attempt_at = None;
            record(status);
        })
        .await;
        limits::keep_after(ctx, &Dirty::Restore(facts.key()), recorded)?;
        return Ok(Next::AwaitChange);
    }

    ctx.results
        .progress()
        .expect(&job::progress_id(facts), &key.namespace);
    jobs::start(ctx, mover).await?;

    // A recorded Job can have waited too, for example after a restart of the operator.
    if facts.status().queued_since.is_some() {
        status::update(ctx, facts, record).await?;
    }
    Ok(PROGRESS_INTERVAL.into())
}

/// Turns an obstacle into a condition and a requeue.
pub async fn report_if_blocked(
    ctx: &Context,
    facts: &RestoreFacts,
    result: Result<Next, StartError>,
    now: Timestamp,
) -> Result<Next, Error> {
    match result {
        Ok(next) => Ok(next),
        // The class of a PVC cannot change, so waiting would not help.
        Err(StartError::Blocked(blocked)) if blocked.reason == Reason::VolumeShared => {
            Box::pin(finish::end(
                ctx,
                facts,
                RestoreReason::VolumeShared,
                &blocked.message,
                now,
            ))
            .await
        }
        Err(StartError::Blocked(blocked)) => {
            let object = Dirty::Restore(facts.key());
            if let Some(next) = limits::postpone_report(ctx, &object, blocked.reason) {
                return Ok(next);
            }
            status::report_wait(ctx, facts, blocked.reason.into(), &blocked.message, now).await?;
            Ok(if limits::is_queued(ctx, &object) {
                Next::AwaitChange
            } else {
                POLL_INTERVAL.into()
            })
        }
        Err(StartError::Failed(error)) => Err(error),
    }
}
