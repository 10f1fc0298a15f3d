//! Chooses the next step of a Snapshot's backup. Performs no I/O.

use super::first_reading;
use super::observe::{BackupFacts, BackupInputs};
use crate::cache::views::{JobState, SnapshotView};
use crate::jobs::backup::needed_user;
use crate::jobs::{Blocked, MoverJob};
use holdfast_api::conditions;
use holdfast_api::one_time::Start;
use holdfast_api::shared::Origin;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_core::backoff;
use jiff::{SignedDuration, Timestamp};

/// The next step of a backup.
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
    /// End a safety backup's first reading, with the result of this Job or without any.
    EndFirstReading(Option<Box<MoverJob>>),
    /// Delete a safety backup whose rollback has never stopped the application.
    Abandon,
}

/// Time allowed for the creator of a Snapshot to write its initial status.
const INITIAL_STATUS_GRACE: SignedDuration = SignedDuration::from_secs(15);
/// When to look again for the status that a schedule is about to write.
const SCHEDULE_POLL: SignedDuration = SignedDuration::from_secs(2);

/// Chooses the step by the Snapshot's phase.
#[must_use]
pub fn decide(facts: &BackupFacts, now: Timestamp) -> BackupStep {
    let view = &facts.view;
    let start = Start::of(&view.metadata);
    let is_new = facts.origin == Origin::Manual && view.phase().is_none() && start == Start::NotRecorded;
    if is_new || (!view.has_finalizer() && facts.origin != Origin::Discovered) {
        return BackupStep::AddFinalizer;
    }

    match view.phase() {
        None => without_status(facts, now),
        Some(SnapshotPhase::Pending | SnapshotPhase::Running) => while_unfinished(facts, now),
        // A phase from a newer release is treated as final.
        Some(
            SnapshotPhase::Succeeded
            | SnapshotPhase::Failed
            | SnapshotPhase::Deleting
            | SnapshotPhase::Discovered
            | SnapshotPhase::Unchanged
            | SnapshotPhase::Unknown,
        ) => BackupStep::Done {
            status_restored: is_status_lost(view),
        },
    }
}

fn is_status_lost(view: &SnapshotView) -> bool {
    view.status
        .as_ref()
        .is_some_and(|status| conditions::is_true(&status.conditions, conditions::STATUS_LOST))
}

/// The step of a Snapshot that is new or has lost its status.
fn without_status(facts: &BackupFacts, now: Timestamp) -> BackupStep {
    let view = &facts.view;

    match facts.origin {
        Origin::Manual if Start::of(&view.metadata) == Start::Copied => BackupStep::StatusLost,
        Origin::Manual => match facts.pruned_at {
            Some(at) => BackupStep::RejectRecreated(at),
            None => BackupStep::Initialize(Origin::Manual),
        },
        // A repository scan writes the status.
        Origin::Discovered => BackupStep::Done {
            status_restored: false,
        },
        Origin::Scheduled | Origin::Adopted | Origin::Replicated | Origin::Unknown => {
            let created = view.metadata.creation_timestamp.as_ref();
            let is_new = created.is_some_and(|time| now.duration_since(time.0) < INITIAL_STATUS_GRACE);

            if facts.schedule_will_complete {
                BackupStep::Wait(SCHEDULE_POLL)
            } else if is_new && !is_status_lost(view) {
                BackupStep::Wait(INITIAL_STATUS_GRACE)
            } else {
                BackupStep::StatusLost
            }
        }
    }
}

/// The step of a pending or running backup.
fn while_unfinished(facts: &BackupFacts, now: Timestamp) -> BackupStep {
    if let Some(job) = facts.job.clone().map(Box::new) {
        if facts
            .view
            .interrupted()
            .is_some_and(|run| run.job_uid == job.job.uid())
        {
            return BackupStep::DeleteJob(job);
        }
        let is_reading = first_reading::is_job(&job.job);
        return match job.state {
            // The rollback has stopped waiting for this reading.
            JobState::Waiting | JobState::Active
                if is_reading && !first_reading::awaits_stop(&facts.view) =>
            {
                BackupStep::EndFirstReading(Some(job))
            }
            JobState::Waiting | JobState::Active => BackupStep::Running(job),
            JobState::Succeeded | JobState::Failed
                if is_reading && needed_user(&facts.view, &job.output).is_none() =>
            {
                BackupStep::EndFirstReading(Some(job))
            }
            JobState::Succeeded | JobState::Failed => BackupStep::Record(job),
        };
    }

    if let Some(step) = before_retry(&facts.view, now) {
        return step;
    }

    match &facts.run {
        Some(Ok(inputs)) if first_reading::awaits_stop(&facts.view) && !first_reading::helps(inputs) => {
            BackupStep::EndFirstReading(None)
        }
        Some(Ok(inputs)) => BackupStep::Start(inputs.clone()),
        Some(Err(blocked)) => BackupStep::Blocked(blocked.clone()),
        None => BackupStep::Wait(SignedDuration::from_secs(1)),
    }
}

/// The step of a backup that may not start its next attempt: it is too early, or too late.
pub fn before_retry(view: &SnapshotView, now: Timestamp) -> Option<BackupStep> {
    if let Some(until) = view.awaits_retry_until()
        && until <= now
    {
        return Some(BackupStep::GiveUp(until));
    }

    if let Some(until) = first_reading::waits_until(view) {
        return Some(if now < until {
            BackupStep::Wait(until.duration_since(now))
        } else {
            BackupStep::Abandon
        });
    }

    let next = view.interrupted()?.next_attempt_at;
    backoff::REPOSITORY
        .waits(next, now)
        .then(|| BackupStep::Wait(next.duration_since(now)))
}
