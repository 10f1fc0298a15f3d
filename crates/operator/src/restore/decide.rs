//! Chooses the next step for a Restore. Performs no I/O.

use super::observe::{RestoreFacts, Target, wait_start};
use super::pvcs::Pvc;
use super::source::{self, Query, Source};
use super::{checks, exclusive, hand_over, job, populator, user};
use crate::cache::keys::{ObjectKey, RepositoryKey};
use crate::cache::views::{JobView, RepositoryView};
use crate::jobs::{MoverJob, UNEXPECTED_RESULT};
use holdfast_api::approval::Approval;
use holdfast_api::one_time::Start;
use holdfast_api::repository::Engine;
use holdfast_api::restore::{OnMissingSnapshot, Resolution, ResolvedRestore, RestorePhase};
use holdfast_api::shared::duration;
use holdfast_core::backoff;
use holdfast_core::restore::{Missing, OnMissing, RestoreReason, may_restore, missing};
use holdfast_protocol::outcome::{FailureClass, OperationResult};
use holdfast_protocol::restore::{Rejection, RestoreResult, Unrestored};
use jiff::{SignedDuration, Timestamp};
use std::sync::Arc;

/// Poll interval for missing prerequisites.
pub const POLL_INTERVAL: SignedDuration = SignedDuration::from_secs(10);

#[derive(Debug, Clone)]
pub enum RestoreStep {
    /// Requeue after the delay, if any.
    Idle(Option<SignedDuration>),
    /// Report an obstacle and requeue.
    Wait(RestoreReason, String, SignedDuration),
    Fail(RestoreReason, String),
    Finish(RestoreReason, String),
    /// Start populating this PVC.
    Begin(Box<Pvc>),
    /// The populator has no PVC, or its PVC was deleted.
    AwaitPvc,
    /// Delete obsolete Jobs. Nothing else starts until they are gone.
    DeleteJobs(Vec<Arc<JobView>>),
    /// The spec changed during the restore. Discard the progress.
    Restart,
    /// Record the selected snapshot.
    Select(Box<ResolvedRestore>),
    /// Start the Job that searches the repository for the snapshot.
    StartQuery(Box<Query>, Arc<RepositoryView>),
    /// Create the PVC of `spec.target.pvc`.
    CreatePvc,
    /// Delete that PVC, because it waits for the volume of an earlier attempt.
    DeleteReservation,
    /// Create the temporary ("prime") PVC that receives the data on behalf of the target PVC.
    CreatePrime,
    /// Start the Job that restores into the named PVC.
    StartRestore(Arc<RepositoryView>, String),
    Running(Box<MoverJob>),
    /// Retry with a new Job at the given time, or after the default backoff.
    Retry(RestoreReason, String, Option<Timestamp>),
    /// Record the statistics of the finished Job.
    Written(Box<Written>),
    /// Hand over the files that `ignoreErrors` recovered, and then fail with this message.
    Salvaged(String),
    /// Rebind the named PersistentVolume from the prime PVC to this PVC.
    Rebind(String, Box<Pvc>),
}

/// The result of a restore Job that wrote all files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Written {
    pub files: u64,
    pub bytes: u64,
    /// File metadata that could not be restored, if the engine reports it.
    pub not_set: Option<Unrestored>,
    /// Set if the missing metadata fails the Restore.
    pub failed: Option<String>,
}

