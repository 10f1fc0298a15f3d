//! The Artifact resource: a quota accounting record for one stored backup, or for a running BackupJob.

use crate::backups::TypedRef;
use jiff::Timestamp;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// Artifact records stored backup data, or a running BackupJob, that counts against a namespace's quota. The
/// operator manages Artifacts. The spec is immutable: `key` or `backupUid` identifies stored data, and `job`
/// alone identifies a running backup. An Artifact without a status counts with an unknown size.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "ledger.backups.cozystack.io",
    version = "v1alpha1",
    kind = "Artifact",
    plural = "artifacts",
    status = "ArtifactStatus",
    derive = "PartialEq",
    selectable = ".spec.namespace",
    printcolumn = r#"{"name":"Namespace","type":"string","jsonPath":".spec.namespace"}"#,
    printcolumn = r#"{"name":"Kind","type":"string","priority":1,"jsonPath":".spec.applicationRef.kind"}"#,
    printcolumn = r#"{"name":"Application","type":"string","jsonPath":".spec.applicationRef.name"}"#,
    printcolumn = r#"{"name":"Strategy","type":"string","priority":1,"jsonPath":".spec.strategy.kind"}"#,
    printcolumn = r#"{"name":"State","type":"string","jsonPath":".status.state"}"#,
    printcolumn = r#"{"name":"Size","type":"string","jsonPath":".status.size"}"#,
    printcolumn = r#"{"name":"Logical Bytes","type":"integer","priority":1,"jsonPath":".status.snapshot.logicalBytes"}"#,
    printcolumn = r#"{"name":"Source","type":"string","jsonPath":".status.sizeSource"}"#,
    printcolumn = r#"{"name":"Reason","type":"string","jsonPath":".status.reason"}"#,
    printcolumn = r#"{"name":"Base URI","type":"string","priority":1,"jsonPath":".spec.baseUri"}"#,
    printcolumn = r#"{"name":"Key","type":"string","priority":1,"jsonPath":".spec.key"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[serde(rename_all = "camelCase")]
pub struct ArtifactSpec {
    /// Namespace that is charged. A recreated namespace inherits the Artifacts of the same name.
    #[schemars(length(min = 1, max = 63))]
    pub namespace: String,
    /// Strategy that wrote the data. Unset if a running backup's strategy is unknown.
    pub strategy: Option<ArtifactStrategy>,
    /// Storage location, such as a bucket or server. Set together with `key`.
    #[schemars(length(max = 2048))]
    pub base_uri: Option<String>,
    /// Identifier of the data within `baseUri`. Backups with the same key share one Artifact.
    #[schemars(length(min = 1, max = 2048))]
    pub key: Option<String>,
    /// Directory that holds the data if `key` is not an object key, such as `s3://BUCKET/PREFIX`: the repository of a
    /// Holdfast backup, or the destination of a CNPG backup.
    #[schemars(length(max = 2048))]
    pub storage: Option<String>,
    /// UID of the Backup or BackupJob, used if the driver reports no key.
    #[schemars(length(min = 1, max = 128))]
    pub backup_uid: Option<String>,
    /// Backup for which this Artifact was created.
    pub recorded_for: Option<RecordedBackup>,
    /// BackupJob that was admitted.
    pub job: Option<ArtifactJob>,
    /// Application that was backed up.
    pub application_ref: TypedRef,
}

/// The strategy that wrote an artifact.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ArtifactStrategy {
    /// API group of the strategy.
    #[serde(default)]
    #[schemars(length(max = 253))]
    pub api_group: String,
    /// Kind of the strategy.
    #[schemars(length(min = 1, max = 63))]
    pub kind: String,
    /// Name of the strategy. Informational only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub name: Option<String>,
}

/// A Backup that refers to an artifact.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RecordedBackup {
    /// UID of the Backup.
    #[schemars(length(min = 1, max = 128))]
    pub uid: String,
    /// Name of the Backup.
    #[schemars(length(max = 253))]
    pub name: String,
    /// Creation time of the Backup.
    pub created_at: Option<Timestamp>,
    /// Largest size that the Backup has reported, in bytes. Reporting less does not lower the charge.
    #[schemars(range(min = 0))]
    pub reported_bytes: Option<i64>,
}

/// A BackupJob.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ArtifactJob {
    /// UID of the BackupJob.
    #[schemars(length(min = 1, max = 128))]
    pub uid: String,
    /// Name of the BackupJob.
    #[schemars(length(max = 253))]
    pub name: String,
    /// Creation time of the BackupJob.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_at: Option<Timestamp>,
}

