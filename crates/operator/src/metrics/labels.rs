//! Enums for the label values of the backup controllers' Prometheus metrics.

use crate::cache::keys::RepositoryKey;
use holdfast_runtime::label;

label! {
    /// What happened to a deleted Snapshot's data.
    DeletionOutcome {
        /// Deleted and verified.
        Deleted = "deleted",
        /// Moved to the recycle bin. Counted again as `deleted` when it expires.
        Binned = "binned",
        /// The policy keeps the data.
        Retained = "retained",
        /// Left behind without contacting the repository.
        Orphaned = "orphaned",
        /// Kept when the schedule was deleted.
        CascadeRetained = "cascade_retained",
        /// Kept when the policy was deleted.
        PolicyCascadeRetained = "policy_cascade_retained",
    }
}

label! {
    /// The result of a delete Job.
    BatchOutcome {
        /// Every deletion was confirmed.
        Succeeded = "succeeded",
        /// At least one deletion was not confirmed.
        Failed = "failed",
    }
}

label! {
    /// The result for one snapshot in a delete Job.
    MemberOutcome {
        /// Confirmed gone.
        Deleted = "deleted",
        /// Not confirmed, and retried with backoff.
        Failed = "failed",
    }
}

label! {
    /// The result of a backup or restore.
    BackupResult {
        /// The run succeeded.
        Succeeded = "succeeded",
        /// The run failed.
        Failed = "failed",
    }
}

label! {
    /// The tasks of a maintenance run.
    MaintenanceMode {
        /// Inexpensive tasks only.
        Quick = "quick",
        /// All tasks.
        Full = "full",
    }
}

label! {
    /// How a maintenance run ended.
    MaintenanceResult {
        /// The run succeeded.
        Succeeded = "succeeded",
        /// The run failed.
        Failed = "failed",
        /// Skipped because another client owns the repository's maintenance.
        MaintainedElsewhere = "maintained_elsewhere",
    }
}

label! {
    /// Why a probe did not reach a repository.
    ProbeOutcome {
        /// The backend is unreachable.
        Unreachable = "unreachable",
        /// The probe timed out.
        Slow = "slow",
        /// The password is wrong.
        Credentials = "credentials",
        /// The repository is missing or was replaced.
        Vanished = "vanished",
        /// Anything else.
        Failed = "failed",
    }
}

label! {
    /// Kind of a repository object.
    RepositoryKind {
        /// Namespaced.
        Repository = "Repository",
        /// Cluster-scoped.
        ClusterRepository = "ClusterRepository",
        /// For Snapshots that record no repository.
        Unknown = "unknown",
    }
}

impl From<&RepositoryKey> for RepositoryKind {
    fn from(key: &RepositoryKey) -> Self {
        match key {
            RepositoryKey::Repository { .. } => Self::Repository,
            RepositoryKey::ClusterRepository { .. } => Self::ClusterRepository,
        }
    }
}
