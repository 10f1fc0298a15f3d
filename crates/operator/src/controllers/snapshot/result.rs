//! The result of a backup mover, and how one is stopped.
//!
//! **Promises.** A result is recorded once, against the judged resourceVersion; the Job stays for a
//! while after that for its log. A run without a readable result is Failed, and says that nothing is known to be recorded.

use super::act::{kstatus, write_status};
use super::copies;
use crate::cache::views::{JobState, JobView, SnapshotStatusView, SnapshotView};
use crate::context::{Context, Error};
use crate::controllers::repository;
use crate::jobs::keep;
use crate::jobs::outcome::{self, Read};
use crate::runtime::metrics::BackupResult;
use crate::runtime::write::WriteError;
use holdfast_api::shared::Identity;
use holdfast_api::snapshot::{Interrupted, RecordedSnapshot, RunFailure, SnapshotPhase, Stats, Timing};
use holdfast_api::{conditions, names};
use holdfast_core::health;
use holdfast_core::reasons::BackupReason;
use holdfast_core::retention::ended;
use holdfast_protocol::outcome::{FailureClass, OperationResult, TakenSnapshot};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use kube::api::{Api, Patch, PatchParams};
use kube::runtime::events::EventType;
use serde_json::json;

/// What the repository, and not the run, is the reason of.
const NOT_THE_RUN: [&str; 2] = [
    BackupReason::BackendUnreachable.as_str(),
    BackupReason::CredentialsRefused.as_str(),
];
/// Why a snapshot lacks something.
pub const INCOMPLETE: &str = "SnapshotIncompleteUnreadableEntries";
/// What can be done where the mover's user may not read everything.
const READ_BY_ROOT: &str =
    "(What only root may read: spec.mover.privilegedMode of the policy, where the namespace agrees to it.)";

/// Records what a terminal backup Job left, also on a Snapshot that is being deleted.
///
/// # Errors
/// [`Error`].
pub async fn record(
    ctx: &Context,
    view: &SnapshotView,
    job: &JobView,
    read: &Read,
    now: Timestamp,
) -> Result<(), Error> {
    super::vanished::report(ctx, view, read, now).await?;
    // Before the result is recorded: after that nobody looks at this Job again.
    match copies::withdraw(ctx, view).await {
        Ok(()) => {}
        Err(Error::NotLeader) => return Err(Error::NotLeader),
        // A result that is not recorded is lost with its pod; a copy goes with its Job at the latest.
        Err(error) => {
            tracing::warn!(snapshot = %view.key(), "the copy of the credentials stays until its owner goes: {error}");
        }
    }
    let generation = view.metadata.generation;
    let outcome = judge(view.uid(), job.state(), read);
    let created = view.metadata.creation_timestamp.as_ref().map(|t| t.0);
    let again = interrupted(view, job, &outcome, now);
    let ends_as = if view.metadata.deletion_timestamp.is_some() {
        SnapshotPhase::Deleting
    } else {
        SnapshotPhase::Failed
    };
    write_status(ctx, view, |status| match &outcome {
        Ok(taken) => {
            status.phase = Some(SnapshotPhase::Succeeded);
            let identity = identity(view, status);
            let description = status.resolved.as_mut().and_then(|r| r.description.take());
            status.snapshot = Some(RecordedSnapshot {
                kopia_snapshot_id: taken.snapshot_id.clone(),
                identity: Some(identity),
                description,
            });
            status.timing = Some(Timing {
                start_time: Some(taken.start_time),
                end_time: Some(ended::taken(taken.end_time, created, now)),
                duration_seconds: Some(taken.end_time.duration_since(taken.start_time).as_secs()),
            });
            let message = taken_message(taken);
            status.stats = Some(stats(taken));
            status.interrupted = None;
            kstatus(
                status,
                generation,
                (true, false, false),
                BackupReason::SnapshotCreated.as_str(),
                &message,
                now,
            );
            let list = &mut status.conditions;
            conditions::clear(list, conditions::STATUS_LOST);
            if let Some(lacks) = lacks(taken) {
                let kind = conditions::SECURITY_CONTEXT_COMPATIBLE;
                conditions::set(list, kind, false, INCOMPLETE, &lacks, generation, now);
            }
        }
        Err(failure) if let Some(run) = &again => {
            status.phase = Some(SnapshotPhase::Pending);
            status.job = None;
            status.interrupted = Some(run.clone());
            let message = format!(
                "{} The run begins again, not before {}.",
                failure.message, run.next_attempt_at
            );
            kstatus(
                status,
                generation,
                (false, true, false),
                &failure.class,
                &message,
                now,
            );
        }
        Err(failure) => {
            status.phase = Some(ends_as);
            status.interrupted = None;
            status.failure = Some(failure.clone());
            kstatus(
                status,
                generation,
                (false, false, true),
                BackupReason::SnapshotFailed.as_str(),
                &failure.message,
                now,
            );
        }
    })
    .await?;
    if outcome
        .as_ref()
        .is_err_and(|failure| NOT_THE_RUN.contains(&failure.class.as_str()))
        && let Some(repository) = view.pin()
    {
        repository::ask(ctx, &repository, now).await?;
    }
    if let (Some(run), Err(failure)) = (&again, &outcome) {
        // Told once for an outage, however many tries meet it.
        if run.attempts == 1 {
            let (kind, word) = (EventType::Warning, &failure.class);
            let _ = ctx
                .event_snapshot(view, kind, word, &failure.message, "WaitForRepository")
                .await;
        }
        // Its own event brings the object back, which needs the Job's name. One run that failed is counted at its end.
        return Ok(());
    }
    keep::for_a_while(ctx, job).await?;
    let policy = view
        .spec
        .policy_ref
        .as_ref()
        .map(|p| p.name.clone())
        .unwrap_or_default();
    let ended = if outcome.is_ok() {
        BackupResult::Succeeded
    } else {
        BackupResult::Failed
    };
    ctx.metrics.backup(ended, &view.key().namespace, &policy);
    if let Some(lacks) = outcome.as_ref().ok().and_then(lacks) {
        let _ = ctx
            .event_snapshot(view, EventType::Warning, INCOMPLETE, &lacks, "ReadMoverLog")
            .await;
    }
    if let Ok(taken) = &outcome {
        let counted = ended::taken(taken.end_time, created, now);
        if counted != taken.end_time {
            tracing::warn!(
                snapshot = %view.key(), told = %taken.end_time, %counted,
                "the mover's clock is not ours: retention counts the backup as ended when it may have; check the time on its node"
            );
        }
    }
    if let Err(failure) = &outcome {
        let _ = ctx
            .event_snapshot(
                view,
                EventType::Warning,
                &failure.class,
                &failure.message,
                "ReadMoverLog",
            )
            .await;
    }
    Ok(())
}