#[must_use]
pub fn decide(facts: &RestoreFacts, now: Timestamp) -> RestoreStep {
    if facts.phase() == Some(RestorePhase::Unknown) {
        return RestoreStep::Idle(None);
    }
    let leftovers = (!facts.leftovers.is_empty()).then(|| RestoreStep::DeleteJobs(facts.leftovers.clone()));
    if facts.has_ended() {
        return leftovers.unwrap_or_else(|| populator::next_pvc(facts));
    }
    if !facts.populates() && Start::of(&facts.view.metadata) == Start::Copied {
        let message = format!(
            "This Restore is a copy of one that has already started, for example because Velero re-created it. Nothing \
             was written, because that could overwrite newer data. Delete it. To restore again, create a Restore \
             without the annotation {}.",
            holdfast_api::names::STARTED_UID
        );
        return RestoreStep::Fail(RestoreReason::Copied, message);
    }
    if !facts.spec_errors.is_empty() {
        return RestoreStep::Fail(RestoreReason::InvalidSpec, facts.spec_errors.join("; "));
    }
    if let Some(step) = leftovers {
        return step;
    }
    if needs_restart(facts) {
        return RestoreStep::Restart;
    }
    if let Some(step) = super::central::reject(facts) {
        return step;
    }
    if let Target::Populate(populate) = &facts.target
        && let Some(step) = populator::choose_pvc(facts, populate)
    {
        return step;
    }
    if let (Some(repository), false) = (&facts.stored_repository, facts.is_written()) {
        return RestoreStep::Fail(
            RestoreReason::TargetIsRepository,
            format!(
                "The target PVC stores the data of {repository}. Nothing was written. Restore to a \
             different PVC."
            ),
        );
    }
    let status = facts.view.status.clone().unwrap_or_default();
    let released = allows_empty(facts)
        && status.conditions.iter().any(|c| {
            c.reason == RestoreReason::OtherIdentity.reason()
                || c.reason == RestoreReason::OnlyBinned.reason()
                || c.reason == RestoreReason::EmptySnapshot.reason()
        });
    if let Some(next) = status
        .next_attempt_at
        .filter(|next| !released && backoff::REPOSITORY.waits(*next, now))
    {
        // The conditions already explain the wait.
        return RestoreStep::Idle(Some(next.duration_since(now).min(POLL_INTERVAL)));
    }
    match facts.resolved() {
        None => resolve(facts, now),
        Some(resolved) => match resolved.resolution {
            Resolution::Snapshot => write(facts, resolved, now),
            Resolution::NoSnapshot => hand_over::leave_empty(facts),
            Resolution::Unknown => RestoreStep::Idle(None),
        },
    }
}

/// Progress is only valid for the generation that started it, but a fully restored volume is still rebound.
fn needs_restart(facts: &RestoreFacts) -> bool {
    let status = facts.view.status.as_ref();
    let begun = status.is_some_and(|s| s.resolved.is_some() || s.job.is_some() || s.attempts.is_some());
    begun && facts.is_edited() && !facts.is_written() && facts.volume().is_none()
}

fn resolve(facts: &RestoreFacts, now: Timestamp) -> RestoreStep {
    match facts.source.clone() {
        None => RestoreStep::Idle(Some(POLL_INTERVAL)),
        Some(Source::Pending(reason, message)) => RestoreStep::Wait(reason, message, POLL_INTERVAL),
        Some(Source::Rejected(reason, message)) => RestoreStep::Fail(reason, message),
        Some(Source::Missing(problem)) => no_snapshot(facts, &problem, 0, &[], now),
        Some(Source::Known(resolved)) => RestoreStep::Select(resolved),
        Some(Source::Query(query)) => match &facts.job {
            None => with_repository(facts, |view| RestoreStep::StartQuery(query, view)),
            Some(job) if job.is_finished() => query_result(facts, &query, job, now),
            Some(job) => RestoreStep::Running(Box::new(job.clone())),
        },
    }
}

fn with_repository(
    facts: &RestoreFacts,
    next: impl FnOnce(Arc<RepositoryView>) -> RestoreStep,
) -> RestoreStep {
    match facts.repository.clone() {
        Some(Ok(view)) => next(view),
        Some(Err(blocked)) => RestoreStep::Wait(blocked.reason.into(), blocked.message, POLL_INTERVAL),
        None => RestoreStep::Idle(Some(POLL_INTERVAL)),
    }
}

/// The restore-specific result of a Job, and the error message that accompanies it.
fn job_result(job: &MoverJob) -> Option<(RestoreResult, Option<String>)> {
    let outcome = job.output.outcome().ok()?.clone();
    let OperationResult::Restore(result) = outcome.result else {
        return None;
    };
    Some((result, outcome.error.map(|failure| failure.message)))
}

