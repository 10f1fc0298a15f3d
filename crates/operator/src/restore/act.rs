//! Carries out one step for a Restore.

use super::cleanup::{self, delete_job, delete_jobs, release_job};
use super::destination::prime::{self, Rebind};
use super::destination::{Target, in_place, new_pvc};
use super::facts::RestoreFacts;
use super::pvcs::Pvc;
use super::stage::Stage;
use super::step::{POLL_INTERVAL, PROGRESS_INTERVAL, RestoreStep};
use super::{finish, job, record, start, status};
use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use crate::jobs::pod::colocation;
use crate::jobs::{self, Blocked, MoverJob, Owner, StartError, Workloads};
use crate::provenance;
use crate::repository_state::{damage, scan};
use holdfast_api::restore::{
    PvcIdentity, RecordedUser, Resolution, ResolvedRestore, RestoreProgress, RestoreStatus, TargetStatus,
};
use holdfast_api::snapshot::RunFailure;
use holdfast_core::backoff;
use holdfast_core::reasons::Reason;
use holdfast_core::restore::RestoreReason;
use holdfast_protocol::restore::RestoreResult;
use holdfast_runtime::log;
use holdfast_runtime::queue::Next;
use jiff::Timestamp;
use kube::runtime::events::EventType;
use std::time::Duration;

/// How long to wait before checking whether deleted Jobs are gone.
const JOB_DELETION_DELAY: Duration = Duration::from_secs(2);
/// How long to wait before replacing a deleted reservation.
const PVC_DELETION_DELAY: Duration = Duration::from_secs(1);

/// Carries out `step`, and returns when to reconcile again. Returns a conflict if the Restore has changed since it was read.
pub async fn apply(
    ctx: &Context,
    facts: &RestoreFacts,
    step: RestoreStep,
    now: Timestamp,
) -> Result<Next, Error> {
    tracing::debug_span!("restore", stage = %log::variant_name(&facts.stage())).in_scope(|| log::step(&step));

    if matches!(step, RestoreStep::Fail(..) | RestoreStep::Salvaged(_))
        && facts.job.as_ref().is_some_and(|job| job.output.reports_damage())
        && let Some(repository) = facts.repository_key()
    {
        damage::record(ctx, &repository).await?;
    }

    let target = Target::of(&facts.restore);
    match step {
        RestoreStep::Idle(delay) => {
            if facts.stage() == Stage::Finished {
                cleanup::expire_jobs(ctx, facts).await?;
            }
            Ok(delay.map_or(Next::AwaitChange, Next::from))
        }
        RestoreStep::Wait(reason, message, delay) => {
            cleanup::sync_credentials_while_waiting(ctx, facts).await?;
            status::report_wait(ctx, facts, reason, &message, now).await?;
            Ok(delay.into())
        }
        RestoreStep::AwaitApproval(reason, message, token) => {
            Box::pin(await_approval(ctx, facts, reason, &message, token, now)).await
        }
        RestoreStep::Fail(reason, message) | RestoreStep::Finish(reason, message) => {
            finish::end(ctx, facts, reason, &message, now).await
        }
        RestoreStep::Begin(pvc) => begin(ctx, facts, &pvc, now).await,
        RestoreStep::AwaitPvc => await_pvc(ctx, facts, now).await,
        RestoreStep::DeleteJobs(jobs) => {
            delete_jobs(ctx, &jobs).await?;
            Ok(Next::After(JOB_DELETION_DELAY))
        }
        RestoreStep::Restart => restart(ctx, facts, now).await,
        RestoreStep::StartLookup(query, repository) => {
            start::lookup(ctx, facts, *query, &repository, now).await
        }
        RestoreStep::Select(snapshot) => select(ctx, facts, *snapshot, now).await,
        RestoreStep::StartWriting(snapshot, repository) => {
            let result = Box::pin(start::writing(ctx, facts, &snapshot, &repository, now)).await;
            start::report_if_blocked(ctx, facts, result, now).await
        }
        RestoreStep::Monitor(job) => monitor(ctx, facts, &job, now).await,
        RestoreStep::Retry(reason, cause, at) => retry(ctx, facts, reason, &cause, at, now, |_| {}).await,
        RestoreStep::RetryAfterCrash(crashes, cause) => {
            let reason = RestoreReason::JobInterrupted;
            retry(ctx, facts, reason, &cause, None, now, |status| {
                status.crashes = Some(crashes)
            })
            .await
        }
        RestoreStep::RetryAs(user, cause) => Box::pin(retry_as(ctx, facts, user, &cause, now)).await,
        RestoreStep::CreatePrime => {
            let create = async { prime::create(ctx, facts, &target.admitted_pvc(ctx, facts).await?).await };
            create_pvc(ctx, facts, Box::pin(create), now).await
        }
        RestoreStep::CreatePvc => create_pvc(ctx, facts, Box::pin(target.create_pvc(ctx, facts)), now).await,
        RestoreStep::DeleteReservation => {
            new_pvc::delete_reservation(ctx, facts).await?;
            Ok(Next::After(PVC_DELETION_DELAY))
        }
        RestoreStep::Written(written) => finish::written(ctx, facts, &written, now).await,
        RestoreStep::Checked(changes) => finish::checked(ctx, facts, changes.as_deref(), now).await,
        RestoreStep::Salvaged(cause) => finish::salvaged(ctx, facts, cause, now).await,
        RestoreStep::Rebind(volume, pvc) => match prime::rebind(ctx, facts, &volume, &pvc, now).await? {
            Rebind::Pending(next) => Ok(next),
            Rebind::Failed(reason, cause) => {
                let message = format!("{cause} {}", target.how_to_retry());
                finish::end(ctx, facts, reason, &message, now).await
            }
        },
    }
}

