//! The possible outcomes of deleting a Snapshot, and the reason that reports each one.

use crate::reasons::Reason;
use jiff::Timestamp;

/// The outcome for a terminating Snapshot or an expired bin entry. Where a Snapshot loses its finalizer, an entry
/// is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DeletionVerdict {
    /// The Snapshot is in a delete Job that may have started; wait for the result.
    InFlight,
    /// There is no data to delete: remove the finalizer.
    NoData(NoDataReason),
    /// Remove the finalizer without contacting the repository.
    Orphan(OrphanReason),
    /// Remove the finalizer and keep the data. Unless it is shared or in the bin, the next scan rediscovers it.
    Retain(RetainReason),
    /// No decision is possible yet.
    Wait(Wait),
    /// The breaker holds the deletion until a user approves or rejects it.
    Held(HeldReason),
    /// Delete the snapshot from the repository.
    Delete(DeleteReason),
}

impl DeletionVerdict {
    /// The reason in conditions, events and metrics.
    #[must_use]
    pub fn reason(self) -> Reason {
        match self {
            Self::InFlight => Reason::Running,
            Self::NoData(reason) => reason.reason(),
            Self::Orphan(reason) => reason.reason(),
            Self::Retain(reason) => reason.reason(),
            Self::Wait(reason) => reason.reason(),
            Self::Held(reason) => reason.reason(),
            Self::Delete(reason) => reason.reason(),
        }
    }

    /// Whether the finalizer is removed without deleting data.
    #[must_use]
    pub fn finalizes_without_deleting(self) -> bool {
        match self {
            Self::NoData(_) | Self::Orphan(_) | Self::Retain(_) => true,
            Self::InFlight | Self::Wait(_) | Self::Held(_) | Self::Delete(_) => false,
        }
    }

    /// Whether the snapshot is to be deleted from the repository.
    #[must_use]
    pub fn deletes(self) -> bool {
        matches!(self, Self::Delete(_))
    }

    /// Whether the breaker holds the deletion.
    #[must_use]
    pub fn is_held(self) -> bool {
        matches!(self, Self::Held(_))
    }

    /// The cause, if the verdict is Wait.
    #[must_use]
    pub fn wait(self) -> Option<Wait> {
        match self {
            Self::Wait(wait) => Some(wait),
            Self::InFlight
            | Self::NoData(_)
            | Self::Orphan(_)
            | Self::Retain(_)
            | Self::Held(_)
            | Self::Delete(_) => None,
        }
    }
}

crate::causes! {
    /// Why there is nothing to delete.
    NoDataReason {
        /// No snapshot id was ever recorded, and no mover could still record one.
        NothingRecorded => NoSnapshot,
    }
}

crate::causes! {
    /// Why the repository is not contacted.
    OrphanReason {
        /// The annotation `…/skip-snapshot-cleanup`.
        Skip => SnapshotOrphaned,
        /// The CRD itself is being deleted.
        ApiGoingAway => SnapshotOrphaned,
        /// The namespace is terminating and `onNamespaceDelete` is Orphan or unknown.
        NamespaceTerminating => NamespaceTerminating,
        /// The namespace in which the Job would run is terminating, or the operator's is not set.
        JobNamespaceUnavailable => JobNamespaceUnavailable,
        /// `deletionPolicy: Orphan`.
        Policy => SnapshotOrphaned,
        /// No repository can be resolved any more.
        RepositoryUnknown => RepositoryNotFound,
    }
}

crate::causes! {
    /// Why the data is kept.
    RetainReason {
        /// Effective policy Retain.
        Policy => SnapshotRetained,
        /// The schedule was deleted with `onScheduleDelete: Retain`. Emits a Warning event.
        ScheduleDelete => SnapshotRetainedOnScheduleDelete,
        /// The policy was deleted with `onPolicyDelete: Retain`. Emits a Warning event.
        PolicyDelete => SnapshotRetainedOnPolicyDelete,
        /// The snapshot is pinned in the repository, or the snapshots kept in its place are missing. Emits a
        /// Warning event.
        PruneCancelled => PruneCancelled,
        /// A backup cancelled by `concurrencyPolicy: Replace` had already completed.
        ReplacedRun => SnapshotRetained,
        /// Another non-terminating Snapshot records the same snapshot ID.
        SharedSnapshot => SharedSnapshot,
        /// The data stays in the bin until its recovery window ends, or is undeleted from there.
        MovedToBin => MovedToBin,
    }
}

crate::causes! {
    /// Why a deletion needs user approval.
    HeldReason {
        /// Pending deletions reached the threshold, now or earlier in this hold.
        MassDeletionBreaker => MassDeletionBreaker,
    }
}

crate::causes! {
    /// Why deleting is allowed.
    DeleteReason {
        /// Requested by retention or the failed-run history limit.
        OperatorPrune => Pruned,
        /// Fewer external deletions are pending than the threshold.
        BelowThreshold => BelowThreshold,
        /// Every repository object of the queue sets threshold 0.
        BreakerDisabled => BelowThreshold,
        /// A recorded acknowledgement covers the deletion.
        Acknowledged => Acknowledged,
        /// An entry of the recycle bin has expired.
        Expired => Pruned,
    }
}

crate::causes! {
    /// Why the active delete Job is cancelled.
    Withdraw {
        /// The Job did not start in time.
        NotStarted => PodNotStarted,
        /// A Snapshot in the Job is no longer eligible for deletion.
        MemberNotDeletable => JobCancelled,
    }
}

