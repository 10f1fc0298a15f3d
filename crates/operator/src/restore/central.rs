//! Adapts a Restore to a repository with central movers (`docs/design/central-movers.md#restores`).
//!
//! The Job writes to a prime PVC in the operator's namespace, whose volume is then rebound to the tenant's PVC. That is
//! what a volume populator does, so `spec.target.pvc` is treated as a populator of the one PVC that it creates.

use super::decide::RestoreStep;
use super::observe::{Populate, RestoreFacts, Target};
use super::pvcs::{self, Pvc};
use super::report;
use crate::cache::keys::ObjectKey;
use crate::cache::views::JobView;
use crate::context::{Context, Error};
use crate::jobs::central;
use holdfast_api::restore::PvcIdentity;
use holdfast_core::restore::RestoreReason;
use holdfast_runtime::queue::Next;

const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

/// Sets `facts.central`, and reads the prime PVC from the Job's namespace. A PVC that was created for central movers
/// binds only to a volume that is handed over, so it is still populated after the repository has left that mode.
pub async fn observe(ctx: &Context, facts: &mut RestoreFacts) -> Result<(), Error> {
    facts.central = namespace(ctx, facts);
    if facts.central.is_none() && facts.populates() {
        return Ok(());
    }
    let own = || ObjectKey::of(&*facts.view).namespace;
    let namespace = facts.central.clone().unwrap_or_else(own);
    if let Target::New(pvc) = &facts.target
        && facts.populating_uid().is_some()
    {
        let (bound, unbound) = pvc.iter().cloned().partition(|pvc| pvc.volume.is_some());
        facts.target = Target::Populate(Populate {
            unbound,
            bound,
            prime: None,
        });
    }
    let status = facts.view.status.as_ref();
    let recorded = status.and_then(|status| status.target.as_ref()?.pvc_prime.clone());
    if let (Target::Populate(populate), Some(prime)) = (&mut facts.target, recorded) {
        populate.prime = pvcs::get(ctx, &namespace, &prime).await?;
    }
    Ok(())
}

/// A Job that was started keeps its placement when the repository's mode changes.
fn namespace(ctx: &Context, facts: &RestoreFacts) -> Option<String> {
    // An empty volume needs no Job, so it is provisioned in the tenant's namespace.
    if facts
        .resolved()
        .is_some_and(|resolved| resolved.kopia_snapshot_id.is_none())
    {
        return None;
    }
    if let Some(job) = &facts.job {
        return central::is_central(ctx, &job.job).then(|| job.job.key().namespace);
    }
    if facts.is_written() {
        return facts.view.status.as_ref()?.job.as_ref()?.namespace.clone();
    }
    // The next Job is built from `facts.repository`, and its target must belong to the same placement.
    let repository = match &facts.repository {
        Some(Ok(repository)) => repository.clone(),
        Some(Err(_)) | None => ctx.cache.repository(&facts.repository_key()?)?,
    };
    central::namespace(ctx, &repository).map(str::to_owned)
}

/// Fails a Restore that central movers cannot carry out, before it writes anything.
#[must_use]
pub fn reject(facts: &RestoreFacts) -> Option<RestoreStep> {
    if facts.central.is_none() || facts.is_written() {
        return None;
    }
    let spec = &facts.view.spec;
    if let Some(pvc) = &spec.target.pvc_ref {
        let message = format!(
            "spec.target.pvcRef is not available with central movers, which cannot mount the existing PVC {}. \
             Nothing was written. Restore into a new PVC with spec.target.pvc, or with `kubectl holdfast restore \
             --to NEW-NAME`.",
            pvc.name
        );
        return Some(RestoreStep::Fail(RestoreReason::TargetUnsuitable, message));
    }
    if let Some(message) = spec.mover.as_ref().and_then(|mover| mover.central_violation()) {
        return Some(RestoreStep::Fail(RestoreReason::InvalidSpec, message.to_owned()));
    }
    let recorded = facts
        .resolved()
        .and_then(|resolved| resolved.volume.as_ref()?.volume_mode.as_deref());
    let message = "Central movers cannot restore block volumes (volumeMode: Block). Nothing was written. Ask an \
        administrator to restore it through a repository without spec.execution.";
    (!facts.browses() && (recorded == Some("Block") || facts.targets_block_volume()))
        .then(|| RestoreStep::Fail(RestoreReason::TargetUnsuitable, message.to_owned()))
}

/// Records which PVC the volume is for, so that the tenant cannot replace it with one that uses less quota.
pub async fn record_pvc(ctx: &Context, facts: &RestoreFacts, pvc: &Pvc) -> Result<Next, Error> {
    report::write(ctx, facts, |status| {
        status.target.get_or_insert_default().pvc_ref = Some(PvcIdentity {
            name: pvc.name.clone(),
            uid: Some(pvc.uid.clone()),
        });
    })
    .await?;
    Ok(Next::Settled)
}

/// The StorageClass in the PVC's legacy annotation, which a ResourceQuota prefers to `spec.storageClassName`.
#[must_use]
pub fn annotated_class(pvc: &Pvc) -> Option<&str> {
    let annotations = pvc.object.metadata.annotations.as_ref()?;
    annotations.get(CLASS_ANNOTATION).map(String::as_str)
}

/// Whether a central Job is obsolete but would never expire, and so would keep its slot and its volume.
#[must_use]
pub fn is_left_over(ctx: &Context, job: &JobView, wanted: Option<&str>) -> bool {
    central::is_central(ctx, job)
        && job.spec.ttl_seconds_after_finished.is_none()
        && job.metadata.deletion_timestamp.is_none()
        && wanted.is_none_or(|wanted| !job.is_named(wanted))
}