/// Publishes the approval that the Restore waits for. What a lookup Job has found is checked again by another Job.
async fn await_approval(
    ctx: &Context,
    facts: &RestoreFacts,
    reason: RestoreReason,
    message: &str,
    token: String,
    now: Timestamp,
) -> Result<Next, Error> {
    let record = |status: &mut RestoreStatus| status.approval_token = Some(token);
    if let Some(job) = &facts.job {
        list_passed_over(ctx, facts, job, now).await?;
        return retry(ctx, facts, reason, message, None, now, record).await;
    }

    cleanup::sync_credentials_while_waiting(ctx, facts).await?;
    status::update(ctx, facts, |status| {
        status::set_phase(status, facts, reason, message, now);
        record(status);
    })
    .await?;
    Ok(POLL_INTERVAL.into())
}

/// Requests a scan if the lookup `job` names a backup that may have no Snapshot yet, so that a user can choose it.
async fn list_passed_over(
    ctx: &Context,
    facts: &RestoreFacts,
    job: &MoverJob,
    now: Timestamp,
) -> Result<(), Error> {
    if let Some(RestoreResult::Resolved(lookup)) = job::result(job)
        && let Some(other) = lookup.passed_over
        && let Some(repository) = facts.repository_key().and_then(|key| ctx.cache.repository(&key))
    {
        // The backup can have ended long after its start. A forged start in the future must not cause endless scans.
        let requested_at = Target::of(&facts.restore).requested_at(facts);
        let catalog = repository.status.catalog.as_ref();
        let scanned_at = catalog.and_then(|catalog| catalog.last_scan_started_at);
        if scanned_at < Some(requested_at.max(other.start_time)) && other.start_time <= now {
            scan::request(ctx, &repository, now).await?;
        }
    }
    Ok(())
}

async fn await_pvc(ctx: &Context, facts: &RestoreFacts, now: Timestamp) -> Result<Next, Error> {
    release_job(ctx, facts).await?;
    delete_jobs(ctx, &Owner::of(&*facts.restore).jobs(ctx)).await?;

    let message = "Ready to populate a PVC whose spec.dataSourceRef names this Restore.";
    status::update(ctx, facts, |status| {
        status::reset(status, facts);
        status::set_phase(status, facts, RestoreReason::WaitingForClaim, message, now);
    })
    .await?;
    Ok(Next::AwaitChange)
}

