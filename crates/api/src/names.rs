//! Well-known API groups, annotations, labels, finalizers and object names.
//!
//! Manifests, alerts and stored objects depend on these values, so they must not change
//! (`docs/design.md#stable-names`).

/// API group of the backup resources.
pub const GROUP: &str = "kopiur.home-operations.com";
/// API version of the backup resources.
pub const VERSION: &str = "v1alpha1";
/// `apiVersion` of the backup resources.
pub const API_VERSION: &str = "kopiur.home-operations.com/v1alpha1";

/// `kind` of a Snapshot.
pub const SNAPSHOT_KIND: &str = "Snapshot";
/// `kind` of a SnapshotPolicy.
pub const POLICY_KIND: &str = "SnapshotPolicy";

/// Annotation on a Snapshot: why the operator pruned it (`retention`, `failed-history`). Any other deletion
/// is external.
pub const PRUNED_BY: &str = "kopiur.home-operations.com/pruned-by";
/// Annotation on a Snapshot: when [`PRUNED_BY`] was set, RFC 3339
/// (`docs/design/retention.md#prune-annotations`).
pub const PRUNED_AT: &str = "kopiur.home-operations.com/pruned-at";
/// Annotation on a pruned Snapshot: comma-separated IDs of the backups that retention kept instead.
pub const KEPT_SNAPSHOT_IDS: &str = "kopiur.home-operations.com/kept-snapshot-ids";
/// Annotation on a pruned Snapshot: the cause for its bin entry. Without it, the prune is not routine.
pub const PRUNE_CAUSE: &str = "kopiur.home-operations.com/prune-cause";

/// Annotation on a DeletedSnapshot or a terminating Snapshot: return the backup to its policy.
pub const UNDELETE: &str = "kopiur.home-operations.com/undelete";
/// The value of [`UNDELETE`] with which retention gets back a backup that its rules keep. It causes no pin.
pub const UNDELETE_BY_RETENTION: &str = "retention";
/// Annotation on an undeleted Snapshot: UID of the Snapshot that was deleted.
pub const UNDELETED_FROM: &str = "kopiur.home-operations.com/undeleted-from";
/// Annotation on a DeletedSnapshot or an undeleted Snapshot: when the backup's hold for lost days last ended, RFC 3339.
pub const HOLD_ENDED_AT: &str = "kopiur.home-operations.com/hold-ended-at";
/// Annotation on a DeletedSnapshot or a discovered Snapshot: delete the data without a recovery window.
pub const DELETE_NOW: &str = "kopiur.home-operations.com/delete-now";

/// Annotation on a SnapshotPolicy or repository: each new value approves one change of backup identity.
pub const ALLOW_IDENTITY_CHANGE: &str = "kopiur.home-operations.com/allow-identity-change";
/// Annotation on a repository: approves the held deletions that were requested up to this time, RFC 3339
/// (`docs/design/deletion.md#approval`).
pub const ALLOW_MASS_DELETION: &str = "kopiur.home-operations.com/allow-mass-deletion";
/// Annotation on a repository: resumes adoption despite an incomplete journal. The value is the time shown by
/// the JournalIncomplete condition.
pub const ALLOW_INCOMPLETE_JOURNAL: &str = "kopiur.home-operations.com/allow-incomplete-journal";
/// Annotation on a Snapshot: remove the finalizer without contacting the repository.
pub const SKIP_SNAPSHOT_CLEANUP: &str = "kopiur.home-operations.com/skip-snapshot-cleanup";

/// Annotation on a batch Job: sorted, comma-separated UIDs of the Snapshots it deletes.
pub const DELETE_MEMBERS: &str = "kopiur.home-operations.com/delete-members";
/// Annotation on a batch Job: unique id of the physical repository it deletes from.
pub const DELETE_REPOSITORY_ID: &str = "kopiur.home-operations.com/delete-repository-id";
/// Annotation on a deletion queue's Lease: the current batch Job, `<namespace>/<name>`.
pub const QUEUE_JOB: &str = "kopiur.home-operations.com/active-delete-job";
/// Annotation on a deletion queue's Lease during a hold: JSON with the newest held deletion time and the
/// threshold of each repository object, including deleted ones.
pub const QUEUE_LATCH: &str = "kopiur.home-operations.com/mass-deletion-hold";
/// Annotation on the Lease that stores a repository's deletion state. Lists, separated by commas, the future
/// timestamps already seen in `allow-mass-deletion`, so that applying them again approves no further deletions.
pub const QUEUE_USED_APPROVALS: &str = "kopiur.home-operations.com/used-approvals";
/// Annotation on a deletion queue's Lease: when recording a retained backup last failed, RFC 3339.
pub const QUEUE_JOURNAL_WRITE_FAILED_AT: &str = "kopiur.home-operations.com/journal-write-failed-at";

