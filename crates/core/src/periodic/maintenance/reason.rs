//! The states of a Maintenance that its controller distinguishes.

use crate::reasons::Reason;

/// The kstatus state that a reason implies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReasonClass {
    /// Maintenance is running or will run when due.
    Ready,
    /// A prerequisite is missing or a run is postponed; the operator retries.
    Reconciling,
    /// User action is required.
    Stalled,
}

crate::causes! {
    /// Why a Maintenance is in its state.
    MaintenanceReason {
        Scheduled => Scheduled,
        MaintainedElsewhere => MaintainedElsewhere,
        MaintenanceRunning => Running,
        /// A scan is about to verify recent deletions.
        VerificationScanDue => RepositoryBusy,
        DeletionsRunning => RepositoryBusy,
        OtherMaintenanceRunning => RepositoryBusy,
        /// The Job could not take the repository lock.
        RepositoryLocked => RepositoryBusy,
        RepositoryNotFound => RepositoryNotFound,
        RepositoryNotReady => RepositoryNotReady,
        RepositorySuspended => Suspended,
        RepositoryReadOnly => RepositoryReadOnly,
        BackendUnreachable => BackendUnreachable,
        MaintenanceFailed => OperationFailed,
        DeletionsPaused => DeletionsPaused,
        MassDeletionHeld => MassDeletionHeld,
        InvalidSpec => InvalidSpec,
        InvalidSchedule => InvalidSchedule,
        NamespaceNotAllowed => NamespaceNotAllowed,
        DuplicateMaintenance => DuplicateMaintenance,
        TakeoverRequired => TakeoverRequired,
        RepositoryReplaced => RepositoryReplaced,
        ..
        /// The Job cannot start yet.
        Blocked,
    }
}

impl From<Reason> for MaintenanceReason {
    fn from(obstacle: Reason) -> Self {
        if obstacle == Reason::RepositoryBusy {
            Self::RepositoryLocked
        } else {
            Self::Blocked(obstacle)
        }
    }
}

impl MaintenanceReason {
    /// The kstatus state for this reason.
    #[must_use]
    pub fn class(self) -> ReasonClass {
        match self {
            // Short waits are normal operation.
            Self::Scheduled
            | Self::MaintainedElsewhere
            | Self::MaintenanceRunning
            | Self::VerificationScanDue
            | Self::DeletionsRunning
            | Self::OtherMaintenanceRunning
            | Self::RepositoryLocked => ReasonClass::Ready,
            Self::RepositoryNotFound
            | Self::RepositoryNotReady
            | Self::RepositorySuspended
            | Self::RepositoryReadOnly
            | Self::BackendUnreachable
            | Self::MaintenanceFailed
            | Self::DeletionsPaused
            | Self::MassDeletionHeld
            | Self::Blocked(_) => ReasonClass::Reconciling,
            Self::InvalidSpec
            | Self::InvalidSchedule
            | Self::NamespaceNotAllowed
            | Self::DuplicateMaintenance
            | Self::TakeoverRequired
            | Self::RepositoryReplaced => ReasonClass::Stalled,
        }
    }

    /// The condition message if the controller has no details to add.
    #[must_use]
    pub fn message(self) -> String {
        match self {
            Self::Scheduled => "The next runs are in status.quick.nextScheduledAt and status.full.nextScheduledAt.",
            Self::RepositorySuspended => "The repository has spec.suspend set. Unset it to resume maintenance.",
            Self::VerificationScanDue => {
                "Maintenance that reclaims space waits a few minutes for the scan that verifies recent deletions."
            }
            Self::DeletionsRunning => "Maintenance waits for a delete Job that is running or pending.",
            Self::OtherMaintenanceRunning => "Another Maintenance is running a Job on the same physical repository.",
            Self::MaintainedElsewhere | Self::MaintenanceRunning | Self::RepositoryLocked | Self::RepositoryNotFound | Self::RepositoryNotReady | Self::RepositoryReadOnly | Self::BackendUnreachable | Self::MaintenanceFailed | Self::DeletionsPaused | Self::MassDeletionHeld | Self::InvalidSpec | Self::InvalidSchedule | Self::NamespaceNotAllowed | Self::DuplicateMaintenance | Self::TakeoverRequired | Self::RepositoryReplaced | Self::Blocked(_) => return self.reason().message(),
        }
        .to_owned()
    }
}