async fn restart(ctx: &Context, facts: &RestoreFacts, now: Timestamp) -> Result<Next, Error> {
    release_job(ctx, facts).await?;

    status::update(ctx, facts, |status| {
        let target = status.target.take();
        status::reset(status, facts);
        status.target = target.map(|target| TargetStatus {
            pvc_prime: None,
            ..target
        });
        let message = "The spec changed, so the restore starts over.";
        status::set_phase(status, facts, RestoreReason::Resolving, message, now);
    })
    .await?;
    Ok(Next::AwaitChange)
}

/// Starts populating a PVC. The snapshot is selected again for each PVC.
async fn begin(ctx: &Context, facts: &RestoreFacts, pvc: &Pvc, now: Timestamp) -> Result<Next, Error> {
    release_job(ctx, facts).await?;

    let message = format!("Populating PVC {}.", pvc.name);
    status::update(ctx, facts, |status| {
        status::reset(status, facts);
        status.target = Some(TargetStatus {
            pvc_ref: Some(PvcIdentity {
                name: pvc.name.clone(),
                uid: Some(pvc.uid.clone()),
            }),
            source_pvc: pvc.source_pvc().map(str::to_owned),
            ..TargetStatus::default()
        });
        status::set_phase(status, facts, RestoreReason::Resolving, &message, now);
    })
    .await?;

    if facts.populating_uid().is_some() && !facts.is_background {
        let note = format!(
            "PVC {} is new or was re-created, so the restore runs again.",
            pvc.name
        );
        ctx.events
            .publish(
                &facts.restore,
                EventType::Normal,
                Reason::ClaimRecreated,
                &note,
                "PopulateClaim",
            )
            .await;
    }
    Ok(Next::AwaitChange)
}

/// Records the snapshot, which ends the stage `Selecting`.
async fn select(
    ctx: &Context,
    facts: &RestoreFacts,
    mut snapshot: ResolvedRestore,
    now: Timestamp,
) -> Result<Next, Error> {
    // The repository learns of an acceptance only with the next backup.
    if let Some(time) = snapshot.earlier_data_time
        && let Some(pvc) = snapshot.volume.as_ref().and_then(|volume| volume.name.as_ref())
        && provenance::is_accepted(ctx, &ObjectKey::new(facts.source_namespace(), pvc), time)
    {
        snapshot.earlier_data_time = None;
    }

    release_job(ctx, facts).await?;

    let message = match &snapshot.kopia_snapshot_id {
        Some(id) => format!("Selected backup {id}."),
        None => "No backup was found, so the target stays unchanged.".to_owned(),
    };
    status::update(ctx, facts, |status| {
        let candidates = &mut status.empty_start_candidates;
        candidates.retain(|uid, _| facts.claims.iter().any(|pvc| pvc.uid == *uid));
        if snapshot.resolution == Resolution::NoSnapshot {
            let uid = facts.populating_uid().map(str::to_owned);
            candidates.extend(uid.zip(snapshot.passed_over.clone()));
        }

        status.resolved = Some(snapshot);
        status.queued_since = None;
        status.queued_seconds = None;
        status.job = None;
        status.attempts = None;
        status.retried_failure = None;
        status.next_attempt_at = None;
        if let Some(name) = Target::of(&facts.restore).pvc_name(facts) {
            let pvc = PvcIdentity {
                name: name.to_owned(),
                uid: None,
            };
            status.target.get_or_insert_default().pvc_ref.get_or_insert(pvc);
        }
        status::set_phase(status, facts, RestoreReason::Restoring, &message, now);
    })
    .await?;

    if let Some(job) = &facts.job {
        jobs::set_ttl(ctx, &job.job).await?;
    }
    Ok(Next::AwaitChange)
}

