//! The Repository and ClusterRepository resources, which describe backup storage, its credentials and its
//! protection against mass deletion.

use crate::backend::Backend;
pub use crate::catalog::{Catalog, CatalogRetain, CatalogStatus, ScanDue, ScanProgress};
use crate::format::{BlobRetention, BlobRetentionStatus, Ecc, ObjectLock, Parameters};
use crate::maintenance::RepositoryMaintenance;
use crate::mover::MoverDefaults;
use crate::server::{Server, ServerStatus};
use crate::shared::{LabelSelector, NamespaceDeletePolicy, SecretKeyRef, UnsupportedValue};
use holdfast_core::ids::RepositoryId;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use std::collections::BTreeMap;

/// Repository is an encrypted kopia or restic repository that stores the backups of one namespace.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "kopiur.home-operations.com",
    version = "v1alpha1",
    kind = "Repository",
    plural = "repositories",
    shortname = "kopiarepo",
    namespaced,
    status = "RepositoryStatus",
    derive = "PartialEq",
    printcolumn = r#"{"name":"Phase","type":"string","jsonPath":".status.phase"}"#,
    printcolumn = r#"{"name":"Ready","type":"string","jsonPath":".status.conditions[?(@.type=='Ready')].status"}"#,
    printcolumn = r#"{"name":"Losses","type":"string","jsonPath":".status.pvcHealth.summary"}"#,
    printcolumn = r#"{"name":"Backend","type":"string","jsonPath":".status.backend"}"#,
    printcolumn = r#"{"name":"Held","type":"string","jsonPath":".status.conditions[?(@.type=='MassDeletionHeld')].status"}"#,
    printcolumn = r#"{"name":"Expiry-Held","type":"string","jsonPath":".status.conditions[?(@.type=='ExpiryHeld')].status"}"#,
    printcolumn = r#"{"name":"Snapshots","type":"integer","priority":1,"jsonPath":".status.storageStats.snapshotCount"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[serde(rename_all = "camelCase")]
pub struct RepositorySpec {
    /// Repository format: Kopia (default) or Restic. Changing it does not convert existing data.
    #[serde(default)]
    pub engine: Engine,
    /// Storage location. Set exactly one backend.
    pub backend: Backend,
    /// Encryption settings.
    pub encryption: Encryption,
    /// Settings for initializing a new repository. By default, the repository must already exist.
    pub create: Option<Create>,
    /// Effect of deleting a namespace on its Snapshots' data. Orphan (default) keeps it. Delete deletes it,
    /// subject to `deletionProtection`.
    #[serde(default)]
    pub on_namespace_delete: NamespaceDeletePolicy,
    /// Holds mass deletions of backups until a user approves them.
    pub deletion_protection: Option<DeletionProtection>,
    /// Access mode. ReadOnly allows restores, scans and verification, but no writes.
    #[serde(default)]
    pub mode: Mode,
    /// Suspends connections to the repository and all deletions from it.
    #[serde(default)]
    pub suspend: bool,
    /// Default pod settings for all Jobs (movers) that access the repository.
    pub mover_defaults: Option<MoverDefaults>,
    /// Defaults for SnapshotSchedules that use the repository.
    pub schedule_defaults: Option<ScheduleDefaults>,
    /// Settings for scans, which create discovered Snapshot objects for backups that have none.
    pub catalog: Option<Catalog>,
    /// Automatic maintenance. If unset, enabled for Kopia and disabled for Restic.
    pub maintenance: Option<RepositoryMaintenance>,
    /// Defaults for the username and hostname recorded with each backup.
    pub identity_defaults: Option<IdentityDefaults>,
    /// Runs kopia's web UI. Requires the Helm value `features.kopiaUi.enabled`.
    pub server: Option<Box<Server>>,
    /// Health check settings.
    pub health: Option<Health>,
    /// Settings of the Job that connects to the repository and probes its health.
    pub bootstrap: Option<Bootstrap>,
    /// Limits the Jobs that use the repository at the same time.
    pub concurrency: Option<Concurrency>,
    /// kopia repository parameters. Unset parameters are left unchanged.
    pub parameters: Option<Parameters>,
    /// Not supported yet.
    pub seed: Option<UnsupportedValue>,
}

impl RepositorySpec {
    /// Whether `mode` or `backend.s3.pointInTime` forbids writes through this object.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.mode == Mode::ReadOnly || self.backend.storage().point_in_time().is_some()
    }

    /// The locks to extend: those of `parameters.blobRetention`, or else those that a writable repository stores.
    #[must_use]
    pub fn object_lock(&self, status: &RepositoryStatus) -> Option<ObjectLock> {
        match self.parameters.as_ref().and_then(|p| p.blob_retention.as_ref()) {
            Some(setting) => setting.object_lock(),
            None if self.is_read_only() => None,
            None => status.stored_blob_retention.as_ref()?.object_lock(),
        }
    }
}

