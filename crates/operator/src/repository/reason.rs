//! The states of a repository's connection.

use holdfast_core::reasons::Reason;

holdfast_core::causes! {
    /// Why a Repository or ClusterRepository is in its state.
    RepositoryReason {
        Connected => Connected,
        Connecting => Connecting,
        Suspended => Suspended,
        InvalidSpec => InvalidSpec,
        InvalidPassword => InvalidPassword,
        CredentialsRefused => CredentialsRefused,
        RepositoryNotInitialized => RepositoryNotInitialized,
        RepositoryReplaced => RepositoryReplaced,
        SnapshotsDamaged => SnapshotsDamaged,
        BackendUnreachable => BackendUnreachable,
        RepositoryFull => RepositoryFull,
        BootstrapDeadlineExceeded => BootstrapDeadlineExceeded,
        ProbeDeadlineExceeded => ProbeDeadlineExceeded,
        BootstrapJobFailed => BootstrapJobFailed,
        ..
        /// A prerequisite of the Job is missing.
        Blocked,
    }
}

impl From<Reason> for RepositoryReason {
    fn from(obstacle: Reason) -> Self {
        if obstacle == Reason::NameConflict {
            // The previous Job is still terminating.
            Self::Connecting
        } else if obstacle == Reason::ApiRequestRejected {
            Self::BootstrapJobFailed
        } else {
            Self::Blocked(obstacle)
        }
    }
}

impl RepositoryReason {
    /// Whether user action is required (kstatus `Stalled`).
    #[must_use]
    pub fn is_stalled(self) -> bool {
        super::decide::phase(self, None) == holdfast_api::repository::RepositoryPhase::Failed
    }

    /// Whether the reason is a failure of the storage, as opposed to a wrong configuration.
    #[must_use]
    pub fn is_unreachable(self) -> bool {
        match self {
            Self::BackendUnreachable
            | Self::RepositoryFull
            | Self::BootstrapDeadlineExceeded
            | Self::ProbeDeadlineExceeded
            | Self::BootstrapJobFailed => true,
            Self::Connected
            | Self::Connecting
            | Self::Suspended
            | Self::InvalidSpec
            | Self::InvalidPassword
            | Self::CredentialsRefused
            | Self::RepositoryNotInitialized
            | Self::RepositoryReplaced
            | Self::SnapshotsDamaged
            | Self::Blocked(_) => false,
        }
    }
}