/// Label on a ConfigMap that stores operator state: the kind of record, such as `journal`.
pub const RECORD_KIND_LABEL: &str = "kopiur.home-operations.com/record-kind";
/// Label on a ConfigMap that stores operator state: hash of the group of records that are read together.
pub const RECORD_GROUP_LABEL: &str = "kopiur.home-operations.com/record-group";
/// Annotation on a ConfigMap that stores operator state: when it was last written, RFC 3339.
pub const WRITTEN_AT: &str = "kopiur.home-operations.com/written-at";

/// Annotation on a deletion queue's Lease: when a batch started waiting for running backups, RFC 3339.
pub const QUEUE_WAITING_SINCE: &str = "kopiur.home-operations.com/deletion-waiting-since";
/// Annotation on a deletion queue's Lease: when the last batch ended, RFC 3339.
pub const QUEUE_BATCH_FINISHED_AT: &str = "kopiur.home-operations.com/last-batch-finished-at";

/// Annotation on the backup Job of a single-node volume: the node using the volume at Job creation, or empty.
pub const SOURCE_NODE: &str = "kopiur.home-operations.com/source-node";
/// Annotation on a backup Job: unique id of the physical repository it writes to.
pub const BACKUP_REPOSITORY_ID: &str = "kopiur.home-operations.com/backup-repository-id";
/// Annotation on a backup Job while it is suspended to give a batch exclusive access: start of the
/// suspension, RFC 3339.
pub const SUSPENDED_AT: &str = "kopiur.home-operations.com/suspended-for-deletions-at";
/// Annotation on a Job: the concurrency limit toward which it counts, as `<class>/<unique ID of the repository>`.
pub const CONCURRENCY_SLOT: &str = "kopiur.home-operations.com/concurrency-slot";

/// Annotation on a bootstrap Job: hash of the connection settings. The Job is replaced when they change.
pub const CONNECTION_SETTINGS_HASH: &str = "kopiur.home-operations.com/connection-settings-hash";
/// Annotation on a listing Job: the [`SCAN_REQUESTED_AT`] value that it handles.
pub const SCAN_REQUEST: &str = "kopiur.home-operations.com/observed-scan-request";
/// Annotation on a listing Job: the `status.catalog.scanDue.at` value that it handles.
pub const SCAN_DUE: &str = "kopiur.home-operations.com/observed-scan-due";
/// Annotation on a repository: each new value requests a full connection. Set when a backup cannot connect.
pub const REVERIFY_REQUESTED_AT: &str = "kopiur.home-operations.com/reverify-requested-at";
/// Annotation on a Repository: UID of the password Secret that `kubectl holdfast init` created for it. `init` may replace
/// that Secret until the Repository has connected.
pub const PASSWORD_SECRET_UID: &str = "kopiur.home-operations.com/password-secret-uid";
/// Annotation on a repository: each new value requests a catalog scan.
pub const SCAN_REQUESTED_AT: &str = "kopiur.home-operations.com/catalog-scan-requested-at";

/// Annotation on a mover Job: its owner, as `<name>` or, for a repository, `<Kind>/<namespace>/<name>`.
pub const JOB_OWNER: &str = "kopiur.home-operations.com/job-owner";
/// Annotation on a mover pod: a copy of a ClusterRepository's CA bundle, if the pod's namespace has none.
pub const CA_BUNDLE: &str = "kopiur.home-operations.com/ca-bundle";
/// Annotation on a backup or restore Job: seconds to keep it after it finishes.
pub const TTL_SECONDS_AFTER_FINISHED: &str = "kopiur.home-operations.com/ttl-seconds-after-finished";

/// Finalizer on every Snapshot, added before any work starts.
pub const FINALIZER: &str = "kopiur.home-operations.com/snapshot-cleanup";

