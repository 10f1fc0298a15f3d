//! Inputs to the snapshot deletion decision: a repository's settings and the state of its terminating
//! Snapshots.
//!
//! Every input that can be unknown has an explicit value for that, which never makes a deletion more likely.
//! Deletion timestamps come from the API server in whole seconds; other times use the operator's clock.

use crate::ids::SnapshotId;
use crate::purge::ExpiredEntry;
use crate::purge::exclusive::Writers;
use crate::restore::RepositoryScope;
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The pending deletions (members) of one physical repository, and the repository objects that point to it
/// (`docs/design/deletion.md#deletion-queues`). A queue without repository objects contains Snapshots whose
/// repository cannot be resolved; their data is never deleted.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeletionQueue {
    /// Repository objects with the same unique ID. An object whose ID is unknown has its own queue.
    pub repositories: Vec<RepositoryFacts>,
    /// Terminating Snapshots of this repository that still have the Holdfast finalizer.
    pub snapshots: Vec<SnapshotFacts>,
    /// Snapshots with no recorded repository that may belong here but are decided in another queue. They
    /// count toward the threshold (`docs/design/deletion.md#count`) but get no [`crate::deletion::Decision`].
    pub without_repository: Vec<SnapshotFacts>,
    /// The queue's delete Job, until it is cleaned up.
    pub live: Option<LiveBatch>,
    /// Hold state stored independently of the repository objects.
    pub latch: Option<QueueLatch>,
    /// UIDs of the Snapshots with the annotation `…/undelete`.
    pub undelete: BTreeSet<String>,
    /// The entries of the recycle bin whose data is due for deletion, without duplicates.
    pub expired: Vec<ExpiredEntry>,
    /// Whether the caches behind these facts have synced.
    pub cache: CacheSync,
    /// Another operator manages this API group, so nothing is decided
    /// (`docs/design/runtime.md#other-operators`).
    pub foreign_manager: bool,
    /// The Snapshot CRD is being deleted (`docs/design/deletion.md#deletion-rules`).
    pub crd_terminating: bool,
    /// Size limit of the next batch after delete Jobs crashed ([`crate::purge::split`]).
    pub max_batch_size: Option<usize>,
    /// Concurrent backups; `None` if the engine needs no exclusive access ([`crate::purge::exclusive`]).
    pub writers: Option<Writers>,
    /// A maintenance Job is running, which blocks delete Jobs for every engine ([`crate::periodic::maintenance`]).
    pub maintenance: bool,
    /// Number of active delete Jobs in the cluster. Used only when a limit is set.
    pub live_jobs_in_cluster: u32,
}

/// Hold state that outlives repository objects, so deleting an object removes neither the latch nor its
/// threshold (`docs/design/deletion.md#latch`).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct QueueLatch {
    /// Latest held `deletionTimestamp` across the queue's repository objects, including deleted ones.
    pub latest_held_deletion_at: Option<Timestamp>,
    /// Threshold of each repository object, including deleted ones.
    pub thresholds: BTreeMap<RepositoryKey, u32>,
}

/// Cache sync state. An unsynced cache is treated as unknown, never as empty
/// (`docs/design/deletion.md#count`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum CacheSync {
    /// Every watch has delivered its initial list.
    Synced,
    /// At least one initial list is outstanding.
    #[default]
    Cold,
}

/// Identifies a Repository or ClusterRepository by kind, namespace and name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RepositoryKey {
    Repository { namespace: String, name: String },
    ClusterRepository { name: String },
}

impl RepositoryKey {
    /// The scope of the object's kind.
    #[must_use]
    pub fn scope(&self) -> RepositoryScope {
        match self {
            Self::Repository { .. } => RepositoryScope::Namespaced,
            Self::ClusterRepository { .. } => RepositoryScope::Cluster,
        }
    }

    /// The object's `kind`.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Repository { .. } => "Repository",
            Self::ClusterRepository { .. } => "ClusterRepository",
        }
    }

    /// The namespace; none for the cluster-scoped kind.
    #[must_use]
    pub fn namespace(&self) -> Option<&str> {
        match self {
            Self::Repository { namespace, .. } => Some(namespace),
            Self::ClusterRepository { .. } => None,
        }
    }

    /// The object's name.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Repository { name, .. } | Self::ClusterRepository { name } => name,
        }
    }
}

impl fmt::Display for RepositoryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Repository { namespace, name } => write!(f, "repository {namespace}/{name}"),
            Self::ClusterRepository { name } => write!(f, "clusterrepository {name}"),
        }
    }
}

