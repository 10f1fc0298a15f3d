//! The Snapshot resource, which requests one backup and then represents its data in the repository.

use crate::shared::{
    CascadePolicy, DeletionPolicy, Identity, LocalRef, Origin, PolicyRef, RepositoryRef, UnsupportedValue,
};
use holdfast_core::ids::{RepositoryId, SnapshotId};
use holdfast_core::reasons::Reason;
use holdfast_core::units;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use std::collections::BTreeMap;

/// Snapshot represents one backup. Creating a Snapshot runs the backup; deleting it deletes the data,
/// depending on `deletionPolicy`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "kopiur.home-operations.com",
    version = "v1alpha1",
    kind = "Snapshot",
    plural = "snapshots",
    shortname = "kopiasnap",
    namespaced,
    status = "SnapshotStatus",
    derive = "PartialEq",
    printcolumn = r#"{"name":"Policy","type":"string","jsonPath":".spec.policyRef.name"}"#,
    printcolumn = r#"{"name":"Phase","type":"string","jsonPath":".status.phase"}"#,
    printcolumn = r#"{"name":"Held","type":"string","jsonPath":".status.conditions[?(@.type=='DeletionHeld')].status"}"#,
    printcolumn = r#"{"name":"Origin","type":"string","jsonPath":".status.origin"}"#,
    // A column shows the first match, so Snapshots that predate `status.display` show the raw values.
    printcolumn = r#"{"name":"Size","type":"string","jsonPath":".status['display.size','stats.sizeBytes']"}"#,
    printcolumn = r#"{"name":"Duration","type":"string","jsonPath":".status['display.duration','timing.durationSeconds']"}"#,
    printcolumn = r#"{"name":"ID","type":"string","jsonPath":".status['display.id','snapshot.kopiaSnapshotID']"}"#,
    printcolumn = r#"{"name":"Snapshot","type":"string","priority":1,"jsonPath":".status.snapshot.kopiaSnapshotID"}"#,
    printcolumn = r#"{"name":"Bytes","type":"integer","priority":1,"jsonPath":".status.stats.sizeBytes"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotSpec {
    /// SnapshotPolicy that defines the backup. Unset on discovered Snapshots. Immutable. For a safety backup
    /// that sets `pvc` and `repository`, the policy need not exist.
    pub policy_ref: Option<PolicyRef>,
    /// Tags to write into the repository: at most 10.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// Retry limit and deadlines of the Job. Each field overrides the policy's `failurePolicy`.
    pub failure_policy: Option<FailurePolicy>,
    /// Effect of deleting this object on its data. Defaults to the policy's `defaultDeletionPolicy`.
    pub deletion_policy: Option<DeletionPolicy>,
    /// Effect of deleting the owning schedule, which sets this field. Defaults to Retain.
    pub on_schedule_delete: Option<CascadePolicy>,
    /// Pin the backup in the repository and exempt it from retention. Deleting this object still deletes
    /// the data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pin: bool,
    /// Free-form description stored with the backup.
    #[schemars(length(max = 1024))]
    pub description: Option<String>,
    /// Selects one of the policy's repositories. If unset, the operator selects the first and creates Snapshots
    /// for the others.
    pub repository: Option<RepositoryRef>,
    /// Selects one of the policy's sources. If unset, the operator selects the first and creates Snapshots for
    /// the others.
    pub pvc: Option<LocalRef>,
    /// Not supported yet.
    pub mover: Option<UnsupportedValue>,
    /// Not supported yet.
    pub source: Option<UnsupportedValue>,
}

/// Retry limit and deadlines of the Job.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FailurePolicy {
    /// Number of retries before the Job fails. Defaults to 2.
    #[schemars(range(min = 0, max = 20))]
    pub backoff_limit: Option<i32>,
    /// Seconds after which the Job is terminated and fails. Backups and restores have no limit by default, except 48 hours
    /// for a backup that keeps its application paused. Maintenance defaults to 1 hour for a quick run and 6 for a full run.
    #[schemars(range(min = 1, max = 2_147_483_647))]
    pub active_deadline_seconds: Option<i64>,
    /// Seconds without progress after which the Job's pod fails and is retried. Transferring data, scanning files and
    /// waiting for a lock are progress. Defaults to 1800.
    #[schemars(range(min = 1, max = 2_147_483_647))]
    pub progress_deadline_seconds: Option<i64>,
    /// Seconds after which a Job whose pod cannot start fails. Defaults to 300 for backups and maintenance, and to
    /// no limit for restores.
    #[schemars(range(min = 1, max = 2_147_483_647))]
    pub pod_startup_deadline_seconds: Option<i64>,
}