/// A backend that was away, or refused the keys, takes no backup with it: the run is made again, unless as many in a row ended so.
fn interrupted(
    view: &SnapshotView,
    job: &JobView,
    outcome: &Result<TakenSnapshot, RunFailure>,
    now: Timestamp,
) -> Option<Interrupted> {
    let failure = outcome.as_ref().err()?;
    if !NOT_THE_RUN.contains(&failure.class.as_str()) || view.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let before = view.status.as_ref().and_then(|s| s.interrupted.as_ref());
    let attempts = before.map_or(0, |run| run.attempts).saturating_add(1);
    Some(Interrupted {
        job_uid: job.uid().to_owned(),
        attempts,
        next_attempt_at: health::retry_run_at(attempts, now)?,
    })
}

/// Who the run was told to record, which stands with the snapshot from now on. A run of an older release did not record
/// it when it began: then it was the policy's name and the namespace.
fn identity(view: &SnapshotView, status: &mut SnapshotStatusView) -> Identity {
    let recorded = status.resolved.as_mut().and_then(|r| r.identity.take());
    recorded.unwrap_or_else(|| {
        let source = status.resolved.as_ref().and_then(|r| r.sources.first());
        let policy = view.spec.policy_ref.as_ref();
        Identity {
            username: policy.map(|p| p.name.clone()).unwrap_or_default(),
            hostname: view.key().namespace,
            source_path: source.map(|s| s.source_path.clone()).unwrap_or_default(),
        }
    })
}

fn taken_message(taken: &TakenSnapshot) -> String {
    let grew = taken
        .bytes_new
        .map_or_else(String::new, |bytes| format!("; the repository grew by {bytes}"));
    let without = lacks(taken).map_or_else(String::new, |lacks| format!(" {lacks}"));
    let omitted = taken
        .omitted
        .as_ref()
        .map_or_else(String::new, |omitted| format!(" Not stored: {omitted}."));
    format!(
        "Snapshot {} holds {} bytes{grew}.{without}{omitted}",
        taken.snapshot_id, taken.size_bytes
    )
}