/// Finalizer on a SnapshotPolicy: applies `onPolicyDelete` to its Snapshots before the policy is removed.
pub const POLICY_FINALIZER: &str = "kopiur.home-operations.com/policy-cleanup";

/// Finalizer of a Snapshot whose `afterSnapshot` hooks still have to run.
pub const HOOKS_FINALIZER: &str = "kopiur.home-operations.com/after-hooks";

/// Label on a Snapshot: an opaque ID that the Snapshots of one run of a policy share. A Snapshot without it is a run
/// of its own, whose ID is its UID (`docs/design/backups.md#targets`).
pub const RUN_LABEL: &str = "kopiur.home-operations.com/run";

/// Annotation on a verification Job: the source and repository that it checks.
pub const VERIFICATION_TARGET: &str = "kopiur.home-operations.com/verification-target";

/// Finalizer on a SnapshotSchedule: propagates `onScheduleDelete` to its Snapshots before the schedule is
/// removed.
pub const SCHEDULE_FINALIZER: &str = "kopiur.home-operations.com/schedule-cleanup";

/// Label: where a Snapshot comes from (`scheduled`, `manual`, `discovered`, `adopted`, `replicated`).
pub const ORIGIN_LABEL: &str = "kopiur.home-operations.com/origin";
/// Label: the SnapshotSchedule that produced a Snapshot.
pub const SCHEDULE_LABEL: &str = "kopiur.home-operations.com/schedule";
/// Label: the SnapshotPolicy of a Snapshot.
pub const CONFIG_LABEL: &str = "kopiur.home-operations.com/config";
/// Label on a discovered or adopted Snapshot: the snapshot ID, truncated to fit a label value.
pub const SNAPSHOT_ID_LABEL: &str = "kopiur.home-operations.com/snapshot-id";
/// Label on a mover Job, and on a discovered or adopted Snapshot: UID of its repository object.
pub const REPOSITORY_UID_LABEL: &str = "kopiur.home-operations.com/repository-uid";

/// Label on a mover Job: its operation.
pub const OP_LABEL: &str = "kopiur.home-operations.com/op";
/// Value of [`OP_LABEL`] on batch delete Jobs.
pub const OP_DELETE_BATCH: &str = "snapshot-delete-batch";
/// Value of [`OP_LABEL`] on backup Jobs.
pub const OP_BACKUP: &str = "snapshot-backup";
/// Value of [`OP_LABEL`] on Jobs that mount a backup's temporary copy before the backup pod does.
pub const OP_FIRST_MOUNT: &str = "first-mount";
/// Value of [`OP_LABEL`] on Jobs that pin or unpin a backup.
pub const OP_PIN: &str = "snapshot-pin";
/// Annotation on a pin Job: `true` to pin, `false` to remove Holdfast's pin.
pub const PIN_TARGET: &str = "kopiur.home-operations.com/pin-target";
/// Annotation on a pin Job: unique ID of the physical repository.
pub const PIN_REPOSITORY_ID: &str = "kopiur.home-operations.com/pin-repository-id";
/// Value of [`OP_LABEL`] on bootstrap Jobs.
pub const OP_BOOTSTRAP: &str = "repository-bootstrap";
/// Value of [`OP_LABEL`] on listing Jobs.
pub const OP_LIST: &str = "repository-list";
/// Value of [`OP_LABEL`] on restore Jobs.
pub const OP_RESTORE: &str = "restore";
/// Value of [`OP_LABEL`] on Jobs that select the backup to restore, or run a browse session.
pub const OP_RESOLVE: &str = "restore-resolve";

/// Value of [`OP_LABEL`] on replication Jobs.
pub const OP_REPLICATE: &str = "replication";
/// Annotation on a replication Job: the generation of the RepositoryReplication that it runs.
pub const REPLICATION_GENERATION: &str = "kopiur.home-operations.com/replication-generation";
/// Annotation on a replication Job: why it must not apply `deleteExtra`.
pub const DELETE_EXTRA_WITHHELD: &str = "kopiur.home-operations.com/delete-extra-withheld";
/// Annotation on a RepositoryReplication: approves removing the backups that its Ready condition reports.
pub const ALLOW_DESTINATION_DELETION: &str = "kopiur.home-operations.com/allow-destination-deletion";

