//! Chooses the steps that fill a new PVC: a Job writes to a temporary ("prime") PVC, whose volume is then handed over
//! (`docs/design/backups.md#new-pvcs`). Performs no I/O.

use super::decide::{POLL_INTERVAL, RestoreStep};
use super::observe::{RestoreFacts, Target};
use super::pvcs::Pvc;
use crate::cache::views::JobView;
use holdfast_api::names;
use holdfast_core::restore::RestoreReason;

/// Returns a step if the target or the prime PVC cannot receive the data.
pub fn check_target(facts: &RestoreFacts) -> Option<RestoreStep> {
    if let Some(prime) = facts.prime_pvc.as_ref().filter(|prime| !facts.created(prime)) {
        let message = format!(
            "PVC {} has the name of this Restore's temporary PVC but was not created by it. {}",
            prime.name,
            how_to_retry(facts)
        );
        return Some(RestoreStep::Fail(RestoreReason::RestoreFailed, message));
    }
    match &facts.target {
        Target::New(Some(pvc)) if !facts.created(pvc) => Some(already_exists(pvc)),
        Target::Existing(None) => Some(RestoreStep::Wait(
            RestoreReason::TargetNotFound,
            "The PVC in spec.target.pvcRef does not exist. Create it.".into(),
            POLL_INTERVAL,
        )),
        Target::Populate(_) => {
            let pvc = facts.target_pvc()?;
            if pvc.volume.is_some() && pvc.volume.as_deref() != restored_volume(facts) {
                return Some(bound_elsewhere(pvc));
            }
            (pvc.waits_for_consumer && !facts.is_written()).then(|| {
                let message = format!(
                    "Waiting for a pod to use PVC {}, because its StorageClass uses WaitForFirstConsumer.",
                    pvc.name
                );
                RestoreStep::Wait(RestoreReason::WaitingForConsumer, message, POLL_INTERVAL)
            })
        }
        Target::New(_) | Target::Existing(Some(_)) | Target::Unread => None,
    }
}

/// Creates the PVCs of an unfinished Job. The Job owns the prime PVC and therefore has to exist first.
pub fn prepare(facts: &RestoreFacts) -> Option<RestoreStep> {
    if facts.rebinds() && facts.prime_pvc.is_none() {
        return Some(RestoreStep::CreatePrime);
    }
    reserve(facts)
}

/// Returns a step unless the PVC of `spec.target.pvc` names the prime PVC's volume, or that has none yet.
fn reserve(facts: &RestoreFacts) -> Option<RestoreStep> {
    let Target::New(target) = &facts.target else {
        return None;
    };
    let prime = facts.prime_pvc.as_ref().filter(|prime| prime.volume.is_some())?;
    match target {
        None => Some(RestoreStep::CreatePvc),
        Some(pvc) if pvc.volume != prime.volume => pvc.is_pending().then_some(RestoreStep::DeleteReservation),
        // A tenant can replace the PVC with a look-alike that uses less quota.
        Some(pvc) if pvc.is_pending() && pvc.storage() != prime.storage() => Some(already_exists(pvc)),
        Some(_) => None,
    }
}

/// Returns the next step after the files are written, or `None` once they are in the target PVC.
pub fn complete(facts: &RestoreFacts) -> Option<RestoreStep> {
    if !facts.rebinds() {
        return None;
    }
    if let Some(step) = check_target(facts).or_else(|| reserve(facts)) {
        return Some(step);
    }
    match facts.target_pvc().zip(restored_volume(facts)) {
        Some((pvc, volume)) if pvc.volume.iter().any(|own| own != volume) => Some(already_exists(pvc)),
        Some((pvc, _)) if pvc.bound => None,
        // If the prime PVC is gone, the volume's claimRef shows whether it was rebound in time.
        Some((pvc, volume)) => Some(RestoreStep::Rebind(volume.to_owned(), Box::new(pvc.clone()))),
        None if facts.prime_pvc.is_some() => {
            let message = format!("Waiting for the temporary PVC {} to be bound.", facts.prime());
            Some(RestoreStep::Wait(
                RestoreReason::WaitingForVolume,
                message,
                POLL_INTERVAL,
            ))
        }
        None => {
            let message = format!(
                "The temporary PVC was deleted before its volume was rebound. {}",
                how_to_retry(facts)
            );
            Some(RestoreStep::Fail(RestoreReason::RestoreFailed, message))
        }
    }
}

/// Creates or binds the target PVC without data.
pub fn leave_empty(facts: &RestoreFacts) -> RestoreStep {
    let step = match &facts.target {
        Target::Existing(_) | Target::Unread => None,
        Target::New(None) => (!facts.view.spec.dry_run).then_some(RestoreStep::CreatePvc),
        Target::New(Some(_)) => check_target(facts),
        Target::Populate(_) if facts.prime_pvc.is_none() && facts.volume().is_none() => {
            check_target(facts).or(Some(RestoreStep::CreatePrime))
        }
        Target::Populate(_) => complete(facts),
    };
    let result = if facts.rebinds() && !facts.view.spec.dry_run {
        "the volume is empty"
    } else {
        "the target is unchanged"
    };
    let message = format!("No snapshot was found and onMissingSnapshot is Continue, so {result}.");
    step.unwrap_or(RestoreStep::Finish(RestoreReason::NoSnapshot, message))
}

/// Whether the user asked for a new PVC with whatever can be read from a damaged snapshot.
pub fn accepts_incomplete(facts: &RestoreFacts) -> bool {
    let spec = &facts.view.spec;
    spec.target.pvc.is_some()
        && spec
            .options
            .iter()
            .any(|options| options.ignore_errors == Some(true))
}

/// Whether `job` keeps the prime PVC of a finished Restore. Kubernetes deletes a PVC only after the pods that mounted it.
pub fn is_left_over(facts: &RestoreFacts, job: &JobView) -> bool {
    // Only the pod's log lists all files that are missing from a volume that was handed over incomplete.
    let needs_log = accepts_incomplete(facts) && facts.volume().is_some();
    facts.has_ended()
        && facts.rebinds()
        && !needs_log
        && job.label(names::OP_LABEL) == Some(names::OP_RESTORE)
        && job.metadata.deletion_timestamp.is_none()
}

/// The recorded PersistentVolume, or else the volume of the prime PVC.
fn restored_volume(facts: &RestoreFacts) -> Option<&str> {
    facts
        .volume()
        .or_else(|| facts.prime_pvc.as_ref()?.volume.as_deref())
}

pub fn how_to_retry(facts: &RestoreFacts) -> &'static str {
    if facts.populates() {
        "Re-create the target PVC."
    } else {
        "Create a new Restore."
    }
}

fn already_exists(pvc: &Pvc) -> RestoreStep {
    let message = format!(
        "PVC {} already exists and was not created by this Restore. To restore into an existing PVC, create a new \
         Restore with spec.target.pvcRef.",
        pvc.name
    );
    RestoreStep::Fail(RestoreReason::TargetExists, message)
}

/// Fails a populator whose PVC got a volume from elsewhere.
pub fn bound_elsewhere(pvc: &Pvc) -> RestoreStep {
    let message = format!(
        "PVC {} was bound to volume {} without the restored data, because its storage ignores dataSourceRef. Fill it \
         with `kubectl holdfast rollback`, or re-create it with a StorageClass that supports volume populators.",
        pvc.name,
        pvc.volume.clone().unwrap_or_default()
    );
    RestoreStep::Fail(RestoreReason::PopulateHijacked, message)
}