/// Why a deletion is blocked or deferred.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Wait {
    /// Another operator manages the API group.
    ConflictingOperator,
    /// The caches have not synced.
    CacheNotSynced,
    /// The Snapshot's backup Job must be stopped first.
    BackupJobRunning,
    /// The backup Job's result is not recorded yet.
    BackupResultPending,
    /// The backup Job's state is unknown.
    BackupJobUnknown,
    /// The namespace for the Job cannot be read.
    JobNamespaceUnknown,
    /// `spec.deletionPolicy` has an unrecognized value.
    UnknownDeletionPolicy,
    /// `spec.onScheduleDelete` has an unrecognized value.
    UnknownOnScheduleDelete,
    /// The owning schedule cannot be read.
    OwnerUnknown,
    /// Whether another Snapshot records the same id is not known.
    SharingUnknown,
    /// A held or blocked Snapshot records the same ID.
    SharedWithPending,
    /// The repository object cannot be read.
    RepositoryUnreadable,
    /// The recorded and resolved repositories differ, or the repository belongs to another queue.
    RepositoryMismatch,
    /// The Snapshot's namespace cannot be read.
    NamespaceUnreadable,
    /// The Snapshot has no source identity for the mover to verify.
    SourceNotRecorded,
    /// The repository's unique id is not known.
    RepositoryNotConnected,
    /// A repository object of the queue is suspended.
    RepositorySuspended,
    /// The repository object is read-only.
    RepositoryReadOnly,
    /// Deletions are paused for the whole operator.
    DeletionsPaused,
    /// The repository was unreachable; retry at this time.
    RepositoryBackingOff(Timestamp),
    /// This deletion failed; retry at this time.
    BackingOff(Timestamp),
    /// This Snapshot alone exceeds the job spec's size limit.
    MetadataTooLarge,
    /// Collecting further deletions until this time.
    QuietWindow(Timestamp),
    /// The queue already has an active delete Job.
    BatchRunning,
    /// The Snapshot's delete Job has not started.
    JobNotStarted,
    /// The Snapshot's delete Job is being cancelled.
    JobCancelling,
    /// The cluster-wide limit on delete Jobs is reached.
    JobLimitReached,
    /// Waiting for exclusive access, at most until this time.
    BackupsRunning(Timestamp),
    /// Backups deferred by the last batch have priority, at most until this time.
    BackupsHavePriority(Timestamp),
    /// A maintenance or pin Job is running; delete Jobs never overlap with these.
    MaintenanceRunning,
    /// Eligible, but deferred to a later batch.
    NextBatch,
    /// Eligible, but needs its own Job: it has no recorded repository or keeps crashing the mover.
    BatchIsolated,
}

impl Wait {
    /// The reason in conditions, events and metrics.
    #[must_use]
    pub fn reason(self) -> Reason {
        match self {
            Self::ConflictingOperator => Reason::ConflictingOperator,
            Self::CacheNotSynced
            | Self::BackupJobUnknown
            | Self::JobNamespaceUnknown
            | Self::OwnerUnknown
            | Self::SharingUnknown
            | Self::RepositoryUnreadable
            | Self::NamespaceUnreadable => Reason::ClusterStateUnknown,
            Self::BackupJobRunning | Self::BackupResultPending => Reason::WaitingForBackup,
            Self::UnknownDeletionPolicy | Self::UnknownOnScheduleDelete => Reason::VersionMismatch,
            Self::SharedWithPending => Reason::SharedSnapshot,
            Self::RepositoryMismatch | Self::SourceNotRecorded | Self::MetadataTooLarge => {
                Reason::InvalidStatus
            }
            Self::RepositoryNotConnected => Reason::RepositoryNotReady,
            Self::RepositorySuspended => Reason::Suspended,
            Self::RepositoryReadOnly => Reason::RepositoryReadOnly,
            Self::DeletionsPaused => Reason::DeletionsPaused,
            Self::RepositoryBackingOff(_) | Self::BackingOff(_) => Reason::BackOff,
            Self::QuietWindow(_) => Reason::QuietWindow,
            Self::BatchRunning | Self::NextBatch => Reason::WaitingForDeleteJob,
            Self::JobNotStarted => Reason::PodNotStarted,
            Self::JobCancelling => Reason::JobCancelled,
            Self::JobLimitReached => Reason::ConcurrencyLimitReached,
            Self::BackupsRunning(_) | Self::BackupsHavePriority(_) | Self::MaintenanceRunning => {
                Reason::RepositoryBusy
            }
            Self::BatchIsolated => Reason::BatchIsolated,
        }
    }
}

/// The rule that decided (`docs/design/deletion.md#deletion-rules`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Rule {
    /// Precondition: another operator is running, or the caches have not synced.
    DeletionQueue,
    /// Before rule 1: a container may have started.
    InFlight,
    /// Rule 1: the annotation `…/skip-snapshot-cleanup` is set.
    Skip,
    /// Rule 2: the Snapshot CRD is being deleted.
    ApiGoingAway,
    /// Rule 3: the Snapshot records no snapshot ID.
    NothingRecorded,
    /// Rule 4: the namespace of the Snapshot or of its delete Job is terminating.
    Namespace,
    /// Rule 5: the operator requested the deletion.
    PruneAnnotation,
    /// Rule 6: the owning schedule was deleted.
    ScheduleGuard,
    /// Rule 7: the deletion policy keeps the data.
    Policy,
    /// Rule 8: another Snapshot refers to the data, or the repository is unknown.
    SharedOrUnknown,
    /// Rule 9: the mass-deletion threshold.
    Breaker,
    /// The rules for an expired bin entry, whose Snapshot has already passed the others.
    Expiry,
}
