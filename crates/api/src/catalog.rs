//! Settings and status of catalog scans, which list a repository and create a discovered Snapshot object for
//! each snapshot that has none.

use crate::shared::{AdoptionMode, duration};
use jiff::{SignedDuration, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use std::collections::{BTreeMap, BTreeSet};

/// The key in `status.catalog.incompleteNamespaces` that stands for every namespace.
pub const ALL_NAMESPACES: &str = "*";

/// Settings for discovering the backups in a repository.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Catalog {
    /// Scan periodically, to discover backups written by other clients.
    #[serde(default)]
    pub periodic_refresh: bool,
    /// Time between scans, such as `6h`. At least 30s. Defaults to 1h.
    #[schemars(length(max = 32))]
    pub refresh_interval: Option<String>,
    /// Limits the number of discovered Snapshot objects. Never deletes data.
    pub retain: Option<CatalogRetain>,
    /// Namespace for discovered Snapshots whose own namespace is missing or not allowed. It must itself be
    /// allowed. Not used for backups that a recovery can restore. ClusterRepository only.
    #[schemars(length(min = 1, max = 63))]
    pub fallback_namespace: Option<String>,
    /// Default for `spec.adoption` of the SnapshotPolicies that use this repository. Defaults to Adopt.
    pub adoption: Option<AdoptionMode>,
    /// Whether backups whose hostname has the suffix of another `identityDefaults.cluster` get Snapshot objects.
    /// Ignore creates none. With Fallback, the default, a ClusterRepository creates them in `fallbackNamespace`.
    pub foreign_snapshots: Option<ForeignSnapshots>,
}

/// How a scan treats the backups of other clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ForeignSnapshots {
    /// They get no Snapshot objects.
    Ignore,
    /// They are discovered like other backups.
    Fallback,
    /// Written by a newer version.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// Limits on discovered Snapshots. A PVC's newest backup is exempt, and so are those with lost data.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CatalogRetain {
    /// Newest backups to show per username, hostname and path. Unlimited by default.
    pub per_identity: Option<u32>,
    /// Show only backups started within this many days. Unlimited by default.
    #[schemars(range(min = 1, max = 36_500))]
    pub max_age_days: Option<u32>,
}

impl Catalog {
    /// Lower bound of `refreshInterval`.
    pub const MIN_INTERVAL: SignedDuration = SignedDuration::from_secs(30);

    /// Time between periodic scans, or `None` if they are disabled. An invalid interval falls back to one
    /// hour.
    #[must_use]
    pub fn interval(&self) -> Option<SignedDuration> {
        let Self {
            periodic_refresh,
            refresh_interval,
            // Read by the scan.
            retain: _,
            fallback_namespace: _,
            adoption: _,
            foreign_snapshots: _,
        } = self;

        let configured = refresh_interval.as_deref().and_then(duration);
        let every = configured.unwrap_or(SignedDuration::from_hours(1));
        periodic_refresh.then_some(every.max(Self::MIN_INTERVAL))
    }
}

/// Result of the last scan and schedule of the next.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CatalogStatus {
    /// Last handled value of the `catalog-scan-requested-at` annotation.
    pub scan_request_honored: Option<String>,
    /// Time the last scan ended, successfully or not.
    pub scan_request_attempt_at: Option<Timestamp>,
    /// Time of the last complete scan.
    pub last_refresh_at: Option<Timestamp>,
    /// Number of discovered Snapshot objects after the last scan.
    pub discovered_backup_count: Option<i64>,
    /// Snapshots that have no object because of `spec.catalog.retain`.
    pub over_limit_count: Option<i64>,
    /// Snapshots that have no object because their namespace is missing or may not use the repository.
    pub without_namespace_count: Option<i64>,
    /// Namespaces with PVCs whose backups have no Snapshot objects for this repository, at most 2000. For a
    /// ClusterRepository, the namespace does not exist or is not allowed. For a Repository, it has the objects.
    /// A name of the form `NAMESPACE.CLUSTER` stands for the backups of a cluster whose
    /// `identityDefaults.cluster` is CLUSTER.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unplaced_namespaces: Vec<UnplacedNamespace>,
    /// What does not fit in `unplacedNamespaces`. A later scan lists it, once the listed namespaces exist.
    pub unplaced_omitted: Option<UnplacedOmitted>,
    /// Details of at most 500 of the PVCs that `unplacedNamespaces` counts. It has all PVCs of a namespace, or none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unplaced: Vec<UnplacedPvc>,
    /// Namespaces that may lack Snapshots until the next scan, at most 500. The key `*` stands for all namespaces.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub incomplete_namespaces: BTreeMap<String, IncompleteNamespace>,
    /// IDs of other clusters that have backups here, at most 16. Those backups are never pruned unless the
    /// `replaces-clusters` annotation lists the ID.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_clusters: Vec<String>,
    /// Number of clusters that do not fit in `otherClusters`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub other_clusters_omitted: u32,
    /// Error of the last scan.
    pub last_error: Option<String>,
    /// Consecutive failed scans.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub failures: u32,
    /// Scan that the operator has scheduled, for example because Snapshots were deleted.
    pub scan_due: Option<ScanDue>,
    /// Start time of the last complete scan.
    pub last_scan_started_at: Option<Timestamp>,
    /// When the repository was first reached at another location. That location may lack earlier backups.
    pub moved_at: Option<Timestamp>,
    /// ConfigMaps that record retained backups. Used to detect their loss.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub journal_config_maps: Vec<String>,
    /// Progress of the running scan.
    pub progress: Option<ScanProgress>,
}

