//! Carries out one step for a Restore: updates the status, and creates PVCs and Jobs.

use super::decide::RestoreStep;
use super::observe::RestoreFacts;
use super::pvcs::Pvc;
use super::{checks, credentials, exclusive, finish, job, new_pvc, placement, prime, report, session, user};
use crate::cache::keys::ObjectKey;
use crate::cache::views::{JobView, RepositoryView};
use crate::context::{Context, Error};
use crate::jobs::pod::colocation;
use crate::jobs::{self, Mover, MoverJob, Owner, StartError, Workloads};
use holdfast_api::restore::{
    PvcIdentity, RecordedUser, ResolvedRestore, RestoreProgress, RestoreStatus, TargetStatus,
};
use holdfast_api::snapshot::Timing;
use holdfast_api::{conditions, names};
use holdfast_core::backoff;
use holdfast_core::reasons::Reason;
use holdfast_core::restore::RestoreReason;
use holdfast_protocol::work::Operation;
use holdfast_runtime::queue::Next;
use jiff::Timestamp;
use kube::api::PropagationPolicy;
use kube::runtime::events::EventType;
use std::sync::Arc;
use std::time::Duration;

/// How often the progress of a running Job is copied to the status.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

pub async fn apply(
    ctx: &Context,
    facts: &RestoreFacts,
    step: RestoreStep,
    now: Timestamp,
) -> Result<Next, Error> {
    match step {
        RestoreStep::Idle(delay) => {
            finish::expire_jobs(ctx, facts).await?;
            Ok(delay.map_or(Next::Settled, Next::from))
        }
        RestoreStep::Wait(reason, message, delay) => {
            credentials::while_waiting(ctx, facts).await?;
            report_blocked(ctx, facts, reason, &message, now).await?;
            Ok(delay.into())
        }
        RestoreStep::Fail(reason, message) | RestoreStep::Finish(reason, message) => {
            finish::end(ctx, facts, reason, &message, now).await
        }
        RestoreStep::Begin(pvc) => begin(ctx, facts, &pvc, now).await,
        RestoreStep::AwaitPvc => await_pvc(ctx, facts, now).await,
        RestoreStep::DeleteJobs(jobs) => {
            delete_jobs(ctx, &jobs).await?;
            Ok(Next::After(Duration::from_secs(2)))
        }
        RestoreStep::Restart => restart(ctx, facts, now).await,
        RestoreStep::Select(resolved) => record_resolved(ctx, facts, *resolved, now).await,
        RestoreStep::StartQuery(query, repository) => {
            let operation = session::operation(ctx, &facts.view, &repository, query.wanted);
            start(ctx, facts, &repository, operation, None, now).await
        }
        RestoreStep::StartRestore(repository, target) => {
            let item = job::item(&facts.view, facts.resolved().ok_or(Error::Conflict)?);
            let operation = Operation::Restore { item };
            start(ctx, facts, &repository, operation, Some(target), now).await
        }
        RestoreStep::CreatePvc => create_pvc(ctx, facts, Box::pin(new_pvc::create(ctx, facts)), now).await,
        RestoreStep::CreatePrime => create_pvc(ctx, facts, Box::pin(prime::create(ctx, facts)), now).await,
        RestoreStep::DeleteReservation => {
            new_pvc::delete_reservation(ctx, facts).await?;
            Ok(Next::After(Duration::from_secs(1)))
        }
        RestoreStep::Running(job) => monitor(ctx, facts, &job, now).await,
        RestoreStep::Retry(reason, cause, next) => retry(ctx, facts, reason, &cause, next, now).await,
        RestoreStep::Written(written) => finish::written(ctx, facts, &written, now).await,
        RestoreStep::Salvaged(cause) => finish::salvaged(ctx, facts, cause, now).await,
        RestoreStep::Rebind(volume, pvc) => prime::rebind(ctx, facts, &volume, &pvc, now).await,
    }
}

/// Releases the credentials and progress entry of the current Job.
pub(super) async fn cleanup(ctx: &Context, facts: &RestoreFacts) -> Result<(), Error> {
    credentials::delete(ctx, facts).await?;
    ctx.results.progress().forget(&job::progress_id(&facts.view));
    Ok(())
}

