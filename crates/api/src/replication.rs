//! The RepositoryReplication resource, which copies a kopia repository to a second location on a schedule.

use crate::backend::Backend;
use crate::mover::MoverSpec;
use crate::shared::{PeriodicSchedule, RepositoryRef, UnsupportedValue};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// RepositoryReplication keeps an off-site copy of a kopia repository. The copy has the same password.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "kopiur.home-operations.com",
    version = "v1alpha1",
    kind = "RepositoryReplication",
    plural = "repositoryreplications",
    shortname = "kopiarepl",
    namespaced,
    status = "ReplicationStatus",
    derive = "PartialEq",
    printcolumn = r#"{"name":"Source","type":"string","jsonPath":".spec.sourceRef.name"}"#,
    printcolumn = r#"{"name":"Destination","type":"string","jsonPath":".status.destinationBackend"}"#,
    printcolumn = r#"{"name":"Schedule","type":"string","jsonPath":".spec.schedule.cron"}"#,
    printcolumn = r#"{"name":"Phase","type":"string","jsonPath":".status.phase"}"#,
    printcolumn = r#"{"name":"Last","type":"date","jsonPath":".status.lastReplicated"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[serde(rename_all = "camelCase")]
pub struct RepositoryReplicationSpec {
    /// Repository to copy. Writing this object needs the verb update on that repository.
    pub source_ref: RepositoryRef,
    /// Location of the copy. Must be empty or hold an earlier copy of the source.
    pub destination: Backend,
    /// Not supported yet.
    pub destination_encryption: Option<UnsupportedValue>,
    /// When to copy.
    pub schedule: PeriodicSchedule,
    /// How to copy.
    pub sync: Option<SyncOptions>,
    /// Pod settings for replication Jobs. Each field overrides the source's `moverDefaults`.
    pub mover: Option<MoverSpec>,
    /// Stops replication, including a running Job.
    #[serde(default)]
    pub suspend: bool,
}

/// Options of a replication.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SyncOptions {
    /// Number of objects copied at the same time. Defaults to 1.
    #[schemars(range(min = 1, max = 256))]
    pub parallel: Option<u32>,
    /// Deletes objects that the source no longer has, unless the source is damaged, has held deletions, or has lost
    /// backups that Holdfast did not delete.
    #[serde(default)]
    pub delete_extra: bool,
    /// Fails instead of starting a new copy if the destination is empty.
    pub must_exist: Option<bool>,
    /// Copies modification times, if the destination supports them.
    pub times: Option<bool>,
    /// Not supported yet.
    pub update: Option<UnsupportedValue>,
    /// Not supported yet.
    pub max_download_speed_bytes_per_second: Option<UnsupportedValue>,
    /// Not supported yet.
    pub max_upload_speed_bytes_per_second: Option<UnsupportedValue>,
}

/// Observed state of a RepositoryReplication.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReplicationStatus {
    /// Pending, Replicating, Succeeded, Failed or Suspended.
    pub phase: Option<String>,
    /// Name of the destination's backend, such as `s3`.
    pub destination_backend: Option<String>,
    /// Time the last successful run finished.
    pub last_replicated: Option<Timestamp>,
    /// Objects that the last successful run copied.
    pub last_replicated_blobs: Option<u64>,
    /// Bytes that the last successful run copied.
    pub last_replicated_bytes: Option<u64>,
    /// Start of the last run that also applied `deleteExtra`.
    pub last_delete_extra_at: Option<Timestamp>,
    /// Time of the next run. In the past while the run waits.
    pub next_scheduled_at: Option<Timestamp>,
    /// The last finished run.
    pub last_run: Option<ReplicationRun>,
    /// Generation most recently observed by the operator.
    pub observed_generation: Option<i64>,
    /// Latest observations of the object's state, including Ready, Reconciling and Stalled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// A finished replication Job.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReplicationRun {
    /// Time the result was recorded.
    pub finished_at: Timestamp,
    /// UID of the Job.
    pub job_uid: String,
    /// Values of the `run-requested` and `allow-destination-deletion` annotations when the run started.
    pub request: String,
    /// Consecutive failed runs, including this run.
    pub failures: u32,
    /// Succeeded, DeleteExtraSkipped, SnapshotsDamaged, SourceSnapshotsMissing or OperationFailed.
    pub reason: String,
    /// Value of the `allow-destination-deletion` annotation that approves removing the backups that the source lost.
    /// It stays until a run copies again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval_token: Option<String>,
    /// Human-readable result.
    pub message: String,
}