/// Why a namespace may lack Snapshots.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IncompleteNamespace {
    /// Last time a Snapshot was removed without its data, or could not be created.
    pub time: Timestamp,
    /// The PVCs that may lack Snapshots. If it is empty, any PVC may.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub pvcs: BTreeSet<String>,
    /// Error that kept the last scan from creating a Snapshot.
    pub error: Option<String>,
}

/// A namespace whose backups have no Snapshot objects.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UnplacedNamespace {
    /// Name of the namespace, or `NAMESPACE.CLUSTER` for the backups of a cluster whose
    /// `identityDefaults.cluster` is CLUSTER.
    pub name: String,
    /// Number of PVCs that have backups.
    pub pvc_count: u32,
    /// Start of the newest backup.
    pub start_time: Timestamp,
    /// Start of the same PVC's backup before it.
    pub previous_start_time: Option<Timestamp>,
    /// Total logical size of each PVC's newest backup, in bytes.
    pub size_bytes: i64,
    /// One of those backups ran as root, or only root can restore it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_root: bool,
    /// `spec.allowedNamespaces` excludes the namespace, or would exclude it if it were created without labels.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub not_allowed: bool,
}

/// The namespaces that do not fit in the status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UnplacedOmitted {
    /// Number of namespaces.
    pub namespaces: u32,
    /// Number of their PVCs that have backups.
    pub pvcs: u32,
}

/// The newest backup of a PVC that has no Snapshot objects.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UnplacedPvc {
    /// Namespace that the backup belongs to.
    pub namespace: String,
    /// Name of the PVC.
    pub pvc: String,
    /// SnapshotPolicy that manages the backup in that namespace.
    pub policy: Option<String>,
    /// Start of the backup.
    pub start_time: Timestamp,
    /// When the VolumeSnapshot that the backup read was taken. If unset, the data is from `startTime`.
    pub data_time: Option<Timestamp>,
    /// Start of the backup before it.
    pub previous_start_time: Option<Timestamp>,
    /// Time of the last backup whose data this one lacks, because the PVC was re-created or emptied.
    pub earlier_data_time: Option<Timestamp>,
    /// Logical size in bytes.
    pub size_bytes: Option<i64>,
    /// The backup ran as root, or only root can restore it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_root: bool,
    /// Size, StorageClass and modes of the PVC.
    pub volume: Option<Box<crate::restore::RecordedVolume>>,
}

fn is_zero(n: &u32) -> bool {
    *n == 0
}

/// A scheduled scan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScanDue {
    /// Time the scan became necessary.
    pub since: Timestamp,
    /// Time the scan is due.
    pub at: Timestamp,
}

/// Progress of a scan in updating Snapshot objects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScanProgress {
    /// Snapshot objects created, updated or deleted so far.
    pub done: i64,
    /// Total number of objects to process.
    pub total: i64,
}

/// The IDs in a repository's annotation [`crate::names::REPLACES_CLUSTERS`].
#[must_use]
pub fn replaced_clusters(repository: &kube::core::ObjectMeta) -> Vec<String> {
    let annotations = repository.annotations.as_ref();
    let list = annotations.and_then(|all| all.get(crate::names::REPLACES_CLUSTERS));
    let ids = list.into_iter().flat_map(|list| list.split(',')).map(str::trim);
    ids.filter(|id| !id.is_empty()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_applies_only_with_periodic_refresh() {
        let seconds = |periodic_refresh, every: Option<&str>| {
            let catalog = Catalog {
                periodic_refresh,
                refresh_interval: every.map(str::to_owned),
                ..Catalog::default()
            };
            catalog.interval().map(|d| d.as_secs())
        };
        assert_eq!(seconds(false, Some("6h")), None);
        assert_eq!(seconds(true, None), Some(3_600));
        assert_eq!(seconds(true, Some("6h")), Some(21_600));
        assert_eq!(seconds(true, Some("1s")), Some(30));
        assert_eq!(seconds(true, Some("often")), Some(3_600));
    }
}
