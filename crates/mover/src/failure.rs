//! The error type of every operation, and its constructors.

use crate::log::log;
use holdfast_engine::{EngineError, ErrorClass, PlanError};
use holdfast_protocol::outcome::{Failure, FailureClass, OperationResult};
use holdfast_protocol::restore::{Rejection, RestoreResult};

/// A failure with the operation's partial result.
pub(crate) struct Failed {
    pub(crate) failure: Failure,
    pub(crate) result: Box<OperationResult>,
    /// The engine's error, where the dispatcher needs it to decide about another attempt.
    pub(crate) cause: Option<Box<EngineError>>,
}

impl Failed {
    pub(crate) fn new(failure: Failure, result: OperationResult) -> Self {
        Self {
            failure,
            result: Box::new(result),
            cause: None,
        }
    }

    pub(crate) fn caused_by(self, error: EngineError) -> Self {
        let cause = Some(Box::new(error));
        Self { cause, ..self }
    }
}

impl From<Failure> for Failed {
    fn from(failure: Failure) -> Self {
        Self::new(failure, OperationResult::None)
    }
}

impl From<EngineError> for Failed {
    fn from(error: EngineError) -> Self {
        Self::from(failure_of(&error)).caused_by(error)
    }
}

impl From<PlanError> for Failed {
    fn from(error: PlanError) -> Self {
        match error {
            PlanError::Rejected { why, .. } => rejected(why, error.to_string()),
            PlanError::Engine(error) => error.into(),
        }
    }
}

/// The message never quotes the engine. The dispatcher adds the engine's words for the users who may read them.
pub(crate) fn failure_of(error: &EngineError) -> Failure {
    let class = match error.class() {
        ErrorClass::InvalidPassword => FailureClass::InvalidPassword,
        ErrorClass::NotInitialized => FailureClass::RepositoryNotInitialized,
        ErrorClass::Replaced => FailureClass::RepositoryReplaced,
        ErrorClass::CredentialsRefused => FailureClass::CredentialsRefused,
        ErrorClass::Unreachable => FailureClass::BackendUnreachable,
        ErrorClass::RepositoryFull => FailureClass::RepositoryFull,
        ErrorClass::SourceUnreadable => FailureClass::SourceUnreadable,
        ErrorClass::Damaged => FailureClass::SnapshotsDamaged,
        ErrorClass::TargetUnwritable | ErrorClass::Killed | ErrorClass::Failed => {
            FailureClass::OperationFailed
        }
    };

    log(&format!("details: {error}"));
    match error.plain() {
        // Only the server's message says which key or permission it has rejected.
        Some(plain) if class == FailureClass::CredentialsRefused => Failure {
            details: Some(format!("{plain}. The error was: {}", error.why())),
            ..failure(class, plain)
        },
        Some(plain) => failure(class, plain),
        None => Failure {
            details: Some(error.to_string()),
            ..failure(class, error.classified())
        },
    }
}

pub(crate) fn failure(class: FailureClass, message: impl Into<String>) -> Failure {
    Failure {
        class,
        message: message.into(),
        details: None,
        log: Vec::new(),
    }
}

/// A failure that has no more specific class.
pub(crate) fn operation_failed(message: impl Into<String>) -> Failure {
    failure(FailureClass::OperationFailed, message)
}

/// A restore that has written nothing, and that a retry cannot fix.
pub(crate) fn rejected(why: Rejection, message: String) -> Failed {
    let result = OperationResult::Restore(RestoreResult::Rejected { why });
    Failed::new(operation_failed(message), result)
}

/// Makes a failure that no retry can fix a rejection, and returns whether it is such a failure.
pub(crate) fn reject_if_permanent(failed: &mut Failed) -> bool {
    let is_permanent =
        [FailureClass::OperationFailed, FailureClass::SnapshotsDamaged].contains(&failed.failure.class);
    if is_permanent && *failed.result == OperationResult::None {
        let why = Rejection::SourceUnusable;
        *failed.result = OperationResult::Restore(RestoreResult::Rejected { why });
    }
    is_permanent
}

/// A failure that must not be retried, whatever its cause.
pub(crate) fn incomplete(cause: Failure) -> Failed {
    let class = if cause.class == FailureClass::SnapshotsDamaged {
        cause.class
    } else {
        FailureClass::OperationFailed
    };

    let result = OperationResult::Restore(RestoreResult::Incomplete);
    Failed::new(Failure { class, ..cause }, result)
}
