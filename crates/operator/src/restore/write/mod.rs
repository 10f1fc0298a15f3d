//! Chooses the steps of the stages `Preparing`, `Writing` and `Interrupted`: starts a restore Job, reads its result, and
//! decides whether another attempt follows (`docs/design/restores.md#attempts`).

pub mod request;
pub mod user;

use super::destination::Target;
use super::facts::RestoreFacts;
use super::step::{POLL_INTERVAL, RestoreStep, Written};
use super::{job, record};
use crate::cache::views::RepositoryView;
use crate::jobs::driver::interruption::Interruption;
use crate::jobs::{MoverJob, NoResult, Output};
use holdfast_api::restore::{RecordedUser, ResolvedRestore};
use holdfast_core::command::Command;
use holdfast_core::restore::{RestoreReason, may_restore};
use holdfast_protocol::TARGET_VOLUME;
use holdfast_protocol::outcome::{FailureClass, OperationResult};
use holdfast_protocol::restore::{Rejection, RestoreResult};
use jiff::Timestamp;
use std::sync::Arc;

/// The number of crashes that fails a Restore. A crash can be an accident, but one that repeats will not go away.
const MAX_CRASHES: u32 = 3;

/// Returns the next step of a Restore that has yet to write `snapshot`. Performs no I/O.
#[must_use]
pub fn decide(facts: &RestoreFacts, snapshot: &ResolvedRestore, now: Timestamp) -> RestoreStep {
    let target = Target::of(&facts.restore);
    if let Some(step) = target.check(facts, now) {
        return step;
    }
    let Some(job) = &facts.job else {
        return next_attempt(facts, snapshot, now);
    };

    if facts.restore.spec.dry_run
        && let Output::Missing(cause) = &job.output
        && let Some(step) = unstarted_dry_run(cause)
    {
        return step;
    }

    if let Output::Missing(cause @ NoResult::VolumeShared { is_cache: false, .. }) = &job.output {
        let remedy = target.how_to_avoid_class(facts);
        return RestoreStep::Fail(RestoreReason::VolumeShared, format!("{cause}. {remedy}"));
    }

    let error = job::error_message(job);
    match job::result(job) {
        // A rejection is final, so the Job's retries are not awaited.
        Some(RestoreResult::Rejected { why }) => rejected(facts, why, error.unwrap_or_default(), snapshot),
        _ if !job.is_finished() => target
            .provision(facts)
            .unwrap_or_else(|| RestoreStep::Monitor(Box::new(job.clone()))),
        Some(RestoreResult::Restored {
            files,
            bytes,
            not_set,
            ..
        }) => RestoreStep::Written(Box::new(Written {
            files,
            bytes,
            not_set,
            failed: error,
        })),
        Some(RestoreResult::Checked { changes }) => RestoreStep::Checked(changes),
        Some(RestoreResult::NeedsGroup { gid }) => {
            let cause = format!(
                "The repository's file server ignores supplemental groups. Starting a Job with group {gid}."
            );
            retry_as(facts, cause, |next| user::set_primary_group(next, gid.into()))
        }
        Some(RestoreResult::NeedsFsGroup { gid }) => {
            let cause = format!("The volume is empty. Starting a Job with the application's fsGroup, {gid}.");
            retry_as(facts, cause, |next| next.fs_group = Some(gid.into()))
        }
        None if !target.is_new_volume() && has_foreign_files(job) => {
            let cause = "The PVC's new volume already has files. Checking its directory.";
            retry_as(facts, cause.to_owned(), |_| {})
        }
        _ if let Some(interruption) = &facts.interruption
            && target.is_exclusive(&facts.restore) =>
        {
            resume(facts, job, interruption)
        }
        Some(RestoreResult::Incomplete) if target.accepts_incomplete(&facts.restore) => {
            RestoreStep::Salvaged(error.unwrap_or_default())
        }
        Some(RestoreResult::Incomplete) => {
            RestoreStep::Fail(RestoreReason::RestoreFailed, error.unwrap_or_default())
        }
        Some(RestoreResult::TargetUnwritable) => {
            RestoreStep::Fail(RestoreReason::TargetUnsuitable, error.unwrap_or_default())
        }
        Some(RestoreResult::Resolved(_)) | None => RestoreStep::after_failure(job),
    }
}

