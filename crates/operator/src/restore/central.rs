//! Adapts a Restore to a repository with central movers (`docs/design/central-movers.md#restores`).
//!
//! The Job writes to a prime PVC in the operator's namespace, whose volume is then rebound to the tenant's PVC.

use super::decide::RestoreStep;
use super::observe::RestoreFacts;
use crate::cache::views::JobView;
use crate::context::Context;
use crate::jobs::central;
use holdfast_core::restore::RestoreReason;

/// The operator's namespace, if the Restore's Jobs run there.
/// A Job that was started keeps its placement when the repository's mode changes.
pub fn namespace(ctx: &Context, facts: &RestoreFacts) -> Option<String> {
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
    let message = "Central movers cannot restore block volumes (volumeMode: Block). Nothing was written. Ask an \
        administrator to restore it through a repository without spec.execution.";
    (facts.reads_block_volume() || facts.targets_block_volume())
        .then(|| RestoreStep::Fail(RestoreReason::TargetUnsuitable, message.to_owned()))
}

/// Whether a central Job is obsolete but would never expire, and so would keep its slot and its volume.
#[must_use]
pub fn is_left_over(ctx: &Context, job: &JobView, wanted: Option<&str>) -> bool {
    central::is_central(ctx, job)
        && job.spec.ttl_seconds_after_finished.is_none()
        && job.metadata.deletion_timestamp.is_none()
        && wanted.is_none_or(|wanted| !job.is_named(wanted))
}
