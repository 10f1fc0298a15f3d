//! Deletes Snapshot objects on the operator's own initiative, first recording the cause in the `pruned-by` annotation.
//!
//! Mass-deletion protection uses the annotation to distinguish these deletions from external ones
//! (`docs/design/retention.md#prune-annotations`). Also has the preconditions of a prune that several features check.

use crate::cache::retention::{counts, ended_at, group};
use crate::cache::views::SnapshotView;
use crate::context::Context;
use holdfast_api::SnapshotPolicy;
use holdfast_api::bin::Cause;
use holdfast_api::names::{KEPT_SNAPSHOT_IDS, PRUNE_CAUSE, PRUNED_AT, PRUNED_BY};
use holdfast_api::shared::DeletionPolicy;
use holdfast_protocol::ids::SnapshotId;
use holdfast_runtime::write::WriteError;
use jiff::Timestamp;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::sync::Arc;

// Values of the `pruned-by` annotation.
pub const BY_RETENTION: &str = "retention";
pub const BY_FAILED_HISTORY: &str = "failed-history";
pub const BY_POLICY_CASCADE: &str = "policy-cascade";
pub const BY_REPLACED_RUN: &str = "replaced-run";

/// A Snapshot to prune.
#[derive(Debug, Clone)]
pub struct Prune {
    pub view: Arc<SnapshotView>,
    /// Comma-separated IDs of the snapshots kept in its place. The delete Job verifies that they exist.
    pub kept: String,
    /// Decides how long the snapshot stays in the bin.
    pub cause: Cause,
}

/// The patch that sets the prune annotations. `retention` has the details of a prune by retention.
#[must_use]
pub fn annotations(by: &str, retention: Option<&Prune>, at: Timestamp) -> Value {
    let kept = retention.map(|prune| &prune.kept);
    let cause = retention.map(|prune| prune.cause);
    let annotations = json!({ PRUNED_BY: by, PRUNED_AT: at, KEPT_SNAPSHOT_IDS: kept, PRUNE_CAUSE: cause });
    json!({ "metadata": { "annotations": annotations } })
}

/// Removes the prune annotations.
pub async fn unmark(ctx: &Context, view: &SnapshotView) -> Result<SnapshotView, WriteError> {
    let annotations = json!({ PRUNED_BY: null, PRUNED_AT: null, KEPT_SNAPSHOT_IDS: null, PRUNE_CAUSE: null });
    let patch = json!({ "metadata": { "annotations": annotations } });
    ctx.writer.update(view, patch).await
}

/// Annotates and deletes a Snapshot. Fails with a conflict if it is modified before either step.
pub async fn delete(
    ctx: &Context,
    view: &SnapshotView,
    by: &str,
    retention: Option<&Prune>,
) -> Result<(), WriteError> {
    // The annotation expires, so read the clock for each Snapshot rather than once per reconcile.
    let patch = annotations(by, retention, ctx.clock.now());
    let annotated = ctx.writer.update(view, patch).await?;
    ctx.writer.delete_unchanged(&annotated).await
}

/// The IDs of the remaining snapshots of the same source, newest first. None has a lower grade than the
/// pruned one.
#[must_use]
pub fn remaining_ids(
    pruned: &SnapshotView,
    snapshots: &[Arc<SnapshotView>],
    now: Timestamp,
) -> Vec<SnapshotId> {
    let Some(pruned_group) = group(pruned) else {
        return Vec::new();
    };

    let mut remaining: Vec<_> = snapshots
        .iter()
        .filter(|s| counts(s) && group(s).as_ref() == Some(&pruned_group))
        .filter(|s| s.standing(None).rank() >= pruned.standing(None).rank())
        .filter_map(|s| Some((Reverse(ended_at(s, now)?), s.snapshot_id()?)))
        .collect();

    remaining.sort();
    remaining.dedup_by_key(|(_, id)| *id);
    remaining.into_iter().map(|(_, id)| id.clone()).collect()
}

/// Whether the policy is adopting existing snapshots, which pauses retention.
#[must_use]
pub fn is_adopting(policy: &SnapshotPolicy) -> bool {
    let adoption = policy.status.as_ref().and_then(|s| s.adoption.as_ref());
    adoption.is_some_and(|adoption| adoption.in_progress_since.is_some())
}

/// The deletion policy to write into a Snapshot that has none. An absent field already means Delete.
#[must_use]
pub fn missing_deletion_policy(policy: &SnapshotPolicy, view: &SnapshotView) -> Option<DeletionPolicy> {
    let default = policy.spec.default_deletion_policy;
    let keeps_data = matches!(default, DeletionPolicy::Retain | DeletionPolicy::Orphan);
    (keeps_data && view.spec.deletion_policy.is_none()).then_some(default)
}
