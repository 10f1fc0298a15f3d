//! Writes the phase and conditions of a Restore.

use super::observe::RestoreFacts;
use super::{job, source};
use crate::context::{Context, Error};
use crate::jobs::pod::privileged;
use holdfast_api::conditions::{MOVER_PERMITTED, RESTORE_REFERENT_AVAILABLE};
use holdfast_api::diff;
use holdfast_api::restore::{RestorePhase, RestoreStatus};
use holdfast_core::reasons::Reason;
use holdfast_core::restore::{ReasonClass, RestoreReason};
use holdfast_runtime::condition_set::{ConditionSet, State};
use jiff::Timestamp;

/// Reasons that mean a referenced object is unavailable.
const MISSING_REFERENT: &[RestoreReason] = &[
    RestoreReason::SnapshotNotFound,
    RestoreReason::PolicyNotFound,
    RestoreReason::Blocked(Reason::RepositoryNotFound),
    RestoreReason::Blocked(Reason::MissingCredentialsSecret),
    RestoreReason::Blocked(Reason::MissingCredentialsKey),
    RestoreReason::Blocked(Reason::SecretAccessDenied),
    RestoreReason::Blocked(Reason::CredentialProjectionNotAllowed),
    RestoreReason::Blocked(Reason::PvcNotFound),
    RestoreReason::Blocked(Reason::MissingCaBundle),
    RestoreReason::Blocked(Reason::ServiceAccountUnavailable),
    RestoreReason::TargetNotFound,
    RestoreReason::SnapshotMissing,
];

/// Patches the status if it changes and returns whether it did. Returns a conflict if the object is stale.
pub async fn write(
    ctx: &Context,
    facts: &RestoreFacts,
    change: impl FnOnce(&mut RestoreStatus),
) -> Result<bool, Error> {
    let before = facts.view.status.clone().unwrap_or_default();
    let mut status = before.clone();
    status.source_kind = Some(source::kind(&facts.view).to_owned());
    change(&mut status);
    let Some(patch) = diff::merge_patch(&before, &status) else {
        return Ok(false);
    };
    ctx.writer.update_status(&*facts.view, patch).await?;
    Ok(true)
}

/// Sets the phase and conditions that correspond to a reason.
pub fn set_phase(
    status: &mut RestoreStatus,
    facts: &RestoreFacts,
    reason: RestoreReason,
    message: &str,
    now: Timestamp,
) {
    let restoring = matches!(reason, RestoreReason::Restoring | RestoreReason::WaitingForVolume);
    let started = status.resolved.is_some() && status.job.is_some();
    let (phase, state) = match reason.class() {
        // A populator without a PVC has nothing to do, and must not fail the health checks of GitOps tools.
        ReasonClass::Waiting if reason == RestoreReason::WaitingForClaim => {
            (RestorePhase::Pending, State::Ready)
        }
        ReasonClass::Running if !restoring => (RestorePhase::Resolving, State::Reconciling),
        ReasonClass::Waiting if !restoring && !started => (RestorePhase::Pending, State::Reconciling),
        ReasonClass::Running | ReasonClass::Waiting => (RestorePhase::Restoring, State::Reconciling),
        ReasonClass::Done => (RestorePhase::Completed, State::Ready),
        ReasonClass::Failed => (RestorePhase::Failed, State::Stalled),
    };
    status.observed_generation = facts.view.metadata.generation;
    status.phase = Some(phase);
    let mut list = ConditionSet::new(&mut status.conditions, &facts.view.metadata, now);
    // The runs of a restore test report in `status.test`, and must not fail the health checks of GitOps tools.
    if facts.view.is_test() && reason != RestoreReason::InvalidSpec {
        return list.set_state(State::Ready, reason.reason(), message);
    }
    list.set_state(state, reason.reason(), message);
    if reason == RestoreReason::Blocked(Reason::PrivilegedMoverNotPermitted) {
        list.set(MOVER_PERMITTED, false, reason.reason(), message);
    } else if !job::is_privileged(&facts.view) {
        list.clear(MOVER_PERMITTED);
    } else if status.job.is_some() {
        privileged::set_permitted(&mut list);
    }
    if MISSING_REFERENT.contains(&reason) {
        list.set(RESTORE_REFERENT_AVAILABLE, false, reason.reason(), message);
    } else if let RestoreReason::Resolving | RestoreReason::Restoring | RestoreReason::RestoreSucceeded =
        reason
    {
        let message = "All referenced objects exist.";
        list.set(RESTORE_REFERENT_AVAILABLE, true, Reason::AsExpected, message);
    }
}