/// ClusterRepository is an encrypted kopia or restic repository shared by several namespaces.
#[derive(Debug, Clone, PartialEq, Default, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "kopiur.home-operations.com",
    version = "v1alpha1",
    kind = "ClusterRepository",
    plural = "clusterrepositories",
    shortname = "kopiacrepo",
    status = "RepositoryStatus",
    derive = "PartialEq",
    printcolumn = r#"{"name":"Phase","type":"string","jsonPath":".status.phase"}"#,
    printcolumn = r#"{"name":"Ready","type":"string","jsonPath":".status.conditions[?(@.type=='Ready')].status"}"#,
    printcolumn = r#"{"name":"Losses","type":"string","jsonPath":".status.pvcHealth.summary"}"#,
    printcolumn = r#"{"name":"Backend","type":"string","jsonPath":".status.backend"}"#,
    printcolumn = r#"{"name":"Namespaces","type":"integer","jsonPath":".status.allowedNamespaceCount"}"#,
    printcolumn = r#"{"name":"Held","type":"string","jsonPath":".status.conditions[?(@.type=='MassDeletionHeld')].status"}"#,
    printcolumn = r#"{"name":"Expiry-Held","type":"string","jsonPath":".status.conditions[?(@.type=='ExpiryHeld')].status"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[serde(rename_all = "camelCase")]
pub struct ClusterRepositorySpec {
    /// Fields shared with Repository.
    #[serde(flatten)]
    pub repository: RepositorySpec,
    /// Namespaces that may use the repository. Set exactly one of `list`, `selector` and `all`.
    pub allowed_namespaces: AllowedNamespaces,
    /// Controls copying the repository's Secrets to the namespaces where Jobs run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credential_projection: Option<ProjectionGrant>,
    /// Where the Jobs of the namespaces that use the repository run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub execution: Option<Execution>,
}

/// The placement of a ClusterRepository's Jobs (`docs/central-movers.md`).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Execution {
    /// InNamespace (default) runs Jobs in the namespace of their PVC. Central runs them in the operator's namespace, so that no
    /// other namespace needs the repository's Secrets. It requires the Helm value `features.centralMovers.enabled`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<ExecutionMode>,
}

/// Where Jobs run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ExecutionMode {
    /// Jobs run in the namespace of their PVC.
    InNamespace,
    /// All Jobs run in the operator's namespace.
    Central,
    /// Written by a newer version.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// A ClusterRepository's opt-in to credential projection (`docs/movers.md`).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ProjectionGrant {
    /// Allow copies in every allowed namespace.
    #[serde(default)]
    pub allowed: bool,
}

/// Defaults for the username and hostname recorded with each backup.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct IdentityDefaults {
    /// CEL expression for the hostname, with the same variables as `usernameExpr`. Defaults to `<namespace>`
    /// or `<namespace>.<cluster>`; a ClusterRepository allows only these results.
    #[schemars(length(min = 1, max = 1024))]
    pub hostname_expr: Option<String>,
    /// CEL expression for the username, over `namespace`, `policyName`, `labels`, `annotations` and
    /// `cluster`. Defaults to the policy name.
    #[schemars(length(min = 1, max = 1024))]
    pub username_expr: Option<String>,
    /// DNS label that distinguishes this cluster from others sharing the repository.
    #[schemars(length(min = 1, max = 32))]
    pub cluster: Option<String>,
}

/// Defaults for SnapshotSchedules.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScheduleDefaults {
    /// IANA time zone.
    #[schemars(length(max = 64))]
    pub timezone: Option<String>,
    /// Maximum delay added to each run, such as `5m`. At most 24h.
    #[schemars(length(max = 32))]
    pub jitter: Option<String>,
}

/// Backup engine, which determines the repository format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum Engine {
    /// kopia's format, which the kopia CLI can also restore.
    #[default]
    Kopia,
    /// restic's format through rustic_core.
    Restic,
    /// Written by a newer version.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// How a repository is encrypted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Encryption {
    /// The Secret that holds the password. The reference may change, the password may not.
    pub password_secret_ref: SecretKeyRef,
}

