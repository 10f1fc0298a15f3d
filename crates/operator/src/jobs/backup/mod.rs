//! Records the result of a backup Job in the Snapshot's status and releases the resources that the Job used.
//!
//! The deletion controller uses this too, for a Snapshot that is deleted during its backup. A Job without a
//! readable result fails the Snapshot, unless `retry` gives it another attempt.

mod retry;
mod unrecorded;
mod vanished;

pub use unrecorded::{abandoned, request_scan, snapshot_of};

use super::credentials::projection::{Consumer, ProjectedSecret};
use super::driver::first_mount;
use super::driver::interruption::{self, Interruption};
use super::volumes::recorded;
use super::{BackupVolume, MoverJob, Output, Owner, UNEXPECTED_RESULT, job_name};
use crate::cache::keys::ObjectKey;
use crate::cache::views::{JobView, SnapshotStatusView, SnapshotView};
use crate::context::{Context, Error};
use crate::metrics::BackupResult;
use crate::repository_state::{access, damage, long_backups, snapshot_status};
use holdfast_api::conditions::ConditionStatus;
use holdfast_api::restore::RecordedUser;
use holdfast_api::snapshot::{
    FailurePolicy, Interrupted, RecordedSnapshot, RunFailure, Snapshot, SnapshotPhase, Stats, Timing,
};
use holdfast_api::{conditions, names};
use holdfast_core::backoff;
use holdfast_core::reasons::Reason;
use holdfast_core::retention::ended;
use holdfast_core::units;
use holdfast_protocol::outcome::{FailureClass, OperationResult, TakenSnapshot};
use holdfast_runtime::condition_set::{ConditionSet, State};
use holdfast_runtime::queue::Next;
use jiff::Timestamp;
use kube::api::PropagationPolicy;
use retry::{FailedAttempt, Obstacle};
use std::time::Duration;

/// How often the terminating pod of a stopped Job is checked. No event marks the end of its grace period.
const STOP_POLL_INTERVAL: Duration = Duration::from_secs(15);

/// Why a backup failed.
#[derive(Debug)]
struct Failure {
    reason: Reason,
    message: String,
}

/// Observes the Snapshot's backup Job, if there is one.
pub async fn find(ctx: &Context, view: &SnapshotView) -> Result<Option<MoverJob>, Error> {
    let owner = Owner::of(view);
    let name = job_name(&view.key().name);
    owner.find(ctx, Some(names::OP_BACKUP), Some(&name)).await
}

/// Whether the Job runs in the Snapshot's namespace although its repository now uses central movers.
#[must_use]
pub fn is_untrusted(ctx: &Context, view: &SnapshotView, job: &JobView) -> bool {
    let repository = view
        .recorded_repository()
        .and_then(|key| ctx.cache.repository(&key));
    super::central::is_untrusted(ctx, repository.as_deref(), job)
}

/// The Snapshot as a user of projected credentials, with its policy's current setting.
#[must_use]
pub fn credential_consumer<'a>(ctx: &Context, view: &'a SnapshotView) -> Consumer<'a> {
    let policy = view.policy().and_then(|key| ctx.cache.policy(&key));
    Consumer {
        owner: Owner::of(view),
        repository: view.recorded_repository(),
        unique_id: view.recorded_unique_id(),
        setting: policy.and_then(|policy| policy.spec.credential_projection.clone()),
    }
}

/// Releases the projected Secret and the source of a backup that has finished or cannot start.
pub async fn cleanup(ctx: &Context, view: &SnapshotView) -> Result<(), Error> {
    ctx.results.progress().forget(view.uid());
    let owner = Owner::of(view);
    let name = job_name(&view.key().name);
    ProjectedSecret::new(&owner, &name).delete(ctx).await?;
    BackupVolume::cleanup(ctx, view).await
}