/// Accounting state of an Artifact.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ArtifactStatus {
    /// InFlight: the backup is running. Attributed: a Backup refers to the data. PendingPurge: deletion is
    /// unconfirmed. Retained: the data outlived its Backups. Released and WrittenOff: no longer charged.
    #[serde(default)]
    pub state: ArtifactState,
    /// Machine-readable reason for the state, also used in events and metrics.
    pub reason: Option<String>,
    /// Human-readable reason for the state.
    pub message: Option<String>,
    /// UID of the namespace when it was last seen.
    pub namespace_uid: Option<String>,
    /// Charged size for display, such as `48Mi`, or `unknown`.
    pub size: Option<String>,
    /// Charged size in bytes. Unset if unknown.
    #[schemars(range(min = 0))]
    pub size_bytes: Option<i64>,
    /// Source of the size: `reported` (by the Backup or Snapshot), `measured` (by a listing or scan), `prefix`
    /// (included in the Artifact of its directory) or `unknown`.
    #[serde(default)]
    pub size_source: SizeSource,
    /// For a Holdfast backup, its source and logical size.
    pub snapshot: Option<ArtifactSnapshot>,
    /// Capabilities of the driver when the newest Backup was observed.
    pub capabilities: Option<Capabilities>,
    /// The newest 100 Backups that refer to the data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 100))]
    pub backups: Vec<RecordedBackup>,
    /// Number of Backups that refer to the data.
    #[serde(default)]
    #[schemars(range(min = 0))]
    pub backup_count: u32,
    /// Whether another namespace is also charged for the same base URI and key.
    #[serde(default)]
    pub shared_across_namespaces: bool,
    /// User who wrote off the Artifact.
    pub written_off_by: Option<String>,
    /// Times of lifecycle events.
    #[serde(default)]
    pub times: ArtifactTimes,
    /// Result of looking for the data in BackupStore listings.
    pub listing: Option<ArtifactListing>,
}

/// A Holdfast backup. The backups of one source share its stored bytes.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ArtifactSnapshot {
    /// The source, as `username@hostname:path`.
    pub source: String,
    /// Start time of the backup.
    pub taken_at: Option<Timestamp>,
    /// Size of the files in bytes, before deduplication and compression.
    pub logical_bytes: Option<i64>,
    /// Bytes that the backup reported to have added to the repository.
    pub added_bytes: Option<i64>,
}

/// Lifecycle state of an Artifact.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize, JsonSchema)]
pub enum ArtifactState {
    /// The BackupJob is running. Admission counts it in addition to `used`.
    InFlight,
    /// A Backup refers to the data. Charged.
    Attributed,
    /// Deletion of the data was requested. Charged until confirmed.
    PendingPurge,
    /// The Backups were deleted but the data remains. Charged.
    Retained,
    /// The data was deleted. Not charged.
    Released,
    /// An administrator waived the charge. The data may remain.
    WrittenOff,
    /// Written by a newer version, or not written yet. In the schema, because a default has to be.
    #[default]
    #[serde(other)]
    Unknown,
}

/// Source of an artifact's size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum SizeSource {
    /// The Backup's status.
    Reported,
    /// The size of a Holdfast backup, which may count shared data again until a scan measures it.
    Estimated,
    /// A listing of the store.
    Measured,
    /// The bytes are charged through the Artifact of their directory.
    Prefix,
    /// The size is unknown.
    #[default]
    #[serde(other)]
    Unknown,
}

/// How a backup driver treats stored data. No capability frees quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Capabilities {
    /// Whether the driver tries to delete the data when its Backup is deleted.
    #[serde(default)]
    pub deletes_data: bool,
    /// Whether the driver can prune old data only after a new backup.
    #[serde(default)]
    pub prunes_after_backup: bool,
}

/// Times of lifecycle events, by the operator's clock unless noted.
#[skip_serializing_none]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ArtifactTimes {
    /// Time the Artifact was created.
    pub recorded_at: Option<Timestamp>,
    /// Time the BackupJob was admitted.
    pub admitted_at: Option<Timestamp>,
    /// Start time reported by the BackupJob.
    pub started_at: Option<Timestamp>,
    /// Time the first Backup was observed.
    pub attributed_at: Option<Timestamp>,
    /// Time the newest Backup was observed. For unmeasured data without Backups, the time the last Backup was created.
    pub last_backup_at: Option<Timestamp>,
    /// Time the last Backup, or the BackupJob of a running backup, was deleted.
    pub deleted_at: Option<Timestamp>,
    /// Time the data was confirmed deleted or written off.
    pub released_at: Option<Timestamp>,
    /// Time a listing last contained the data.
    pub last_seen_in_listing: Option<Timestamp>,
}

/// Result of looking for the data in the listings of the BackupStore that covers it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ArtifactListing {
    /// Name of the BackupStore.
    #[schemars(length(max = 253))]
    pub store: String,
    /// Start time of the last listing applied, which prevents counting a listing twice.
    pub last_started_at: Timestamp,
    /// Consecutive complete listings that did not contain the data.
    #[serde(default)]
    pub consecutive_misses: u32,
}