/// Settings for initializing a new repository.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Create {
    /// Create the repository if it does not exist. Ignored once `status.uniqueId` is set.
    #[serde(default)]
    pub enabled: bool,
    /// Encryption algorithm: `AES256-GCM-HMAC-SHA256` (default) or `CHACHA20-POLY1305-HMAC-SHA256`. Kopia
    /// only. Immutable.
    #[schemars(length(max = 63))]
    pub encryption: Option<String>,
    /// Chunking algorithm. Defaults to `DYNAMIC-4M-BUZHASH`. Kopia only. Immutable.
    #[schemars(length(max = 63))]
    pub splitter: Option<String>,
    /// Content hash algorithm. Defaults to `BLAKE2B-256-128`. Kopia only. Immutable.
    #[schemars(length(max = 63))]
    pub hash: Option<String>,
    /// Error correction. Off by default. Kopia only. Immutable.
    pub ecc: Option<Ecc>,
}

/// Settings of the Job that connects to a repository.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Bootstrap {
    /// Retry limit and deadline of the Job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure_policy: Option<BootstrapFailurePolicy>,
}

/// Retry limit and deadline of the Job that connects to a repository.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BootstrapFailurePolicy {
    /// Pod retries within one Job. Defaults to 0, because the operator retries failed Jobs.
    #[schemars(range(min = 0, max = 20))]
    pub backoff_limit: Option<i32>,
    /// Initial connection deadline in seconds, which is extended after a timeout. Defaults to 120.
    #[schemars(range(min = 30, max = 86_400))]
    pub active_deadline_seconds: Option<i64>,
    /// Not supported yet.
    pub pod_startup_deadline_seconds: Option<UnsupportedValue>,
}

/// Limits on the Jobs that use a repository at the same time. In a ClusterRepository, one namespace may use all but one
/// of a limit above 1. Each namespace may run one Job of a rollback above the limits.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Concurrency {
    /// New backups wait while this many backups and replications are running. 0, the default, means unlimited.
    #[serde(default)]
    #[schemars(range(max = 100_000))]
    pub max_concurrent_jobs: u32,
    /// New restores wait while this many restores are searching or reading the repository. Defaults to 8. 0 means unlimited.
    #[schemars(range(max = 100_000))]
    pub max_concurrent_restores: Option<u32>,
    /// Verifications and restore tests wait while this many of them are reading the repository. Defaults to 4. 0 means
    /// unlimited.
    #[schemars(range(max = 100_000))]
    pub max_concurrent_verifications: Option<u32>,
    /// Always met, because a repository runs one delete Job at a time.
    #[schemars(range(max = 100_000))]
    pub max_concurrent_delete_jobs: Option<u32>,
}

impl Concurrency {
    /// Default of `maxConcurrentRestores`.
    pub const DEFAULT_RESTORES: u32 = 8;
    /// Default of `maxConcurrentVerifications`.
    pub const DEFAULT_VERIFICATIONS: u32 = 4;
}

/// Health check settings of a repository.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Health {
    /// Periodic connection check. Enabled by default.
    pub probe: Option<Probe>,
    /// Warns above this number of index blobs. Kopia only. Defaults to 1000. 0 disables the warning.
    pub index_blob_warn_threshold: Option<u32>,
}

/// A periodic connection check.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Probe {
    /// Run the probe periodically.
    #[serde(default = "crate::shared::default_true")]
    pub enabled: bool,
    /// Time between probes, such as `5m`. At least 30s. Defaults to 30m.
    #[schemars(length(max = 32))]
    pub interval: Option<String>,
    /// Consecutive failures that trigger `onFailure`. Defaults to 3.
    #[schemars(range(min = 1, max = 100))]
    pub failure_threshold: Option<u32>,
    /// Degrade (default) pauses new backups until a probe succeeds. Alert only reports the failure.
    #[serde(default)]
    pub on_failure: OnProbeFailure,
}

/// Action when failed probes reach the threshold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum OnProbeFailure {
    /// The repository is degraded: new backups wait until it can be reached.
    #[default]
    Degrade,
    /// Only report the failure.
    Alert,
    /// Written by a newer version: degrade.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// Settings of the mass-deletion breaker and the recycle bin.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeletionProtection {
    /// Number of pending backup deletions at which all are held for approval. The operator's own
    /// pruning does not count. Also the number of lost days of history at which the bin needs approval to be emptied.
    /// Defaults to 10. 0 disables both checks.
    #[schemars(range(min = 0))]
    pub threshold: Option<u32>,
    /// How long a deleted backup can be undeleted, such as `168h`. Routine prunes are kept for at most 48h. 0 deletes
    /// data at once. Defaults to the Helm value `deletions.recoveryWindow`, which defaults to `168h`.
    #[serde(default)]
    #[schemars(schema_with = "window_schema")]
    pub recovery_window: Option<IntOrString>,
}