/// Sets the TTL of a finished backup's Job, and stops the Job, if [`record`] was interrupted before it did.
pub async fn expire_job(ctx: &Context, view: &SnapshotView) -> Result<(), Error> {
    let owner = Owner::of(view);
    if !matches!(
        view.phase(),
        Some(SnapshotPhase::Succeeded | SnapshotPhase::Failed)
    ) {
        return Ok(());
    }

    for cached in owner.jobs(ctx) {
        if is_backup_without_ttl(&cached)
            && let Some(job) = crate::repository_state::lock::get_job(ctx, &cached.key()).await?
            && is_backup_without_ttl(&job)
            && (owner.owns(&job) || owner.owns_central(ctx, &job))
        {
            set_job_ttl(ctx, &job).await?;
        }
    }
    Ok(())
}

fn is_backup_without_ttl(job: &JobView) -> bool {
    job.label(names::OP_LABEL) == Some(names::OP_BACKUP) && job.spec.ttl_seconds_after_finished.is_none()
}

/// Deletes the stopped Job of a failed backup if its pod is on a lost node, because the Job would never finish or
/// release its slot. Returns when to check again while a pod is terminating.
///
/// A pod that never started shows that its node is lost only by outlasting its grace period. Any other Job stays for
/// the logs of its earlier attempts.
pub async fn delete_abandoned_job(ctx: &Context, view: &SnapshotView) -> Result<Option<Next>, Error> {
    if view.phase() != Some(SnapshotPhase::Failed) {
        return Ok(None);
    }
    let jobs = Owner::of(view).jobs(ctx);
    let Some(job) = jobs.into_iter().find(|job| is_stopping(job)) else {
        return Ok(None);
    };

    let observed = super::observe(ctx, job).await?;
    if observed.is_finished() && matches!(observed.output, Output::Missing(super::NoResult::NodeLost(_))) {
        super::delete(ctx, &observed.job, PropagationPolicy::Background).await?;
        return Ok(None);
    }
    Ok(Some(Next::After(STOP_POLL_INTERVAL)))
}

/// Whether the result of a backup Job is recorded, but a terminating pod keeps the Job from finishing.
fn is_stopping(job: &JobView) -> bool {
    job.label(names::OP_LABEL) == Some(names::OP_BACKUP)
        && job.spec.ttl_seconds_after_finished.is_some()
        && job.spec.suspend != Some(true)
        && job.metadata.deletion_timestamp.is_none()
        && !job.is_terminal()
        && job.status.iter().any(|status| status.terminating > 0)
}

/// Sets the TTL of a backup Job whose result is recorded.
async fn set_job_ttl(ctx: &Context, job: &JobView) -> Result<(), Error> {
    if first_mount::is_awaited(job) {
        // The Job has no log to keep, and owns a Job whose pod would keep the temporary copy.
        return super::delete(ctx, job, PropagationPolicy::Background).await;
    }

    if job.status.iter().any(|status| status.terminating > 0) {
        // With a pod on a lost node, the Job would never finish, and would keep its lock and its concurrency slot.
        super::delete(ctx, job, PropagationPolicy::Background).await
    } else {
        super::set_ttl(ctx, job).await
    }
}

/// Fails a backup that has no Job.
pub async fn fail(
    ctx: &Context,
    view: &SnapshotView,
    reason: Reason,
    message: String,
    now: Timestamp,
) -> Result<(), Error> {
    let failure = Failure { reason, message };
    snapshot_status::update(ctx, view, |status| {
        let log = status.interrupted.take().and_then(|run| run.failure?.stderr_tail);
        status.job = None;

        let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, now);
        list.clear(conditions::SOURCE_STAGED);
        if reason == Reason::HookFailed {
            list.set(
                conditions::HOOKS_SUCCEEDED,
                ConditionStatus::False,
                reason,
                &failure.message,
            );
        }
        set_failed(status, view, &failure, log, now);
    })
    .await?;

    publish_result(ctx, view, &Err(failure)).await;
    Ok(())
}