async fn report_blocked(
    ctx: &Context,
    facts: &RestoreFacts,
    reason: RestoreReason,
    message: &str,
    now: Timestamp,
) -> Result<Next, Error> {
    report::write(ctx, facts, |s| report::set_phase(s, facts, reason, message, now)).await?;
    let status = facts.view.status.as_ref();
    let previous = status.and_then(|s| conditions::get(&s.conditions, conditions::READY));
    if matches!(
        reason,
        RestoreReason::Blocked(Reason::PrivilegedMoverNotPermitted | Reason::RestoreNeedsRoot)
    ) && previous.is_none_or(|c| c.reason != reason.reason())
    {
        ctx.events
            .warn(&facts.view, reason.reason(), message, "AnnotateNamespace")
            .await;
    }
    Ok(Next::After(Duration::from_secs(10)))
}

async fn await_pvc(ctx: &Context, facts: &RestoreFacts, now: Timestamp) -> Result<Next, Error> {
    cleanup(ctx, facts).await?;
    delete_jobs(ctx, &Owner::of(&*facts.view).jobs(ctx)).await?;
    let message = "Ready to populate a PVC whose spec.dataSourceRef names this Restore.";
    report::write(ctx, facts, |status| {
        reset_status(status, facts);
        report::set_phase(status, facts, RestoreReason::WaitingForClaim, message, now);
    })
    .await?;
    Ok(Next::Settled)
}

async fn restart(ctx: &Context, facts: &RestoreFacts, now: Timestamp) -> Result<Next, Error> {
    cleanup(ctx, facts).await?;
    report::write(ctx, facts, |status| {
        let target = status.target.take().filter(|_| facts.populates());
        reset_status(status, facts);
        status.target = target.map(|target| TargetStatus {
            pvc_prime: None,
            ..target
        });
        let message = "The spec changed, so the restore starts over.";
        report::set_phase(status, facts, RestoreReason::Resolving, message, now);
    })
    .await?;
    Ok(Next::Settled)
}

/// Clears the progress but keeps the conditions, the test results and the PVCs already attempted in this generation.
pub(super) fn reset_status(status: &mut RestoreStatus, facts: &RestoreFacts) {
    let conditions = std::mem::take(&mut status.conditions);
    let mut ended = std::mem::take(&mut status.finished_pvc_uids);
    if facts.is_edited() {
        ended.clear();
    }
    *status = RestoreStatus {
        conditions,
        finished_pvc_uids: ended,
        source_kind: status.source_kind.take(),
        test: status.test.take(),
        ..RestoreStatus::default()
    };
}

/// Starts populating a PVC. The snapshot is selected again for each PVC.
async fn begin(ctx: &Context, facts: &RestoreFacts, pvc: &Pvc, now: Timestamp) -> Result<Next, Error> {
    cleanup(ctx, facts).await?;
    let before = facts.populating_uid().is_some() && !facts.view.is_test();
    let message = format!("Populating PVC {}.", pvc.name);
    report::write(ctx, facts, |status| {
        reset_status(status, facts);
        status.target = Some(TargetStatus {
            pvc_ref: Some(PvcIdentity {
                name: pvc.name.clone(),
                uid: Some(pvc.uid.clone()),
            }),
            source_pvc: pvc.source_pvc().map(str::to_owned),
            ..TargetStatus::default()
        });
        report::set_phase(status, facts, RestoreReason::Resolving, &message, now);
    })
    .await?;
    if before {
        let note = format!(
            "PVC {} is new or was re-created, so the restore runs again.",
            pvc.name
        );
        ctx.events
            .publish(
                &facts.view,
                EventType::Normal,
                Reason::ClaimRecreated,
                &note,
                "PopulateClaim",
            )
            .await;
    }
    Ok(Next::Settled)
}