/// Accepts the number 0, so that `recoveryWindow: 0` needs no quotes.
fn window_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({
        "x-kubernetes-int-or-string": true,
        "maxLength": 32,
        "minimum": 0,
        "maximum": 0,
    })
}

/// Parses a recovery window: `0`, or a duration in whole `h`, `m` and `s` units.
#[must_use]
pub fn parse_window(text: &str) -> Option<SignedDuration> {
    match text {
        "0" => Some(SignedDuration::ZERO),
        _ => crate::shared::duration(text),
    }
}

impl DeletionProtection {
    /// `recoveryWindow`, or `None` if the default applies because the field is unset or malformed.
    #[must_use]
    pub fn window(&self) -> Option<SignedDuration> {
        match self.recovery_window.as_ref()? {
            IntOrString::Int(number) => (*number == 0).then_some(SignedDuration::ZERO),
            IntOrString::String(text) => parse_window(text),
        }
    }
}

/// Access mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum Mode {
    /// Backups and deletions.
    #[default]
    ReadWrite,
    /// No backups, deletions, pins, maintenance or repository creation.
    ReadOnly,
    /// Written by a newer version.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// Which namespaces may use a ClusterRepository. Exactly one key.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AllowedNamespaces {
    /// Names of the allowed namespaces.
    #[schemars(length(max = 1000), inner(length(max = 63)))]
    pub list: Option<Vec<String>>,
    /// Label selector for the allowed namespaces.
    pub selector: Option<LabelSelector>,
    /// Allow all namespaces. Must be true if set.
    pub all: Option<bool>,
}

/// Observed state of the repository.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RepositoryStatus {
    /// Pending, Initializing, Ready, Degraded, Failed.
    pub phase: Option<RepositoryPhase>,
    /// Unique ID read from the repository on first connection. Never updated automatically.
    #[schemars(with = "Option<String>")]
    pub unique_id: Option<RepositoryId>,
    /// Hash of the storage location at the last successful connection. A replica has the same unique ID but another
    /// location.
    pub storage: Option<String>,
    /// Name of the backend in use.
    pub backend: Option<String>,
    /// Last observed size of the repository.
    pub storage_stats: Option<StorageStats>,
    /// Space that the repository occupies in storage. The first scan and each maintenance run measure it.
    pub stored_size: Option<StoredSize>,
    /// The maintenance owner that a Kopia repository recorded at the last full connection or maintenance run.
    pub maintenance_owner: Option<MaintenanceOwner>,
    /// When each unfinished long backup last ran, by `NAMESPACE/PVC`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub long_backups: BTreeMap<String, Timestamp>,
    /// State of mass-deletion protection.
    pub deletion_protection: Option<DeletionProtectionStatus>,
    /// Status of repository scans.
    pub catalog: Option<CatalogStatus>,
    /// Problems of the PVCs that have backups here but no policy, and of deleted namespaces.
    pub pvc_health: Option<crate::health::RepositoryHealth>,
    /// Results of recent health probes.
    pub health: Option<HealthStatus>,
    /// Location of kopia's web UI.
    pub server: Option<ServerStatus>,
    /// State of the S3 object locks. Unset until all existing data has been locked.
    pub blob_retention: Option<BlobRetentionStatus>,
    /// The S3 Object Lock setting that the repository itself stores. It applies if the spec has no `blobRetention`.
    pub stored_blob_retention: Option<BlobRetention>,
    /// Status of connection attempts.
    pub connection: Option<ConnectionStatus>,
    /// Number of namespaces that may use a ClusterRepository.
    pub allowed_namespace_count: Option<u32>,
    /// Generation most recently observed by the operator.
    pub observed_generation: Option<i64>,
    /// Latest observations of the object's state, including Ready, Reconciling and Stalled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// Phase of a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RepositoryPhase {
    /// Waiting for a prerequisite; see the conditions.
    Pending,
    /// Being connected or created.
    Initializing,
    /// Usable.
    Ready,
    /// Temporarily unusable; retried automatically.
    Degraded,
    /// Requires user action.
    Failed,
    /// Written by a newer version.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// Space that a repository occupies in storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StoredSize {
    /// Bytes after compression and deduplication.
    #[serde(default)]
    pub bytes: i64,
    /// Time of the measurement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measured_at: Option<Timestamp>,
}