/// Fails a backup that is waiting for a retry with the error of its last attempt. `why` completes "It is not retried,
/// because".
pub async fn give_up(ctx: &Context, view: &SnapshotView, why: &str, now: Timestamp) -> Result<(), Error> {
    let Some(last) = view.interrupted().and_then(|run| run.failure.as_ref()) else {
        return Err(Error::Internal("a backup that waits for a retry has no failure"));
    };

    let reason = Reason::parse(&last.class).unwrap_or(Reason::OperationFailed);
    let cause = last.message.trim_end_matches('.');
    let message = format!("{cause}. It is not retried again, because {why}.");
    fail(ctx, view, reason, message, now).await
}

/// Records the result of a finished backup Job. Returns a conflict if `view` is stale.
pub async fn record(
    ctx: &Context,
    view: &SnapshotView,
    job: &JobView,
    output: &Output,
    now: Timestamp,
) -> Result<(), Error> {
    let no_result = Output::Missing(super::NoResult::NoPod);
    let output = if is_untrusted(ctx, view, job) {
        &no_result
    } else {
        output
    };
    vanished::report(ctx, view, output, now).await?;

    let mut outcome = parse_result(view.uid(), output);

    // A read-only mount may have caused the failure, and a user may remove the need for it. A copy may also accept the
    // fsGroup that the live volume had to avoid.
    if (outcome.is_err() || !BackupVolume::is_staged(view))
        && let Some(pvc) = view.recorded_pvc()
    {
        ctx.read_only_sources
            .lock()
            .remove(&ObjectKey::new(view.key().namespace, pvc));
    }

    let mut retry = None;
    if let Err(failure) = &mut outcome {
        if let Some(eviction) = Box::pin(eviction(ctx, view, job, output)).await? {
            *failure = eviction;
        }
        retry = Box::pin(next_attempt(ctx, view, job, failure, output, now)).await?;

        // The pod of a scan would take the node capacity or quota that the retry is waiting for.
        if retry.is_none() || failure.reason != Reason::PodNotStarted {
            Box::pin(request_scan(ctx, job)).await;
        }
        Box::pin(report_to_repository(ctx, view, failure, now)).await?;
    }

    // Clean up first, because the Job is not reconciled again.
    release_resources(ctx, view, job).await?;
    long_backups::finish(ctx, view, outcome.as_ref().err().map(|failure| failure.reason)).await;

    let stored = outcome.as_ref().ok().cloned();
    if let Some(pod) = view.restarted_pod()
        && stored.is_some()
    {
        outcome = Err(Failure {
            reason: Reason::HookFailed,
            message: format!(
                "Pod {pod} restarted or stopped after the beforeSnapshot hooks, so the backup may be inconsistent. \
                 Take another backup. The data is kept, but only a Restore that names this Snapshot uses it."
            ),
        });
    }

    snapshot_status::update(ctx, view, |status| {
        status.interrupted.clone_from(&retry);
        // A failed Snapshot owns its data too. Otherwise a scan would adopt the data as a good backup.
        if let Some(taken) = &stored {
            set_succeeded(status, view, taken, now);
        }
        if let Err(failure) = &outcome {
            set_failed(status, view, failure, output.log_tail(), now);
            if output.is_refused_mount() {
                set_mount_refused(status, view, failure, now);
            }
        }
    })
    .await?;

    conclude_attempt(ctx, view, job, output, &outcome, retry.as_deref(), now).await
}