/// Value of [`COMPONENT_LABEL`] on the objects of kopia's web UI.
pub const SERVER_COMPONENT: &str = "kopia-server";
/// Annotation on the objects of kopia's web UI: hash of the desired state.
pub const SERVER_SPEC_HASH: &str = "kopiur.home-operations.com/server-spec-hash";
/// Finalizer that Kopiur sets on a ClusterRepository with a web UI. Holdfast only removes it.
pub const SERVER_FINALIZER: &str = "kopiur.home-operations.com/server-cleanup";

/// Value of [`OP_LABEL`] on verification Jobs.
pub const OP_VERIFY: &str = "verify";
/// Value of [`OP_LABEL`] on maintenance Jobs.
pub const OP_MAINTENANCE: &str = "repository-maintenance";
/// Annotation on a maintenance Job: unique id of the physical repository it maintains.
pub const MAINTENANCE_REPOSITORY_ID: &str = "kopiur.home-operations.com/maintenance-repository-id";
/// Label on maintenance Jobs and their pods: repository name cut to 40 characters and a hash of its full key.
pub const MAINTENANCE_REPO_LABEL: &str = "kopiur.home-operations.com/maintenance";
/// Annotation on a Maintenance, SnapshotPolicy or RepositoryReplication: each new value requests one run. On their
/// Jobs: the request that the Job handles.
pub const RUN_REQUESTED: &str = "kopiur.home-operations.com/run-requested";
/// Annotation on a Maintenance: mode of the requested run, `quick` or `full` (default). On a maintenance or
/// verification Job: its mode.
pub const RUN_MODE: &str = "kopiur.home-operations.com/run-mode";

/// Annotation on a manual Snapshot, or a Restore that is no volume populator: the object's own UID, recorded before it
/// first acts. An object with another UID is a copy, and does not run.
pub const STARTED_UID: &str = "kopiur.home-operations.com/started-uid";
/// Annotation on a PVC: UID of the Restore that created it.
pub const CREATED_BY_RESTORE: &str = "kopiur.home-operations.com/created-by-restore";
/// Annotation on a PVC that a Restore created: the time at which it received its volume.
pub const RESTORED_AT: &str = "kopiur.home-operations.com/restored-at";
/// Annotation on a PVC or PersistentVolume: where its data began (`docs/design/history.md#what-is-recorded`).
pub const PROVENANCE: &str = "kopiur.home-operations.com/provenance";

/// Annotation on a PVC: the JSON of its [`crate::health::UnfinishedRestore`], until a restore completes.
pub const RESTORE_UNFINISHED: &str = "kopiur.home-operations.com/restore-unfinished";
/// Annotation on a PVC: the JSON of its [`crate::health::RecordedClocks`].
pub const OVERDUE_CLOCKS: &str = "kopiur.home-operations.com/overdue-clocks";
/// Annotation on a PVC: the JSON of its [`crate::health::ScheduledBackups`].
pub const SCHEDULED_BACKUPS: &str = "kopiur.home-operations.com/scheduled-backups";
/// Annotation on a PVC or one of its Snapshots: the user accepts that the PVC lacks the data of the backups that started
/// before this time, RFC 3339 (`docs/design/health.md#acceptance`).
pub const LOSS_ACCEPTED: &str = "kopiur.home-operations.com/loss-accepted";
/// Annotation on a PVC's last Snapshot: the operator has set [`LOSS_ACCEPTED`] by itself, and not for a user.
pub const LOSS_EXPECTED: &str = "kopiur.home-operations.com/loss-expected";
/// Followed by a namespace, an annotation on a ClusterRepository: [`LOSS_ACCEPTED`] for every PVC of that namespace.
pub const NAMESPACE_LOSS_ACCEPTED_PREFIX: &str = "loss-accepted.kopiur.home-operations.com/";
/// Label on a PVC: `"true"` means that a much smaller backup is no error. Later PVCs of that name inherit it, unless they
/// have another value. On a Snapshot, the UID of the PVC that has the label since that backup, or empty if none has.
pub const SIZE_VARIES_LABEL: &str = "kopiur.home-operations.com/size-varies";

/// The key and value of the annotation that keeps Argo CD from deleting an object.
pub const ARGO_CD_NO_PRUNE: (&str, &str) = ("argocd.argoproj.io/sync-options", "Prune=false,Delete=false");

