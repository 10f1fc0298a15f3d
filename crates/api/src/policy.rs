//! The SnapshotPolicy resource, which defines the PVC to back up, the target repository and retention.

use crate::hooks::Hooks;
use crate::mover::MoverSpec;
use crate::shared::{
    AdoptionMode, DeletionPolicy, LabelSelector, LocalRef, ProjectionUse, RepositoryRef, UnsupportedValue,
};
use crate::source_options::{Compression, ErrorHandling, Files, Upload};
use crate::verification::{HandledRequest, Verification, VerificationRun};
use holdfast_core::ids::{RepositoryId, SnapshotId};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use std::collections::BTreeMap;

/// SnapshotPolicy defines which PVC to back up, to which repository, and how long to keep the backups. A
/// Snapshot or SnapshotSchedule starts the backups.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "kopiur.home-operations.com",
    version = "v1alpha1",
    kind = "SnapshotPolicy",
    plural = "snapshotpolicies",
    shortname = "kopiasp",
    namespaced,
    status = "SnapshotPolicyStatus",
    derive = "PartialEq",
    printcolumn = r#"{"name":"Repository","type":"string","jsonPath":".spec.repository.name"}"#,
    printcolumn = r#"{"name":"Last-Snapshot","type":"date","jsonPath":".status.lastSuccessfulSnapshot"}"#,
    printcolumn = r#"{"name":"Last-Verified","type":"date","jsonPath":".status.lastVerified"}"#,
    printcolumn = r#"{"name":"Ready","type":"string","jsonPath":".status.conditions[?(@.type=='Ready')].status"}"#,
    printcolumn = r#"{"name":"Health","type":"string","jsonPath":".status.health.summary"}"#,
    printcolumn = r#"{"name":"Sources","type":"string","priority":1,"jsonPath":".status.conditions[?(@.type=='SourcesReady')].status"}"#,
    printcolumn = r#"{"name":"Suspended","type":"boolean","jsonPath":".spec.suspend"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotPolicySpec {
    /// Repository that stores the backups. Required unless `repositories` is set.
    pub repository: Option<RepositoryRef>,
    /// Volumes to back up. Each gets its own Snapshots, and retention applies to each separately.
    #[schemars(length(min = 1, max = 100))]
    pub sources: Vec<PolicySource>,
    /// How the source is read. Snapshot and Clone read a point-in-time copy made by the CSI driver. Direct
    /// reads the live volume.
    #[serde(default)]
    pub copy_method: CopyMethod,
    /// Successful backups to keep. A backup is kept if any rule selects it or it is pinned. Periods are
    /// in UTC. If unset, nothing is pruned.
    pub retention: Option<Retention>,
    /// Default `deletionPolicy` of this policy's Snapshots. Delete removes the data with the object; Retain
    /// and Orphan keep it.
    #[serde(default)]
    pub default_deletion_policy: DeletionPolicy,
    /// Behaviour when this SnapshotPolicy is deleted.
    pub deletion: Option<PolicyDeletion>,
    /// Suspends backups and pruning.
    #[serde(default)]
    pub suspend: bool,
    /// Repositories that each receive an independent backup of every source. Replaces `repository`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1, max = 8))]
    pub repositories: Vec<RepositoryRef>,
    /// Username and hostname recorded with each backup. Overrides the repository's `identityDefaults`.
    pub identity: Option<PolicyIdentity>,
    /// VolumeSnapshotClass for `copyMethod: Snapshot`. Defaults to the CSI driver's only or default class.
    #[schemars(length(min = 1, max = 253))]
    pub volume_snapshot_class_name: Option<String>,
    /// Settings of the temporary PVC for `copyMethod: Snapshot` and `Clone`.
    pub staging: Option<Staging>,
    /// None gives each source its own VolumeSnapshot. VolumeGroupSnapshot is accepted only with a single named
    /// PVC, where it has the same result.
    #[schemars(length(max = 32))]
    pub group_by: Option<String>,
    /// Whether to adopt discovered backups with this policy's identity. Defaults to the repository's
    /// `spec.catalog.adoption`, then Adopt.
    pub adoption: Option<AdoptionMode>,
    /// How new data is compressed.
    pub compression: Option<Compression>,
    /// Files to exclude from backups.
    pub files: Option<Files>,
    /// Read errors to tolerate. By default, any unreadable file fails the backup.
    pub error_handling: Option<ErrorHandling>,
    /// How files are read and checked for changes.
    pub upload: Option<Upload>,
    /// Checks that the backups are readable. Defaults to a weekly quick check, which `{}` turns off.
    pub verification: Option<Verification>,
    /// Not supported yet.
    pub preflight: Option<UnsupportedValue>,
    /// Commands to run in application pods around each backup. Requires the Helm value `features.hooks.enabled`.
    pub hooks: Option<Hooks>,
    /// Pod settings for backup Jobs. Each field overrides the repository's `moverDefaults`.
    pub mover: Option<MoverSpec>,
    /// Retry limit and deadlines of backup Jobs. `progressDeadlineSeconds` also applies to verification.
    pub failure_policy: Option<crate::snapshot::FailurePolicy>,
    /// Copies the ClusterRepository's Secrets into this namespace while a Job needs them. If unset, they are copied
    /// where the ClusterRepository and the Helm chart allow it, unless the namespace has its own.
    pub credential_projection: Option<ProjectionUse>,
    /// Not supported yet.
    pub extra_args: Option<UnsupportedValue>,
    /// Not supported yet.
    pub kopia_args: Option<UnsupportedValue>,
}