/// Disposes of a Job whose `outcome` is recorded, and publishes that outcome. `retry` is set if another attempt follows.
async fn conclude_attempt(
    ctx: &Context,
    view: &SnapshotView,
    job: &JobView,
    output: &Output,
    outcome: &Result<TakenSnapshot, Failure>,
    retry: Option<&Interrupted>,
    now: Timestamp,
) -> Result<(), Error> {
    // A change of user is routine, so it gets no event.
    if retry.is_some() && needed_user(view, output).is_some() {
        return Ok(());
    }
    if let Err(Failure { reason, message }) = outcome {
        if retry.is_some() {
            // A pod that starts late must not read the source after the hooks have resumed the application.
            super::delete(ctx, job, PropagationPolicy::Background).await?;
        }
        if Obstacle::of(*reason).is_some_and(Obstacle::is_of_repository)
            && let Some(repository) = view.recorded_repository()
        {
            access::request_probe(ctx, &repository, now).await?;
        }
        if let Some(retry) = retry {
            // One event for all retries. The counter of backups has only the final result.
            if retry.attempts == 1 {
                ctx.events.warn(view, *reason, message, "Retry").await;
            }
            return Ok(());
        }
    }

    if job.is_pod_pending() && output.is_failed_start() {
        // The Job has no log to keep. If its pod is on a lost node, it would never finish or release its slot.
        super::delete(ctx, job, PropagationPolicy::Background).await?;
    } else {
        set_job_ttl(ctx, job).await?;
    }
    publish_result(ctx, view, outcome).await;
    Ok(())
}

/// Releases the copy and the Secret of a finished Job. Fails only on a loss of leadership, because other errors must not
/// cost the result.
async fn release_resources(ctx: &Context, view: &SnapshotView, job: &JobView) -> Result<(), Error> {
    let released = Box::pin(super::central::source::release(ctx, job)).await;

    match cleanup(ctx, view).await.and(released) {
        Ok(()) => {}
        Err(Error::NotLeader) => return Err(Error::NotLeader),
        Err(error) => tracing::warn!(snapshot = %view.key(), %error, "backup cleanup failed"),
    }
    Ok(())
}

/// Passes on a failure that concerns every user of the repository.
async fn report_to_repository(
    ctx: &Context,
    view: &SnapshotView,
    failure: &Failure,
    now: Timestamp,
) -> Result<(), Error> {
    let Some(repository) = view.recorded_repository() else {
        return Ok(());
    };
    // A backup that fails every hour must not make the other sources read all of their data every hour.
    if failure.reason == Reason::SnapshotsDamaged && damage::found_at(ctx, &repository).is_none() {
        damage::record(ctx, &repository).await?;
    }
    if [Reason::RepositoryNotInitialized, Reason::SnapshotsDamaged].contains(&failure.reason) {
        access::request_probe(ctx, &repository, now).await?;
    }
    Ok(())
}

/// Counts the backup in the metrics, and publishes a warning event if it failed or skipped files.
async fn publish_result(ctx: &Context, view: &SnapshotView, outcome: &Result<TakenSnapshot, Failure>) {
    let namespace = view.key().namespace;
    let policy = view.spec.policy_ref.as_ref().map_or("", |policy| &policy.name);

    match outcome {
        Ok(taken) => {
            ctx.metrics.backup(BackupResult::Succeeded, &namespace, policy);
            if let Some(message) = skipped_files(taken) {
                let reason = Reason::SnapshotIncompleteUnreadableEntries;
                ctx.events.warn(view, reason, &message, "ReadMoverLog").await;
            }
        }
        Err(Failure { reason, message }) => {
            ctx.metrics.backup(BackupResult::Failed, &namespace, policy);
            ctx.events.warn(view, *reason, message, "ReadMoverLog").await;
        }
    }
}

fn set_succeeded(
    status: &mut SnapshotStatusView,
    view: &SnapshotView,
    taken: &TakenSnapshot,
    now: Timestamp,
) {
    let created = view.metadata.creation_timestamp.as_ref().map(|t| t.0);
    let end_time = ended::taken(taken.end_time, created, now);
    if end_time != taken.end_time {
        tracing::warn!(snapshot = %view.key(), reported = %taken.end_time, %end_time,
            "corrected an implausible backup end time; check the clock of the node that ran the Job");
    }

    status.phase = Some(SnapshotPhase::Succeeded);
    status.snapshot = Some(RecordedSnapshot {
        kopia_snapshot_id: taken.snapshot_id.clone(),
        identity: status.resolved.as_mut().and_then(|r| r.identity.take()),
        description: status.resolved.as_mut().and_then(|r| r.description.take()),
    });
    status.timing = Some(Timing {
        start_time: Some(taken.start_time),
        end_time: Some(end_time),
        duration_seconds: Some(taken.end_time.duration_since(taken.start_time).as_secs()),
    });
    status.data_time = taken.data_time;
    status.stats = Some(stats(taken));
    status.source = taken.resolved.as_deref().map(recorded::source).map(Box::new);

    let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, now);
    let reason = Reason::SnapshotCreated;
    list.set_state(State::Ready, reason, &success_message(taken));
    list.clear(conditions::STATUS_LOST);
    if BackupVolume::is_staged(view) {
        set_staged(&mut list);
    }
    if let Some(text) = skipped_files(taken) {
        list.set(
            conditions::SECURITY_CONTEXT_COMPATIBLE,
            ConditionStatus::False,
            Reason::SnapshotIncompleteUnreadableEntries,
            &text,
        );
    }
}