/// kro and `kubectl apply --prune` delete an object with this label if their manifests lack it.
pub const APPLY_SET_LABEL: &str = "applyset.kubernetes.io/part-of";
/// Argo CD can do the same for these labels.
pub const ARGO_CD_LABELS: [&str; 2] = ["app.kubernetes.io/instance", "argocd.argoproj.io/instance"];
/// The prefixes of the labels by which kro and Flux recognize their objects.
const OWNERSHIP_PREFIXES: [&str; 2] = ["kro.run/", "kustomize.toolkit.fluxcd.io/"];

/// Whether a GitOps tool may delete an object because it has this label.
#[must_use]
pub fn is_pruned_by(label: &str) -> bool {
    label == APPLY_SET_LABEL
        || ARGO_CD_LABELS.contains(&label)
        || OWNERSHIP_PREFIXES.iter().any(|prefix| label.starts_with(prefix))
}

/// Kubernetes' annotation on a provisioned PVC: its CSI driver. Tenants can read it, unlike the PersistentVolume.
pub const STORAGE_PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
/// Label on a restore pod that fills a new PVC. Pods with the same value prefer the same node.
pub const PLACEMENT_GROUP_LABEL: &str = "kopiur.home-operations.com/placement-group";

/// Annotation on a repository: comma-separated IDs (the UID of `kube-system`) of clusters that no longer use it.
/// This cluster may then adopt and prune their backups, and takes over their maintenance.
pub const REPLACES_CLUSTERS: &str = "kopiur.home-operations.com/replaces-clusters";
/// Annotation on a Namespace: `"true"` allows backups and restores there to run as root. Ignored on other
/// kinds.
pub const PRIVILEGED_MOVERS: &str = "kopiur.home-operations.com/privileged-movers";
/// Label on a PVC: `"true"` means that it needs no backups. `kubectl holdfast protect --all` skips the PVC, and `status`
/// and `doctor` do not list it. A policy that names or selects the PVC still backs it up. On a Namespace, the label
/// applies to the PVCs that have neither a policy nor backups.
pub const UNPROTECTED_LABEL: &str = "kopiur.home-operations.com/unprotected";
/// Namespace annotation with the comma-separated names of other namespaces that may restore this namespace's backups.
pub const ALLOW_RESTORES_TO: &str = "kopiur.home-operations.com/allow-restores-to";
/// Restore annotation that lets it pass over backups instead of waiting. The value of `status.approvalToken` ends one wait,
/// and `"true"` ends all. A value `snapshot:NAME:UID` makes the Restore use that Snapshot for one PVC instead.
pub const ALLOW_SKIPPED_BACKUPS: &str = "kopiur.home-operations.com/allow-skipped-backups";

/// Annotation on a discovered or adopted Snapshot: the name of the Snapshot that took the backup. Commands that read or
/// restore a backup accept that name too.
pub const ORIGINAL_NAME: &str = "kopiur.home-operations.com/original-name";
/// Snapshot annotation that marks the backup taken before a rollback. It runs no hooks, displaces no other backup, is
/// restored only by name, and is kept for at least a week. On a Restore with `spec.dryRun`, it adds the check that such a
/// backup of the target can be taken. On a rollback's Snapshot, the value is the ID of the snapshot that the rollback
/// restores. On a dry run, it lists the policy of each safety backup that must fit the quota, comma-separated.
pub const SAFETY_BACKUP: &str = "kopiur.home-operations.com/safety-backup";
/// Annotation on a safety backup whose application still runs, and on the Job of its first reading. The rollback removes it once
/// the application has stopped.
pub const AWAITS_STOP: &str = "kopiur.home-operations.com/awaits-stop";
/// Annotation on a rollback's Restore and its dry run: the `spec.repository` of the safety backup, JSON. That repository's
/// engine determines what could be missing from that backup.
pub const SAFETY_REPOSITORY: &str = "kopiur.home-operations.com/safety-repository";
/// Annotation on a PVC: the names of the databases whose copies may be inconsistent, as a JSON array of at most 1,000 bytes.
pub const INCONSISTENCY_ACCEPTED: &str = "kopiur.home-operations.com/inconsistency-accepted";
/// Label on a PVC: if `true`, the user accepts that the copy of any database may be inconsistent.
pub const CONSISTENCY_OPTIONAL_LABEL: &str = "kopiur.home-operations.com/consistency-optional";
/// Label on a PVC: if `true`, the user accepts that none of its backups has a file.
pub const EMPTY_ACCEPTED_LABEL: &str = "kopiur.home-operations.com/empty-accepted";
/// Annotation of a Deployment or StatefulSet that `kubectl holdfast rollback` has stopped: what is needed to start it
/// again and to undo the rollback, JSON. Also a label on a rollback's Snapshots and Restores: the ID of its run.
pub const ROLLBACK: &str = "kopiur.home-operations.com/rollback";
/// Name prefix of a Restore's temporary (prime) PVCs, followed by the UID of the populated PVC or of the Restore.
pub const PRIME_PREFIX: &str = "holdfast-prime-";