impl SnapshotPolicySpec {
    /// The entries of `repository` or `repositories`.
    pub fn repository_refs(&self) -> impl Iterator<Item = &RepositoryRef> {
        self.repository.iter().chain(&self.repositories)
    }

    /// Whether a source has a `pvcSelector`.
    #[must_use]
    pub fn has_selector(&self) -> bool {
        self.sources.iter().any(|source| source.pvc_selector.is_some())
    }

    /// Whether the policy can back up more than one PVC.
    #[must_use]
    pub fn has_several_sources(&self) -> bool {
        self.sources.len() > 1 || self.has_selector()
    }

    /// The index of the first source whose `pvcSelector` matches a PVC with these labels.
    #[must_use]
    pub fn selector_of(&self, labels: &BTreeMap<String, String>) -> Option<usize> {
        self.sources.iter().position(|source| {
            let selector = source.pvc_selector.as_ref();
            selector.is_some_and(|selector| selector.label_selector.selects(labels))
        })
    }

    /// The index of the source that names `pvc`, or else of the first selector, whether it matches or not. All
    /// selectors of a valid policy give a PVC the same path.
    #[must_use]
    pub fn source_index_of(&self, pvc: &str) -> Option<usize> {
        let named = self
            .sources
            .iter()
            .position(|source| source.named_pvc() == Some(pvc));
        named.or_else(|| {
            self.sources
                .iter()
                .position(|source| source.pvc_selector.is_some())
        })
    }

    /// The path that a policy in `namespace` records for `pvc`. The PVC need not exist.
    #[must_use]
    pub fn path_of(&self, namespace: &str, pvc: &str) -> Option<String> {
        self.sources[self.source_index_of(pvc)?]
            .for_pvc(namespace, pvc)
            .path()
    }

    /// The inverse of [`Self::path_of`].
    #[must_use]
    pub fn pvc_at<'a>(&'a self, namespace: &str, path: &'a str) -> Option<&'a str> {
        let named = self.sources.iter().filter_map(PolicySource::named_pvc);
        let last_segment = path.rsplit('/').next().filter(|name| !name.is_empty());
        named
            .chain(last_segment)
            .find(|pvc| self.path_of(namespace, pvc).as_deref() == Some(path))
    }
}