/// Reports that the temporary copy of the source was created.
pub fn set_staged(list: &mut ConditionSet<'_>) {
    let message = "The backup uses a temporary copy of the source PVC.";
    list.set(
        conditions::SOURCE_STAGED,
        ConditionStatus::True,
        Reason::SourceStaged,
        message,
    );
}

/// Records the refusal for `live_mount::check_retry`. The next attempt resets the condition.
fn set_mount_refused(
    status: &mut SnapshotStatusView,
    view: &SnapshotView,
    failure: &Failure,
    now: Timestamp,
) {
    let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, now);
    list.set(
        conditions::SOURCE_PVC_AVAILABLE,
        ConditionStatus::False,
        failure.reason,
        &failure.message,
    );
}

fn set_failed(
    status: &mut SnapshotStatusView,
    view: &SnapshotView,
    failure: &Failure,
    log: Option<String>,
    now: Timestamp,
) {
    let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, now);
    let Failure { reason, message } = failure;

    if let Some(retry) = &status.interrupted {
        status.phase = Some(SnapshotPhase::Pending);
        status.job = None;
        let user = retry.user.as_ref().and_then(|user| user.uid);
        // The mover's message advises setting another user. Replace that advice if this retry changes the user anyway.
        let changes_user = user.is_some() && super::pod::security::retry_user(view).is_none();
        let cause = if changes_user {
            "The Job's user lacks access to some files"
        } else {
            message.trim_end_matches('.')
        };
        let message = format!(
            "{cause}. The backup will be retried{} after {}.",
            user.map_or_else(String::new, |uid| format!(" as user {uid}")),
            retry.next_attempt_at
        );
        return list.set_state(State::Reconciling, *reason, &message);
    }

    status.phase = Some(match view.metadata.deletion_timestamp {
        Some(_) => SnapshotPhase::Deleting,
        None => SnapshotPhase::Failed,
    });
    status.failure = Some(RunFailure {
        class: reason.to_string(),
        message: message.clone(),
        stderr_tail: log,
    });
    list.set_state(State::Stalled, Reason::SnapshotFailed, message);
}

/// The user that the Job asks for, unless the backup has already changed its user.
pub fn needed_user(view: &SnapshotView, output: &Output) -> Option<RecordedUser> {
    let OperationResult::NeedsUser { uid, gid } = &output.outcome().ok()?.result else {
        return None;
    };
    if super::pod::security::retry_user(view).is_some() {
        return None;
    }

    Some(RecordedUser {
        uid: Some(i64::from(*uid)),
        gid: gid.map(i64::from),
        ..RecordedUser::default()
    })
}

/// The failure of a scheduled backup whose pod was stopped from outside.
async fn eviction(
    ctx: &Context,
    view: &SnapshotView,
    job: &JobView,
    output: &Output,
) -> Result<Option<Failure>, Error> {
    if view.schedule_owner().is_none() || view.metadata.deletion_timestamp.is_some() {
        return Ok(None);
    }

    let pods = super::driver::output::pods(&ctx.client, job).await?;
    let cause = match (output, interruption::classify(job, output, &pods)) {
        (Output::Missing(lost @ super::NoResult::NodeLost(_)), _) => lost.to_string(),
        (_, Some(Interruption::Disrupted(cause))) => cause,
        (_, Some(Interruption::Crashed(_)) | None) => return Ok(None),
    };

    Ok(Some(Failure {
        reason: Reason::JobInterrupted,
        message: format!("The backup was interrupted: {cause}."),
    }))
}