impl SnapshotSpec {
    /// The Snapshot's `failurePolicy`, with unset fields taken from its policy's.
    #[must_use]
    pub fn effective_failure_policy(&self, policy: &crate::SnapshotPolicySpec) -> FailurePolicy {
        let configured = self.failure_policy.clone().unwrap_or_default();
        let default = policy.failure_policy.clone().unwrap_or_default();

        FailurePolicy {
            backoff_limit: configured.backoff_limit.or(default.backoff_limit),
            active_deadline_seconds: configured
                .active_deadline_seconds
                .or(default.active_deadline_seconds),
            progress_deadline_seconds: configured
                .progress_deadline_seconds
                .or(default.progress_deadline_seconds),
            pod_startup_deadline_seconds: configured
                .pod_startup_deadline_seconds
                .or(default.pod_startup_deadline_seconds),
        }
    }
}

/// Observed state of a backup.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotStatus {
    /// Lifecycle phase.
    pub phase: Option<SnapshotPhase>,
    /// How the Snapshot was created.
    pub origin: Option<Origin>,
    /// The backup as stored in the repository.
    pub snapshot: Option<RecordedSnapshot>,
    /// What the backup recorded about its source. With it, a restore of the whole volume needs no Job to look it up.
    pub source: Option<Box<crate::restore::RecordedSource>>,
    /// What the repository records about a discovered or adopted backup.
    pub discovered: Option<Discovered>,
    /// Why no retention rule will ever remove the backup. Unset while a policy manages it, or has yet to adopt it.
    pub unmanaged: Option<UnmanagedCause>,
    /// Which data the backup holds, as JSON: the UIDs of the source PVC and its PersistentVolume, the lineage
    /// (where the data began), the data that was given up, the name of the policy, and a digest of its `files`.
    /// Unset if another tool took the backup.
    pub provenance: Option<String>,
    /// When the VolumeSnapshot that the backup read was taken. If unset, the data is from `timing.startTime`.
    pub data_time: Option<Timestamp>,
    /// Start and end of the backup.
    pub timing: Option<Timing>,
    /// Size and file counts of the backup.
    pub stats: Option<Stats>,
    /// Progress of the backup. Set only while it runs.
    pub progress: Option<BackupProgress>,
    /// Values formatted for `kubectl get`. Do not parse them.
    pub display: Option<DisplayValues>,
    /// Job that runs the backup.
    pub job: Option<JobStatus>,
    /// Repository, sources and identity, fixed when the backup started.
    pub resolved: Option<Resolved>,
    /// Temporary copy of the source. Removed once the copy is deleted.
    pub staged: Option<Staged>,
    /// Progress of the policy's hooks.
    pub hooks: Option<crate::hooks::HooksStatus>,
    /// Why the run failed.
    pub failure: Option<RunFailure>,
    /// Retry state of a backup that met a temporary obstacle, needs another user, or waits for its rollback.
    pub interrupted: Option<Interrupted>,
    /// Whether the backup is pinned in the repository, by any client. Retention never prunes a pinned
    /// backup.
    pub pinned: Option<bool>,
    /// Status of pinning or unpinning.
    pub pin: Option<PinStatus>,
    /// Status of deleting the data.
    pub deletion: Option<DeletionStatus>,
    /// Generation most recently observed by the operator.
    pub observed_generation: Option<i64>,
    /// Latest observations of the object's state, including Ready, Reconciling and Stalled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// Phase of a Snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub enum SnapshotPhase {
    /// Not started.
    Pending,
    /// The backup Job is running.
    Running,
    /// In the repository.
    Succeeded,
    /// The run saved no backup.
    Failed,
    /// Being deleted.
    Deleting,
    /// Found in the repository.
    Discovered,
    /// The source had not changed: no new backup.
    Unchanged,
    /// A value from a newer release. The operator takes no action.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// Why no retention rule will ever remove a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum UnmanagedCause {
    /// No repository object can delete the backup.
    RepositoryGone,
    /// A cluster that this one does not replace took the backup.
    OtherCluster,
    /// Another tool took the backup.
    OtherTool,
    /// Another namespace, or a machine outside the cluster, took the backup.
    OtherNamespace,
    /// A user has accepted that the backup's PVC is gone.
    PvcRetired,
    /// No policy writes the backup's identity to its repository.
    NoPolicy,
    /// A policy writes the backup's identity, but does not adopt the backup.
    NotAdopted,
    /// A value from a newer release. The operator takes no action.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

