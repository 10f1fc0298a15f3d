//! The error type of the backup engines: a class for callers to branch on, and a message that says what
//! failed, why, and what to do.

use std::fmt;
use std::path::Path;

pub(crate) const TARGET_ADVICE: &str = "Check that the target volume has free space and is writable by the \
    Job's user, or restore into an empty volume";
pub(crate) const DAMAGED_ADVICE: &str = "The repository is damaged: restore a different snapshot, or set \
    spec.options.ignoreErrors to recover the readable files";

/// The kind of failure. Callers branch on this, never on the message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ErrorClass {
    /// The password does not open the repository.
    InvalidPassword,
    /// The location is readable and contains no repository.
    NotInitialized,
    /// The location now holds a different repository than the one that was opened.
    Replaced,
    /// The object store rejected the credentials or denied the request. The repository may well exist.
    CredentialsRefused,
    /// The repository cannot be read or written.
    Unreachable,
    /// Part of the backup source cannot be read.
    SourceUnreadable,
    /// The restore target cannot be written or has a conflicting entry. Retrying does not help.
    TargetUnwritable,
    /// The backend is reachable, but snapshot data is corrupt or missing. Retrying does not help.
    Damaged,
    /// Anything else.
    Failed,
}

/// A failed engine operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct EngineError {
    class: ErrorClass,
    message: String,
    /// Replaces the message if the cause is a known one.
    plain: Option<String>,
}

impl EngineError {
    /// Builds the message `<context>: <why>. <advice>`.
    #[must_use]
    pub fn new(class: ErrorClass, context: impl fmt::Display, why: impl fmt::Display, advice: &str) -> Self {
        let why = why.to_string();
        let why = why.trim().trim_end_matches('.');
        Self {
            class,
            message: format!("{context}: {why}. {advice}"),
            plain: crate::diagnosis::of(class, why).map(|(cause, fix)| format!("{context}: {cause}. {fix}")),
        }
    }

    pub(crate) fn unreadable(root: &Path, cause: &std::io::Error) -> Self {
        Self::new(
            ErrorClass::Unreachable,
            format!("cannot read the repository directory {}", root.display()),
            cause,
            "Check that the volume is mounted and readable for the Job's user",
        )
    }

    pub(crate) fn target(path: &Path, cause: impl fmt::Display) -> Self {
        let context = format!("cannot restore to {}", path.display());
        Self::new(ErrorClass::TargetUnwritable, context, cause, TARGET_ADVICE)
    }

    pub(crate) fn not_restored(why: impl fmt::Display) -> Self {
        Self::new(
            ErrorClass::Failed,
            "cannot restore the snapshot",
            why,
            "Check the snapshot's id and the target",
        )
    }

    /// The cause and its fix without the text of kopia or a library. `None` unless the cause is a known one.
    #[must_use]
    pub fn plain(&self) -> Option<&str> {
        self.plain.as_deref()
    }

    /// The kind of failure.
    #[must_use]
    pub fn class(&self) -> ErrorClass {
        self.class
    }
}