/// Schedules a retry: at once with another user, or after a temporary obstacle unless a limit is reached.
async fn next_attempt(
    ctx: &Context,
    view: &SnapshotView,
    job: &JobView,
    failure: &Failure,
    output: &Output,
    now: Timestamp,
) -> Result<Option<Box<Interrupted>>, Error> {
    if view.metadata.deletion_timestamp.is_some() {
        return Ok(None);
    }

    let previous = view.interrupted();
    let job_uid = job.uid().to_owned();
    if let Some(user) = needed_user(view, output) {
        return Ok(Some(Box::new(Interrupted {
            job_uid,
            attempts: previous.map_or(0, |run| run.attempts),
            next_attempt_at: backoff::REPOSITORY.next(0, now),
            user: Some(user),
            failure: previous.and_then(|run| run.failure.clone()),
            retry_until: previous.and_then(|run| run.retry_until),
            first_reading: previous.and_then(|run| run.first_reading.clone()),
        })));
    }

    let obstacle = match Obstacle::of(failure.reason) {
        Some(_) if output.is_refused_mount() => Obstacle::RefusedMount,
        Some(_) if output.reports(FailureClass::SourceChanged) => Obstacle::DeletedFile,
        Some(obstacle) => obstacle,
        None if matches!(
            output,
            Output::Missing(super::NoResult::VolumeShared { is_cache: true, .. })
        ) =>
        {
            Obstacle::RefusedMount
        }
        None => return Ok(None),
    };
    let failed = FailedAttempt {
        obstacle,
        previous,
        created_at: job
            .metadata
            .creation_timestamp
            .as_ref()
            .map_or(now, |time| time.0),
        was_long: failure.reason == Reason::BackendUnreachable && has_long_pod(ctx, job).await?,
        is_scheduled: view.schedule_owner().is_some(),
        has_hooks: view.status.iter().any(|status| status.hooks.is_some()),
        limits: failure_policy(ctx, view).await?,
    };

    Ok(retry::decide(&failed, now).map(|retry| {
        Box::new(Interrupted {
            job_uid,
            attempts: retry.attempts,
            next_attempt_at: retry.at,
            user: super::pod::security::retry_user(view).cloned(),
            failure: Some(RunFailure {
                class: failure.reason.to_string(),
                message: failure.message.clone(),
                stderr_tail: output.log_tail(),
            }),
            retry_until: retry.until,
            first_reading: previous.and_then(|run| run.first_reading.clone()),
        })
    }))
}

/// Whether one of the Job's pods ran for a long time. The Job's age would add up pods that only waited for a lock.
async fn has_long_pod(ctx: &Context, job: &JobView) -> Result<bool, Error> {
    let pods = super::driver::output::pods(&ctx.client, job).await?;
    let exits = pods.iter().filter_map(super::driver::stuck::termination);
    let mut times = exits.filter_map(|exit| exit.started_at.as_ref().zip(exit.finished_at.as_ref()));
    Ok(times.any(|(start, end)| end.0.duration_since(start.0) > long_backups::LONG))
}

/// The limits that a user has set for the backup. The cache does not hold them.
async fn failure_policy(ctx: &Context, view: &SnapshotView) -> Result<FailurePolicy, Error> {
    // The plugin, not a user, limits a safety backup to one pod. A short outage must not end the rollback.
    if view.is_safety_backup() {
        return Ok(FailurePolicy::default());
    }

    let key = view.key();
    let snapshot = holdfast_runtime::read::find(&ctx.api::<Snapshot>(&key.namespace), &key.name).await?;
    let spec = snapshot.ok_or(Error::Conflict)?.spec;
    Ok(match view.policy().and_then(|key| ctx.cache.policy(&key)) {
        Some(policy) => spec.effective_failure_policy(&policy.spec),
        None => spec.failure_policy.unwrap_or_default(),
    })
}