impl UnmanagedCause {
    /// Whether an approver may unpin or purge such a backup by naming it.
    #[must_use]
    pub fn allows_purge(self) -> bool {
        self.is_own() || matches!(self, Self::OtherTool | Self::OtherNamespace)
    }

    /// Whether Holdfast took the backup for this namespace and can delete it. Only such backups are purged by the name of
    /// their policy or PVC.
    #[must_use]
    pub fn is_own(self) -> bool {
        matches!(self, Self::PvcRetired | Self::NoPolicy | Self::NotAdopted)
    }
}

/// A backup as stored in the repository.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RecordedSnapshot {
    /// Snapshot ID in the repository, for both Kopia and Restic.
    #[serde(rename = "kopiaSnapshotID")]
    #[schemars(with = "String")]
    pub kopia_snapshot_id: SnapshotId,
    /// Username, hostname and path of the backup.
    pub identity: Option<Identity>,
    /// Description stored with the backup.
    pub description: Option<String>,
}

/// What the repository records about a discovered or adopted backup. Any client of the repository can write these values.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Discovered {
    /// ID of the cluster that took the backup, unless that is this cluster.
    pub other_cluster: Option<String>,
    /// The repository's `replaces-clusters` annotation lists `otherCluster`. The operator sets this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cluster_replaced: bool,
    /// Size, StorageClass and modes of the PVC that was backed up.
    pub volume: Option<Box<crate::restore::RecordedVolume>>,
    /// Settings of the policy that took the backup, as JSON. Only the newest backups of a source show them.
    pub protection: Option<String>,
    /// A pod restarted between the hooks, so the backup is restored only by name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub inconsistent: bool,
    /// A user deleted the backup's earlier Snapshot, so no command or Restore takes the backup unasked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    /// The settings in `protection` include a schedule.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub scheduled: bool,
    /// The backup's earlier Snapshot had a deletion policy that keeps the data, or that policy is unknown.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub retained: bool,
    /// UID of the policy that has the backup's identity, and did not adopt it.
    pub declined_by: Option<String>,
    /// The operator has saved `spec.pin`, so that it outlasts this object.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pin_saved: bool,
    /// What the backup's deleted policy knew about the sizes of the source, and so about its losses.
    pub sizes: Option<Box<crate::policy::SourceSizes>>,
}

/// Start and end of a backup or restore.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Timing {
    /// Start time. For a backup, as recorded in the repository.
    pub start_time: Option<Timestamp>,
    /// End time.
    pub end_time: Option<Timestamp>,
    /// Duration in seconds.
    pub duration_seconds: Option<i64>,
}

/// Progress of a running backup.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupProgress {
    /// Bytes of the source that were read or found unchanged so far.
    #[serde(default)]
    pub bytes_processed: i64,
    /// Size of the source when the backup started, in bytes, if known.
    pub bytes_total: Option<i64>,
}