/// Facts about one Repository or ClusterRepository object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepositoryFacts {
    pub key: RepositoryKey,
    /// `spec.deletionProtection.threshold`; `None` means [`crate::deletion::Settings::default_threshold`].
    /// The breaker is disabled only if every object of the queue sets 0.
    pub threshold: Option<u32>,
    /// `spec.deletionProtection.recoveryWindow`; `None` means
    /// [`crate::deletion::Settings::default_recovery_window`].
    pub recovery_window: Option<SignedDuration>,
    /// `spec.onNamespaceDelete`.
    pub on_namespace_delete: OnNamespaceDelete,
    /// `spec.suspend`. One suspended object stops the whole queue, because they share storage.
    pub suspend: bool,
    /// The object forbids writes. Other objects for the same storage may still delete their own snapshots.
    pub read_only: bool,
    /// `status.uniqueId` is set. No delete Job is created before that
    /// (`docs/design/deletion.md#deletion-queues`).
    pub connected: bool,
    /// The annotation `…/allow-mass-deletion` as written, unparsed.
    pub acknowledgement: Option<String>,
    /// `status.deletionProtection.acknowledgement`.
    pub recorded_acknowledgement: Option<RecordedAcknowledgement>,
    /// `status.deletionProtection.invalidAcknowledgement`: a rejected value, which stays rejected.
    pub rejected_acknowledgement: Option<String>,
    /// `status.deletionProtection.latestHeldDeletionAt`: the latch.
    pub latest_held_deletion_at: Option<Timestamp>,
    /// Earliest time for the next Job after one failed to start or connect
    /// (`docs/design/deletion.md#failures`).
    pub backoff_until: Option<Timestamp>,
}

/// `status.deletionProtection.acknowledgement`: an acknowledgement and its clamped timestamp.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedAcknowledgement {
    /// The annotation value, verbatim.
    pub value: String,
    /// Deletions up to and including this time are approved.
    pub effective: Timestamp,
    /// When the value was first seen.
    pub seen_at: Timestamp,
}

/// `spec.onNamespaceDelete` of a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum OnNamespaceDelete {
    /// Keep the data when a Snapshot's namespace is deleted.
    Orphan,
    /// Delete the data with the namespace, subject to the breaker.
    Delete,
    /// Unreadable or unrecognized; treated as Orphan.
    Unknown,
}

/// Facts about one Snapshot that is being deleted (`docs/design/deletion.md#deletion-rules`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotFacts {
    pub uid: String,
    pub namespace: String,
    pub name: String,
    /// `metadata.deletionTimestamp`.
    pub deleted_at: Timestamp,
    /// When this operator first saw the Snapshot terminating. Starts the quiet window.
    pub first_seen: Timestamp,
    /// The annotation `…/skip-snapshot-cleanup` is present, whatever its value.
    pub skip: bool,
    /// The annotation `…/pruned-by`.
    pub pruned_by: PrunedBy,
    /// The annotation `…/pruned-at`, when readable.
    pub pruned_at: Option<Timestamp>,
    /// Retention annotated the Snapshot while it was already terminating but not held (upgrade,
    /// `docs/design/retention.md#prune-annotations`). Such an annotation never expires and never ends a
    /// latch.
    pub reannotated: bool,
    /// Result of [`crate::deletion::guard::effective_policy`]; may differ from `spec.deletionPolicy`.
    pub policy: Policy,
    /// Result of [`crate::deletion::guard::effective_cascade`]; may differ from `spec.onScheduleDelete`.
    pub cascade: Cascade,
    /// State of the owning SnapshotSchedule.
    pub owner: Owner,
    /// State of the Snapshot's namespace.
    pub namespace_state: NamespaceState,
    /// `status.resolved.repository`.
    pub recorded_repository: Option<RepositoryKey>,
    /// The recorded repository, or else the one that the Snapshot's policy currently refers to.
    pub repository: Resolution,
    /// `status.snapshot` with source and start time.
    pub snapshot: Option<RecordedSnapshot>,
    /// Whether another non-terminating, non-discovered Snapshot records the same snapshot ID.
    pub sharing: Sharing,
    /// State of the Snapshot's backup Job.
    pub mover: OwnMover,
    /// The `DeletionHeld` condition, which also latches a hold.
    pub held: HeldCondition,
    /// State of the delete Job's namespace. Used only if the repository is resolved.
    pub job_namespace: JobNamespace,
    /// `status.deletion.attempts`: the number of failed attempts.
    pub attempts: u32,
    /// `status.deletion.nextAttemptAt`.
    pub next_attempt_at: Option<Timestamp>,
    /// Every delete Job with this Snapshot crashed, so it gets its own Job ([`crate::purge::split`]).
    pub isolated: bool,
    /// Bytes that this Snapshot adds to the job spec.
    pub document_bytes: usize,
}

impl SnapshotFacts {
    /// Whether the Snapshot resolves to the repository object that it records. True if it records none.
    pub(super) fn matches_recorded_repository(&self) -> bool {
        let Some(recorded) = &self.recorded_repository else {
            return true;
        };

        match &self.repository {
            Resolution::Resolved(key) => recorded == key,
            Resolution::Gone | Resolution::Unreadable => false,
        }
    }
}

