//! Deletes a SnapshotSchedule's oldest failed Snapshots beyond `failedJobsHistoryLimit`
//! (`docs/design/retention.md#pruning`).

use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::repository_state::prune;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_core::schedule::history::{FailedRun, beyond_limit};
use jiff::Timestamp;
use std::sync::Arc;

/// The Snapshots to delete, oldest first.
#[must_use]
pub fn excess_failures(children: &[Arc<SnapshotView>], limit: Option<u32>) -> Vec<Arc<SnapshotView>> {
    let runs: Vec<FailedRun> = children
        .iter()
        .filter(|child| child.phase() == Some(SnapshotPhase::Failed))
        .filter(|child| child.metadata.deletion_timestamp.is_none())
        .map(|child| {
            let timing = child.status.as_ref().and_then(|s| s.timing.as_ref());
            let created = child.metadata.creation_timestamp.as_ref().map(|t| t.0);
            FailedRun {
                uid: child.uid().to_owned(),
                // Without a timestamp, delete it last.
                at: timing
                    .and_then(|t| t.end_time)
                    .or(created)
                    .unwrap_or(Timestamp::MAX),
            }
        })
        .collect();

    beyond_limit(&runs, limit)
        .iter()
        .filter_map(|uid| children.iter().find(|child| child.uid() == uid).cloned())
        .collect()
}

/// Deletes the Snapshots. Those that conflict or are rejected are left for the next reconcile.
pub async fn prune(ctx: &Context, runs: &[Arc<SnapshotView>]) -> Result<(), Error> {
    for run in runs {
        let result = prune::delete(ctx, run, prune::BY_FAILED_HISTORY, None).await;
        match result.map_err(Error::from) {
            Ok(()) | Err(Error::Conflict) => {}
            Err(error) if error.is_rejection() => {
                tracing::warn!(snapshot = %run.key(), %error, "cannot delete a failed Snapshot; skipping it");
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