/// Size and file counts of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Stats {
    /// Logical bytes of the source.
    #[serde(default)]
    pub size_bytes: i64,
    /// Stored bytes that the previous backup of the same source does not have, if the engine reports them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_new: Option<i64>,
    /// The source had no earlier backup, so `bytesNew` covers all of the data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub first_of_source: bool,
    /// Files added since the previous backup. With Kopia, includes modified files.
    #[serde(default)]
    pub files_new: i64,
    /// Files modified since the previous backup. Kopia counts these in `filesNew`.
    #[serde(default)]
    pub files_modified: i64,
    /// Files unchanged since the previous backup.
    #[serde(default)]
    pub files_unchanged: i64,
    /// Files and directories that are not in the backup: unreadable ones, as the policy's `errorHandling` allows, and those
    /// that the application replaced meanwhile.
    #[serde(default)]
    pub files_failed: i64,
    /// A restore into the volume was unfinished, so files may be missing or partly written. Only the safety backup of a
    /// rollback reads such a volume.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
    /// Only root can restore the files so that the application keeps its access to them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restore_needs_root: bool,
    /// The first few `.kopiaignore` files whose rules the backup did not apply, comma-separated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unapplied_ignore_files: Option<String>,
    /// The largest database, Git repository or disk image whose copy in the backup may be inconsistent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed_database: Option<String>,
    /// The cause for each such database: Busy, TooLarge, LogMissing, Tablespace, NetworkStorage, Paused, FileCopy,
    /// BlockDevice, Git or Unknown. Later versions can add causes. The name `…` stands for databases that are not listed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub doubtful_databases: BTreeMap<String, String>,
    /// The kind of database that the backup has recognized on the volume: Server or Embedded. It decides the order of the
    /// policy's next run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub database: Option<holdfast_core::DatabaseKind>,
}

impl Stats {
    /// Whether the backup has only directories, if anything. A discovered backup has no counts, so its size decides.
    #[must_use]
    pub fn has_no_file(&self) -> bool {
        [
            self.size_bytes,
            self.files_new,
            self.files_modified,
            self.files_unchanged,
        ] == [0; 4]
    }
}

/// Formatted copies of status fields, because a CRD's printer columns cannot format values.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct DisplayValues {
    /// First eight characters of the snapshot ID.
    pub id: Option<String>,
    /// Size of the source, such as `1.4 GiB`.
    pub size: Option<String>,
    /// Duration of the backup, such as `2m5s`.
    pub duration: Option<String>,
}

impl DisplayValues {
    /// Formats the values that are known. `size` is in bytes.
    #[must_use]
    pub fn new(snapshot: Option<&RecordedSnapshot>, size: Option<i64>, timing: Option<&Timing>) -> Self {
        Self {
            id: snapshot.map(|snapshot| units::short_id(&snapshot.kopia_snapshot_id)),
            size: size.map(units::bytes),
            duration: timing
                .and_then(|timing| timing.duration_seconds)
                .map(units::duration),
        }
    }
}

/// The mover Job of a run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct JobStatus {
    /// Name of the Job.
    #[serde(default)]
    pub name: String,
    /// Namespace of the Job, if the repository uses central movers. Otherwise the Job is in this object's namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
}

/// Retry state of a backup that met a temporary obstacle, needs another user, or waits for its rollback.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Interrupted {
    /// UID of the interrupted Job, whose result has been handled.
    pub job_uid: String,
    /// Consecutive interrupted attempts.
    pub attempts: u32,
    /// Earliest time of the next retry.
    pub next_attempt_at: Timestamp,
    /// User that the retries run as, because the first user lacked permissions.
    pub user: Option<crate::restore::RecordedUser>,
    /// Why the last attempt failed. Unset if the backup only needed another user.
    pub failure: Option<RunFailure>,
    /// Time after which a scheduled backup is no longer retried. The retries also end when the next backup is due.
    pub retry_until: Option<Timestamp>,
    /// For a safety backup: the ID of what it noted while the application still ran. Empty if that proves no file unchanged.
    pub first_reading: Option<String>,
}

impl Interrupted {
    /// The failure to report as that of the backup until a retry succeeds, so that retries neither delay nor repeat an
    /// alert. `None` after a single failure of the repository, which reports a lasting problem itself.
    #[must_use]
    pub fn reported_failure(&self) -> Option<&RunFailure> {
        let failure = self.failure.as_ref()?;
        let lost_pod = failure.class == Reason::PodNotStarted || failure.class == Reason::JobInterrupted;
        (lost_pod || self.attempts > 1).then_some(failure)
    }
}

