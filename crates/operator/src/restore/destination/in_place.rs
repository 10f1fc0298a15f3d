//! Fills the PVC of `spec.target.pvc` like an existing one, if a ResourceQuota has no room for a prime PVC as well
//! (`docs/design/restores.md#new-pvcs`).

use super::{existing_pvc, new_pvc};
use crate::context::{Context, Error};
use crate::jobs::{StartError, Workloads, blocked};
use crate::restore::facts::RestoreFacts;
use crate::restore::pvcs::Pvc;
use crate::restore::step::{POLL_INTERVAL, RestoreStep};
use holdfast_api::restore::RestoreStatus;
use holdfast_core::reasons::Reason;
use holdfast_core::restore::RestoreReason;
use holdfast_quota_core::amount;
use holdfast_runtime::read;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ResourceQuota;
use kube::ResourceExt as _;
use kube::api::ListParams;

/// Whether the Restore has to switch to restoring in place.
///
/// # Errors
/// Blocks if a pod names the target PVC, because that pod would start on the empty volume.
pub async fn is_needed(
    ctx: &Context,
    facts: &RestoreFacts,
    workloads: &Workloads,
) -> Result<bool, StartError> {
    let Some(new) = &facts.restore.spec.target.pvc else {
        return Ok(false);
    };
    if facts.central.is_some() || facts.named_pvc.is_some() || existing_pvc::is_in_place(&facts.restore) {
        return Ok(false);
    }

    let api = ctx.api::<ResourceQuota>(facts.namespace());
    let quotas = read::list(&api, &ListParams::default())
        .await
        .map_err(Error::from)?;
    if quotas.is_empty() {
        return Ok(false);
    }

    let pvc = match &facts.prime_pvc {
        Some(prime) => prime.clone(),
        None => new_pvc::dry_run(ctx, facts, new).await?,
    };
    // The quota needs room for the target PVC, and for the prime PVC unless that is already charged.
    let missing_pvcs = if facts.prime_pvc.is_some() { 1 } else { 2 };
    let Some(quota) = quotas.iter().find(|quota| is_exceeded(quota, &pvc, missing_pvcs)) else {
        return Ok(false);
    };

    if workloads.using(&new.name).await.map_err(Error::from)?.is_empty() {
        return Ok(true);
    }

    let message = format!(
        "ResourceQuota {} has no room for both PVC {} and the temporary PVC that keeps its pods from starting on \
         incomplete data. Raise the quota, or scale the PVC's workload to zero until the restore ends.",
        quota.name_any(),
        new.name
    );
    Err(blocked(Reason::WaitingForVolume, message))
}

/// Records the switch, which is final.
pub fn record(status: &mut RestoreStatus) {
    status.target.get_or_insert_default().in_place = true;
}

/// Whether `count` more PVCs like `pvc` exceed a limit for all StorageClasses or for that of the PVC.
fn is_exceeded(quota: &ResourceQuota, pvc: &Pvc, count: i64) -> bool {
    let spec = pvc.storage();
    let class_prefix = format!(
        "{}.storageclass.storage.k8s.io/",
        spec.storage_class_name.unwrap_or_default()
    );
    let size = spec
        .resources
        .and_then(|resources| resources.requests?.remove("storage"));
    let bytes = size.and_then(|size| amount::units(&size.0).ok()).unwrap_or(0);

    let mut limits = quota.spec.iter().flat_map(|spec| spec.hard.iter().flatten());
    limits.any(|(key, hard)| {
        let added = match key.strip_prefix(&class_prefix).unwrap_or(key) {
            "persistentvolumeclaims" | "count/persistentvolumeclaims" => count,
            "requests.storage" => bytes.saturating_mul(count),
            _ => return false,
        };
        amount::units(&hard.0).is_ok_and(|hard| usage(quota, key).unwrap_or(0).saturating_add(added) > hard)
    })
}

fn usage(quota: &ResourceQuota, resource: &str) -> Option<i64> {
    let used = quota.status.as_ref()?.used.as_ref()?.get(resource)?;
    amount::units(&used.0).ok()
}

/// Applies the checks of both a new and an existing PVC, and creates the PVC once the start is recorded. From then on,
/// admission keeps new pods off it.
pub(super) fn check(facts: &RestoreFacts, now: Timestamp) -> Option<RestoreStep> {
    if facts.named_pvc.is_some() {
        return new_pvc::check(facts).or_else(|| existing_pvc::check(facts, now));
    }

    if facts.recorded_pvc_uid().is_some() {
        let message = "The target PVC was deleted during the restore. Create a new Restore.";
        return Some(RestoreStep::Fail(RestoreReason::RestoreFailed, message.into()));
    }

    if let Some(pod) = &facts.conflicting_pod {
        let message =
            format!("Waiting for pod {pod} to be deleted, because it would start on the empty PVC.");
        return Some(RestoreStep::Wait(
            Reason::TargetInUse.into(),
            message,
            POLL_INTERVAL,
        ));
    }

    facts.status().job.is_some().then_some(RestoreStep::CreatePvc)
}