impl SnapshotPolicy {
    /// The hooks that a recovery left out, until a user adds hooks or accepts their lack. Empty if their content is unknown.
    #[must_use]
    pub fn missing_hooks(&self) -> Option<Hooks> {
        let text = self
            .metadata
            .annotations
            .as_ref()?
            .get(crate::names::HOOKS_MISSING)?;
        let is_missing = self.spec.hooks.is_none();
        is_missing.then(|| serde_json::from_str(text).unwrap_or_default())
    }

    /// The hooks that the policy has or should have. Never run these, because the missing ones can be forged.
    #[must_use]
    pub fn intended_hooks(&self) -> Option<Hooks> {
        self.spec.hooks.clone().or_else(|| self.missing_hooks())
    }

    /// The PVCs that the spec names, followed by those that the status reports as selected. A selected PVC that is
    /// being deleted gets no more backups, but is included while its health reports that.
    #[must_use]
    pub fn reported_pvcs(&self) -> Vec<&str> {
        let sources = self.spec.sources.iter();
        let named = sources.filter_map(PolicySource::named_pvc);
        let selected = self.status.iter().flat_map(|status| &status.selected_pvcs);
        let mut pvcs: Vec<&str> = named.chain(selected.map(String::as_str)).collect();

        if self.spec.has_selector() {
            let health = self.status.iter().flat_map(|status| &status.health);
            for entry in health.flat_map(|health| &health.pvcs) {
                if entry.is_terminating() && !pvcs.contains(&entry.pvc.as_str()) {
                    pvcs.push(&entry.pvc);
                }
            }
        }
        pvcs
    }

    /// Whether the status reports that the PVC is missing and that its loss is accepted.
    #[must_use]
    pub fn is_retired(&self, pvc: &str) -> bool {
        let health = self.status.iter().flat_map(|status| &status.health);
        health
            .flat_map(|health| &health.pvcs)
            .any(|entry| entry.retired && entry.pvc == pvc)
    }

    /// The [`Self::reported_pvcs`] that are not retired. If all are, returns them all, so that the policy's name still
    /// stands for their backups.
    #[must_use]
    pub fn active_pvcs(&self) -> Vec<&str> {
        let (retired, active): (Vec<_>, Vec<_>) = self
            .reported_pvcs()
            .into_iter()
            .partition(|pvc| self.is_retired(pvc));
        if active.is_empty() { retired } else { active }
    }
}

/// The identity of a policy's backups.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PolicyIdentity {
    /// Username recorded with each backup.
    #[schemars(length(min = 1, max = 253))]
    pub username: Option<String>,
    /// Hostname recorded with each backup. With a ClusterRepository, must be `<namespace>` or
    /// `<namespace>.<cluster>`.
    #[schemars(length(min = 1, max = 253))]
    pub hostname: Option<String>,
}

/// One or several volumes to back up. Set exactly one of `pvc` and `pvcSelector`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PolicySource {
    /// PVC in the policy's namespace.
    pub pvc: Option<LocalRef>,
    /// Selects PVCs in the policy's namespace by label. A PVC that no longer matches keeps its backups.
    pub pvc_selector: Option<PvcSelector>,
    /// Not supported yet.
    pub nfs: Option<UnsupportedValue>,
    /// Not supported yet.
    pub stream: Option<UnsupportedValue>,
    /// Absolute path to record with the backups instead of `/pvc/<name>`. The whole PVC is still backed up.
    #[schemars(length(max = 4096))]
    pub source_path_override: Option<String>,
    /// The recorded path: `/pvc/<name>` with PvcName, the default, or `/pvc/<namespace>/<name>` with
    /// PvcNamespacedName, which requires `pvcSelector`.
    #[schemars(length(max = 32))]
    pub source_path_strategy: Option<String>,
    /// With copyMethod Direct, false makes the node mount the live volume writable, for CSI drivers that refuse a second,
    /// read-only mount. The backup still cannot write to it, but SELinux can relabel the files. With other copy methods,
    /// false makes the kubelet apply the pod's fsGroup to the temporary copy, so that the backup can read every file.
    /// The backup then records the changed groups and modes.
    #[serde(default = "crate::shared::default_true")]
    pub read_only: bool,
    /// Not supported yet.
    pub acknowledge_live_mutation: Option<UnsupportedValue>,
}