/// The `…/pruned-by` annotation, with which the operator marks deletions that it requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PrunedBy {
    /// Not annotated: an external deletion.
    None,
    /// Pruned by retention.
    Retention,
    /// Pruned by retention, but the snapshots kept in its place are missing, so the prune is cancelled
    /// (`docs/design/retention.md#prune-justification`).
    Unjustified,
    /// Pruned by `failedJobsHistoryLimit`.
    FailedHistory,
    /// Deleted with a SnapshotPolicy that has `onPolicyDelete: Retain`.
    PolicyCascade,
    /// Cancelled by `concurrencyPolicy: Replace`.
    ReplacedRun,
    /// An unrecognized value; treated as external.
    Unknown,
}

impl PrunedBy {
    /// Parses the annotation value. Never returns `Unjustified`, which comes from the Snapshot's status.
    #[must_use]
    pub fn parse(value: Option<&str>) -> Self {
        match value {
            None => Self::None,
            Some("retention") => Self::Retention,
            Some("failed-history") => Self::FailedHistory,
            Some("policy-cascade") => Self::PolicyCascade,
            Some("replaced-run") => Self::ReplacedRun,
            Some(_) => Self::Unknown,
        }
    }
}

/// The effect of deleting a Snapshot on its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Policy {
    /// Delete the snapshot from the repository.
    Delete,
    /// Keep the data and remove the finalizer.
    Retain,
    /// Keep the data and remove the finalizer without contacting the repository.
    Orphan,
    /// An unrecognized value; the deletion waits.
    Unknown,
}

/// `spec.onScheduleDelete`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Cascade {
    /// Deleting the schedule keeps the data. The default.
    Retain,
    /// Deleting the schedule deletes the data, subject to the breaker.
    Delete,
    /// An unrecognized value; the deletion waits.
    Unknown,
}

/// The owning SnapshotSchedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Owner {
    /// No owner reference to a SnapshotSchedule (others do not count).
    None,
    /// The schedule exists with the recorded UID and is not terminating.
    Alive,
    /// The schedule does not exist.
    Gone,
    /// A schedule with the same name but another UID exists.
    Replaced,
    /// The schedule is terminating.
    Terminating,
    /// The schedule could not be read.
    Unknown,
}

/// State of a Snapshot's namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum NamespaceState {
    Live,
    /// The namespace is confirmed to be terminating.
    Terminating,
    /// The namespace could not be read. The deletion counts toward the threshold but is not submitted.
    Unreadable,
}

/// Result of looking up a Snapshot's repository object.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Resolution {
    /// The repository object; equals `status.resolved.repository` if that is set.
    Resolved(RepositoryKey),
    /// Confirmed not to exist.
    Gone,
    /// The lookup failed.
    Unreadable,
}

/// The repository snapshot that a Snapshot object refers to.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RecordedSnapshot {
    /// `status.snapshot.kopiaSnapshotID`.
    pub id: SnapshotId,
    /// `username@hostname:path`. Required for deletion, because the mover verifies it first.
    pub source: Option<String>,
    /// Start time, if recorded.
    pub start: Option<Timestamp>,
}

/// Whether another non-terminating Snapshot records the same snapshot ID.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Sharing {
    Alone,
    /// Shared with this Snapshot (`namespace/name`).
    WithLive(String),
    /// The lookup failed.
    Unknown,
}

/// State of a Snapshot's backup Job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum OwnMover {
    /// No Job exists, or its result has been recorded.
    None,
    /// A Job is running.
    Running,
    /// A Job has ended and its result has not been recorded.
    Unread,
    /// The lookup failed.
    Unknown,
}

/// A Snapshot's `DeletionHeld` condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum HeldCondition {
    /// Absent, or status False.
    NotHeld,
    /// Status True.
    Held {
        /// `lastTransitionTime`.
        since: Timestamp,
    },
    /// Any other status: counts as held.
    Unreadable,
}

/// The namespace in which a delete Job would run: the Repository's, or the operator's for a ClusterRepository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum JobNamespace {
    Active,
    /// The namespace is terminating and rejects new Jobs.
    Terminating,
    /// The namespace could not be read.
    Unknown,
    /// The operator's own namespace is not configured.
    NotSet,
}

/// A queue's delete Job. It stays active until every result is recorded and the Job is cleaned up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LiveBatch {
    pub job: String,
    /// The Job's repository object.
    pub repository: RepositoryKey,
    /// UIDs of the Snapshots and bin entries in the Job.
    pub members: Vec<String>,
    /// A container may have started. Unknown counts as started.
    pub started: bool,
    /// The Job's `creationTimestamp`.
    pub created_at: Timestamp,
}
