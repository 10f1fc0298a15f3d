//! Interprets the output of a finished delete Job.
//!
//! A deletion is confirmed only by a complete result from the expected repository. A failure of the whole Job
//! counts against the repository, not against individual Snapshots.

use crate::jobs::Output;
use crate::jobs::driver::output::failure_reason;
use holdfast_core::reasons::Reason;
use holdfast_protocol::ids::RepositoryId;
use holdfast_protocol::outcome::{FailureClass, OperationResult};
use holdfast_protocol::result_codes::ResultCode;

/// What a finished delete Job achieved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobOutcome {
    /// The Job reported a result for every snapshot.
    Members {
        /// In the order of the job spec.
        results: Vec<MemberResult>,
        /// Truncated IDs of snapshots that retention kept but the Job did not find.
        missing: Vec<String>,
    },
    /// The Job could not start, could not connect, or reported no usable result.
    Repository { reason: Reason, message: String },
}

/// The result for one snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberResult {
    pub code: ResultCode,
    /// Why the deletion failed; empty on success.
    pub explanation: String,
}

/// Interprets the output of a Job that had to delete `members` snapshots from repository `unique_id`.
#[must_use]
pub fn interpret(members: usize, unique_id: &RepositoryId, output: &Output) -> JobOutcome {
    let outcome = match output {
        Output::Reported { outcome, .. } => outcome,
        Output::Missing(explanation) => {
            return JobOutcome::Repository {
                reason: Reason::JobResultMissing,
                message: format!(
                    "The delete Job reported no result: {explanation}. No deletion is confirmed."
                ),
            };
        }
    };

    let failure = outcome.error.as_ref();
    let error = failure.map(|failure| failure.message.clone());
    let Some(result_codes) = outcome.result_codes(members) else {
        return JobOutcome::Repository {
            reason: failure.map_or(Reason::JobResultMissing, |failure| failure_reason(failure.class)),
            message: error.unwrap_or_else(|| {
                "The delete Job did not report one result per backup, so no deletion is confirmed. Check \
                 that the Helm values image.operator and image.mover have the same version."
                    .to_owned()
            }),
        };
    };

    // Absence from a different repository proves nothing.
    if outcome.unique_id.as_ref() != Some(unique_id) {
        return JobOutcome::Repository {
            reason: Reason::RepositoryReplaced,
            message: error.unwrap_or_else(|| {
                format!(
                    "The delete Job connected to repository {} instead of {unique_id}. No deletion is \
                     confirmed.",
                    outcome.unique_id.as_deref().unwrap_or("(unknown)")
                )
            }),
        };
    }

    if let Some(failure) = failure
        && is_repository_failure(failure.class)
        && result_codes
            .iter()
            .all(|code| matches!(code, ResultCode::Failed | ResultCode::RepositoryReplaced))
    {
        return JobOutcome::Repository {
            reason: failure_reason(failure.class),
            message: failure.message.clone(),
        };
    }

    let results = result_codes
        .into_iter()
        .map(|code| MemberResult {
            code,
            explanation: explanation(code, error.as_deref()),
        })
        .collect();
    let missing = if let OperationResult::Batch { missing, .. } = &outcome.result {
        missing.clone()
    } else {
        Vec::new()
    };
    JobOutcome::Members { results, missing }
}

fn is_repository_failure(class: FailureClass) -> bool {
    match class {
        FailureClass::InvalidPassword
        | FailureClass::CredentialsRefused
        | FailureClass::RepositoryNotInitialized
        | FailureClass::RepositoryReplaced
        | FailureClass::RepositoryFull
        | FailureClass::Stalled
        | FailureClass::SnapshotsDamaged
        | FailureClass::BackendUnreachable => true,
        FailureClass::SourceUnreadable
        | FailureClass::SourceChanged
        | FailureClass::InvalidWork
        | FailureClass::OperationFailed
        | FailureClass::Unknown => false,
    }
}

fn explanation(code: ResultCode, error: Option<&str>) -> String {
    match code {
        ResultCode::Deleted | ResultCode::Absent => String::new(),
        ResultCode::NotInRepository => {
            "The backup is not in this repository and was never recorded there. It may be in another \
             one, so it does not count as deleted."
                .to_owned()
        }
        ResultCode::Failed => error
            .unwrap_or("The backup could not be deleted; the delete Job gave no reason.")
            .to_owned(),
        ResultCode::StillListed => {
            "The delete command succeeded, but the backup is still listed in the repository.".to_owned()
        }
        ResultCode::Mismatch => {
            "The backup was not deleted: its source or start time in the repository differs from this \
             object's status."
                .to_owned()
        }
        ResultCode::RepositoryReplaced => {
            "The backup was not deleted: the repository's unique ID differs from the recorded one.".to_owned()
        }
        ResultCode::KeptSnapshotMissing => {
            "The backup was not pruned: some backups that retention kept instead are missing from the \
             repository. The prune will be re-evaluated."
                .to_owned()
        }
        ResultCode::Pinned => "The backup is pinned in the repository.".to_owned(),
        ResultCode::OtherCluster => {
            "The backup was not deleted: it is tagged as belonging to another cluster.".to_owned()
        }
    }
}

#[cfg(test)]
#[path = "outcome_tests.rs"]
mod tests;