/// Label on the CronJob, Restore, NetworkPolicy, Jobs and pods of a restore test: the name that the first three share.
pub const RESTORE_TEST_LABEL: &str = "kopiur.home-operations.com/restore-test";
/// Annotation on a SnapshotPolicy: its restore test as JSON, which each backup records for a recovery.
pub const RESTORE_TEST_SETTINGS: &str = "kopiur.home-operations.com/restore-test-settings";

/// Annotation on a SnapshotPolicy: the user accepts the suspension or the lack of a schedule that had begun by this
/// time, RFC 3339 (`docs/design/health.md#stopped-backups`).
pub const STOP_ACCEPTED: &str = "kopiur.home-operations.com/stop-accepted";
/// Annotation on a SnapshotPolicy: `"true"` if `restore --all` created it. A repeated command may add the PVCs and the
/// recorded settings that were left out.
pub const RECOVERED: &str = "kopiur.home-operations.com/recovered";
/// Annotation on a recovered SnapshotPolicy: the recorded `spec.hooks` that nobody has confirmed, as JSON, or `{}` if the
/// record lacks their content. They never run. Removing the annotation accepts their lack.
pub const HOOKS_MISSING: &str = "kopiur.home-operations.com/hooks-missing";
/// Annotation on a PVC that names a volume populator: the PVC whose backup it receives, if that has another name. On a
/// cache PVC: the PVC whose backups use the cache.
pub const SOURCE_PVC: &str = "kopiur.home-operations.com/source-pvc";
/// Name suffix of a restore test's temporary PVCs. Their volumes are deleted even if the StorageClass retains volumes.
pub const TEST_COPY_SUFFIX: &str = "-holdfast-test-copy";

/// Name prefix of the VolumeSnapshot and temporary PVC that a backup reads.
pub const STAGE_PREFIX: &str = "holdfast-stage-";
/// Name prefix of the VolumeSnapshotContent, VolumeSnapshot and PVC that a central backup Job reads.
pub const CENTRAL_STAGE_PREFIX: &str = "holdfast-stage-central-";
/// Label on a central Job and on its VolumeSnapshotContent: the namespace of the object that the Job runs for.
pub const TENANT_LABEL: &str = "kopiur.home-operations.com/tenant-namespace";
/// Annotation on a central backup Job: the storage snapshot to read and the PVC to restore it to, JSON.
pub const CENTRAL_SOURCE: &str = "kopiur.home-operations.com/central-source";
/// Annotation on the VolumeSnapshotContent of a central backup Job: the name of that Job.
pub const CENTRAL_JOB: &str = "kopiur.home-operations.com/central-job";

/// Name prefix of the PVCs that hold a persistent cache.
pub const CACHE_PREFIX: &str = "holdfast-cache-";
/// Annotation on a cache PVC: the UID of the Snapshot or Maintenance whose Job needed it first.
pub const CACHE_CREATED_FOR: &str = "kopiur.home-operations.com/created-for";

/// Annotation on a PersistentVolume that was provisioned for Holdfast: why its directory has other data, and is retained.
pub const SHARED_DIRECTORY: &str = "kopiur.home-operations.com/shared-directory";
/// Annotation on a restore Job whose target was provisioned for its Restore.
pub const NEW_TARGET: &str = "kopiur.home-operations.com/new-target";

