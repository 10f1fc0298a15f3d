//! The Restore resource, which writes a snapshot from a repository into a PVC.

use crate::mover::MoverSpec;
use crate::restore_test::TestStatus;
use crate::shared::{Identity, LocalRef, ProjectionUse, RepositoryRef, UnsupportedValue};
use crate::snapshot::{FailurePolicy, JobStatus, RunFailure, Timing};
use holdfast_core::ids::{RepositoryId, SnapshotId};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use std::collections::BTreeMap;

/// Restore writes a backup into a PVC. It runs once or, as a volume populator, once for each PVC that
/// refers to it.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "kopiur.home-operations.com",
    version = "v1alpha1",
    kind = "Restore",
    plural = "restores",
    shortname = "kopiarestore",
    namespaced,
    status = "RestoreStatus",
    derive = "PartialEq",
    printcolumn = r#"{"name":"Phase","type":"string","jsonPath":".status.phase"}"#,
    printcolumn = r#"{"name":"Source","type":"string","jsonPath":".status.sourceKind"}"#,
    printcolumn = r#"{"name":"Target","type":"string","priority":1,"jsonPath":".status.target.pvcRef.name"}"#,
    printcolumn = r#"{"name":"Bytes","type":"integer","priority":1,"jsonPath":".status.progress.bytesRestored"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[serde(rename_all = "camelCase")]
pub struct RestoreSpec {
    /// Snapshot to restore. Set exactly one of `snapshotRef`, `fromPolicy` and `identity`.
    pub source: RestoreSource,
    /// Destination. Set exactly one of `pvc`, `pvcRef`, `populator` and `browse`.
    pub target: RestoreTarget,
    /// Restores only these files or directories. By default, the whole backup is restored.
    pub selection: Option<Selection>,
    /// The repository that holds the backup. This field is required with `source.identity`. With `source.fromPolicy`,
    /// it overrides the policy's repository. With `source.snapshotRef`, it must name the Snapshot's repository.
    pub repository: Option<RepositoryRef>,
    /// How files are written. By default, the restore fails if the target is not empty.
    pub options: Option<RestoreOptions>,
    /// Run the checks that precede a restore, and write nothing. The Restore completes if they pass. The target must be
    /// `pvc`, which is not created, or `pvcRef`, which may be in use. A block or ReadWriteOncePod volume is checked only
    /// if no pod uses it. A dry run with `metadata.generateName` is deleted a minute after it has ended or stalled.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// Behaviour if no backup matches.
    pub policy: Option<RestorePolicy>,
    /// Retry limit and deadline of the Job.
    pub failure_policy: Option<FailurePolicy>,
    /// Pod settings for restore Jobs. Each field overrides the repository's `moverDefaults`.
    pub mover: Option<MoverSpec>,
    /// Copies the ClusterRepository's Secrets into this namespace while a Job needs them. If unset, they are copied
    /// where the ClusterRepository and the Helm chart allow it, unless the namespace has its own.
    pub credential_projection: Option<ProjectionUse>,
}

impl Restore {
    /// The namespace that `spec.source` names, if any.
    #[must_use]
    pub fn source_namespace(&self) -> Option<&str> {
        let source = &self.spec.source;
        let of_snapshot = source.snapshot_ref.as_ref().map(|snapshot| &snapshot.namespace);
        let named = of_snapshot.or(source.from_policy.as_ref().map(|policy| &policy.namespace));
        named?.as_deref().filter(|name| !name.is_empty())
    }

    /// The name of the PVC that the Restore fills with a whole backup, once it has selected the backup. `None` for a dry
    /// run, a restore test and a restore of some paths.
    #[must_use]
    pub fn filled_pvc(&self) -> Option<&str> {
        let pvc = self.status.as_ref()?.target.as_ref()?.pvc_ref.as_ref()?;
        (self.spec.selection.is_none() && !self.spec.dry_run && !self.is_test()).then_some(&pvc.name)
    }
}