impl Default for PolicySource {
    /// The defaults of the CRD.
    fn default() -> Self {
        Self {
            pvc: None,
            pvc_selector: None,
            nfs: None,
            stream: None,
            source_path_override: None,
            source_path_strategy: None,
            read_only: true,
            acknowledge_live_mutation: None,
        }
    }
}

impl PolicySource {
    fn named_pvc(&self) -> Option<&str> {
        self.pvc.as_ref().map(|pvc| pvc.name.as_str())
    }

    /// The path recorded with the backups (`docs/identity.md#override-the-source-path`). `None` if the
    /// source names no PVC.
    #[must_use]
    pub fn path(&self) -> Option<String> {
        let Self {
            pvc,
            source_path_override,
            // `for_pvc` turns these into the fields above.
            pvc_selector: _,
            source_path_strategy: _,
            read_only: _, // Read by the backup Job.
            // Unsupported.
            nfs: _,
            stream: _,
            acknowledge_live_mutation: _,
        } = self;

        let default = format!("/pvc/{}", pvc.as_ref()?.name);
        Some(source_path_override.clone().unwrap_or(default))
    }

    /// A copy in which a selector is replaced with the PVC `name` and its path.
    #[must_use]
    pub fn for_pvc(&self, namespace: &str, name: &str) -> Self {
        let mut source = self.clone();
        if source.pvc_selector.take().is_some() {
            source.pvc = Some(LocalRef {
                name: name.to_owned(),
            });
            if source.source_path_strategy.take().as_deref() == Some("PvcNamespacedName") {
                source.source_path_override = Some(format!("/pvc/{namespace}/{name}"));
            }
        }
        source
    }
}

/// Selects PVCs by label.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PvcSelector {
    /// Labels of the PVCs. An empty selector matches every PVC except temporary ones and the repository's own.
    #[serde(default)]
    pub label_selector: LabelSelector,
    /// If set, must name only the policy's namespace.
    pub namespace_selector: Option<NamespaceSelector>,
}

/// Selects namespaces by name.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NamespaceSelector {
    /// Names of the namespaces.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 100), inner(length(max = 63)))]
    pub match_names: Vec<String>,
}

/// Settings of the temporary PVC that a backup reads.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Staging {
    /// Time allowed for the VolumeSnapshot to become ready, and again for the PVC to be provisioned. "0" is
    /// unlimited. Defaults to 10m, and to 24h for a VolumeSnapshot that the driver has already cut and for a PVC
    /// that it is copying, unless hooks keep the application paused.
    #[schemars(length(max = 16), regex(pattern = r"^(0|([0-9]{1,6}(s|m|h))+)$"))]
    pub timeout: Option<String>,
    /// StorageClass, which must use the source's CSI driver. Defaults to the class of the source PVC.
    #[schemars(length(min = 1, max = 253))]
    pub storage_class_name: Option<String>,
    /// Access modes. Default to those of the source PVC.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4))]
    pub access_modes: Vec<String>,
}

/// How a source is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum CopyMethod {
    /// Mount the source PVC itself.
    Direct,
    /// Mount a temporary PVC restored from a CSI VolumeSnapshot.
    #[default]
    Snapshot,
    /// Mount a temporary CSI clone of the PVC.
    Clone,
    /// Written by a newer version.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// Retention rules. A backup is kept if any rule selects it or it is pinned. Periods are in UTC, by end