/// Job annotation: seconds within which the pod must start.
pub const POD_STARTUP_SECONDS: &str = "kopiur.home-operations.com/pod-startup-seconds";
/// Job annotation: seconds that the CSI driver may take to copy the source, before [`POD_STARTUP_SECONDS`] begin.
pub const COPY_SECONDS: &str = "kopiur.home-operations.com/copy-seconds";
/// Pod annotation: the only `fsGroup` that admission may add, or empty if it may add none. It protects the files in a
/// backup's writable source or a restore's existing target. A backup Job has the annotation too.
pub const ALLOWED_FS_GROUP: &str = "kopiur.home-operations.com/allowed-fs-group";
/// Name prefix of the Jobs with the label value [`OP_FIRST_MOUNT`].
pub const FIRST_MOUNT_PREFIX: &str = "holdfast-mount-";
/// Job annotation: hash of the pod settings that the Job was created with.
pub const SETTINGS_HASH: &str = "kopiur.home-operations.com/settings-hash";

/// Label on batch Jobs: repository name cut to 40 characters and a hash of its full key.
pub const DELETE_REPO_LABEL: &str = "kopiur.home-operations.com/delete-repo";
/// Label on a mover Job: UID of its owner.
pub const OWNER_UID_LABEL: &str = "kopiur.home-operations.com/owner-uid";

/// Label on a projected Secret: its lifetime (`cr`: one Job of one object).
pub const CREDS_SCOPE_LABEL: &str = "kopiur.home-operations.com/creds-scope";
/// Value of [`CREDS_SCOPE_LABEL`].
pub const CREDS_SCOPE: &str = "cr";
/// Label on a projected Secret: UID of the source ClusterRepository.
pub const CLUSTER_REPOSITORY_UID_LABEL: &str = "kopiur.home-operations.com/cluster-repository-uid";
/// Annotation on a projected Secret: comma-separated source Secrets, `<namespace>/<name>`.
pub const PROJECTED_FROM: &str = "kopiur.home-operations.com/projected-from";
/// Annotation on a projected Secret: when it was last written, RFC 3339.
pub const PROJECTED_AT: &str = "kopiur.home-operations.com/projected-at";
/// Informational annotation on a mover Job: name of the projected Secret that it mounts.
pub const PROJECTED_CREDENTIALS: &str = "kopiur.home-operations.com/projected-credentials";

/// Standard label for an object's component.
pub const COMPONENT_LABEL: &str = "app.kubernetes.io/component";

/// The ConfigMap that tells a namespace which ClusterRepositories it may use. See [`crate::listing`].
pub const REPOSITORIES_CONFIG_MAP: &str = "holdfast-repositories";
/// The key in [`REPOSITORIES_CONFIG_MAP`] whose value is a JSON array of [`crate::listing::UsableRepository`].
pub const REPOSITORIES_KEY: &str = "clusterRepositories";
/// The key in [`REPOSITORIES_CONFIG_MAP`] whose value is a JSON array of [`crate::class_summary::ClassSummary`].
pub const STORAGE_CLASSES_KEY: &str = "storageClasses";

/// Standard label for the tool that manages an object.
pub const MANAGED_BY_LABEL: &str = "app.kubernetes.io/managed-by";
/// Value of [`MANAGED_BY_LABEL`].
pub const MANAGED_BY: &str = "holdfast";

/// Value of [`MANAGED_BY_LABEL`] on objects created by Kopiur.
pub const FOREIGN_MANAGED_BY: &str = "kopiur";

/// Tag in a repository: UID of the namespace `kube-system`.
pub const TAG_CLUSTER: &str = "holdfast-cluster";
/// Tag in a repository: UID of the Snapshot object.
pub const TAG_SNAPSHOT: &str = "holdfast-snapshot";

pub use holdfast_core::deletion::messages::CLI_FIELD_MANAGER;
/// Field manager of specs and metadata.
pub const FIELD_MANAGER: &str = "holdfast";
/// Field manager of statuses.
pub const STATUS_MANAGER: &str = "holdfast-status";

/// The operator's namespace, as the chart installs it.
pub const OPERATOR_NAMESPACE: &str = "holdfast-system";
/// Name of the leader Lease of Kopiur, which manages the same API group.
pub const FOREIGN_LEASE: &str = "kopiur-leader";
/// Name of the ConfigMap that records which errors were sent to the notification webhook.
pub const NOTIFY_CONFIG_MAP: &str = "holdfast-notify";
/// Name of the CronJob that the Helm values `autoProtect` create.
pub const AUTO_PROTECT_CRON_JOB: &str = "holdfast-auto-protect";
/// Label on a SnapshotPolicy: `"true"` means that this CronJob created it.
pub const AUTO_PROTECTED_LABEL: &str = "kopiur.home-operations.com/auto-protected";
/// Name of the leader Lease.
pub const LEADER_LEASE: &str = "holdfast-leader";
/// Name prefix of the deletion queue Leases (`docs/design/deletion.md#delete-jobs`).
pub const QUEUE_LEASE_PREFIX: &str = "holdfast-deletion-queue-";
/// ServiceAccount of mover pods, one per namespace. It has no RBAC permissions.
pub const MOVER_SERVICE_ACCOUNT: &str = "holdfast-mover";
/// Default for `passwordSecretRef.key`.
pub const PASSWORD_KEY: &str = "KOPIA_PASSWORD";

