//! Condition and event reasons of a Maintenance object, with their explanations for the reference docs.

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

/// Reason of a Maintenance's conditions and events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Reason {
    /// The next runs are in the status.
    Scheduled,
    /// Another client owns maintenance.
    MaintainedElsewhere,
    /// A maintenance Job is running.
    MaintenanceRunning,
    /// The repository object does not exist.
    RepositoryNotFound,
    /// The repository is not connected.
    RepositoryNotReady,
    /// `spec.suspend` of the repository.
    RepositorySuspended,
    /// The repository object is read-only.
    RepositoryReadOnly,
    /// The storage backend is unreachable.
    BackendUnreachable,
    /// A credentials Secret is missing from the Job namespace.
    MissingCredentialsSecret,
    /// A credentials Secret lacks a key.
    MissingCredentialsKey,
    /// The repository's PVC is missing from the Job namespace.
    MissingRepositoryClaim,
    /// The CA bundle is missing from the Job namespace.
    MissingCaBundle,
    /// The Job namespace is terminating or missing.
    JobNamespaceUnavailable,
    /// An unrelated Job has the same name.
    JobNameTaken,
    /// The API server rejected the Job.
    JobRefused,
    /// The last run failed and is tried again.
    MaintenanceFailed,
    /// All deletions are paused.
    DeletionsPaused,
    /// A mass deletion is held.
    MassDeletionHeld,
    /// A verification scan is due.
    VerificationScanDue,
    /// A delete Job runs or waits.
    DeletionsRunning,
    /// A maintenance Job of another object has not ended.
    OtherMaintenanceRunning,
    /// The spec is invalid.
    InvalidSpec,
    /// A schedule is invalid.
    InvalidSchedule,
    /// The Maintenance is not in the repository's Job namespace.
    NamespaceNotAllowed,
    /// An older Maintenance targets the same repository.
    DuplicateMaintenance,
    /// Another client owns maintenance, and the user must decide on a takeover.
    TakeoverRequired,
    /// The storage location contains a different repository.
    RepositoryReplaced,
}

impl Reason {
    /// Every reason, in the order of the docs.
    pub const ALL: [Self; 27] = [
        Self::Scheduled,
        Self::MaintainedElsewhere,
        Self::MaintenanceRunning,
        Self::RepositoryNotFound,
        Self::RepositoryNotReady,
        Self::RepositorySuspended,
        Self::RepositoryReadOnly,
        Self::BackendUnreachable,
        Self::MissingCredentialsSecret,
        Self::MissingCredentialsKey,
        Self::MissingRepositoryClaim,
        Self::MissingCaBundle,
        Self::JobNamespaceUnavailable,
        Self::JobNameTaken,
        Self::JobRefused,
        Self::MaintenanceFailed,
        Self::DeletionsPaused,
        Self::MassDeletionHeld,
        Self::VerificationScanDue,
        Self::DeletionsRunning,
        Self::OtherMaintenanceRunning,
        Self::InvalidSpec,
        Self::InvalidSchedule,
        Self::NamespaceNotAllowed,
        Self::DuplicateMaintenance,
        Self::TakeoverRequired,
        Self::RepositoryReplaced,
    ];

