//! Chooses which of the PVCs that name a volume populator it fills next.

use super::{existing_pvc, prime};
use crate::cache::Cache;
use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use crate::restore::facts::RestoreFacts;
use crate::restore::pvcs::{self, Pvc};
use crate::restore::stage::Stage;
use crate::restore::step::{POLL_INTERVAL, RestoreStep};
use crate::targets;
use holdfast_api::restore::RestorePhase;
use holdfast_api::{Restore, workload};
use holdfast_core::restore::RestoreReason;

/// Reads the PVCs whose `dataSourceRef` names the Restore, oldest first.
pub async fn claims(ctx: &Context, facts: &RestoreFacts) -> Result<Vec<Pvc>, Error> {
    let mut claims = pvcs::requesting(ctx, &facts.restore).await?;
    for pvc in &mut claims {
        if pvc.volume.is_some() {
            let others = ctx
                .cache
                .restores_into(&ObjectKey::new(facts.namespace(), &pvc.name));
            pvc.was_restored = others.iter().any(|other| has_filled(other, pvc));
        } else {
            pvc.waits_for_consumer = pvcs::waits_for_consumer(ctx, pvc).await?;
            pvc.lacks_source = lacks_source(&ctx.cache, facts, pvc.source_pvc().unwrap_or(&pvc.name));
        }
    }
    Ok(claims)
}

/// Whether `restore` has written a whole backup into the existing `pvc`, and not into an earlier PVC of that name.
fn has_filled(restore: &Restore, pvc: &Pvc) -> bool {
    let completed = restore
        .status
        .as_ref()
        .filter(|status| status.phase == Some(RestorePhase::Completed));
    let written = completed.and_then(|status| status.timing.as_ref()?.end_time);
    existing_pvc::exclusive_pvc(restore) == Some(&pvc.name)
        && written.is_some_and(|written| written > pvc.created)
}

/// Whether the Restore selects a source by the target's name, and its policy has none for `pvc`.
fn lacks_source(cache: &Cache, facts: &RestoreFacts, pvc: &str) -> bool {
    let from = facts.restore.spec.source.from_policy.as_ref();
    let by_name = from.filter(|from| from.source_path.is_none());
    let policy = by_name.and_then(|from| cache.policy(&ObjectKey::new(facts.source_namespace(), &from.name)));
    policy.is_some_and(|policy| policy.spec.has_several_sources() && !targets::knows_pvc(cache, &policy, pvc))
}

/// Selects the PVC to populate. Returns `None` to continue with the recorded PVC. A blocked PVC gives way to others.
pub fn choose_pvc(facts: &RestoreFacts) -> Option<RestoreStep> {
    if facts.populating_uid().is_none() {
        return Some(begin(unpopulated(facts)).unwrap_or_else(|| nothing_to_fill(facts)));
    }
    let Some(pvc) = facts.target_pvc() else {
        return Some(RestoreStep::AwaitPvc);
    };

    if pvc.volume.is_some() && facts.stage() == Stage::Selecting {
        return Some(bound_elsewhere(pvc));
    }

    if pvc.is_blocked() && facts.job.is_none() && facts.stage() != Stage::HandingOver {
        return begin(unpopulated(facts).filter(|other| !other.is_blocked() && !was_attempted(facts, other)));
    }
    None
}

/// Waits until the PVC has a node, and fails if it got a volume from elsewhere.
pub fn check(facts: &RestoreFacts) -> Option<RestoreStep> {
    let pvc = facts.target_pvc()?;
    if pvc.volume.is_some() && pvc.volume.as_deref() != prime::volume(facts) {
        return Some(bound_elsewhere(pvc));
    }

    (pvc.waits_for_consumer && facts.stage() != Stage::HandingOver).then(|| {
        let message = format!(
            "Waiting for a pod to use PVC {}, because its StorageClass uses WaitForFirstConsumer.",
            pvc.name
        );
        RestoreStep::Wait(RestoreReason::WaitingForConsumer, message, POLL_INTERVAL)
    })
}

/// Lets a finished populator begin with a PVC that it has not attempted. The PVC watch requeues the Restore when another
/// PVC names it.
pub fn next_pvc(facts: &RestoreFacts) -> Option<RestoreStep> {
    let has_failed = facts.status().phase == Some(RestorePhase::Failed);
    let retries_all = has_failed && facts.is_edited();
    if let Some(step) = begin(unpopulated(facts).filter(|pvc| retries_all || !was_attempted(facts, pvc))) {
        return Some(step);
    }

    // A failure no longer matters once other Restores, such as those of a rollback, have filled every PVC.
    let pvc = facts.target_pvc()?;
    (has_failed && pvc.was_restored && unpopulated(facts).next().is_none()).then(|| {
        let message = format!("Another Restore has filled PVC {}.", pvc.name);
        RestoreStep::Finish(RestoreReason::TargetAlreadyBound, message)
    })
}

/// The unbound PVCs, followed by those that a provisioner bound before the operator saw them, so that each is reported.
fn unpopulated(facts: &RestoreFacts) -> impl Iterator<Item = &Pvc> {
    let unbound = facts.claims.iter().filter(|pvc| pvc.volume.is_none());
    let bound_empty = facts
        .claims
        .iter()
        .filter(|pvc| workload::was_provisioned_directly(&pvc.object) && !pvc.was_restored);
    unbound.chain(bound_empty)
}

fn was_attempted(facts: &RestoreFacts, pvc: &Pvc) -> bool {
    facts.populating_uid() == Some(&pvc.uid) || facts.status().finished_pvc_uids.contains(&pvc.uid)
}

/// Begins with the first candidate that is not blocked, or else with the first blocked one.
fn begin<'a>(candidates: impl Iterator<Item = &'a Pvc>) -> Option<RestoreStep> {
    let pvc = candidates.min_by_key(|pvc| pvc.is_blocked())?;
    Some(RestoreStep::Begin(Box::new(pvc.clone())))
}

fn nothing_to_fill(facts: &RestoreFacts) -> RestoreStep {
    facts.claims.first().map_or(RestoreStep::AwaitPvc, |pvc| {
        let message = format!(
            "PVC {} was already bound, so nothing was restored to it.",
            pvc.name
        );
        RestoreStep::Finish(RestoreReason::TargetAlreadyBound, message)
    })
}

/// Fails a populator whose PVC got a volume from elsewhere.
fn bound_elsewhere(pvc: &Pvc) -> RestoreStep {
    let alternative = if pvc.object.spec.iter().any(|spec| spec.selector.is_some()) {
        ""
    } else {
        ", or re-create it with `selector: {matchLabels: {holdfast: none}}` in its spec, which makes provisioners such as \
         local-path wait"
    };
    let message = format!(
        "PVC {} was bound to volume {} without the restored data, because its storage ignores dataSourceRef. Fill it \
         with `kubectl holdfast rollback POLICY`{alternative}.",
        pvc.name,
        pvc.volume.clone().unwrap_or_default()
    );
    RestoreStep::Fail(RestoreReason::PopulateHijacked, message)
}