/// Threshold of the breaker when `deletionProtection.threshold` is absent.
pub const DEFAULT_THRESHOLD: u32 = 10;

/// API group of Cozystack's backup resources.
pub const BACKUPS_GROUP: &str = "backups.cozystack.io";
/// API group of Cozystack's backup strategies.
pub const STRATEGY_GROUP: &str = "strategy.backups.cozystack.io";
/// API group of the ledger's kinds.
pub const LEDGER_GROUP: &str = "ledger.backups.cozystack.io";
/// API version of the Cozystack backup, strategy and ledger groups.
pub const BACKUPS_VERSION: &str = "v1alpha1";
/// API group of applications when a reference names none.
pub const APPLICATION_GROUP: &str = "apps.cozystack.io";

/// Pod annotations that ask cluster-autoscaler and Karpenter not to evict the pod.
pub const DO_NOT_EVICT: [(&str, &str); 2] = [
    ("cluster-autoscaler.kubernetes.io/safe-to-evict", "false"),
    ("karpenter.sh/do-not-disrupt", "true"),
];

/// ResourceQuota key: bytes of backup storage.
pub const QUOTA_SIZE: &str = "backups.cozystack.io/size";
/// ResourceQuota key: number of stored artifacts.
pub const QUOTA_COUNT: &str = "backups.cozystack.io/count";

/// Annotation on a strategy: its driver's capabilities, JSON.
pub const CAPABILITIES: &str = "ledger.backups.cozystack.io/capabilities";
/// Annotation on a ResourceQuota: breakdown of the published usage, JSON.
pub const BREAKDOWN: &str = "ledger.backups.cozystack.io/breakdown";
/// Annotation on a BackupStore: requests a bucket listing that starts after this time (RFC 3339).
pub const LIST_REQUESTED_AT: &str = "ledger.backups.cozystack.io/list-requested-at";
/// Annotation on a Plan: set when quota becomes available for a rejected backup, to trigger a reconcile.
pub const QUOTA_AVAILABLE_AT: &str = "ledger.backups.cozystack.io/quota-available-at";

/// Cozystack's label on a driver's objects: name of the owning BackupJob.
pub const OWNED_BY_JOB: &str = "backups.cozystack.io/owned-by.BackupJobName";
/// Cozystack's label on a driver's objects: namespace of the owning BackupJob.
pub const OWNED_BY_JOB_NAMESPACE: &str = "backups.cozystack.io/owned-by.BackupJobNamespace";

/// ConfigMap in the operator's namespace that distinguishes a first start from a lost ledger.
pub const LEDGER_MARKER: &str = "holdfast-ledger";
/// Name of the quota ValidatingWebhookConfiguration.
pub const QUOTA_WEBHOOK_CONFIGURATION: &str = "holdfast-quota";
/// Name of the ValidatingWebhookConfiguration through which the operator learns who deletes backups.
pub const AUDIT_WEBHOOK_CONFIGURATION: &str = "holdfast-audit";
/// Annotation on [`AUDIT_WEBHOOK_CONFIGURATION`]: why the operator has disabled the webhook.
pub const AUDIT_PROBLEM: &str = "kopiur.home-operations.com/audit-problem";
/// Name of the operator's ServiceAccount.
pub const OPERATOR_SERVICE_ACCOUNT: &str = "holdfast-operator";
/// Label on an Artifact: the namespace it is charged to.
pub const ARTIFACT_NAMESPACE_LABEL: &str = "ledger.backups.cozystack.io/namespace";
/// Field manager of the usage published in ResourceQuotas.
pub const QUOTA_MANAGER: &str = "holdfast-quota";
/// RBAC verb required to write off an Artifact.
pub const WRITE_OFF_VERB: &str = "write-off";