/// Handles a Job that finished without the expected result.
fn job_failure(job: &MoverJob) -> RestoreStep {
    let failure = job
        .output
        .outcome()
        .map(|o| o.error.clone().map(|f| (f.class, f.message)));
    let message = match failure {
        Ok(Some((FailureClass::BackendUnreachable, message))) => {
            return RestoreStep::Retry(RestoreReason::BackendUnreachable, message, None);
        }
        Ok(Some((FailureClass::CredentialsRefused, message))) => {
            return RestoreStep::Retry(RestoreReason::CredentialsRefused, message, None);
        }
        Ok(Some((FailureClass::RepositoryReplaced, message))) => {
            return RestoreStep::Fail(RestoreReason::RepositoryReplaced, message);
        }
        Ok(Some((_, message))) => message,
        Ok(None) => UNEXPECTED_RESULT.to_owned(),
        Err(cause) => format!("The Job failed: {cause}. The target may be partially restored."),
    };
    RestoreStep::Fail(RestoreReason::RestoreFailed, message)
}

fn query_result(facts: &RestoreFacts, query: &Query, job: &MoverJob, now: Timestamp) -> RestoreStep {
    let result = job_result(job).map(|(result, _)| result);
    if result == Some(RestoreResult::OnlyBinned) {
        if allows_empty(facts) {
            return no_snapshot(
                facts,
                "All snapshots of the source are in the recycle bin",
                0,
                &[],
                now,
            );
        }
        return RestoreStep::Retry(
            RestoreReason::OnlyBinned,
            source::only_binned_message(&facts.view),
            None,
        );
    }
    let Some(RestoreResult::Resolved {
        found,
        of_identity,
        oldest,
        paths,
        others,
    }) = result
    else {
        return job_failure(job);
    };
    let found = found.map(|found| job::resolved(&found, query.repository.as_ref(), job, now));
    // The restore Job also finds a known snapshot whose ID has changed.
    if let Some(mut known) = query.known.clone() {
        if let Some(found) = found {
            known.backup_user = found.backup_user;
            known.application_user = found.application_user;
            known.application_access = found.application_access;
            known.omitted = found.omitted;
            known.owners = found.owners;
            known.volume = found.volume;
        }
        return RestoreStep::Select(known);
    }
    if let Some(found) = found {
        return reject_empty_snapshot(facts, &found).unwrap_or_else(|| RestoreStep::Select(found.into()));
    }
    if !paths.is_empty() {
        let paths = paths.join(", ");
        let message = format!(
            "The source identity (username and hostname) has snapshots of several paths: {paths}. Create a \
             new Restore that sets spec.source.identity.sourcePath."
        );
        return RestoreStep::Fail(RestoreReason::AmbiguousIdentity, message);
    }
    let user = &query.wanted.username;
    let host = &query.wanted.hostname;
    let path = query.wanted.path.as_deref().unwrap_or("any path");
    let problem = match oldest {
        // The time keeps its fraction, so that it selects the snapshot as `asOf`.
        Some(time) => format!("No snapshot of {path} is that old: the oldest started at {time}"),
        None => {
            format!("The repository has {of_identity} snapshots of {user}@{host} {path}, and none matches")
        }
    };
    no_snapshot(facts, &problem, of_identity, &others, now)
}

