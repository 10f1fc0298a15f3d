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
pub fn beyond(children: &[Arc<SnapshotView>], limit: Option<u32>) -> Vec<Arc<SnapshotView>> {
    let failed = |child: &&Arc<SnapshotView>| {
        child.phase() == Some(SnapshotPhase::Failed) && child.metadata.deletion_timestamp.is_none()
    };
    let runs: Vec<FailedRun> = children
        .iter()
        .filter(failed)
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
    let uids = beyond_limit(&runs, limit);
    let find = |uid: &String| children.iter().find(|child| child.uid() == uid).cloned();
    uids.iter().filter_map(find).collect()
}

/// Deletes the Snapshots. Those that conflict or are rejected are left for the next reconcile.
pub async fn prune(ctx: &Context, runs: &[Arc<SnapshotView>]) -> Result<(), Error> {
    for run in runs {
        match prune::delete(ctx, run, "failed-history", None)
            .await
            .map_err(Error::from)
        {
            Ok(()) | Err(Error::Conflict) => {}
            Err(error) if error.is_rejection() => {
                tracing::warn!(snapshot = %run.key(), %error, "cannot delete a failed Snapshot; skipping it");
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