    /// The CamelCase reason.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Scheduled => "Scheduled",
            Self::MaintainedElsewhere => "MaintainedElsewhere",
            Self::MaintenanceRunning => "MaintenanceRunning",
            Self::RepositoryNotFound => "RepositoryNotFound",
            Self::RepositoryNotReady => "RepositoryNotReady",
            Self::RepositorySuspended => "RepositorySuspended",
            Self::RepositoryReadOnly => "RepositoryReadOnly",
            Self::BackendUnreachable => "BackendUnreachable",
            Self::MissingCredentialsSecret => "MissingCredentialsSecret",
            Self::MissingCredentialsKey => "MissingCredentialsKey",
            Self::MissingRepositoryClaim => "MissingRepositoryClaim",
            Self::MissingCaBundle => "MissingCaBundle",
            Self::JobNamespaceUnavailable => "JobNamespaceUnavailable",
            Self::JobNameTaken => "JobNameTaken",
            Self::JobRefused => "JobRefused",
            Self::MaintenanceFailed => "MaintenanceFailed",
            Self::DeletionsPaused => "DeletionsPaused",
            Self::MassDeletionHeld => "MassDeletionHeld",
            Self::VerificationScanDue => "VerificationScanDue",
            Self::DeletionsRunning => "DeletionsRunning",
            Self::OtherMaintenanceRunning => "OtherMaintenanceRunning",
            Self::InvalidSpec => "InvalidSpec",
            Self::InvalidSchedule => "InvalidSchedule",
            Self::NamespaceNotAllowed => "NamespaceNotAllowed",
            Self::DuplicateMaintenance => "DuplicateMaintenance",
            Self::TakeoverRequired => "TakeoverRequired",
            Self::RepositoryReplaced => "RepositoryReplaced",
        }
    }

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
            | Self::OtherMaintenanceRunning => ReasonClass::Ready,
            Self::RepositoryNotFound
            | Self::RepositoryNotReady
            | Self::RepositorySuspended
            | Self::RepositoryReadOnly
            | Self::BackendUnreachable
            | Self::MissingCredentialsSecret
            | Self::MissingCredentialsKey
            | Self::MissingRepositoryClaim
            | Self::MissingCaBundle
            | Self::JobNamespaceUnavailable
            | Self::JobNameTaken
            | Self::JobRefused
            | Self::MaintenanceFailed
            | Self::DeletionsPaused
            | Self::MassDeletionHeld => ReasonClass::Reconciling,
            Self::InvalidSpec
            | Self::InvalidSchedule
            | Self::NamespaceNotAllowed
            | Self::DuplicateMaintenance
            | Self::TakeoverRequired
            | Self::RepositoryReplaced => ReasonClass::Stalled,
        }
    }

    /// Explanation and remedy, for the docs and as the default condition message.
    #[must_use]
    pub fn meaning(self) -> &'static str {
        match self {
            Self::Scheduled => {
                "The next runs are in status.quick.nextScheduledAt and status.full.nextScheduledAt."
            }
            Self::MaintainedElsewhere => {
                "Another client owns maintenance of this repository and ownership.takeoverPolicy is \
                 Never, so Holdfast skips maintenance. The LeaseOwned condition names the owner. \
                 Ownership is checked again at each scheduled run."
            }
            Self::MaintenanceRunning => {
                "A maintenance Job is running. Delete Jobs for the repository wait until it finishes."
            }
            Self::RepositoryNotFound => {
                "The repository in spec.repository does not exist. Create it, or recreate the \
                 Maintenance with the correct name."
            }
            Self::RepositoryNotReady => {
                "The repository is not ready; see its conditions. Maintenance resumes once it is ready."
            }
            Self::RepositoryReadOnly => {
                "The repository is read-only. Set its spec.mode to ReadWrite, or delete the Maintenance."
            }
            Self::RepositorySuspended => {
                "The repository has spec.suspend set. Maintenance resumes once it is resumed."
            }
            Self::BackendUnreachable => {
                "The repository's storage backend is unreachable. Maintenance resumes once a health probe \
                 succeeds."
            }
            Self::MissingCredentialsSecret => {
                "The Secret with the repository password or bucket credentials is missing from the \
                 Job's namespace. Create it."
            }
            Self::MissingCredentialsKey => {
                "A credentials Secret of the repository lacks a required key. Add the key."
            }
            Self::MissingRepositoryClaim => {
                "The repository's PVC is missing from the Job's namespace. Create it."
            }
            Self::MissingCaBundle => {
                "The CA bundle ConfigMap is missing or lacks the referenced key. Create or correct it."
            }
            Self::JobNamespaceUnavailable => {
                "Cannot create the maintenance Job: the namespace is terminating or missing."
            }
            Self::JobNameTaken => {
                "A Job with the same name exists and does not belong to this Maintenance. Delete that Job."
            }
            Self::JobRefused => {
                "The API server rejected the maintenance Job; the condition message has the error. \
                 The operator retries."
            }
            Self::MaintenanceFailed => {
                "The last maintenance run failed; the condition message has the error. The operator \
                 retries with backoff, from ten minutes up to six hours."
            }
            Self::DeletionsPaused => {
                "The Helm value deletions.paused is set, which also pauses maintenance that reclaims \
                 space. Maintenance resumes once it is unset."
            }
            Self::MassDeletionHeld => {
                "A mass deletion is awaiting approval on this repository. To keep accidentally \
                 deleted data recoverable, maintenance that reclaims space waits until the deletion is \
                 approved or rejected."
            }
            Self::VerificationScanDue => {
                "A repository scan is about to verify that recently deleted snapshots have not reappeared. \
                 Maintenance that reclaims space waits a few minutes for the scan."
            }
            Self::DeletionsRunning => {
                "A delete Job is running or pending on the repository. Maintenance starts when that \
                 Job finishes."
            }
            Self::OtherMaintenanceRunning => {
                "Another Maintenance is running a Job on the same physical repository. This run \
                 starts when that Job finishes."
            }
            Self::InvalidSpec => "The spec is invalid; the condition message names the field.",
            Self::InvalidSchedule => "A schedule is invalid; the condition message names the field.",
            Self::NamespaceNotAllowed => {
                "A Maintenance must be in the namespace of its Repository, or in the operator's \
                 namespace for a ClusterRepository. Recreate it there."
            }
            Self::DuplicateMaintenance => {
                "An older Maintenance targets the same physical repository, and only one is allowed. \
                 Delete one of them."
            }
            Self::TakeoverRequired => {
                "Another client owns maintenance of this repository and ownership.takeoverPolicy is \
                 PromptCondition. If that client is no longer in use, set the policy to Force; \
                 otherwise delete this Maintenance."
            }
            Self::RepositoryReplaced => {
                "The storage location now contains a different repository, which was not modified. \
                 Restore the original repository, or create a new Repository or ClusterRepository for \
                 the new one."
            }
        }
    }
}
