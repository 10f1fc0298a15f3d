//! Writes the status of a Restore.

use super::facts::RestoreFacts;
use super::job;
use crate::context::{Context, Error};
use crate::jobs::pod::privileged;
use holdfast_api::conditions::{self, ConditionStatus, MOVER_PERMITTED, RESTORE_REFERENT_AVAILABLE};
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
pub async fn update(
    ctx: &Context,
    facts: &RestoreFacts,
    change: impl FnOnce(&mut RestoreStatus),
) -> Result<bool, Error> {
    let before = facts.status();
    let mut status = before.clone();
    change(&mut status);
    status.source_kind = Some(source_kind(facts).to_owned());

    let Some(patch) = diff::merge_patch(before, &status) else {
        return Ok(false);
    };
    ctx.writer.update_status(&*facts.restore, patch).await?;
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
    // Between attempts, a Restore keeps its volume. A dry run has nothing to keep.
    let started = status.timing.is_some() && (status.job.is_some() || !facts.restore.spec.dry_run);
    let (phase, state) = match reason.class() {
        // A controller such as kro creates the PVC and the pod only while the populator is Ready.
        ReasonClass::Waiting if reason.reason() == Reason::WaitingForConsumer => {
            (RestorePhase::Pending, State::Ready)
        }
        ReasonClass::Running if !restoring => (RestorePhase::Resolving, State::Reconciling),
        ReasonClass::Waiting if !restoring && !started => (RestorePhase::Pending, State::Reconciling),
        ReasonClass::Running | ReasonClass::Waiting => (RestorePhase::Restoring, State::Reconciling),
        ReasonClass::Done => (RestorePhase::Completed, State::Ready),
        ReasonClass::Failed => (RestorePhase::Failed, State::Stalled),
    };

    status.observed_generation = facts.restore.metadata.generation;
    status.phase = Some(phase);
    status.approval_token = None;
    if reason.reason() == Reason::ConcurrencyLimitReached {
        status.queued_since.get_or_insert(now);
    } else if status.queued_since.take().is_some() {
        status.queued_seconds = facts.queued_for(now).as_secs().try_into().ok();
    }

    let mut list = ConditionSet::new(&mut status.conditions, &facts.restore.metadata, now);
    if facts.is_background && reason != RestoreReason::InvalidSpec {
        return list.set_state(State::Ready, reason.reason(), message);
    }
    list.set_state(state, reason.reason(), message);

    if reason == RestoreReason::Blocked(Reason::PrivilegedMoverNotPermitted) {
        list.set(MOVER_PERMITTED, ConditionStatus::False, reason.reason(), message);
    } else if !job::is_privileged(&facts.restore) {
        list.clear(MOVER_PERMITTED);
    } else if status.job.is_some() {
        privileged::set_permitted(&mut list);
    }

    set_referent_available(&mut list, reason, message);
}

/// Leaves the condition unchanged if `reason` says nothing about the referenced objects.
fn set_referent_available(list: &mut ConditionSet<'_>, reason: RestoreReason, message: &str) {
    if MISSING_REFERENT.contains(&reason) {
        list.set(
            RESTORE_REFERENT_AVAILABLE,
            ConditionStatus::False,
            reason.reason(),
            message,
        );
    } else if let RestoreReason::Resolving | RestoreReason::Restoring | RestoreReason::RestoreSucceeded =
        reason
    {
        let message = "All referenced objects exist.";
        list.set(
            RESTORE_REFERENT_AVAILABLE,
            ConditionStatus::True,
            Reason::AsExpected,
            message,
        );
    }
}

/// The field of `spec.source` that is set.
fn source_kind(facts: &RestoreFacts) -> &'static str {
    let source = &facts.restore.spec.source;
    if source.snapshot_ref.is_some() {
        "snapshotRef"
    } else if source.from_policy.is_some() {
        "fromPolicy"
    } else {
        "identity"
    }
}

/// Returns to the stage `Selecting`. Keeps what outlasts one PVC, including the PVCs already attempted in this generation.
pub fn reset(status: &mut RestoreStatus, facts: &RestoreFacts) {
    let conditions = std::mem::take(&mut status.conditions);
    let mut finished_pvc_uids = std::mem::take(&mut status.finished_pvc_uids);
    if facts.is_edited() {
        finished_pvc_uids.clear();
    }

    *status = RestoreStatus {
        conditions,
        finished_pvc_uids,
        source_kind: status.source_kind.take(),
        test: status.test.take(),
        empty_start_candidates: std::mem::take(&mut status.empty_start_candidates),
        ..RestoreStatus::default()
    };
}

/// Marks the populated PVC as attempted for this generation, and drops the entries of deleted PVCs.
pub fn mark_attempted(status: &mut RestoreStatus, facts: &RestoreFacts) {
    let Some(uid) = facts.populating_uid() else {
        return;
    };

    if facts.is_edited() {
        status.finished_pvc_uids.clear();
    }
    status
        .finished_pvc_uids
        .retain(|other| other != uid && facts.claims.iter().any(|pvc| pvc.uid == *other));
    status.finished_pvc_uids.push(uid.to_owned());
}

/// Reports why the Restore waits.
pub async fn report_wait(
    ctx: &Context,
    facts: &RestoreFacts,
    reason: RestoreReason,
    message: &str,
    now: Timestamp,
) -> Result<(), Error> {
    update(ctx, facts, |status| {
        set_phase(status, facts, reason, message, now)
    })
    .await?;

    let previous = conditions::get(&facts.status().conditions, conditions::READY);
    let needs_consent = matches!(
        reason,
        RestoreReason::Blocked(Reason::PrivilegedMoverNotPermitted | Reason::RestoreNeedsRoot)
    );
    if needs_consent && previous.is_none_or(|c| c.reason != reason.reason()) {
        ctx.events
            .warn(&facts.restore, reason.reason(), message, "AnnotateNamespace")
            .await;
    }
    Ok(())
}