/// time.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Retention {
    /// Keep the N most recent backups.
    #[schemars(range(min = 0))]
    pub keep_latest: Option<u32>,
    /// Keep the latest backup of each of the last N hours that have backups.
    #[schemars(range(min = 0))]
    pub keep_hourly: Option<u32>,
    /// Keep the latest backup of each of the last N days that have backups.
    #[schemars(range(min = 0))]
    pub keep_daily: Option<u32>,
    /// Keep the latest backup of each of the last N ISO weeks that have backups.
    #[schemars(range(min = 0))]
    pub keep_weekly: Option<u32>,
    /// Keep the latest backup of each of the last N months that have backups.
    #[schemars(range(min = 0))]
    pub keep_monthly: Option<u32>,
    /// Keep the latest backup of each of the last N years that have backups.
    #[schemars(range(min = 0))]
    pub keep_annual: Option<u32>,
}

impl Retention {
    /// Each count with its name, whether it is set or not.
    #[must_use]
    pub fn counts(&self) -> [(&'static str, Option<u32>); 6] {
        let Self {
            keep_latest,
            keep_hourly,
            keep_daily,
            keep_weekly,
            keep_monthly,
            keep_annual,
        } = self;
        [
            ("keepLatest", *keep_latest),
            ("keepHourly", *keep_hourly),
            ("keepDaily", *keep_daily),
            ("keepWeekly", *keep_weekly),
            ("keepMonthly", *keep_monthly),
            ("keepAnnual", *keep_annual),
        ]
    }
}

/// Behaviour when a SnapshotPolicy is deleted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PolicyDeletion {
    /// Retain (default) deletes the Snapshot objects but keeps their data. Delete also deletes the data,
    /// subject to the repository's deletion protection.
    #[serde(default)]
    pub on_policy_delete: crate::shared::CascadePolicy,
}

/// Observed state of a policy.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotPolicyStatus {
    /// Last good backup and open problems of each PVC.
    pub health: Option<crate::health::PolicyHealth>,
    /// Snapshot identity in effect. Spec edits do not change it without approval once backups exist.
    pub resolved: Option<PolicyResolved>,
    /// Snapshot identities in the other entries of `spec.repositories`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub resolved_in_other_repositories: Vec<PolicyResolved>,
    /// Names of the PVCs that `pvcSelector` currently adds to the sources.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub selected_pvcs: Vec<String>,
    /// Status of retention.
    pub retention: Option<RetentionStatus>,
    /// Status of adopting discovered backups.
    pub adoption: Option<AdoptionStatus>,
    /// Time the last successful backup finished. With several sources or repositories, the earliest such time.
    pub last_successful_snapshot: Option<Timestamp>,
    /// Time of the last successful verification. With several sources or repositories, the earliest such time, and
    /// unset until each has passed.
    pub last_verified: Option<Timestamp>,
    /// Last quick verification.
    pub quick_verification: Option<VerificationRun>,
    /// Last deep verification.
    pub deep_verification: Option<VerificationRun>,
    /// With several sources or repositories, the last verifications by `<mode>/<kind>/<repository>/<PVC>`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub verifications: BTreeMap<String, VerificationRun>,
    /// Last handled request for verification, as made by `kubectl holdfast verify`.
    pub manual_verification: Option<HandledRequest>,
    /// Generation most recently observed by the operator.
    pub observed_generation: Option<i64>,
    /// Latest observations of the object's state, including Ready, Reconciling and Stalled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

impl SnapshotPolicyStatus {
    /// The identity recorded for the repository with this unique ID, or else `resolved`.
    #[must_use]
    pub fn resolved_in(&self, unique_id: Option<&RepositoryId>) -> Option<&PolicyResolved> {
        let found = self
            .resolved_in_other_repositories
            .iter()
            .find(|entry| entry.unique_id.as_ref() == unique_id);
        found.or(self.resolved.as_ref())
    }
}