/// Selects the backup to restore. Exactly one field must be set.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RestoreSource {
    /// Restore a Snapshot object.
    pub snapshot_ref: Option<SnapshotRef>,
    /// Restore a backup taken by a SnapshotPolicy, by default the latest.
    pub from_policy: Option<FromPolicy>,
    /// Restore by username, hostname and path. Needs no Snapshot or SnapshotPolicy object.
    pub identity: Option<FromIdentity>,
}

/// Reference to a Snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotRef {
    /// Name of the Snapshot.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// Defaults to the Restore's namespace. Another namespace must name that one in its annotation
    /// `kopiur.home-operations.com/allow-restores-to`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub namespace: Option<String>,
}

/// Snapshots of a policy.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FromPolicy {
    /// The policy's name.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// Selects one of several sources by path, such as `/pvc/data`. Defaults to the source with the target PVC's name.
    #[schemars(length(max = 4096))]
    pub source_path: Option<String>,
    /// Number of backups to go back. 0 selects the latest.
    #[serde(default)]
    pub offset: u32,
    /// Consider only backups whose data is from this time or earlier.
    pub as_of: Option<Timestamp>,
    /// Defaults to the Restore's namespace. Another namespace must name that one in its annotation
    /// `kopiur.home-operations.com/allow-restores-to`.
    #[schemars(length(max = 63))]
    pub namespace: Option<String>,
}

/// Snapshots of an identity.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FromIdentity {
    /// Username recorded with the backup, usually the policy name.
    #[schemars(length(min = 1, max = 253))]
    pub username: String,
    /// Hostname recorded with the backup, usually the namespace. With a ClusterRepository, it must belong
    /// to this namespace.
    #[schemars(length(min = 1, max = 253))]
    pub hostname: String,
    /// Source path recorded with the backup, such as `/pvc/data`. Optional if there is only one.
    #[schemars(length(max = 4096))]
    pub source_path: Option<String>,
    /// ID of a specific backup. Cannot be combined with `asOf` or `offset`.
    #[serde(rename = "snapshotID")]
    #[schemars(length(min = 1, max = 64))]
    #[schemars(with = "Option<String>")]
    pub snapshot_id: Option<SnapshotId>,
    /// Consider only backups whose data is from this time or earlier.
    pub as_of: Option<Timestamp>,
    /// Number of backups to go back. 0 selects the latest.
    #[serde(default)]
    pub offset: u32,
}

/// Destination of a restore. Exactly one field must be set.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RestoreTarget {
    /// Create a new PVC, which is bound only when its data is complete. It then outlives the Restore.
    pub pvc: Option<NewPvc>,
    /// Restore into an existing PVC in this namespace.
    pub pvc_ref: Option<PvcRef>,
    /// Populate each PVC whose `dataSourceRef` names this Restore, before the PVC is bound.
    pub populator: Option<Populator>,
    /// Restore nothing, and look inside the source's backups. Used by `kubectl holdfast`.
    pub browse: Option<Browse>,
    /// Not supported yet.
    pub stream_exec: Option<UnsupportedValue>,
}

/// Read-only access to the backups of a source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Browse {
    /// SHA-256 of a secret token, in lowercase hexadecimal. The operator starts a pod that serves the backup's files by
    /// port-forward to clients that have the token. The operator deletes the Restore when this session is idle, or after
    /// an hour.
    #[schemars(length(min = 64, max = 64))]
    pub token_hash: String,
}

/// A PVC to create.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NewPvc {
    /// Name of the PVC.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// StorageClass of the PVC. Defaults to the class of the PVC that was backed up, or else to the cluster's default class.
    #[schemars(length(max = 253))]
    pub storage_class_name: Option<String>,
    /// Size of the PVC, such as `5Gi`. Defaults to the size of the PVC that was backed up, or else to the backup
    /// size plus 25% and at least 1Gi.
    #[schemars(length(max = 32))]
    pub capacity: Option<String>,
    /// Access modes of the PVC. Defaults to those of the PVC that was backed up if the class is the same, or else
    /// to ReadWriteOnce.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4))]
    pub access_modes: Vec<String>,
}

