//! The steps that a Restore can take.

use super::facts::{Query, RestoreFacts};
use super::pvcs::Pvc;
use crate::cache::views::{JobView, RepositoryView};
use crate::jobs::driver::output::{NoResult, RAISE_DEADLINE};
use crate::jobs::{MoverJob, UNEXPECTED_RESULT};
use holdfast_api::approval::Approval;
use holdfast_api::restore::{RecordedUser, ResolvedRestore};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use holdfast_core::restore::RestoreReason;
use holdfast_protocol::outcome::FailureClass;
use holdfast_protocol::restore::{ExpectedChanges, Unrestored};
use jiff::{SignedDuration, Timestamp};
use std::sync::Arc;

/// How many bytes of a hash of UIDs are in `status.approvalToken`, so that an approval applies to only one Restore and PVC.
pub const TOKEN_DIGEST_BYTES: usize = 4;
/// Poll interval for missing prerequisites.
pub const POLL_INTERVAL: SignedDuration = SignedDuration::from_secs(10);
/// How often the progress of a running Job is copied to the status.
pub const PROGRESS_INTERVAL: SignedDuration = SignedDuration::from_secs(5);

/// What one reconcile does. Each string after a reason is a message for users.
#[derive(Debug, Clone)]
pub enum RestoreStep {
    /// Requeue after the delay, if any.
    Idle(Option<SignedDuration>),
    /// Report an obstacle and requeue.
    Wait(RestoreReason, String, SignedDuration),
    /// Like `Wait` or, after a Job, like `Retry`. Also records the value of the annotation that ends the wait.
    AwaitApproval(RestoreReason, String, String),
    Fail(RestoreReason, String),
    Finish(RestoreReason, String),
    /// Start populating this PVC.
    Begin(Box<Pvc>),
    /// The populator has no PVC, or its PVC was deleted.
    AwaitPvc,
    /// Delete obsolete Jobs. Nothing else starts until they are gone.
    DeleteJobs(Vec<Arc<JobView>>),
    /// The spec changed during the restore. Discard the progress.
    Restart,
    /// Start the Job that searches the repository for the snapshot.
    StartLookup(Box<Query>, Arc<RepositoryView>),
    /// Record the selected snapshot.
    Select(Box<ResolvedRestore>),
    /// Start a Job that writes this snapshot.
    StartWriting(Box<ResolvedRestore>, Arc<RepositoryView>),
    /// Report the progress of an unfinished Job.
    Monitor(Box<MoverJob>),
    /// End this attempt. The next one starts at the given time, or after a backoff.
    Retry(RestoreReason, String, Option<Timestamp>),
    /// Like `Retry`, and record how many pods have crashed so far.
    RetryAfterCrash(u32, String),
    /// Replace a Job that has written nothing with one that has these groups.
    RetryAs(RecordedUser, String),
    /// Create the temporary ("prime") PVC that receives the data on behalf of the target PVC.
    CreatePrime,
    /// Create the PVC of `spec.target.pvc`.
    CreatePvc,
    /// Delete that PVC, because it waits for the volume of an earlier prime PVC.
    DeleteReservation,
    /// Complete a dry run, and record what it found in the volume.
    Checked(Option<Box<ExpectedChanges>>),
    /// Record the statistics of the finished Job.
    Written(Box<Written>),
    /// Hand over the files that `ignoreErrors` recovered, and then fail with this message.
    Salvaged(String),
    /// Move the named PersistentVolume from the temporary PVC to this target PVC.
    Rebind(String, Box<Pvc>),
}

/// The result of a restore Job that wrote all files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Written {
    pub files: u64,
    pub bytes: u64,
    /// File metadata that could not be restored.
    pub not_set: Unrestored,
    /// Set if the missing metadata fails the Restore.
    pub failed: Option<String>,
}

impl RestoreStep {
    /// Returns the step that starts a Job, or waits if the repository cannot be used.
    pub(super) fn with_repository(
        facts: &RestoreFacts,
        start: impl FnOnce(Arc<RepositoryView>) -> Self,
    ) -> Self {
        match facts.repository.clone() {
            Some(Ok(repository)) => start(repository),
            Some(Err(blocked)) => Self::Wait(blocked.reason.into(), blocked.message, POLL_INTERVAL),
            None => Self::Idle(Some(POLL_INTERVAL)),
        }
    }

    /// Returns the step after a Job that finished without the expected result. Only a failure of the storage is retried.
    pub(super) fn after_failure(job: &MoverJob) -> Self {
        let failure = match job.output.outcome().map(|outcome| outcome.error.clone()) {
            Ok(Some(failure)) => failure,
            Ok(None) => return Self::Fail(RestoreReason::RestoreFailed, UNEXPECTED_RESULT.to_owned()),
            Err(cause @ NoResult::VolumeShared { is_cache: true, .. }) => {
                return Self::Retry(RestoreReason::JobInterrupted, cause.to_string(), None);
            }
            Err(cause @ NoResult::DeadlineExceeded(_)) => {
                let message = format!(
                    "The restore was stopped: {cause}. The target may be partially restored. {RAISE_DEADLINE}"
                );
                return Self::Fail(RestoreReason::DeadlineExceeded, message);
            }
            Err(cause) => {
                let message = format!("The Job failed: {cause}. The target may be partially restored.");
                return Self::Fail(RestoreReason::RestoreFailed, message);
            }
        };

        let message = failure.message;
        match failure.class {
            FailureClass::BackendUnreachable => Self::Retry(RestoreReason::BackendUnreachable, message, None),
            FailureClass::Stalled => Self::Retry(Reason::JobStalled.into(), message, None),
            FailureClass::CredentialsRefused => Self::Retry(RestoreReason::CredentialsRefused, message, None),
            FailureClass::RepositoryReplaced => Self::Fail(RestoreReason::RepositoryReplaced, message),
            FailureClass::InvalidPassword
            | FailureClass::RepositoryNotInitialized
            | FailureClass::RepositoryFull
            | FailureClass::SourceUnreadable
            | FailureClass::SourceChanged
            | FailureClass::SnapshotsDamaged
            | FailureClass::InvalidWork
            | FailureClass::OperationFailed
            | FailureClass::Unknown => Self::Fail(RestoreReason::RestoreFailed, message),
        }
    }
}

/// The commands that grant the approval with this `token`, with and without the plugin.
pub fn approval_commands(facts: &RestoreFacts, token: &str) -> String {
    let name = facts.key().name;
    let approve = Command::new("approve")
        .arg(format!("restore/{name}"))
        .namespace(facts.namespace());
    let annotate =
        Approval::SkippedBackups.command(Some(facts.namespace()), &format!("kopiarestore/{name}"), token);
    format!("`{approve}` or `{annotate}`")
}