/// An empty newest snapshot after ones with data is probably of a volume that was waiting for its restore.
fn reject_empty_snapshot(facts: &RestoreFacts, found: &ResolvedRestore) -> Option<RestoreStep> {
    let is_empty = found.size_bytes == Some(0) && !allows_empty(facts);
    let time = found.larger_snapshot_time.filter(|_| is_empty)?;
    let problem = format!(
        "The newest snapshot is empty, but the snapshot of {time} has data. Nothing was written. To restore \
         that one, use that time as asOf in spec.source, or as --at in kubectl holdfast."
    );
    if !facts.populates() {
        return Some(RestoreStep::Fail(RestoreReason::SnapshotMissing, problem));
    }
    let ObjectKey { namespace, name } = ObjectKey::of(&*facts.view);
    let message = format!(
        "{problem} To proceed without data, run: {}",
        Approval::EmptyRestore.command(Some(&namespace), &format!("kopiarestore/{name}"), "true")
    );
    Some(RestoreStep::Retry(RestoreReason::EmptySnapshot, message, None))
}

fn allows_empty(facts: &RestoreFacts) -> bool {
    source::allows_empty(&facts.view)
}

/// Applies `spec.policy` when none of the source's `own` snapshots matches. `others` are sources that may be the same volume.
fn no_snapshot(
    facts: &RestoreFacts,
    problem: &str,
    own: u64,
    others: &[String],
    now: Timestamp,
) -> RestoreStep {
    let has_data = (own > 0 || !others.is_empty()) && !allows_empty(facts);
    let suffix = match others {
        [] => String::new(),
        _ => format!("; snapshots exist for {}", others.join(", ")),
    };
    let problem = format!("{problem}{suffix}");
    let policy = facts.view.spec.policy.clone().unwrap_or_default();
    let from_policy = facts.view.spec.source.from_policy.is_some();
    let on = match policy.on_missing_snapshot {
        Some(OnMissingSnapshot::Fail | OnMissingSnapshot::Unknown) => OnMissing::Fail,
        Some(OnMissingSnapshot::Continue) => OnMissing::Continue,
        None if from_policy => OnMissing::Continue,
        None => OnMissing::Fail,
    };
    let wait = policy
        .wait_timeout
        .as_deref()
        .and_then(duration)
        .unwrap_or_default();
    match missing(on, wait_start(facts), wait, now, has_data) {
        Missing::RetryUntil(until) => {
            let message = format!("{problem}. Retrying until {until}.");
            let pause = POLL_INTERVAL.min(until.duration_since(now));
            if facts.job.is_some() {
                let next = now.checked_add(pause).unwrap_or(until);
                RestoreStep::Retry(RestoreReason::SnapshotNotFound, message, Some(next))
            } else {
                RestoreStep::Wait(RestoreReason::SnapshotNotFound, message, pause)
            }
        }
        Missing::Fail if facts.view.is_test() => RestoreStep::Fail(
            RestoreReason::SnapshotMissing,
            format!("{problem}. Take a backup first."),
        ),
        // `onMissingSnapshot: Continue` would fail too, so it is not suggested.
        Missing::Fail if own > 0 => RestoreStep::Fail(
            RestoreReason::SnapshotMissing,
            format!(
                "{problem}. List them with `kubectl holdfast snapshots`, and choose one by its time or name."
            ),
        ),
        Missing::Fail => RestoreStep::Fail(
            RestoreReason::SnapshotMissing,
            format!(
                "{problem}. Create a new Restore once a snapshot exists, or with \
             spec.policy.onMissingSnapshot: Continue to proceed without data."
            ),
        ),
        Missing::HasData => prevent_empty_volume(facts, &problem, own),
        Missing::Continue => RestoreStep::Select(Box::new(ResolvedRestore {
            resolution: Resolution::NoSnapshot,
            kopia_snapshot_id: None,
            snapshot_ref: None,
            repository: None,
            unique_id: None,
            identity: None,
            start_time: None,
            size_bytes: None,
            backup_user: None,
            application_user: None,
            volume: None,
            application_access: None,
            omitted: None,
            owners: Vec::new(),
            larger_snapshot_time: None,
            pinned_at: now,
        })),
    }
}

