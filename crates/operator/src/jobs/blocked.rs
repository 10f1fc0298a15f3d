//! The reasons why a Job cannot be started yet, and the condition reason that each resource kind reports for them.

use crate::context::Error;
use holdfast_core::reasons::{BackupReason, RepositoryReason};
use holdfast_core::{maintenance, restore};

/// An obstacle that the controller reports in a condition and checks again later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocked<R = BlockReason> {
    /// The condition reason.
    pub reason: R,
    /// The cause and the remedy.
    pub message: String,
}

impl<R> Blocked<R> {
    /// Pairs a reason with its message.
    pub fn new(reason: R, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { reason, message }
    }

    /// Converts to the reason type of a resource kind.
    pub fn convert<T: From<R>>(self) -> Blocked<T> {
        Blocked::new(self.reason.into(), self.message)
    }
}

/// Why the Job lifecycle cannot proceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlockReason {
    /// A Secret does not exist or may not be read.
    MissingCredentialsSecret,
    /// A Secret lacks a required key.
    MissingCredentialsKey,
    /// The PVC of a filesystem repository does not exist.
    MissingRepositoryClaim,
    /// The ConfigMap with the backend's CA bundle, or its key, does not exist.
    MissingCaBundle,
    /// The credentials may not be copied into the Job's namespace.
    CredentialProjectionNotAllowed,
    /// An unrelated Secret has the name of the projected Secret.
    ProjectedSecretTaken,
    /// A delete Job holds or waits for the repository lock.
    DeletionsRunning,
    /// A maintenance Job holds the repository lock.
    OtherMaintenanceRunning,
    /// A pin Job holds the repository lock.
    WaitingForPinJob,
    /// Too many backups and restores are running.
    ConcurrencyLimitReached,
    /// The namespace is terminating or missing.
    JobNamespaceUnavailable,
    /// An unrelated Job has the same name.
    JobNameTaken,
    /// The API server rejected the Job or its pod.
    JobRefused,
}

/// Maps the reasons that a target enum shares by name, then the rest by pattern.
macro_rules! convert {
    ($target:ty, [$($same:ident),*], $($rest:pat => $to:ident),*) => {
        impl From<BlockReason> for $target {
            fn from(reason: BlockReason) -> Self {
                use BlockReason::*;
                match reason {
                    MissingCredentialsSecret => Self::MissingCredentialsSecret,
                    MissingRepositoryClaim => Self::MissingRepositoryClaim,
                    MissingCaBundle => Self::MissingCaBundle,
                    JobNamespaceUnavailable => Self::JobNamespaceUnavailable,
                    $($same => Self::$same,)*
                    $($rest => Self::$to,)*
                }
            }
        }
    };
}

convert!(BackupReason,
    [ConcurrencyLimitReached, MissingCredentialsKey, CredentialProjectionNotAllowed, ProjectedSecretTaken, DeletionsRunning, JobNameTaken],
    _ => JobRefused);
convert!(restore::Reason, [CredentialProjectionNotAllowed, ProjectedSecretTaken, JobNameTaken],
    MissingCredentialsKey => MissingCredentialsSecret, _ => JobRefused);
convert!(maintenance::Reason, [MissingCredentialsKey, DeletionsRunning, OtherMaintenanceRunning, JobNameTaken],
    _ => JobRefused);
convert!(RepositoryReason, [MissingCredentialsKey], JobNameTaken => Connecting, _ => BootstrapJobFailed);

impl BlockReason {
    /// The reason as it appears in conditions.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        if self == Self::WaitingForPinJob {
            "WaitingForPinJob"
        } else if self == Self::OtherMaintenanceRunning {
            "OtherMaintenanceRunning"
        } else {
            BackupReason::from(self).as_str()
        }
    }
}

impl From<BlockReason> for &'static str {
    fn from(reason: BlockReason) -> Self {
        reason.as_str()
    }
}

/// Lets a sequence of checks return both obstacles and errors with `?`.
#[derive(Debug)]
pub enum StartError<R = BlockReason> {
    /// To be reported in a condition.
    Blocked(Blocked<R>),
    /// Fails the reconcile.
    Failed(Error),
}

impl<R> StartError<R> {
    /// Separates obstacles (inner result) from errors (outer result).
    pub fn split<T>(result: Result<T, Self>) -> Result<Result<T, Blocked<R>>, Error> {
        match result {
            Ok(value) => Ok(Ok(value)),
            Err(Self::Blocked(blocked)) => Ok(Err(blocked)),
            Err(Self::Failed(error)) => Err(error),
        }
    }
}

/// Creates a [`StartError::Blocked`].
pub fn blocked<R>(reason: R, message: impl Into<String>) -> StartError<R> {
    StartError::Blocked(Blocked::new(reason, message))
}

impl<R, E: Into<Error>> From<E> for StartError<R> {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

impl<R: From<BlockReason>> From<Blocked> for StartError<R> {
    fn from(blocked: Blocked) -> Self {
        Self::Blocked(blocked.convert())
    }
}