/// Reference to an existing PVC.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PvcRef {
    /// Name of the PVC.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// If set, must equal the Restore's namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub namespace: Option<String>,
}

/// The part of a backup to restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Selection {
    /// Literal paths relative to the volume's root. Each is restored to the same path in the target.
    #[schemars(length(min = 1, max = 64), inner(length(min = 1, max = 1024)))]
    pub paths: Vec<String>,
}

/// Marks a Restore as a volume populator.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Populator {}

/// How files are written. By default, the restore fails if the target is not empty.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RestoreOptions {
    /// Delete files in the target that are not in the backup. With a selection, only those in the selected directories, and the
    /// logs of the selected databases.
    #[serde(default)]
    pub enable_file_deletion: bool,
    /// Overwrite files that already exist in the target.
    pub overwrite_files: Option<bool>,
    /// Keep files that already exist in the target.
    pub skip_existing: Option<bool>,
    /// Report owners, modes and extended attributes that cannot be set in `status.notRestored` instead of
    /// failing. Defaults to true.
    #[serde(default = "crate::shared::default_true")]
    pub ignore_permission_errors: bool,
    /// Do not restore file ownership.
    pub skip_owners: Option<bool>,
    /// Write blocks of zeros as holes. Defaults to true.
    pub write_sparse_files: Option<bool>,
    /// Write each file under a temporary name and rename it, even if no application uses the volume.
    pub write_files_atomically: Option<bool>,
    /// Number of downloads, and of files written, at the same time. Defaults to 8. At most 32 are used.
    #[schemars(range(min = 1, max = 1024))]
    pub parallel: Option<u32>,
    /// Do not restore modes. New files are accessible only to their owner.
    pub skip_permissions: Option<bool>,
    /// Do not restore modification times.
    pub skip_times: Option<bool>,
    /// Must be true, and requires `overwriteFiles` or `enableFileDeletion`, which imply it.
    pub overwrite_directories: Option<bool>,
    /// Must be true, and requires `overwriteFiles` or `enableFileDeletion`, which imply it.
    pub overwrite_symlinks: Option<bool>,
    /// Restore every readable file of a damaged backup. If any file is skipped, the Restore ends as Failed
    /// and names it. Cannot be combined with `enableFileDeletion`.
    pub ignore_errors: Option<bool>,
}

impl Default for RestoreOptions {
    /// The defaults of the CRD.
    fn default() -> Self {
        Self {
            enable_file_deletion: false,
            overwrite_files: None,
            skip_existing: None,
            ignore_permission_errors: true,
            skip_owners: None,
            write_sparse_files: None,
            write_files_atomically: None,
            parallel: None,
            skip_permissions: None,
            skip_times: None,
            overwrite_directories: None,
            overwrite_symlinks: None,
            ignore_errors: None,
        }
    }
}

/// Behaviour if no backup matches.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RestorePolicy {
    /// Default: Continue with `source.fromPolicy`, else Fail.
    pub on_missing_snapshot: Option<OnMissingSnapshot>,
    /// How long after creation to wait for a matching backup, such as `5m`. By default, the Restore does
    /// not wait.
    #[schemars(length(max = 32))]
    pub wait_timeout: Option<String>,
}