/// Omits the snapshot ID, which changes when a snapshot in a restic repository is pinned.
fn success_message(taken: &TakenSnapshot) -> String {
    let added = match taken.bytes_new {
        Some(0) => " and needed no more storage".to_owned(),
        Some(bytes) => format!(" and added an estimated {}", units::bytes(bytes)),
        None => String::new(),
    };
    let omitted = taken.omitted.as_ref().map_or_else(String::new, |omitted| {
        format!(" It does not preserve: {omitted}.")
    });
    let skipped = skipped_files(taken).map_or_else(String::new, |skipped_files| format!(" {skipped_files}"));
    let incomplete = if taken.incomplete {
        " It is incomplete, because a restore into the volume was unfinished."
    } else {
        ""
    };

    format!(
        "The backup contains {}{added}.{incomplete}{skipped}{omitted}",
        units::bytes(taken.size_bytes)
    )
}

/// Describes the skipped files, if there are any.
fn skipped_files(taken: &TakenSnapshot) -> Option<String> {
    (taken.files_failed > 0).then(|| {
        format!(
            "The backup completed without {} files or directories that were unreadable, as spec.errorHandling \
             in the SnapshotPolicy allows. With copyMethod: Direct, the Job's log lists them. To include them, \
             set spec.mover.securityContext.runAsUser in the SnapshotPolicy to a user who can read them.",
            taken.files_failed
        )
    })
}

/// Converts a count to the API's integer type, saturating.
fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

fn stats(taken: &TakenSnapshot) -> Stats {
    Stats {
        size_bytes: signed(taken.size_bytes),
        bytes_new: taken.bytes_new.map(signed),
        first_of_source: taken.first_of_source,
        files_new: signed(taken.files_new),
        files_modified: signed(taken.files_modified),
        files_unchanged: signed(taken.files_unchanged),
        files_failed: signed(taken.files_failed),
        incomplete: taken.incomplete,
        restore_needs_root: taken.restore_needs_root,
        unapplied_ignore_files: taken.unapplied_ignore_files.clone(),
        changed_database: taken.changed_database.clone(),
        doubtful_databases: taken.doubtful_databases.clone(),
        database: taken.database,
    }
}

/// Accepts only a successful result for the Snapshot with this UID.
fn parse_result(uid: &str, output: &Output) -> Result<TakenSnapshot, Failure> {
    let (reason, message) = match output.outcome().map(|o| (&o.error, &o.result)) {
        Ok((
            None,
            OperationResult::BackedUp {
                first: Some(taken), ..
            },
        )) if taken.uid == uid => return Ok(taken.clone()),
        Ok((None, _)) => (Reason::VersionMismatch, UNEXPECTED_RESULT.to_owned()),
        Ok((Some(failure), _)) => (
            super::driver::output::failure_reason(failure.class),
            failure.message.clone(),
        ),
        Err(super::NoResult::VolumeShared { cause, is_cache }) => {
            let remedy = if *is_cache {
                "The next attempt has no cache PVC."
            } else {
                "Set copyMethod: Direct in the SnapshotPolicy, as `protect --copy-method direct` does."
            };
            (Reason::VolumeShared, format!("{cause}. {remedy}"))
        }
        Err(cause) if output.is_failed_start() => {
            (Reason::PodNotStarted, format!("The backup Job failed: {cause}."))
        }
        Err(cause @ super::NoResult::DeadlineExceeded(_)) => (
            Reason::DeadlineExceeded,
            format!(
                "The backup was stopped: {cause}. {}",
                super::driver::output::RAISE_DEADLINE
            ),
        ),
        Err(cause) => (
            Reason::JobResultMissing,
            format!("The backup Job failed: {cause}. If it saved a backup, the next catalog scan finds it."),
        ),
    };

    Err(Failure { reason, message })
}