/// Snapshot identity in effect for a policy.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PolicyResolved {
    /// Username and hostname in effect.
    pub identity: Option<ResolvedIdentity>,
    /// Unique ID of the repository that the identity applies to.
    #[schemars(with = "Option<String>")]
    pub unique_id: Option<RepositoryId>,
    /// Source path recorded with each backup.
    pub source_path: Option<String>,
    /// Paths of the other entries of `spec.sources`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_source_paths: Vec<String>,
    /// Last consumed value of this policy's `allow-identity-change` annotation.
    pub last_policy_approval: Option<String>,
    /// Last consumed value of the repository's `allow-identity-change` annotation.
    pub last_repository_approval: Option<String>,
}

/// Username and hostname recorded with a policy's backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ResolvedIdentity {
    /// Username recorded with each backup.
    pub username: String,
    /// Hostname recorded with each backup.
    pub hostname: String,
}

/// Status of adopting discovered backups.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AdoptionStatus {
    /// Start time of the adoption in progress. Pruning is paused while set.
    pub in_progress_since: Option<Timestamp>,
    /// With `spec.repositories`, the repositories from which backups are being adopted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub repositories: Vec<String>,
    /// Time a backup was last adopted.
    pub last_adopted_at: Option<Timestamp>,
    /// Each identity and repository for which the initial scan has been requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub initial_scan_targets: Vec<String>,
    /// Backups not adopted because retention would prune them at once, which needs a recycle bin and the deletion
    /// policy Delete.
    pub skipped_by_retention: Option<i64>,
}

/// Status of retention.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RetentionStatus {
    /// Number of successful Snapshots that retention considers.
    pub active_snapshot_count: Option<i64>,
    /// Time of the last prune.
    pub last_prune_at: Option<Timestamp>,
    /// Generation for which retention last ran to completion.
    pub completed_generation: Option<i64>,
    /// Number of Snapshots deleted by the last prune.
    pub last_prune_deleted: Option<i64>,
    /// Manual Snapshots pruned in the last day. If one is recreated, for example by GitOps, it does not run
    /// again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recently_pruned_manual_snapshots: Vec<PrunedName>,
    /// The rules with which retention last ran to completion. A prune is routine if these would make it too.
    pub applied_rules: Option<Retention>,
    /// Recent backup sizes of each source, and the backups that are kept because it lost data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sizes: Vec<SourceSizes>,
}

/// Recent backup sizes of one lineage of a source in one repository.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SourceSizes {
    /// The repository and the source path.
    pub source: String,
    /// ID of the lineage.
    pub lineage: String,
    /// The last ten backups, oldest first, including pruned ones.
    #[serde(default)]
    pub recent: Vec<BackupSize>,
    /// The backups that retention keeps because the source lost their data. Some may have no Snapshot.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exempt: Vec<BackupSize>,
    /// End of the newest backup whose exemption has expired, or that was deleted after its loss was accepted.
    pub expired_through: Option<Timestamp>,
}

impl SourceSizes {
    /// Whether both entries are of the same source and lineage.
    #[must_use]
    pub fn is_of_lineage_of(&self, other: &Self) -> bool {
        self.source == other.source && self.lineage == other.lineage
    }
}

/// The size of one backup.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupSize {
    /// Snapshot ID in the repository.
    #[schemars(with = "String")]
    pub id: SnapshotId,
    /// End of the backup.
    pub ended_at: Timestamp,
    /// Logical size in bytes.
    pub bytes: i64,
    /// For an exempt backup, the end of the last backup before the drop in size.
    pub dropped_after: Option<Timestamp>,
    /// For an exempt backup, since when the source has had its data back.
    pub recovered_at: Option<Timestamp>,
    /// A user has accepted the loss, so the backup stays until it is deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accepted: bool,
    /// If the loss was expected, when the exemption ends.
    pub expires_at: Option<Timestamp>,
    /// Since when the backup has had no Snapshot.
    pub missing_since: Option<Timestamp>,
}

/// A Snapshot that was pruned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PrunedName {
    /// Name of the Snapshot.
    pub name: String,
    /// Time the Snapshot was pruned.
    pub at: Timestamp,
}