/// Keeps an unfinished Job's credentials current, and reports its progress or why its pod has not started.
async fn monitor(ctx: &Context, facts: &RestoreFacts, job: &MoverJob, now: Timestamp) -> Result<Next, Error> {
    let repository = facts.repository_key().and_then(|key| ctx.cache.repository(&key));
    let state = jobs::monitor(ctx, job, repository.as_deref(), facts.restore.spec.mover.as_ref()).await?;

    let has_moved = match Target::of(&facts.restore).pvc_name(facts) {
        Some(pvc) if job.is_slow_to_start(now) => {
            colocation::is_misplaced(&ctx.client, &job.job, pvc).await?
        }
        Some(_) | None => false,
    };
    if has_moved {
        tracing::info!(job = %job.job.key(), "the target volume moved to another node; re-creating the Job");
        delete_job(ctx, &job.job).await?;
    }
    if has_moved || state == jobs::Progress::Replaced {
        // The pod never started, so creating the Job again repeats nothing.
        status::update(ctx, facts, |status| status.job_uid = None).await?;
        return Ok(PROGRESS_INTERVAL.into());
    }

    let revoked = cleanup::sync_credentials(ctx, facts, &job.job).await?;
    let id = job::progress_id(facts);
    ctx.results.progress().expect(&id, &job.job.key().namespace);

    let writes = facts.stage() != Stage::Selecting;
    let reason = reason_while_running(facts, job, state, now);
    let is_slow = job.output.outcome().is_err() && job.is_past_startup(now);
    let message = if is_slow {
        Some(job.progress_message())
    } else {
        revoked
    };

    status::update(ctx, facts, |status| {
        if writes && job.job.metadata.deletion_timestamp.is_none() {
            status.job_uid = Some(job.job.uid().to_owned());
        }

        record_progress(ctx, &id, status);

        if let Some(message) = message {
            status::set_phase(status, facts, reason, &message, now);
        }
    })
    .await?;
    Ok(PROGRESS_INTERVAL.into())
}

fn reason_while_running(
    facts: &RestoreFacts,
    job: &MoverJob,
    state: jobs::Progress,
    now: Timestamp,
) -> RestoreReason {
    if let jobs::Progress::Blocked(blocked) = state {
        blocked.reason.into()
    } else if job.is_slow_to_start(now) {
        Reason::PodNotStarted.into()
    } else if facts.stage() != Stage::Selecting {
        RestoreReason::Restoring
    } else {
        RestoreReason::Resolving
    }
}

/// Copies the latest report of the Job with this progress `id` to the status.
fn record_progress(ctx: &Context, id: &str, status: &mut RestoreStatus) {
    // A new attempt counts the files of the earlier ones again, so only more than their total is progress.
    let reached = status
        .progress
        .as_ref()
        .map_or(0, |progress| progress.bytes_restored);
    if let Some(progress) = ctx.results.progress().of(id)
        && (status.retried_failure.is_none() || progress.done() > reached)
    {
        status.retried_failure = None;
        status.progress = Some(RestoreProgress {
            bytes_restored: progress.done(),
            bytes_total: progress.total(),
            files_restored: 0,
        });
    }
}