/// Action if no backup matches: Fail, or Continue with an empty target. Defaults to Continue with
/// `source.fromPolicy`, otherwise Fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum OnMissingSnapshot {
    /// The Restore fails.
    Fail,
    /// The target is left empty, and the Restore is complete.
    Continue,
    /// Written by a newer version: fail.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// Observed state of a restore.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RestoreStatus {
    /// Lifecycle phase.
    pub phase: Option<RestorePhase>,
    /// Which key of `spec.source` is set.
    pub source_kind: Option<String>,
    /// Snapshot selected for this restore.
    pub resolved: Option<ResolvedRestore>,
    /// PVC being restored.
    pub target: Option<TargetStatus>,
    /// UIDs of existing PVCs whose restore completed or failed in this generation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub finished_pvc_uids: Vec<String>,
    /// While the Restore waits instead of passing over a backup: the value of the annotation
    /// `kopiur.home-operations.com/allow-skipped-backups` that lets it proceed.
    pub approval_token: Option<String>,
    /// For each PVC that was left empty, by UID: a backup of another namespace that may have its data.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub empty_start_candidates: BTreeMap<String, String>,
    /// Progress of the restore.
    pub progress: Option<RestoreProgress>,
    /// File metadata that could not be restored.
    pub not_restored: Option<NotRestored>,
    /// What the restore would change. Set by a dry run with `enableFileDeletion` and no selection, if it could inspect the
    /// files of the volume.
    pub expected_changes: Option<Box<ExpectedChanges>>,
    /// Start and end of the restore.
    pub timing: Option<Timing>,
    /// Job that runs the restore.
    pub job: Option<JobStatus>,
    /// UID of the Job that writes the files, once it has been created.
    pub job_uid: Option<String>,
    /// The user and group of the Job. User 0 keeps the owners of the files, and any other user gets all files.
    pub user: Option<RecordedUser>,
    /// The Restore failed before it changed the target.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub target_unchanged: bool,
    /// Number of Jobs that were replaced, for example because the repository was unreachable.
    pub attempts: Option<u32>,
    /// Number of pods that were killed without leaving a result, usually for lack of memory. The third fails the Restore.
    pub crashes: Option<u32>,
    /// Why the last attempt failed. Removed when a later attempt gets further, or the Restore ends.
    pub retried_failure: Option<RunFailure>,
    /// Start of the current wait for a concurrency limit.
    pub queued_since: Option<Timestamp>,
    /// Seconds of the earlier such waits, which extend the Restore's time limits. Reset when the backup is selected.
    pub queued_seconds: Option<u32>,
    /// Earliest time of the next retry.
    pub next_attempt_at: Option<Timestamp>,
    /// Cause of the failure.
    pub failure: Option<RunFailure>,
    /// Results of the restore test, if the Restore belongs to one.
    pub test: Option<Box<TestStatus>>,
    /// Generation most recently observed by the operator.
    pub observed_generation: Option<i64>,
    /// Latest observations of the object's state, including Ready, Reconciling and Stalled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

impl RestoreStatus {
    /// A sentence that names the new owner of the files, if the Restore does not keep their owners.
    #[must_use]
    pub fn owner_change(&self) -> Option<String> {
        let uid = self.user.as_ref()?.uid.filter(|uid| *uid != 0)?;
        let owners = &self.resolved.as_ref()?.owners;
        let changes = owners.iter().any(|owner| owner.uid != Some(uid));
        changes.then(|| format!("Owners change: user {uid} gets all restored files."))
    }

    /// Sentences that say where the files are, if the StorageClass names directories after PVCs.
    #[must_use]
    pub fn directory_change(&self) -> Option<String> {
        let name = self.target.as_ref()?.directory_name.as_ref()?;
        Some(format!(
            "The StorageClass names directories after PVCs, and the files are in that of {name}. If you delete the PVC and \
             create it again, it gets the directory with its own name, which may have old files."
        ))
    }
}

/// What a restore would do to the files that its target has now.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ExpectedChanges {
    /// Logical size of the target's files in bytes, including those that backups exclude.
    #[serde(default)]
    pub current_bytes: i64,
    /// Number of files that the restore deletes.
    #[serde(default)]
    pub deleted_files: i64,
    /// Logical size of those files in bytes.
    #[serde(default)]
    pub deleted_bytes: i64,
    /// Paths of the first few of those files, possibly shortened.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deleted_examples: Vec<String>,
    /// Minimum number of files that the restore overwrites.
    #[serde(default)]
    pub replaced_files: i64,
    /// The volume is so full that undoing the restore needs a larger PVC.
    #[serde(default)]
    pub undo_needs_room: bool,
    /// A safety backup of the volume may begin while the application still runs, which shortens a rollback's downtime.
    #[serde(default)]
    pub offers_first_reading: bool,
}