async fn record_resolved(
    ctx: &Context,
    facts: &RestoreFacts,
    resolved: ResolvedRestore,
    now: Timestamp,
) -> Result<Next, Error> {
    cleanup(ctx, facts).await?;
    let message = match &resolved.kopia_snapshot_id {
        Some(id) => format!("Selected snapshot {id}."),
        None => "No snapshot was found, so the target stays unchanged.".to_owned(),
    };
    report::write(ctx, facts, |status| {
        status.resolved = Some(resolved);
        status.job = None;
        status.attempts = None;
        status.next_attempt_at = None;
        if !facts.populates() && !facts.browses() {
            status.target = Some(TargetStatus {
                pvc_ref: Some(PvcIdentity {
                    name: job::target(&facts.view),
                    uid: None,
                }),
                ..TargetStatus::default()
            });
        }
        report::set_phase(status, facts, RestoreReason::Restoring, &message, now);
    })
    .await?;
    if let Some(job) = &facts.job {
        jobs::set_ttl(ctx, &job.job).await?;
    }
    Ok(Next::Settled)
}

/// Records the Job in one reconcile and creates it in the next, so that a crash never leaves an unrecorded Job.
async fn start(
    ctx: &Context,
    facts: &RestoreFacts,
    repository: &RepositoryView,
    operation: Operation,
    target: Option<String>,
    now: Timestamp,
) -> Result<Next, Error> {
    let mut mover = job::mover(ctx, &facts.view, repository, operation, target.clone());
    let workloads = Workloads::of(&ctx.client, &ObjectKey::of(&*facts.view).namespace);
    if target.is_some() && facts.targets_block_volume() {
        jobs::volumes::block::write_device(&mut mover, facts.rebinds());
    }
    let prepared = Box::pin(async {
        let user = user::apply(ctx, facts, &workloads, &mut mover).await?;
        prepare_target(ctx, facts, &workloads, &mut mover)
            .await
            .map(|()| user)
    })
    .await;
    let user = match prepared {
        Ok(user) => user,
        Err(StartError::Blocked(blocked)) => {
            return report_blocked(ctx, facts, blocked.reason.into(), &blocked.message, now).await;
        }
        Err(StartError::Failed(error)) => return Err(error),
    };
    if target.is_some() && checks::skips_target(facts, &workloads).await? {
        if report::write(ctx, facts, |status| status.user = user).await? {
            return Ok(Next::Settled);
        }
        let reason = RestoreReason::RestoreSucceeded;
        return finish::end(ctx, facts, reason, checks::TARGET_SKIPPED, now).await;
    }
    let key = mover.key();
    let status = facts.view.status.clone().unwrap_or_default();
    if status.job.is_none_or(|job| job.name != key.name) {
        report::write(ctx, facts, |s| set_started(s, facts, &mover, target, user, now)).await?;
        return Ok(Next::Settled);
    }
    let id = job::progress_id(&facts.view);
    ctx.results.progress().expect(&id, &key.namespace);
    match jobs::start(ctx, mover).await {
        Ok(_) => Ok(Next::After(PROGRESS_INTERVAL)),
        Err(StartError::Blocked(blocked)) => {
            report_blocked(ctx, facts, blocked.reason.into(), &blocked.message, now).await
        }
        Err(StartError::Failed(error)) => Err(error),
    }
}

/// Checks that the Job may write to the target PVC now, and sets the Job's node affinity and tolerations.
async fn prepare_target(
    ctx: &Context,
    facts: &RestoreFacts,
    workloads: &Workloads,
    mover: &mut Mover,
) -> Result<(), StartError> {
    if mover.target.is_none() {
        return Ok(());
    }
    if let Some(snapshot) = exclusive::pvc(&facts.view).and_then(|pvc| running_backup(ctx, facts, pvc)) {
        let message = format!(
            "Waiting for Snapshot {snapshot} to finish reading the target PVC, because it would store a half-restored volume."
        );
        return Err(jobs::blocked(Reason::WaitingForBackup, message));
    }
    if let Some(other) = exclusive::restore_ahead(ctx, facts) {
        let message = format!("Waiting for Restore {other} to finish writing to the target PVC.");
        return Err(jobs::blocked(Reason::WaitingForRestore, message));
    }
    let pvc = new_pvc::admitted(ctx, facts).await?;
    if facts.populates() {
        colocation::inherit_tolerations(workloads, mover, pvc.source_pvc().unwrap_or(&pvc.name))
            .await
            .map_err(Error::from)?;
    } else if facts.rebinds() {
        placement::apply(ctx, &facts.view, workloads, mover, &pvc).await?;
    } else {
        colocation::colocate(&ctx.client, workloads, mover, &pvc.name)
            .await
            .map_err(Error::from)?;
    }
    Ok(())
}

