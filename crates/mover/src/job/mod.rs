//! Reads a Job's input, the job spec, and writes its output: the termination message and the exit code.

pub(crate) mod location;
pub(crate) mod post;
pub(crate) mod progress;
pub(crate) mod settings;

use crate::failure::{Failed, failure};
use holdfast_protocol::ids::RepositoryId;
use holdfast_protocol::outcome::{Failure, FailureClass, OperationResult, Outcome};
use holdfast_protocol::restore::RestoreResult;
use holdfast_protocol::result_codes::ResultCode;
use holdfast_protocol::work::{MoverJobSpec, Operation};
use settings::Settings;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

const EXIT_NO_RETRY: u8 = 0;
const EXIT_RETRY: u8 = 1;

/// Reads and validates the job spec.
pub(crate) fn read_spec(path: &Path) -> Result<MoverJobSpec, Failure> {
    let text = std::fs::read_to_string(path).map_err(|cause| {
        let displayed = path.display();
        invalid(format!(
            "cannot read the job spec {displayed}: {cause}. The Job must mount it"
        ))
    })?;
    let spec = MoverJobSpec::parse(&text).map_err(|error| invalid(error.to_string()))?;

    match unique_id_problem(&spec) {
        Some(problem) => Err(invalid(format!("invalid job spec: {problem}"))),
        None => Ok(spec),
    }
}

fn unique_id_problem(spec: &MoverJobSpec) -> Option<&'static str> {
    let unique_id = spec.repository.unique_id.as_ref();
    if matches!(spec.operation, Operation::Bootstrap { create: true }) && unique_id.is_some() {
        Some("`create` must be false once the repository has a recorded unique id")
    } else if !matches!(spec.operation, Operation::Bootstrap { .. })
        && unique_id.is_none_or(|id| id.is_empty())
    {
        Some("every operation except bootstrap requires the repository's unique id")
    } else {
        None
    }
}

fn invalid(message: String) -> Failure {
    failure(FailureClass::InvalidWork, message)
}

pub(crate) fn outcome(done: Result<OperationResult, Failed>, unique_id: Option<RepositoryId>) -> Outcome {
    let (result, error) = match done {
        Ok(result) => (result, None),
        Err(failed) => (*failed.result, Some(failed.failure)),
    };

    Outcome {
        version: holdfast_protocol::VERSION,
        unique_id,
        error,
        result,
    }
}

/// Whether to exit with 0 so that the Job does not retry: the operation is confirmed, or it failed
/// in a way that a retry cannot fix or could make worse.
pub(crate) fn needs_no_retry(outcome: &Outcome) -> bool {
    let has_succeeded = outcome.error.is_none() && confirms_all_deletions(&outcome.result);
    let is_final = matches!(
        outcome.result,
        OperationResult::Restore(
            RestoreResult::Restored { .. } | RestoreResult::Incomplete | RestoreResult::NeedsGroup { .. }
        ) | OperationResult::Verified(_)
            | OperationResult::NeedsUser { .. }
            // Another pod would get another ephemeral volume on the same files, which could be deleted unchecked.
            | OperationResult::ForeignFiles { .. }
    );
    let class = outcome.error.as_ref().map(|error| error.class);
    let is_beyond_repair = matches!(outcome.result, OperationResult::BackedUp { .. })
        && class == Some(FailureClass::SnapshotsDamaged);

    has_succeeded || is_final || is_beyond_repair
}

/// True for an operation that deletes nothing.
fn confirms_all_deletions(result: &OperationResult) -> bool {
    let OperationResult::Batch { result_codes, .. } = result else {
        return true;
    };
    result_codes
        .chars()
        .all(|code| ResultCode::from_char(code).confirms())
}

/// Writes the outcome and turns it into an exit code. If the operation and the watchdog both call this, the second call
/// blocks until the first caller has ended the process.
pub(crate) fn finish(settings: &Settings, mut outcome: Outcome) -> u8 {
    static IS_FINISHED: AtomicBool = AtomicBool::new(false);
    while IS_FINISHED.swap(true, Ordering::Relaxed) {
        std::thread::park();
    }

    if let Some(failure) = &mut outcome.error {
        eprintln!("failed ({:?}): {}", failure.class, failure.message);
        // The log quotes the engine, whose words the tenants of a central mover must not read.
        if read_spec(&settings.work).is_ok_and(|spec| !spec.central) {
            failure.log = holdfast_engine::log::tail();
        }
    }
    if let Err(cause) = std::fs::write(&settings.termination, outcome.encode()) {
        eprintln!(
            "cannot write the termination message to {}: {cause}",
            settings.termination.display()
        );
        return EXIT_RETRY;
    }

    if needs_no_retry(&outcome) {
        EXIT_NO_RETRY
    } else {
        EXIT_RETRY
    }
}
