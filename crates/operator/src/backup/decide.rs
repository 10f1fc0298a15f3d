//! Chooses the next step of a Snapshot's backup. Performs no I/O.

use super::observe::{BackupFacts, BackupInputs};
use crate::cache::views::{JobState, SnapshotView};
use crate::jobs::{Blocked, MoverJob};
use holdfast_api::conditions;
use holdfast_api::one_time::Start;
use holdfast_api::shared::Origin;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_core::backoff;
use jiff::{SignedDuration, Timestamp};

#[derive(Debug, Clone)]
pub enum BackupStep {
    /// Add the finalizer and, to a manually created Snapshot, the annotation with its UID.
    AddFinalizer,
    /// Write the initial status of a manually created Snapshot.
    Initialize(Origin),
    /// Fail permanently: retention pruned a Snapshot of the same name at this time.
    RejectRecreated(Timestamp),
    /// The backup has finished.
    Done {
        /// `StatusLost` is True although the status is back.
        status_restored: bool,
    },
    /// The Snapshot has no status although it is not a new, manually created one.
    StatusLost,
    Wait(SignedDuration),
    Blocked(Blocked),
    /// Record the repository and source, then create the Job.
    Start(Box<BackupInputs>),
    Running(Box<MoverJob>),
    /// Record the result of the finished Job.
    Record(Box<MoverJob>),
    /// Delete a failed Job whose result is recorded, so that the retry can use its name.
    DeleteJob(Box<MoverJob>),
    /// Fail a scheduled backup whose retries ended at this time.
    GiveUp(Timestamp),
}

/// Time allowed for the creator of a Snapshot to write its initial status.
const GRACE: SignedDuration = SignedDuration::from_secs(15);

#[must_use]
pub fn decide(facts: &BackupFacts, now: Timestamp) -> BackupStep {
    let view = &facts.view;
    let start = Start::of(&view.metadata);
    let is_new = facts.origin == Origin::Manual && view.phase().is_none() && start == Start::NotRecorded;
    if is_new || (!view.has_finalizer() && facts.origin != Origin::Discovered) {
        return BackupStep::AddFinalizer;
    }
    let lost = view
        .status
        .as_ref()
        .is_some_and(|s| conditions::is_true(&s.conditions, conditions::STATUS_LOST));
    let interrupted = view.interrupted();
    match view.phase() {
        None => match facts.origin {
            Origin::Manual if start == Start::Copied => BackupStep::StatusLost,
            Origin::Manual => facts.pruned_at.map_or(
                BackupStep::Initialize(Origin::Manual),
                BackupStep::RejectRecreated,
            ),
            // A repository scan writes the status.
            Origin::Discovered => BackupStep::Done {
                status_restored: false,
            },
            Origin::Scheduled | Origin::Adopted | Origin::Replicated | Origin::Unknown => {
                let age = view
                    .metadata
                    .creation_timestamp
                    .as_ref()
                    .map(|t| now.duration_since(t.0));
                if facts.schedule_will_complete {
                    BackupStep::Wait(SignedDuration::from_secs(2))
                } else if age.is_some_and(|a| a < GRACE) && !lost {
                    BackupStep::Wait(GRACE)
                } else {
                    BackupStep::StatusLost
                }
            }
        },
        Some(SnapshotPhase::Pending | SnapshotPhase::Running) => match (&facts.job, &facts.run) {
            (Some(job), _) if interrupted.is_some_and(|run| run.job_uid == job.job.uid()) => {
                BackupStep::DeleteJob(Box::new(job.clone()))
            }
            (Some(job), _) => match job.state {
                JobState::Waiting | JobState::Active => BackupStep::Running(Box::new(job.clone())),
                JobState::Succeeded | JobState::Failed => BackupStep::Record(Box::new(job.clone())),
            },
            (None, _) if let Some(step) = before_retry(view, now) => step,
            (None, Some(Err(blocked))) => BackupStep::Blocked(blocked.clone()),
            (None, Some(Ok(run))) => BackupStep::Start(run.clone()),
            (None, None) => BackupStep::Wait(SignedDuration::from_secs(1)),
        },
        // A phase from a newer release is treated as final.
        Some(
            SnapshotPhase::Succeeded
            | SnapshotPhase::Failed
            | SnapshotPhase::Deleting
            | SnapshotPhase::Discovered
            | SnapshotPhase::Unchanged
            | SnapshotPhase::Unknown,
        ) => BackupStep::Done {
            status_restored: lost,
        },
    }
}

/// The step of a backup that may not start its next attempt: it is too early, or too late.
pub fn before_retry(view: &SnapshotView, now: Timestamp) -> Option<BackupStep> {
    if let Some(until) = view.awaits_retry_until()
        && until <= now
    {
        return Some(BackupStep::GiveUp(until));
    }
    let next = view.interrupted()?.next_attempt_at;
    backoff::REPOSITORY
        .waits(next, now)
        .then(|| BackupStep::Wait(next.duration_since(now)))
}