/// The client that maintains a Kopia repository.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MaintenanceOwner {
    /// Name of the client, as user@host.
    pub name: String,
    /// Time of the last full maintenance run by any client. Unset if there was none.
    pub last_run_at: Option<Timestamp>,
    /// Time of the observation.
    pub observed_at: Timestamp,
}

/// Last observed size of a repository.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StorageStats {
    /// Snapshots in the repository.
    pub snapshot_count: Option<i64>,
    /// Total logical size of the backups, in bytes.
    // Kopiur stores a string in `totalSize`.
    #[serde(rename = "totalSizeBytes")]
    pub total_size: Option<i64>,
    /// Active kopia index blobs at the last full connection.
    pub index_blob_count: Option<u64>,
    /// Time of the observation.
    pub last_observed_at: Option<Timestamp>,
}

/// State of the breaker, persisted before the operator acts on it (`docs/design/deletion.md#latch`).
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeletionProtectionStatus {
    /// Newest deletionTimestamp that is held. Cleared when no held deletion remains.
    pub latest_held_deletion_at: Option<Timestamp>,
    /// Why deletions are held, without the commands of the condition `MassDeletionHeld`. For display only.
    pub hold_summary: Option<String>,
    /// The `allow-mass-deletion` annotation as first observed.
    pub acknowledgement: Option<AcknowledgementRecord>,
    /// Last annotation value rejected as malformed, or as future-dated and not usable.
    pub invalid_acknowledgement: Option<String>,
    /// Recent failures of delete Jobs.
    pub jobs: Option<DeletionJobsStatus>,
    /// The recovery window in force. Unset if it is 0.
    pub recovery_window: Option<String>,
    /// The recycle bin. Unset if it is empty.
    pub bin: Option<BinStatus>,
}

/// Summary of a repository's recycle bin.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BinStatus {
    /// Number of DeletedSnapshots.
    #[serde(default)]
    pub snapshots: i64,
    /// Sum of their logical sizes in bytes.
    #[serde(default)]
    pub size_bytes: i64,
    /// Number of this object's DeletedSnapshots that cannot expire without approval.
    #[serde(default)]
    pub held: i64,
    /// Earliest expiry of an entry that is not held.
    pub next_expiry_at: Option<Timestamp>,
    /// Time of the last check for expired entries.
    pub checked_at: Option<Timestamp>,
    /// No entry expires before this time, because the bin is new or was not checked for two hours.
    pub paused_until: Option<Timestamp>,
}

/// Delete Job failures attributed to the repository rather than to a Snapshot
/// (`docs/design/deletion.md#failures`).
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeletionJobsStatus {
    /// Consecutive failures.
    #[serde(default)]
    pub failures: u32,
    /// Earliest time of the next delete Job.
    pub next_attempt_at: Option<Timestamp>,
    /// UID of the last Job counted as failed.
    pub last_counted_job_uid: Option<String>,
    /// Consecutive Jobs at the current batch size that ended without a result.
    pub jobs_without_result: Option<u32>,
    /// Reduced batch size, set after larger Jobs ended without a result.
    pub max_batch_size: Option<u32>,
}

/// An acknowledgement as it was first seen.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AcknowledgementRecord {
    /// Exact value of the annotation.
    pub value: String,
    /// Deletions requested up to and including this time are approved.
    pub max_deletion_timestamp: Timestamp,
    /// Time the annotation was first observed.
    pub seen_at: Timestamp,
    /// User who set the annotation. Unset if it is unknown.
    pub user: Option<String>,
}

/// Results of recent health probes.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HealthStatus {
    /// Time the last probe finished.
    pub last_probe_at: Option<Timestamp>,
    /// Consecutive failed probes.
    #[serde(default)]
    pub consecutive_probe_failures: u32,
    /// Time of the first consecutive failure.
    pub first_failure_at: Option<Timestamp>,
    /// Last handled value of the `reverify-requested-at` annotation.
    pub reverify_honored: Option<String>,
}

/// Status of connection attempts.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ConnectionStatus {
    /// Consecutive failures.
    #[serde(default)]
    pub failures: u32,
    /// When the next attempt is due.
    pub next_attempt_at: Option<Timestamp>,
    /// Timeout of the next attempt, raised after each timeout. Defaults to 120.
    pub deadline_seconds: Option<i64>,
    /// Hash of the engine, backend and Secret version last used to connect.
    pub settings_hash: Option<String>,
    /// Time of the last full connection. Unset after a failure or a change of the fingerprint.
    pub connected_at: Option<Timestamp>,
    /// Hash of the files that hold the repository's ID, keys and parameters. A health probe connects fully if the
    /// hash is unset or has changed.
    pub fingerprint: Option<String>,
}