/// Phase of a Restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub enum RestorePhase {
    /// Waiting for a prerequisite, or for a PVC to populate.
    Pending,
    /// Selecting the backup.
    Resolving,
    /// Writing files.
    Restoring,
    /// Done.
    Completed,
    /// The data was not restored.
    Failed,
    /// A value from a newer release. The operator takes no action.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// Snapshot selected for a restore.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ResolvedRestore {
    /// Whether a matching backup was found.
    #[serde(default)]
    pub resolution: Resolution,
    /// Snapshot ID in the repository, for both Kopia and Restic.
    #[serde(rename = "kopiaSnapshotID")]
    #[schemars(with = "Option<String>")]
    pub kopia_snapshot_id: Option<SnapshotId>,
    /// The Snapshot object, when one was named.
    pub snapshot_ref: Option<LocalRef>,
    /// Repository or ClusterRepository in use.
    pub repository: Option<RepositoryRef>,
    /// Unique id of the physical repository.
    #[schemars(with = "Option<String>")]
    pub unique_id: Option<RepositoryId>,
    /// Username, hostname and path of the backup.
    pub identity: Option<Identity>,
    /// Start time of the backup.
    pub start_time: Option<Timestamp>,
    /// When the VolumeSnapshot that the backup read was taken. If unset, the data is from `startTime`.
    pub data_time: Option<Timestamp>,
    /// Logical size of the backup in bytes, if known.
    pub size_bytes: Option<i64>,
    /// The user and groups that the backup ran with, if it records them.
    pub backup_user: Option<RecordedUser>,
    /// The user and groups of the pod that used the source PVC, if the backup records them.
    pub application_user: Option<RecordedUser>,
    /// How the application got access to the files, if the backup records it: OneUser, Root or ByOwner.
    pub application_access: Option<String>,
    /// What the backup did not store although the policy did not exclude it.
    pub omitted: Option<String>,
    /// The largest database, Git repository or disk image whose copy in the backup may be inconsistent.
    pub changed_database: Option<String>,
    /// The most common owners and groups of the files to restore, if they are known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub owners: Vec<RecordedUser>,
    /// The settings of the PVC that was backed up, if the backup records them.
    pub volume: Option<RecordedVolume>,
    /// The backup's PVC and lineage, in the format of a Snapshot's `status.provenance`. A whole restore passes the lineage on.
    pub provenance: Option<String>,
    /// Time of an earlier backup whose data this one lacks, because the PVC was re-created or emptied in between.
    /// Unset if the Restore names its backup.
    pub earlier_data_time: Option<Timestamp>,
    /// Names a newer or a good backup that the Restore has passed over, or a backup of another namespace if none was selected.
    pub passed_over: Option<String>,
    /// Time the backup was selected.
    #[serde(default)]
    pub pinned_at: Timestamp,
}

impl ResolvedRestore {
    /// The time that the backup's data is from. As `asOf`, it selects the backup again.
    #[must_use]
    pub fn data_time(&self) -> Option<Timestamp> {
        self.data_time.or(self.start_time)
    }

    /// Sentences about `changed_database`, if it is set.
    #[must_use]
    pub fn inconsistency(&self) -> Option<String> {
        Some(format!(
            "The backup may be inconsistent, because it may lack a sound copy of {}. Check all restored databases \
             before you rely on them.",
            self.changed_database.as_ref()?
        ))
    }

    /// Adds what the backup recorded about its source.
    #[must_use]
    pub fn with_source(self, source: RecordedSource) -> Self {
        let RecordedSource {
            backup_user,
            application_user,
            application_access,
            omitted,
            owners,
            volume,
        } = source;
        Self {
            backup_user,
            application_user,
            application_access,
            omitted,
            owners,
            volume,
            ..self
        }
    }
}

