//! The states of a Restore that its controller distinguishes.

use crate::reasons::Reason;

/// The state of the Restore that a reason implies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReasonClass {
    /// Waiting for a prerequisite; the operator retries.
    Waiting,
    /// A Job is running.
    Running,
    /// The Restore completed.
    Done,
    /// The Restore failed; user action is required.
    Failed,
}

crate::causes! {
    /// Why a Restore is in its state.
    RestoreReason {
        /// No matching snapshot exists yet.
        SnapshotNotFound => SnapshotNotFound,
        SnapshotNotReady => WaitingForBackup,
        PolicyNotFound => PolicyNotReady,
        PolicyInvalid => PolicyNotReady,
        /// The Restore would pass over a snapshot of another identity or cluster.
        OtherIdentity => IdentityMismatch,
        /// The Restore would pass over a snapshot in the recycle bin.
        InBin => SnapshotsInBin,
        /// The newest snapshot is empty, but an earlier one is not.
        EmptySnapshot => SourceShrank,
        InDoubt => BackupInDoubt,
        TargetNotFound => PvcNotFound,
        /// The target, or another PVC of a pod that would have to stop, is being deleted.
        TargetTerminating => PvcTerminating,
        /// No PVC uses the Restore as its data source.
        WaitingForClaim => WaitingForConsumer,
        WaitingForConsumer => WaitingForConsumer,
        WaitingForVolume => WaitingForVolume,
        BackendUnreachable => BackendUnreachable,
        CredentialsRefused => CredentialsRefused,
        JobInterrupted => JobInterrupted,
        /// A Job is selecting the snapshot.
        Resolving => Running,
        Restoring => Running,
        RestoreSucceeded => RestoreSucceeded,
        NoSnapshot => NoSnapshot,
        TargetAlreadyBound => TargetAlreadyBound,
        InvalidSpec => InvalidSpec,
        /// The Restore is a copy of one that has already started.
        Copied => StatusLost,
        /// There is no matching snapshot, and the wait is over.
        SnapshotMissing => SnapshotNotFound,
        /// The identity has snapshots of several paths.
        AmbiguousIdentity => InvalidSpec,
        IdentityNotAllowed => IdentityNotAllowed,
        TargetExists => TargetNotUsable,
        TargetNotEmpty => TargetNotUsable,
        TargetIsRepository => TargetNotUsable,
        /// The target has the wrong volume mode, has too little room, or has a conflicting file.
        TargetUnsuitable => TargetNotUsable,
        /// The new volume could get, or has got, a directory with other data.
        VolumeShared => VolumeShared,
        /// A dry run could not mount the target while another pod used it.
        TargetNotShareable => TargetInUse,
        /// The Job's user may not write to the target.
        TargetDenied => RestoreNeedsRoot,
        RepositoryReplaced => RepositoryReplaced,
        MetadataNotRestored => MetadataNotRestored,
        DeadlineExceeded => DeadlineExceeded,
        RestoreFailed => OperationFailed,
        PopulateHijacked => PopulateHijacked,
        ..
        /// The Job cannot start yet.
        Blocked,
    }
}

impl From<Reason> for RestoreReason {
    fn from(obstacle: Reason) -> Self {
        Self::Blocked(obstacle)
    }
}

impl RestoreReason {
    /// The state of the Restore for this reason.
    #[must_use]
    pub fn class(self) -> ReasonClass {
        match self {
            Self::SnapshotNotFound
            | Self::SnapshotNotReady
            | Self::PolicyNotFound
            | Self::PolicyInvalid
            | Self::OtherIdentity
            | Self::InBin
            | Self::InDoubt
            | Self::EmptySnapshot
            | Self::TargetNotFound
            | Self::WaitingForClaim
            | Self::WaitingForConsumer
            | Self::WaitingForVolume
            | Self::BackendUnreachable
            | Self::CredentialsRefused
            | Self::JobInterrupted
            | Self::Blocked(_) => ReasonClass::Waiting,
            Self::Resolving | Self::Restoring => ReasonClass::Running,
            Self::RestoreSucceeded | Self::NoSnapshot | Self::TargetAlreadyBound => ReasonClass::Done,
            Self::InvalidSpec
            | Self::Copied
            | Self::SnapshotMissing
            | Self::AmbiguousIdentity
            | Self::IdentityNotAllowed
            | Self::TargetTerminating
            | Self::TargetExists
            | Self::TargetNotEmpty
            | Self::TargetIsRepository
            | Self::TargetUnsuitable
            | Self::VolumeShared
            | Self::TargetNotShareable
            | Self::TargetDenied
            | Self::RepositoryReplaced
            | Self::MetadataNotRestored
            | Self::DeadlineExceeded
            | Self::RestoreFailed
            | Self::PopulateHijacked => ReasonClass::Failed,
        }
    }
}