/// The name of a Snapshot whose unfinished Job reads `pvc` itself, and not a copy.
fn running_backup(ctx: &Context, facts: &RestoreFacts, pvc: &str) -> Option<String> {
    let namespace = ObjectKey::of(&*facts.view).namespace;
    let running = ctx.cache.jobs(|job| {
        job.metadata.namespace.as_ref() == Some(&namespace)
            && job.label(names::OP_LABEL) == Some(names::OP_BACKUP)
            && !job.is_terminal()
    });
    running.iter().find_map(|job| {
        let name = job.annotation(names::JOB_OWNER)?;
        let snapshot = ctx.cache.snapshot(&ObjectKey::new(&namespace, name))?;
        let is_reading = snapshot.snapshot_id().is_none() && !jobs::Source::is_staged(&snapshot);
        (is_reading && snapshot.recorded_pvc() == Some(pvc)).then(|| name.to_owned())
    })
}

fn set_started(
    status: &mut RestoreStatus,
    facts: &RestoreFacts,
    mover: &Mover,
    target: Option<String>,
    user: Option<RecordedUser>,
    now: Timestamp,
) {
    let key = mover.key();
    status.job = Some(mover.status());
    status.next_attempt_at = None;
    let Some(pvc) = target else {
        let message = match facts.view.spec.target.browse {
            Some(_) => format!("Job {key} runs the browse session."),
            None => format!("Job {key} is searching the repository for the snapshot."),
        };
        return report::set_phase(status, facts, RestoreReason::Resolving, &message, now);
    };
    status.timing.insert(Timing::default()).start_time = Some(now);
    if facts.rebinds() {
        status.target.get_or_insert_default().pvc_prime = Some(facts.prime());
    }
    let named = status.target.as_ref().and_then(|target| target.pvc_ref.as_ref());
    let pvc = named.map_or(&pvc, |named| &named.name);
    let uid = user.as_ref().and_then(|user| user.uid).unwrap_or_default();
    status.user = user;
    let action = if facts.view.spec.dry_run {
        "checking"
    } else {
        "restoring to"
    };
    let message = format!("Job {key} is {action} PVC {pvc} as user {uid}.");
    report::set_phase(status, facts, RestoreReason::Restoring, &message, now);
}

async fn monitor(ctx: &Context, facts: &RestoreFacts, job: &MoverJob, now: Timestamp) -> Result<Next, Error> {
    let repository = facts.repository_key().and_then(|key| ctx.cache.repository(&key));
    let state = jobs::monitor(ctx, job, repository.as_deref(), facts.view.spec.mover.as_ref()).await?;
    let has_moved = job.is_slow_to_start(now)
        && colocation::is_misplaced(&ctx.client, &job.job, &job::target(&facts.view)).await?;
    if has_moved {
        tracing::info!(job = %job.job.key(), "the target volume moved to another node; re-creating the Job");
        delete_job(ctx, facts).await?;
    }
    if has_moved || state == jobs::Progress::Replaced {
        report::write(ctx, facts, |status| status.progress = None).await?;
        return Ok(Next::After(PROGRESS_INTERVAL));
    }
    let revoked = credentials::sync(ctx, facts, &job.job).await?;
    let id = job::progress_id(&facts.view);
    ctx.results.progress().expect(&id, &job.job.key().namespace);
    let reason = match (state, job.job.label(names::OP_LABEL)) {
        (jobs::Progress::Blocked(blocked), _) => blocked.reason.into(),
        _ if job.is_slow_to_start(now) => Reason::PodNotStarted.into(),
        (_, Some(names::OP_RESTORE)) => RestoreReason::Restoring,
        (_, _) => RestoreReason::Resolving,
    };
    let slow = job.output.outcome().is_err() && job.is_past_startup(now);
    report::write(ctx, facts, |status| {
        // Records that the Job existed, in case it is deleted before its result is read.
        if job.job.label(names::OP_LABEL) == Some(names::OP_RESTORE)
            && job.job.metadata.deletion_timestamp.is_none()
        {
            status.progress.get_or_insert_default();
        }
        if let Some(progress) = ctx.results.progress().of(&id) {
            status.progress = Some(RestoreProgress {
                bytes_restored: progress.done(),
                bytes_total: progress.total(),
                files_restored: 0,
            });
        }
        if let Some(message) = slow.then(|| job.progress_message()).or(revoked) {
            report::set_phase(status, facts, reason, &message, now);
        }
    })
    .await?;
    Ok(Next::After(PROGRESS_INTERVAL))
}