impl SnapshotStatus {
    /// The failure of an unfinished backup that is being retried. See [`Interrupted::reported_failure`].
    #[must_use]
    pub fn retried_failure(&self) -> Option<&RunFailure> {
        if matches!(self.phase?, SnapshotPhase::Pending | SnapshotPhase::Running) {
            self.interrupted.as_ref()?.reported_failure()
        } else {
            None
        }
    }

    /// The final failure of the backup, or else its [`Self::retried_failure`].
    #[must_use]
    pub fn reported_failure(&self) -> Option<&RunFailure> {
        self.failure.as_ref().or_else(|| self.retried_failure())
    }
}

/// Inputs of a backup, fixed when it starts.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Resolved {
    /// Repository or ClusterRepository in use.
    pub repository: Option<RepositoryRef>,
    /// Unique id of the physical repository.
    #[schemars(with = "Option<String>")]
    pub unique_id: Option<RepositoryId>,
    /// The repository's `status.storage`. If the repository object is deleted, one with the same unique ID and storage
    /// takes its place.
    pub storage: Option<String>,
    /// Volumes being backed up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<ResolvedSource>,
    /// Identity to record. See `status.snapshot.identity` after completion.
    pub identity: Option<Identity>,
    /// Description to record. See `status.snapshot.description` after completion.
    pub description: Option<String>,
    /// User that the backup runs as because the first choice lacked permissions, in this backup or an earlier one.
    pub fallback_user: Option<Box<crate::restore::RecordedUser>>,
}

/// The temporary copy of a backup's source.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Staged {
    /// Name of the VolumeSnapshot. Unset for a clone.
    pub volume_snapshot_name: Option<String>,
    /// Name of the temporary PVC.
    pub pvc_name: Option<String>,
}

/// One source of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ResolvedSource {
    /// Name of the PVC.
    #[serde(default)]
    pub pvc: String,
    /// Source path recorded with the backup.
    #[serde(default)]
    pub source_path: String,
}

/// Why a run failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RunFailure {
    /// Machine-readable error class, also used in conditions and metrics.
    #[serde(rename = "kopiaErrorClass")]
    pub class: String,
    /// Human-readable cause and remedy.
    pub message: String,
    /// Last lines of the log of the last Job that failed, at most 4 KiB. Never set if the repository uses central movers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stderr_tail: Option<String>,
}

/// Status of pinning a backup in its repository (`docs/design/retention.md#pins`).
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PinStatus {
    /// Whether Holdfast set a pin. Clearing `spec.pin` never removes another client's pin.
    #[serde(default)]
    pub set_by_operator: bool,
    /// Time the pin state was read from the repository.
    pub read_at: Option<Timestamp>,
    /// Pin Job whose result is not yet recorded.
    pub job: Option<String>,
    /// Failed attempts.
    #[serde(default)]
    pub attempts: u32,
    /// Error of the last attempt.
    pub last_error: Option<String>,
    /// Earliest time of the next retry.
    pub next_attempt_at: Option<Timestamp>,
    /// Time a pin Job failed after possibly changing the snapshot ID. Retention does not rely on this
    /// backup until the ID is read again.
    pub result_lost_at: Option<Timestamp>,
}

/// Status of deleting a Snapshot's data (`docs/design/deletion.md#batches`).
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeletionStatus {
    /// Delete Job that this Snapshot is assigned to.
    pub job: Option<String>,
    /// Result that the Job reported for this Snapshot.
    pub outcome: Option<String>,
    /// Failed attempts.
    #[serde(default)]
    pub attempts: u32,
    /// Error of the last attempt.
    pub last_error: Option<String>,
    /// Earliest time of the next retry.
    pub next_attempt_at: Option<Timestamp>,
    /// Time the operator renewed the `pruned-at` annotation on an already terminating Snapshot after an
    /// upgrade. If both match, the deletion counts as a prune regardless of its age.
    pub prune_confirmed_at: Option<Timestamp>,
    /// Who deleted the Snapshot. A DeletedSnapshot has this in its spec.
    pub deleted_by: Option<Box<crate::audit::DeletedBy>>,
    /// User who approved the deletion or purged the backup, or `unknown`.
    pub approved_by: Option<String>,
}
