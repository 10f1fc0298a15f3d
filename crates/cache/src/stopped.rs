//! The facts about stopped backups that the operator and the plugin both read from a PVC and its Snapshots
//! (`docs/design/health.md#stopped-backups`).

use crate::health::PvcState;
use crate::views::SnapshotView;
use holdfast_api::health::{ProblemSeverity, PvcHealth};
use holdfast_api::shared::Origin;
use holdfast_core::health::stopped::Cause;
use holdfast_core::reasons::Reason;

/// Whether this cluster took the backup in this namespace while its policy had a schedule.
#[must_use]
pub fn was_scheduled(view: &SnapshotView) -> bool {
    let is_scheduled = match view.discovered() {
        Some(recorded) => recorded.scheduled && recorded.other_cluster.is_none(),
        None => view.status.as_ref().and_then(|status| status.origin) == Some(Origin::Scheduled),
    };
    is_scheduled && view.snapshot_id().is_some() && view.is_of_own_namespace()
}

/// Whether to report a stop with this cause for an existing PVC. One that lacks its data needs a restore first.
#[must_use]
pub fn is_reportable(cause: Cause, pvc: &PvcState, health: &PvcHealth) -> bool {
    let lacks_data = health.problems.iter().any(|problem| {
        problem.severity == ProblemSeverity::Error
            && (problem.accept_with.is_some() || problem.reason == Reason::RestoreIncomplete)
    });
    let is_intended = cause == Cause::NoPolicy && pvc.needs_no_backups;
    !lacks_data && !is_intended
}
