//! Chooses the next step for a Restore. Performs no I/O.

use super::destination::{Target, prime};
use super::facts::RestoreFacts;
use super::stage::Stage;
use super::step::RestoreStep;
use super::{finish, select, write};
use crate::jobs::{NoResult, Output, STOP_DEADLINE_SECONDS};
use holdfast_api::names;
use holdfast_api::one_time::Start;
use holdfast_core::reasons::Reason;
use holdfast_core::restore::RestoreReason;
use jiff::Timestamp;

/// Returns the next step of a Restore.
///
/// The checks in [`precondition`] apply to every unfinished stage. If they pass, the [`Stage`] decides which module
/// chooses the step. Every step may be repeated, because the operator can stop before the status shows its effect.
#[must_use]
pub fn decide(facts: &RestoreFacts, now: Timestamp) -> RestoreStep {
    let target = Target::of(&facts.restore);
    match facts.stage() {
        Stage::Unknown => RestoreStep::Idle(None),
        Stage::Finished => delete_obsolete_jobs(facts)
            .or_else(|| target.next_pvc(facts))
            .unwrap_or(RestoreStep::Idle(None)),
        _ if let Some(step) = precondition(facts, target) => step,
        Stage::Selecting => select::decide(facts, now),
        Stage::Preparing(snapshot) | Stage::Writing(snapshot) | Stage::Interrupted(snapshot) => {
            write::decide(facts, snapshot, now)
        }
        Stage::HandingOver => target.hand_over(facts, now).unwrap_or_else(|| conclude(facts)),
        Stage::LeavingEmpty => target.leave_empty(facts, now),
    }
}

/// Returns a step unless the Restore is valid, has no obsolete Job or progress, and has a target that it may use.
fn precondition(facts: &RestoreFacts, target: Target<'_>) -> Option<RestoreStep> {
    if !target.repeats() && Start::of(&facts.restore.metadata) == Start::Copied {
        let message = format!(
            "This Restore is a copy of one that has already started, for example because Velero re-created it. Running \
             it again could overwrite newer data. Delete it. To restore again, create a Restore \
             without the annotation {}.",
            names::STARTED_UID
        );
        return Some(RestoreStep::Fail(RestoreReason::Copied, message));
    }

    if !facts.spec_errors.is_empty() {
        return Some(RestoreStep::Fail(
            RestoreReason::InvalidSpec,
            facts.spec_errors.join("; "),
        ));
    }

    if let Some(step) = delete_obsolete_jobs(facts) {
        return Some(step);
    }
    if facts.is_outdated() {
        return Some(RestoreStep::Restart);
    }

    if let Some(message) = &facts.quota_refusal {
        return Some(RestoreStep::Fail(RestoreReason::RestoreFailed, message.clone()));
    }
    if let Some(step) = target.choose_pvc(facts) {
        return Some(step);
    }
    if facts.stage() == Stage::HandingOver {
        return None;
    }
    target.reject(facts).or_else(|| requeue(facts))
}

/// Ends an attempt whose pod cannot start, so that it does not keep other Restores waiting. The volume stays.
fn requeue(facts: &RestoreFacts) -> Option<RestoreStep> {
    let job = facts.job.as_ref()?;
    if let Some(requeue) = &facts.requeue {
        let message = requeue.message.clone();
        return Some(RestoreStep::Retry(Reason::PodNotStarted.into(), message, None));
    }

    // The step stops the Job with a deadline before it writes the status. If that write failed, the deadline must not
    // be taken for the user's.
    let configured = facts
        .restore
        .spec
        .failure_policy
        .as_ref()
        .and_then(|policy| policy.active_deadline_seconds);
    let was_stopped = prime::is_owned_by(facts, &job.job)
        && job.output == Output::Missing(NoResult::DeadlineExceeded(STOP_DEADLINE_SECONDS))
        && configured != Some(STOP_DEADLINE_SECONDS);
    was_stopped
        .then(|| RestoreStep::Retry(RestoreReason::JobInterrupted, "The Job was stopped.".into(), None))
}

fn delete_obsolete_jobs(facts: &RestoreFacts) -> Option<RestoreStep> {
    (!facts.obsolete_jobs.is_empty()).then(|| RestoreStep::DeleteJobs(facts.obsolete_jobs.clone()))
}

/// Ends a Restore whose files are in the target PVC.
fn conclude(facts: &RestoreFacts) -> RestoreStep {
    match &facts.status().failure {
        Some(failure) => RestoreStep::Fail(RestoreReason::RestoreFailed, failure.message.clone()),
        None => RestoreStep::Finish(
            RestoreReason::RestoreSucceeded,
            finish::summary(facts, facts.status()),
        ),
    }
}