/// What a backup recorded about its source, from which a restore chooses its user and the settings of a new PVC.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RecordedSource {
    /// The user and groups that the backup ran with.
    pub backup_user: Option<RecordedUser>,
    /// The user and groups of the pod that used the source PVC.
    pub application_user: Option<RecordedUser>,
    /// How the application got access to the files: OneUser, Root or ByOwner.
    pub application_access: Option<String>,
    /// What the backup did not store although the policy did not exclude it.
    pub omitted: Option<String>,
    /// The most common owners and groups of the files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub owners: Vec<RecordedUser>,
    /// The settings of the source PVC.
    pub volume: Option<RecordedVolume>,
}

/// The settings of a PVC that was backed up.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RecordedVolume {
    /// StorageClass.
    pub storage_class_name: Option<String>,
    /// Requested size, such as `5Gi`.
    pub capacity: Option<String>,
    /// Access modes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub access_modes: Vec<String>,
    /// Volume mode.
    pub volume_mode: Option<String>,
    /// The volume was provisioned dynamically, so a new PVC of any class gets the same size.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub provisioned: bool,
    /// Name of the PVC. Only a new PVC with this name gets the labels, the Helm release and the populator.
    pub name: Option<String>,
    /// Node that the volume was provisioned for.
    pub node: Option<String>,
    /// Name of the Helm release that owned the PVC.
    pub helm_release: Option<String>,
    /// Name of the Restore that `spec.dataSourceRef` referred to.
    pub populator: Option<String>,
    /// The PVC had the selector `holdfast: none`, which makes every provisioner wait for the populator.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub populator_selector: bool,
    /// Annotations of the PVC that choose a kind of volume, such as `volumeType`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    /// Labels of the PVC.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

/// A user and its groups.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RecordedUser {
    /// User ID.
    pub uid: Option<i64>,
    /// Group ID.
    pub gid: Option<i64>,
    /// The pod's `fsGroup`.
    pub fs_group: Option<i64>,
    /// The pod's `supplementalGroups`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub supplemental_groups: Vec<i64>,
}

/// Whether there is a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum Resolution {
    /// A backup was selected.
    #[default]
    Snapshot,
    /// No backup matched, so the target stays empty.
    NoSnapshot,
    /// Written by a newer version.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// PVC being restored.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TargetStatus {
    /// Target PVC.
    pub pvc_ref: Option<PvcIdentity>,
    /// PVC whose backup a populated PVC requests in its annotation `kopiur.home-operations.com/source-pvc`.
    pub source_pvc: Option<String>,
    /// Temporary PVC that is populated before its volume is rebound to the target.
    pub pvc_prime: Option<String>,
    /// Populated PersistentVolume, recorded before it is rebound.
    pub volume: Option<String>,
    /// Temporary PVC whose name the volume's directory has, if the StorageClass names directories after PVCs.
    pub directory_name: Option<String>,
    /// The Job writes directly to the PVC of `spec.target.pvc`, because a ResourceQuota has no room for a temporary PVC.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_place: bool,
}

/// Name and UID of a PVC.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PvcIdentity {
    /// Name of the PVC.
    pub name: String,
    /// UID of the PVC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<String>,
}

/// Progress of a restore.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RestoreProgress {
    /// Bytes restored so far.
    #[serde(default)]
    pub bytes_restored: i64,
    /// Total bytes to restore, once known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_total: Option<i64>,
    /// Number of files restored. Set on completion.
    #[serde(default)]
    pub files_restored: i64,
}

/// File metadata that could not be restored.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NotRestored {
    /// Files whose owner or group differs from the backup.
    #[serde(default)]
    pub owners: i64,
    /// Files whose mode differs from the backup.
    #[serde(default)]
    pub modes: i64,
    /// Files whose modification time differs from the backup.
    #[serde(default)]
    pub times: i64,
    /// Files with missing extended attributes.
    #[serde(default)]
    pub xattrs: i64,
    /// Special files, such as devices, sockets and symlinks, that were not created.
    #[serde(default)]
    pub special_files: i64,
    /// Hard links that were written as copies, because the volume refused the link.
    #[serde(default)]
    pub hard_links: i64,
    /// Sample paths with their differences. The Job's log lists up to 10,000.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub examples: Vec<String>,
}
