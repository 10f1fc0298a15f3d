//! Reports a second cluster that backs up a protected PVC under the same identity
//! (`docs/design/history.md#choosing-a-backup`).

use std::collections::BTreeSet;

use holdfast_api::names::REPLACES_CLUSTERS;
use holdfast_cache::history::has_identity;
use holdfast_core::history::choice::CLUSTER_ACTIVE_FOR;
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use kube::ResourceExt as _;

use crate::backups::snapshots;
use crate::client::any_object::AnyObject;
use crate::diagnosis::health::{self, Volume};
use crate::diagnosis::index::Index;
use crate::diagnosis::inventory::Inventory;
use crate::diagnosis::remedies::kubectl;
use crate::diagnosis::{Finding, Severity};

/// The repositories in which another cluster has backed up a protected PVC under the same identity.
pub fn shared_repositories(inventory: &Inventory, now: Timestamp) -> Vec<AnyObject> {
    let index = Index::new(inventory);
    let mut volumes = health::volumes(&index, now);
    volumes.retain(|volume| newest_of_other_cluster(&index, volume).is_some());

    let names: BTreeSet<_> = volumes
        .into_iter()
        .filter_map(|volume| volume.repository)
        .collect();
    names.iter().filter_map(|name| index.get(name)).cloned().collect()
}

/// The start of the newest such backup, and the ID of its cluster. The clusters that this one replaces do not count.
fn newest_of_other_cluster<'a>(index: &Index<'a>, volume: &Volume<'_>) -> Option<(Timestamp, &'a str)> {
    let policy = volume.policy?;

    let backups = index.backups_of(&volume.pvc()).iter().copied();
    backups
        .filter(|backup| snapshots::identity(backup).is_some_and(|identity| has_identity(policy, identity)))
        .filter(|backup| snapshots::repository(backup) == Some(volume.health.repository.as_str()))
        .filter_map(|backup| snapshots::started(backup).zip(snapshots::discovered(backup)))
        .filter(|(_, recorded)| !recorded.cluster_replaced)
        .filter_map(|(start, recorded)| Some((start, recorded.other_cluster.as_deref()?)))
        .max()
}

/// A warning if another cluster has taken a backup since the policy was created, and that backup is recent or the newest.
pub fn finding(index: &Index<'_>, volume: &Volume<'_>, now: Timestamp) -> Option<Finding> {
    let (start, cluster) = newest_of_other_cluster(index, volume)?;
    let is_newest = volume
        .health
        .best_backup()
        .is_none_or(|good| good.start_time <= start);
    let is_active = is_newest || now.duration_since(start) < CLUSTER_ACTIVE_FOR;
    if !is_active || start < volume.policy?.creation_timestamp()?.0 {
        return None;
    }

    let message =
        format!("Cluster {cluster} also backs up this PVC under the same identity, last at {start:.0}.");
    let advice = format!(
        "While its backup is the newest, a recovery waits for a decision. If that cluster is gone, add its ID to the repository's annotation \
         {REPLACES_CLUSTERS}. Each policy's retention can then prune any backup that the cluster took under the policy's identity."
    );
    let finding = Finding::new(
        Severity::Warning,
        &volume.pvc(),
        Reason::OtherClustersFound,
        &message,
    )
    .explain([advice]);
    Some(finding.with([kubectl::edit(
        volume.repository.as_ref()?,
        "if both clusters stay, give each its own spec.identityDefaults.cluster",
    )]))
}