fn prevent_empty_volume(facts: &RestoreFacts, problem: &str, own: u64) -> RestoreStep {
    if own > 0 {
        let message = format!(
            "{problem}. The Restore does not proceed with an empty volume while the source has snapshots. \
             Correct offset, asOf or snapshotID in spec.source."
        );
        return RestoreStep::Fail(RestoreReason::SnapshotMissing, message);
    }
    let ObjectKey { namespace, name } = ObjectKey::of(&*facts.view);
    let message = format!(
        "{problem}. They may be backups of this volume, so the Restore does not proceed with an empty \
         volume. To restore one of them, use a Restore with spec.source.identity or snapshotRef. To proceed without \
         data, run: {}",
        Approval::EmptyRestore.command(Some(&namespace), &format!("kopiarestore/{name}"), "true")
    );
    RestoreStep::Retry(RestoreReason::OtherIdentity, message, None)
}

fn write(facts: &RestoreFacts, resolved: &ResolvedRestore, now: Timestamp) -> RestoreStep {
    if facts.browses() {
        let message =
            "The Snapshot does not record its source, so it cannot be browsed. Name its policy instead.";
        return RestoreStep::Fail(RestoreReason::RestoreFailed, message.into());
    }
    if facts.is_written() {
        return hand_over::complete(facts).unwrap_or_else(|| conclude(facts));
    }
    if let Some(step) = hand_over::check_target(facts).or_else(|| exclusive::check(facts, now)) {
        return step;
    }
    let Some(job) = &facts.job else {
        if job::runs_once(&facts.view) && facts.view.status.iter().any(|s| s.progress.is_some()) {
            let message = "The restore Job was deleted, and the target may be partly overwritten. The restore is \
                not repeated, because that could overwrite newer data. Create a new Restore.";
            return RestoreStep::Fail(RestoreReason::RestoreFailed, message.into());
        }
        return with_repository(facts, |view| start_restore(facts, resolved, view));
    };
    match job_result(job) {
        // A rejection is final, so the Job's retries are not awaited.
        Some((RestoreResult::Rejected { why }, error)) => {
            rejected(facts, why, error.unwrap_or_default(), resolved)
        }
        _ if !job.is_finished() => {
            hand_over::prepare(facts).unwrap_or_else(|| RestoreStep::Running(Box::new(job.clone())))
        }
        Some((
            RestoreResult::Restored {
                files,
                bytes,
                not_set,
                ..
            },
            failed,
        )) => RestoreStep::Written(Box::new(Written {
            files,
            bytes,
            not_set,
            failed,
        })),
        Some((RestoreResult::Checked, _)) => {
            RestoreStep::Finish(RestoreReason::RestoreSucceeded, checks::PASSED.into())
        }
        Some((RestoreResult::Incomplete, error)) if hand_over::accepts_incomplete(facts) => {
            RestoreStep::Salvaged(error.unwrap_or_default())
        }
        Some((RestoreResult::Incomplete, error)) => {
            RestoreStep::Fail(RestoreReason::RestoreFailed, error.unwrap_or_default())
        }
        _ => job_failure(job),
    }
}

fn start_restore(facts: &RestoreFacts, resolved: &ResolvedRestore, view: Arc<RepositoryView>) -> RestoreStep {
    if let Some(expected) = resolved.unique_id.as_deref()
        && view.unique_id() != Some(expected)
    {
        let key = &view.key;
        let actual = view.unique_id().unwrap_or_default();
        let message = format!(
            "{key} was replaced: its unique ID is {actual}, but the snapshot is in {expected}. \
             Nothing was written."
        );
        return RestoreStep::Fail(RestoreReason::RepositoryReplaced, message);
    }
    if !is_allowed(facts, &view) {
        let message = "The snapshot in status.resolved belongs to another namespace. Nothing was written. \
         Create a new Restore.";
        return RestoreStep::Fail(RestoreReason::IdentityNotAllowed, message.into());
    }
    if view.spec.engine != Engine::Kopia
        && let Some(options) = &facts.view.spec.options
        && let Some(field) = options.kopia_only_field()
    {
        let message = format!("spec.options.{field} requires a Kopia repository: remove the field.");
        return RestoreStep::Fail(RestoreReason::InvalidSpec, message);
    }
    if facts.rebinds() {
        return RestoreStep::StartRestore(view, facts.prime());
    }
    RestoreStep::StartRestore(view, job::target(&facts.view))
}