/// Schedules another attempt and deletes the Job.
async fn retry(
    ctx: &Context,
    facts: &RestoreFacts,
    reason: RestoreReason,
    cause: &str,
    next: Option<Timestamp>,
    now: Timestamp,
) -> Result<Next, Error> {
    cleanup(ctx, facts).await?;
    let attempts = facts
        .view
        .status
        .as_ref()
        .and_then(|s| s.attempts)
        .unwrap_or(0)
        .saturating_add(1);
    let (next, message) = match next {
        Some(next) => (next, cause.to_owned()),
        None => {
            let next = backoff::REPOSITORY.next(attempts, now);
            (next, format!("{cause} Retrying at {next}."))
        }
    };
    report::write(ctx, facts, |status| {
        end_attempt(status);
        status.next_attempt_at = Some(next);
        report::set_phase(status, facts, reason, &message, now);
    })
    .await?;
    delete_job(ctx, facts).await?;
    Ok(next.duration_since(now).into())
}

/// Gives the next Job and its prime PVC new names.
fn end_attempt(status: &mut RestoreStatus) {
    status.attempts = Some(status.attempts.unwrap_or(0).saturating_add(1));
    status.progress = None;
    status.job = None;
    status.failure = None;
    if let Some(timing) = &mut status.timing {
        timing.end_time = None;
    }
    if let Some(target) = &mut status.target {
        target.pvc_prime = None;
        target.volume = None;
    }
}

/// Deletes the current Job and the prime PVC that it owns.
pub(super) async fn delete_job(ctx: &Context, facts: &RestoreFacts) -> Result<(), Error> {
    match &facts.job {
        Some(job) => delete_jobs(ctx, &[Arc::clone(&job.job)]).await,
        None => Ok(()),
    }
}

/// Deletes Jobs in the foreground, so that each stays visible as long as its pod can still write.
pub(super) async fn delete_jobs(ctx: &Context, jobs: &[Arc<JobView>]) -> Result<(), Error> {
    for job in jobs {
        jobs::delete(ctx, job, PropagationPolicy::Foreground).await?;
    }
    Ok(())
}

/// Runs `create` and reports a rejection. The PVC watch requeues the Restore when the PVC appears and when it is bound.
async fn create_pvc(
    ctx: &Context,
    facts: &RestoreFacts,
    create: impl Future<Output = Result<(), StartError>>,
    now: Timestamp,
) -> Result<Next, Error> {
    credentials::while_waiting(ctx, facts).await?;
    match create.await {
        Ok(()) => Ok(Next::After(PROGRESS_INTERVAL)),
        // No ResourceQuota covers the volume of a central Job until the tenant's PVC exists.
        Err(StartError::Blocked(blocked)) if facts.central.is_some() && facts.target_pvc().is_none() => {
            retry(ctx, facts, blocked.reason.into(), &blocked.message, None, now).await
        }
        Err(StartError::Blocked(blocked)) => {
            report_blocked(ctx, facts, blocked.reason.into(), &blocked.message, now).await
        }
        Err(StartError::Failed(error)) => Err(error),
    }
}