fn has_foreign_files(job: &MoverJob) -> bool {
    let result = job.output.outcome().map(|outcome| &outcome.result);
    matches!(result, Ok(OperationResult::ForeignFiles { volumes }) if volumes.iter().any(|it| it == TARGET_VOLUME))
}

/// Replaces the Job with one whose user has this `change`.
fn retry_as(facts: &RestoreFacts, cause: String, change: impl FnOnce(&mut RecordedUser)) -> RestoreStep {
    let mut next = facts.status().user.clone().unwrap_or_default();
    change(&mut next);
    RestoreStep::RetryAs(next, cause)
}

/// Fails a dry run whose pod has reached its startup deadline, or was refused the application's volume and could take it
/// later (`docs/design/backups.md#refused-mounts`).
fn unstarted_dry_run(cause: &NoResult) -> Option<RestoreStep> {
    let (deadline, cause) = if let NoResult::StartupTimeout(seconds, obstacle) = cause {
        (Some(*seconds), &**obstacle)
    } else {
        (None, cause)
    };

    if matches!(cause, NoResult::MountFailed(failure) if failure.shared.is_some()) {
        let message = format!("The check did not start, because {cause}.");
        return Some(RestoreStep::Fail(RestoreReason::TargetNotShareable, message));
    }

    let seconds = deadline?;
    let message = format!("The check did not start within {seconds} s, because {cause}.");
    Some(RestoreStep::Fail(RestoreReason::RestoreFailed, message))
}

/// Schedules another attempt on a volume that the Restore has to itself.
fn resume(facts: &RestoreFacts, job: &MoverJob, interruption: &Interruption) -> RestoreStep {
    let message = format!("The restore was interrupted: {interruption}.");
    match interruption {
        Interruption::Disrupted(_) => RestoreStep::Retry(RestoreReason::JobInterrupted, message, None),
        Interruption::Crashed(_) => {
            // With `backoffLimit`, one Job has several pods.
            let pods = job
                .job
                .status
                .as_ref()
                .map_or(0, |status| status.failed.unsigned_abs());
            let crashes = facts.status().crashes.unwrap_or(0).saturating_add(pods.max(1));
            if crashes < MAX_CRASHES {
                return RestoreStep::RetryAfterCrash(crashes, message);
            }
            let message = format!(
                "The restore crashed {crashes} times, and the target may be partially restored: {interruption}. If it \
                 ran out of memory, raise spec.mover.resources.limits.memory. {}",
                Target::of(&facts.restore).how_to_retry()
            );
            RestoreStep::Fail(RestoreReason::RestoreFailed, message)
        }
    }
}

/// Starts the first or next Job, once the previous one can no longer write.
fn next_attempt(facts: &RestoreFacts, snapshot: &ResolvedRestore, now: Timestamp) -> RestoreStep {
    let was_deleted = facts.status().job_uid.is_some();
    let is_exclusive = Target::of(&facts.restore).is_exclusive(&facts.restore);
    if was_deleted && !is_exclusive && request::has_one_pod(&facts.restore) {
        let message = "The restore Job was deleted, and the target may be partly overwritten. The restore is \
            not repeated, because that could overwrite newer data. Create a new Restore.";
        return RestoreStep::Fail(RestoreReason::RestoreFailed, message.into());
    }

    if let Some(delay) = facts.remaining_backoff(now) {
        // The conditions already explain the wait.
        return RestoreStep::Idle(Some(delay.min(POLL_INTERVAL)));
    }
    if let Some(pod) = &facts.previous_pod {
        let message = format!("Waiting for pod {pod} of the previous attempt to stop.");
        return RestoreStep::Wait(RestoreReason::JobInterrupted, message, POLL_INTERVAL);
    }

    RestoreStep::with_repository(facts, |repository| start(facts, snapshot, repository))
}

fn start(facts: &RestoreFacts, snapshot: &ResolvedRestore, view: Arc<RepositoryView>) -> RestoreStep {
    if let Some(expected) = snapshot.unique_id.as_ref()
        && view.unique_id() != Some(expected)
    {
        let key = &view.key;
        let actual = view.unique_id().unwrap_or_default();
        let message =
            format!("{key} was replaced: its unique ID is {actual}, but the backup is in {expected}.");
        return RestoreStep::Fail(RestoreReason::RepositoryReplaced, message);
    }

    if !is_allowed(facts, &view) {
        let message = "The backup in status.resolved belongs to another namespace. Create a new Restore.";
        return RestoreStep::Fail(RestoreReason::IdentityNotAllowed, message.into());
    }

    RestoreStep::StartWriting(Box::new(snapshot.clone()), view)
}

