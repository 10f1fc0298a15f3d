//! Reports the other clusters that have snapshots in a repository.
//!
//! A rebuilt cluster and a second live cluster look the same in the repository. Their snapshots are therefore kept
//! until a user lists the old cluster in the `replaces-clusters` annotation
//! (`docs/design/retention.md#other-clusters`).

use crate::cache::unmanaged::is_cluster_id;
use crate::cache::views::RepositoryView;
use crate::context::Context;
use holdfast_api::names;
use holdfast_core::reasons::Reason;
use holdfast_protocol::chunks::ListedSnapshot;
use std::collections::BTreeSet;

const MAX_REPORTED: usize = 16;

pub struct OtherClusters {
    /// The value of `status.catalog.otherClusters`.
    pub ids: Vec<String>,
    /// The number of further clusters.
    pub omitted: u32,
}

/// Finds the other clusters in a listing, and emits an event if they have changed.
pub async fn report(ctx: &Context, view: &RepositoryView, listing: &[ListedSnapshot]) -> OtherClusters {
    let mut ids: BTreeSet<&String> = listing
        .iter()
        .filter_map(|listed| listed.cluster.as_ref())
        .collect();
    ids.retain(|id| is_cluster_id(id) && **id != ctx.cluster && !view.replaces(id));
    let omitted = ids.len().saturating_sub(MAX_REPORTED);
    let ids: Vec<String> = ids.into_iter().take(MAX_REPORTED).cloned().collect();

    let known = view
        .status
        .catalog
        .as_ref()
        .map(|catalog| &catalog.other_clusters);
    if !ids.is_empty() && known != Some(&ids) {
        let note = format!(
            "Other clusters have backups in this repository: {}. These backups can be restored but are never \
             pruned. If a cluster is permanently gone, add its ID to the annotation {} (in Git, if GitOps manages \
             the repository). Each policy's retention can then prune any backup that the cluster took under the policy's identity.",
            ids.join(", "),
            names::REPLACES_CLUSTERS
        );
        ctx.events
            .warn(view, Reason::OtherClustersFound, &note, "ReviewClusters")
            .await;
    }

    OtherClusters {
        ids,
        omitted: omitted.try_into().unwrap_or(u32::MAX),
    }
}