fn rejected(
    facts: &RestoreFacts,
    cause: Rejection,
    message: String,
    resolved: &ResolvedRestore,
) -> RestoreStep {
    match cause {
        // `onMissingSnapshot: Continue` does not apply, because the snapshot did exist.
        Rejection::SnapshotNotFound => {
            let id = resolved.kopia_snapshot_id.as_deref().unwrap_or_default();
            let message = format!(
                "Snapshot {id} was deleted from the repository after it was selected. Create a new \
                 Restore for another snapshot."
            );
            RestoreStep::Fail(RestoreReason::SnapshotMissing, message)
        }
        Rejection::TargetNotEmpty => RestoreStep::Fail(RestoreReason::TargetNotEmpty, message),
        Rejection::TargetIsRepository => RestoreStep::Fail(RestoreReason::TargetIsRepository, message),
        Rejection::TargetUnsuitable => RestoreStep::Fail(RestoreReason::TargetUnsuitable, message),
        Rejection::TargetDenied => {
            let message = format!(
                "{}. {}",
                message.trim_end_matches('.'),
                user::denied_remedy(facts)
            );
            RestoreStep::Fail(RestoreReason::TargetDenied, message)
        }
        Rejection::SourceUnusable | Rejection::Unknown => {
            RestoreStep::Fail(RestoreReason::RestoreFailed, message)
        }
    }
}

/// Checks again that the snapshot belongs to the source's namespace, because the status is not trusted.
fn is_allowed(facts: &RestoreFacts, view: &RepositoryView) -> bool {
    let cluster_scoped = matches!(view.key, RepositoryKey::ClusterRepository { .. });
    let namespace = source::namespace(&facts.view);
    let owning_namespace = facts.owning_namespace.as_deref().unwrap_or_default();
    may_restore(cluster_scoped, owning_namespace, &namespace)
}

/// Ends a Restore whose files are in the target PVC.
fn conclude(facts: &RestoreFacts) -> RestoreStep {
    match facts
        .view
        .status
        .as_ref()
        .and_then(|status| status.failure.clone())
    {
        Some(failure) => RestoreStep::Fail(RestoreReason::RestoreFailed, failure.message),
        None => RestoreStep::Finish(RestoreReason::RestoreSucceeded, done_message(facts)),
    }
}

pub(super) fn done_message(facts: &RestoreFacts) -> String {
    let status = facts.view.status.clone().unwrap_or_default();
    let progress = status.progress.unwrap_or_default();
    let count = status
        .not_restored
        .map(|n| n.owners + n.modes + n.times + n.xattrs + n.special_files);
    let caveat = match count {
        Some(0) => String::new(),
        Some(count) => {
            let subject = match count {
                1 => "1 file attribute or special file was".to_owned(),
                _ => format!("{count} file attributes or special files were"),
            };
            if facts
                .view
                .spec
                .options
                .as_ref()
                .is_some_and(|o| o.skip_existing == Some(true))
            {
                format!(
                    " At least {subject} not restored (see status.notRestored); skipExisting prevents a full check."
                )
            } else {
                format!(" {subject} not restored; see status.notRestored.")
            }
        }
        None => " Owners, modes and times were not verified. Unless skipExisting is set, see the Job's \
         log."
            .to_owned(),
    };
    let restored = match progress.files_restored {
        _ if facts.targets_block_volume() => "the block volume".to_owned(),
        count => holdfast_core::units::count(count, "file"),
    };
    let larger = status.resolved.and_then(|resolved| resolved.larger_snapshot_time);
    let shrank = larger.map_or_else(String::new, |time| {
        format!(" The snapshot of {time} is more than ten times as large. Check that no data is missing.")
    });
    format!(
        "Restored {restored} ({}).{shrank}{caveat}",
        holdfast_core::units::bytes(progress.bytes_restored)
    )
}