/// Checks again that the snapshot belongs to the source's namespace, because the status is not trusted.
fn is_allowed(facts: &RestoreFacts, view: &RepositoryView) -> bool {
    let owning_namespace = facts.owning_namespace.as_deref().unwrap_or_default();
    may_restore(view.key.scope(), owning_namespace, facts.source_namespace())
}

fn rejected(
    facts: &RestoreFacts,
    cause: Rejection,
    message: String,
    snapshot: &ResolvedRestore,
) -> RestoreStep {
    let backup = format!(
        "snapshot/{}",
        snapshot.snapshot_ref.as_ref().map_or("NAME", |it| &it.name)
    );
    let offer = |purpose: &str, command: Command| {
        let command = command.namespace(facts.source_namespace());
        RestoreStep::Fail(
            RestoreReason::TargetUnsuitable,
            format!("{message}. To {purpose}, run `{command}`"),
        )
    };

    match cause {
        // `onMissingSnapshot: Continue` does not apply, because the snapshot did exist.
        Rejection::SnapshotNotFound => {
            let id = snapshot.kopia_snapshot_id.as_ref().unwrap_or_default();
            let message = format!(
                "The repository lacks the backup {id}: it was deleted, or spec.backend points at an outdated copy. \
                 Correct that, or create a new Restore for another backup."
            );
            RestoreStep::Fail(RestoreReason::SnapshotMissing, message)
        }
        Rejection::TargetNotEmpty => RestoreStep::Fail(RestoreReason::TargetNotEmpty, message),
        Rejection::TargetIsRepository => RestoreStep::Fail(RestoreReason::TargetIsRepository, message),
        Rejection::TargetTooSmall => offer(
            "restore into a larger PVC instead (spec.target.pvc)",
            Command::new("restore")
                .arg(backup)
                .option("--to", "NEW-PVC")
                .option("--size", "SIZE"),
        ),
        Rejection::PathTooLong => offer("read that file", Command::new("cat").arg(backup).arg("PATH")),
        Rejection::BackupIsImage => offer(
            "get the image instead",
            Command::new("download").arg(backup).arg("disk.img"),
        ),
        Rejection::TargetUnsuitable => RestoreStep::Fail(RestoreReason::TargetUnsuitable, message),
        Rejection::TargetDenied => {
            RestoreStep::Fail(RestoreReason::TargetDenied, user::denied_message(facts, &message))
        }
        Rejection::SourceUnusable | Rejection::Unknown => {
            RestoreStep::Fail(RestoreReason::RestoreFailed, message)
        }
    }
}

/// Whether no Job of a failing Restore can have written to the target.
#[must_use]
pub fn is_target_unchanged(facts: &RestoreFacts) -> bool {
    if facts.restore.spec.dry_run || facts.status().timing.is_none() {
        return true;
    }
    let Some(job) = &facts.job else {
        return false;
    };
    // The Job of an earlier attempt may have written. A restore of paths ends with a failure after its first write, and
    // its mover rejects nothing once it finds the marker of such a write.
    let may_resume =
        facts.restore.spec.selection.is_none() || Target::of(&facts.restore).is_exclusive(&facts.restore);
    if facts.status().attempts.is_some() && may_resume && !record::is_first_writer(facts) {
        return false;
    }

    let failed_before_writing = match &job.output {
        Output::Missing(cause) => matches!(cause, NoResult::StartupTimeout(..)),
        Output::Reported { outcome, .. } => {
            // A repository can also be replaced while the mover writes, but the mover has then reported the expected ID.
            let expected_id = facts.resolved().and_then(|snapshot| snapshot.unique_id.as_ref());
            let never_opened = outcome
                .unique_id
                .iter()
                .all(|id| expected_id.is_some_and(|expected| expected != id));
            let class = outcome.error.as_ref().map(|error| error.class);
            never_opened
                && matches!(
                    class,
                    Some(FailureClass::InvalidPassword | FailureClass::RepositoryReplaced)
                )
        }
    };

    matches!(job::result(job), Some(RestoreResult::Rejected { .. }))
        || (failed_before_writing && request::has_one_pod(&facts.restore))
}
