//! Chooses which of the PVCs that name a volume populator it fills next. Performs no I/O.

use super::decide::RestoreStep;
use super::observe::{Populate, RestoreFacts, Target};
use super::pvcs::Pvc;
use super::{exclusive, hand_over};
use holdfast_api::Restore;
use holdfast_api::restore::RestorePhase;
use holdfast_core::restore::RestoreReason;

/// Returns the step of a finished volume populator: begin with the next PVC that it has not attempted, or stay idle.
pub fn next_pvc(facts: &RestoreFacts) -> RestoreStep {
    let Target::Populate(populate) = &facts.target else {
        return RestoreStep::Idle(None);
    };
    let retry_failed = facts.phase() == Some(RestorePhase::Failed) && facts.is_edited();
    let fresh = unfilled(populate).filter(|pvc| retry_failed || !was_attempted(facts, pvc));
    // The PVC watch requeues the Restore when another PVC names it.
    begin(fresh)
        .or_else(|| resolve_failure(facts, populate))
        .unwrap_or(RestoreStep::Idle(None))
}

/// Marks a failed volume populator Restore as completed once other Restores, such as those of a rollback, have
/// restored its PVCs.
fn resolve_failure(facts: &RestoreFacts, populate: &Populate) -> Option<RestoreStep> {
    let pvc = facts.target_pvc().filter(|pvc| pvc.was_restored)?;
    let is_resolved = facts.phase() == Some(RestorePhase::Failed) && unfilled(populate).next().is_none();
    is_resolved.then(|| {
        let message = format!("Another Restore has filled PVC {}.", pvc.name);
        RestoreStep::Finish(RestoreReason::TargetAlreadyBound, message)
    })
}

/// Whether `restore` has written a whole backup into the existing `pvc`, and not into an earlier PVC of that name.
pub fn has_filled(restore: &Restore, pvc: &Pvc) -> bool {
    let completed = restore
        .status
        .as_ref()
        .filter(|status| status.phase == Some(RestorePhase::Completed));
    let written = completed.and_then(|status| status.timing.as_ref()?.end_time);
    exclusive::pvc(restore) == Some(&pvc.name) && written > Some(pvc.created)
}

/// Selects the PVC to populate. Returns `None` to continue with the recorded PVC. A blocked PVC gives way to others.
pub fn choose_pvc(facts: &RestoreFacts, populate: &Populate) -> Option<RestoreStep> {
    let Some(uid) = facts.populating_uid() else {
        return Some(begin(unfilled(populate)).unwrap_or_else(|| nothing_to_fill(populate)));
    };
    match populate.find(uid) {
        None => Some(RestoreStep::AwaitPvc),
        Some(pvc) if pvc.volume.is_some() && facts.resolved().is_none() => {
            Some(hand_over::bound_elsewhere(pvc))
        }
        Some(pvc) if pvc.is_blocked() && facts.job.is_none() && !facts.is_written() => {
            begin(unfilled(populate).filter(|other| !other.is_blocked() && !was_attempted(facts, other)))
        }
        Some(_) => None,
    }
}

/// Includes the PVCs that a provisioner bound before the operator saw them, so that each is reported.
fn unfilled(populate: &Populate) -> impl Iterator<Item = &Pvc> {
    let empty = populate
        .bound
        .iter()
        .filter(|pvc| pvc.was_provisioned_empty() && !pvc.was_restored);
    populate.unbound.iter().chain(empty)
}

fn was_attempted(facts: &RestoreFacts, pvc: &Pvc) -> bool {
    facts.populating_uid() == Some(&pvc.uid)
        || facts
            .view
            .status
            .iter()
            .any(|status| status.finished_pvc_uids.contains(&pvc.uid))
}

fn begin<'a>(candidates: impl Iterator<Item = &'a Pvc>) -> Option<RestoreStep> {
    let pvc = candidates.min_by_key(|pvc| pvc.is_blocked())?;
    Some(RestoreStep::Begin(Box::new(pvc.clone())))
}

fn nothing_to_fill(populate: &Populate) -> RestoreStep {
    populate.bound.first().map_or(RestoreStep::AwaitPvc, |pvc| {
        let message = format!(
            "PVC {} was already bound, so nothing was restored to it.",
            pvc.name
        );
        RestoreStep::Finish(RestoreReason::TargetAlreadyBound, message)
    })
}
