//! Implements `concurrencyPolicy: Replace` by deleting a schedule's running Snapshots once the new one
//! exists.
//!
//! The deletion controller stops their Jobs and keeps any data that they wrote
//! (`docs/design/deletion.md#deletion-rules`).

use super::observe::ObservedSchedule;
use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::repository_state::prune;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_core::reasons::Reason;
use holdfast_runtime::write::WriteError;
use kube::runtime::events::EventType;
use std::sync::Arc;

/// The running Snapshots other than `new`.
pub fn running<'a>(runs: &'a [Arc<SnapshotView>], new: &str) -> impl Iterator<Item = &'a Arc<SnapshotView>> {
    runs.iter().filter(move |run| {
        run.metadata.deletion_timestamp.is_none()
            && run.phase() == Some(SnapshotPhase::Running)
            && run.metadata.name.as_deref() != Some(new)
    })
}

/// Deletes the running Snapshots. Fails with a conflict if one has changed, for example by finishing.
pub async fn apply(
    ctx: &Context,
    observed: &ObservedSchedule,
    runs: &[Arc<SnapshotView>],
    new: &str,
) -> Result<(), Error> {
    for run in running(runs, new) {
        match prune::delete(ctx, run, prune::BY_REPLACED_RUN, None).await {
            Err(WriteError::Gone) => continue,
            result => result?,
        }

        let note = format!(
            "The running Snapshot {} was replaced by {new} (concurrencyPolicy: Replace). Any data \
             that it wrote stays in the repository.",
            run.metadata.name.as_deref().unwrap_or_default()
        );
        ctx.events
            .publish(
                &observed.schedule,
                EventType::Normal,
                Reason::ReplacedActiveRun,
                &note,
                "Replace",
            )
            .await;
    }
    Ok(())
}