/// Ends the current attempt, and schedules the next one for `at` or after a backoff. Deletes the Job, unless it owns
/// the prime PVC. `change` makes further changes to the status.
async fn retry(
    ctx: &Context,
    facts: &RestoreFacts,
    reason: RestoreReason,
    cause: &str,
    at: Option<Timestamp>,
    now: Timestamp,
    change: impl FnOnce(&mut RestoreStatus),
) -> Result<Next, Error> {
    release_job(ctx, facts).await?;
    let job = facts.job.as_ref().map(|job| &*job.job);
    let keeps_job = job.is_some_and(|job| prime::is_owned_by(facts, job));
    if let Some(job) = job
        && keeps_job
    {
        jobs::stop(ctx, job).await?;
    }
    if let Some((requeue, job)) = facts.requeue.as_ref().zip(job) {
        requeue.record(ctx, job);
    }

    // With `backoffLimit`, an earlier pod of the Job may have run.
    let has_failed_pod = job
        .and_then(|job| job.status.as_ref())
        .is_some_and(|status| status.failed > 0);
    let never_ran = facts.requeue.is_some() && !has_failed_pod;

    let attempts = facts.status().attempts.unwrap_or(0).saturating_add(1);
    let backoff = if facts.stage().is_under_way() {
        backoff::RESTORE
    } else {
        backoff::REPOSITORY
    };
    let next = at.unwrap_or_else(|| backoff.next(attempts, now));
    let message = match at {
        Some(_) => cause.to_owned(),
        None => format!("{}. Retrying at {next}.", cause.trim_end_matches('.')),
    };

    status::update(ctx, facts, |status| {
        status.attempts = Some(attempts);
        if !never_ran {
            // A retry at a given time only waits for a backup to appear.
            status.retried_failure = at.is_none().then(|| RunFailure {
                class: reason.reason().to_string(),
                message: cause.to_owned(),
                stderr_tail: facts.job.as_ref().and_then(|job| job.output.log_tail()),
            });
        }
        status.next_attempt_at = Some(next);
        status.job = None;
        status.job_uid = None;
        status::set_phase(status, facts, reason, &message, now);
        change(status);
    })
    .await?;

    if let Some(job) = job
        && !keeps_job
    {
        delete_job(ctx, job).await?;
    }
    if never_ran {
        record::wrote_nothing(ctx, facts).await?;
    }
    Ok(next.duration_since(now).into())
}

/// Starts another attempt at once, and records its groups in `status.user`.
async fn retry_as(
    ctx: &Context,
    facts: &RestoreFacts,
    user: RecordedUser,
    cause: &str,
    now: Timestamp,
) -> Result<Next, Error> {
    record::wrote_nothing(ctx, facts).await?;

    let set_user = |status: &mut RestoreStatus| status.user = Some(user);
    retry(
        ctx,
        facts,
        RestoreReason::Restoring,
        cause,
        Some(now),
        now,
        set_user,
    )
    .await
}

/// Runs `create` and reports a rejection. The PVC watch requeues the Restore when the PVC appears and when it is bound.
async fn create_pvc(
    ctx: &Context,
    facts: &RestoreFacts,
    create: impl Future<Output = Result<(), StartError>>,
    now: Timestamp,
) -> Result<Next, Error> {
    cleanup::sync_credentials_while_waiting(ctx, facts).await?;

    let result = match create.await {
        Ok(()) => Ok(PROGRESS_INTERVAL.into()),
        Err(StartError::Blocked(blocked)) if facts.target_pvc().is_none() => {
            Box::pin(release_volume(ctx, facts, blocked, now)).await
        }
        Err(error) => Err(error),
    };
    start::report_if_blocked(ctx, facts, result, now).await
}

/// Gives up the volume of a Restore whose PVC was rejected, and schedules another attempt. Returns `blocked` if the
/// Restore should keep its volume and wait.
async fn release_volume(
    ctx: &Context,
    facts: &RestoreFacts,
    blocked: Blocked,
    now: Timestamp,
) -> Result<Next, StartError> {
    // Restores that start together can fill a quota with their prime PVCs, and would then wait for each other.
    let workloads = Workloads::of(&ctx.client, facts.namespace());
    let switches_to_in_place =
        facts.prime_pvc.is_some() && in_place::is_needed(ctx, facts, &workloads).await?;
    // No ResourceQuota covers the volume of a central Job until the tenant's PVC exists, so it is given up too.
    if !switches_to_in_place && facts.central.is_none() {
        return Err(StartError::Blocked(blocked));
    }

    let reason = blocked.reason.into();
    let next = retry(ctx, facts, reason, &blocked.message, None, now, |status| {
        forget_volume(status);
        if switches_to_in_place {
            in_place::record(status);
        }
    })
    .await?;
    delete_jobs(ctx, &Owner::of(&*facts.restore).jobs(ctx)).await?;
    Ok(next)
}

/// Makes the next attempt start on a new volume.
fn forget_volume(status: &mut RestoreStatus) {
    status.progress = None;
    status.failure = None;
    if let Some(timing) = &mut status.timing {
        timing.end_time = None;
    }

    if let Some(target) = &mut status.target {
        target.pvc_prime = None;
        target.volume = None;
    }
}