/// What is missing in it, for people.
fn lacks(taken: &TakenSnapshot) -> Option<String> {
    (taken.files_failed > 0).then(|| {
        format!(
            "It is without {} files or directories that could not be read, as spec.errorHandling of the policy allows; the mover's log names them.",
            taken.files_failed
        )
    })
}

fn stats(taken: &TakenSnapshot) -> Stats {
    let signed = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
    Stats {
        size_bytes: signed(taken.size_bytes),
        bytes_new: taken.bytes_new.map(signed),
        files_new: signed(taken.files_new),
        files_modified: signed(taken.files_modified),
        files_unchanged: signed(taken.files_unchanged),
        files_failed: signed(taken.files_failed),
    }
}

fn word(class: FailureClass) -> BackupReason {
    match class {
        FailureClass::InvalidPassword => BackupReason::InvalidPassword,
        FailureClass::CredentialsRefused => BackupReason::CredentialsRefused,
        FailureClass::RepositoryNotInitialized => BackupReason::RepositoryNotInitialized,
        FailureClass::RepositoryReplaced => BackupReason::RepositoryReplaced,
        FailureClass::BackendUnreachable => BackupReason::BackendUnreachable,
        FailureClass::SourceUnreadable => BackupReason::SourceUnreadable,
        FailureClass::InvalidWork => BackupReason::InvalidWork,
        FailureClass::OperationFailed => BackupReason::OperationFailed,
        FailureClass::Unknown => BackupReason::Unknown,
    }
}

/// What a Job's end means. Only a whole outcome for this very object counts.
fn judge(uid: &str, state: JobState, read: &Read) -> Result<TakenSnapshot, RunFailure> {
    match read {
        Read::Unreadable(why) | Read::Silent(why) => Err(RunFailure {
            class: BackupReason::MoverLeftNoResult.as_str().into(),
            message: format!(
                "The mover left no result: {why}. Nothing is recorded; what it may have written stays in the repository."
            ),
        }),
        Read::Outcome { outcome, .. } => match (&outcome.error, &outcome.result) {
            (
                None,
                OperationResult::BackedUp {
                    first: Some(taken), ..
                },
            ) if taken.uid == uid => Ok(taken.clone()),
            (Some(failure), _) => Err(RunFailure {
                class: word(failure.class).as_str().into(),
                message: match failure.class {
                    FailureClass::SourceUnreadable => format!("{} {READ_BY_ROOT}", failure.message),
                    FailureClass::InvalidPassword
                    | FailureClass::CredentialsRefused
                    | FailureClass::RepositoryNotInitialized
                    | FailureClass::RepositoryReplaced
                    | FailureClass::BackendUnreachable
                    | FailureClass::InvalidWork
                    | FailureClass::OperationFailed
                    | FailureClass::Unknown => failure.message.clone(),
                },
            }),
            (None, _) => Err(RunFailure {
                class: BackupReason::UnexpectedResult.as_str().into(),
                message: format!(
                    "The mover ended as {state:?} and answered something else than was asked; are operator and mover of one release?"
                ),
            }),
        },
    }
}

/// Stops a running mover: its Job is suspended, so that the Job controller ends the pod and starts no other
/// (`docs/design.md` 3.3 rule 3). What it had committed stays in the repository. One that is done already is left
/// alone: the Job controller has not seen it yet, and would delete the pod with the result in it.
///
/// # Errors
/// [`Error`].
pub async fn stop(ctx: &Context, job: &JobView) -> Result<(), Error> {
    match outcome::read(&ctx.client, job).await? {
        Read::Outcome {
            exited_well: true, ..
        } => return Ok(()),
        Read::Outcome {
            exited_well: false, ..
        }
        | Read::Unreadable(_)
        | Read::Silent(_) => {}
    }
    ctx.leadership.guard()?;
    let key = job.key();
    let api: Api<Job> = Api::namespaced(ctx.client.clone(), &key.namespace);
    // For good: what suspended it for a batch does not resume it.
    let patch = Patch::Merge(json!({
        "metadata": { "annotations": { names::SUSPENDED_AT: null } },
        "spec": { "suspend": true },
    }));
    match api
        .patch(&key.name, &PatchParams::default(), &patch)
        .await
        .map_err(WriteError::from)
    {
        Ok(_) | Err(WriteError::Gone) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
