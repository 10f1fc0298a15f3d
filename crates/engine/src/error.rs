//! The error type of the backup engines: a class for callers to branch on, and a message that says what
//! failed, why, and what to do.

use crate::Location;
use crate::backend::auth;
use crate::diagnosis::{self, Response};
use crate::files::shown;
use crate::outage::Outage;
use holdfast_protocol::text::shorten;
use std::path::Path;
use std::{fmt, io};

/// A longer cause would push the advice out of the Job's result.
const MAX_CAUSE_BYTES: usize = 1_500;

/// For an error of the target whose cause has no remedy of its own.
pub(crate) const TARGET_ADVICE: &str = "Check the volume and its storage";
/// For the Kopia engine, which alone has replication.
pub(crate) const NO_REPOSITORY_ADVICE: &str = "Check spec.backend, including the last slash of a prefix. If the repository was lost, \
    the copy of a RepositoryReplication may hold the backups. For a new repository, set spec.create.enabled";
/// For a location that cannot get a new repository. Neither engine recognizes the files of the other.
pub(crate) const NOT_EMPTY_ADVICE: &str = "Delete nothing: the files may be a repository of another spec.engine. If they \
    are not, give the new repository a path or prefix of its own";
pub(crate) const DAMAGED_ADVICE: &str = "The repository is damaged: use a different backup, or take \
    a new backup, which can repair the data if the volume still has it";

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
    /// The repository's storage has no space left.
    RepositoryFull,
    /// Part of the backup source cannot be read. For this class, the plugin advises a backup as root.
    SourceUnreadable,
    /// The restore target cannot be written or has a conflicting entry. Retrying does not help.
    TargetUnwritable,
    /// The backend is reachable, but snapshot data is corrupt or missing. Retrying does not help.
    Damaged,
    /// The engine's process received `SIGKILL`, usually because it ran out of memory.
    Killed,
    /// Anything else.
    Failed,
}

impl ErrorClass {
    /// The more specific class that the text of a storage error shows, if any.
    fn refined_by(self, why: &str) -> Self {
        if self == Self::Unreachable && diagnosis::of(Self::RepositoryFull, why).is_some() {
            Self::RepositoryFull
        } else if matches!(self, Self::Unreachable | Self::CredentialsRefused)
            && diagnosis::of(Self::Failed, why).is_some()
        {
            Self::Failed
        } else {
            self
        }
    }

    /// The advice for a storage error of this class whose cause is not a known one.
    pub(crate) fn storage_advice(self) -> &'static str {
        if self == Self::CredentialsRefused {
            auth::ADVICE
        } else {
            diagnosis::STORAGE_ADVICE
        }
    }

    fn describe(self) -> &'static str {
        match self {
            Self::InvalidPassword => "the password is wrong",
            Self::NotInitialized => "the storage contains no repository",
            Self::Replaced => "the storage contains a different repository",
            Self::CredentialsRefused => "the storage denied access",
            Self::Unreachable => "the storage cannot be read or written",
            Self::RepositoryFull => "the storage is full",
            Self::SourceUnreadable => "a part of the source volume cannot be read",
            Self::TargetUnwritable => "the target volume cannot be written",
            Self::Damaged => "stored data is corrupt or missing",
            Self::Killed => "the backup engine was killed",
            Self::Failed => "the backup engine reported an error",
        }
    }
}

/// A failed engine operation. `Display` may quote the engine, which may quote anything that it has read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{context}: {}. {advice}", shorten(.why, MAX_CAUSE_BYTES))]
pub struct EngineError {
    class: ErrorClass,
    context: Box<str>,
    why: String,
    advice: Box<str>,
    /// Replaces the message if the cause is a known one.
    plain: Option<String>,
    /// The pack whose read has failed, if it is known.
    pack: Option<Box<str>>,
    /// See [`Self::invalid`].
    is_invalid: bool,
    pub(crate) outage: Outage,
}

impl EngineError {
    /// Builds the message `<context>: <why>. <advice>`. Only `why` may contain the text of an engine or a server.
    /// [`ErrorClass::Unreachable`] becomes [`ErrorClass::RepositoryFull`] if that text says so.
    /// A storage error that no retry can fix becomes [`ErrorClass::Failed`].
    #[must_use]
    pub fn new(class: ErrorClass, context: impl fmt::Display, why: impl fmt::Display, advice: &str) -> Self {
        let text = diagnosis::without_html(&why.to_string());
        let class = class.refined_by(&text);
        let known = diagnosis::of(class, &text);

        let why = match Response::find(&text) {
            Some(response) => format!("{}{response}", response.context),
            None => text.clone(),
        };

        Self {
            class,
            context: context.to_string().into(),
            why: why.trim().trim_end_matches('.').to_owned(),
            advice: advice.into(),
            plain: known.map(|known| format!("{context}: {}. {}", known.cause, known.fix)),
            pack: None,
            is_invalid: false,
            outage: Outage::of(class, &text),
        }
    }

    /// The error of a failed request to the storage, with the class and the advice that the text `why` shows.
    pub(crate) fn storage(context: &str, why: impl fmt::Display) -> Self {
        let why = why.to_string();
        let class = diagnosis::storage_class(&why).unwrap_or(ErrorClass::Unreachable);
        Self::new(class, context, why, class.storage_advice())
    }

    /// Like [`Self::new`], for a `why` that every user may read: Holdfast's own words, and the user's own paths.
    pub(crate) fn explained(
        class: ErrorClass,
        context: impl fmt::Display,
        why: impl fmt::Display,
        advice: &str,
    ) -> Self {
        let mut error = Self::new(class, context, why, advice);
        error.plain = Some(error.to_string());
        error
    }

    pub(crate) fn unreadable(root: &Path, cause: &io::Error) -> Self {
        Self::new(
            ErrorClass::Unreachable,
            format!("cannot read the repository directory {}", root.display()),
            cause,
            "Check that the volume is mounted and readable for the Job's user",
        )
    }

    pub(crate) fn target(path: &Path, cause: io::Error) -> Self {
        let advice = if crate::restore::is_out_of_room(&cause) {
            "Expand the PVC, or restore into a larger one with --size (spec.target.pvc.capacity)"
        } else if cause.kind() == io::ErrorKind::PermissionDenied {
            "Restore as a user who may write there, with --user or --privileged (spec.mover)"
        } else {
            TARGET_ADVICE
        };
        let context = format!("cannot restore to {}", shown(path));
        Self::new(ErrorClass::TargetUnwritable, context, cause, advice)
    }

    /// Data of a backup is missing or corrupt.
    pub(crate) fn damaged(why: impl fmt::Display) -> Self {
        Self::new(ErrorClass::Damaged, crate::files::CONTEXT, why, DAMAGED_ADVICE)
    }

    /// Holdfast's own code rejects a part of a backup. That is not damage: the fault may be Holdfast's, and uploading the
    /// data again would change nothing (`docs/design/engines.md#who-declares-damage`).
    pub(crate) fn invalid(why: impl fmt::Display) -> Self {
        let advice =
            "Use a different backup, or restore with spec.options.ignoreErrors to recover the other files";
        Self {
            is_invalid: true,
            ..Self::new(ErrorClass::Failed, crate::files::CONTEXT, why, advice)
        }
    }

    /// Whether the cause is damaged or invalid data, and not the access to it.
    pub(crate) fn is_bad_data(&self) -> bool {
        self.class == ErrorClass::Damaged || self.is_invalid
    }

    /// The same error, for the entry at the relative `path` of a backup.
    pub(crate) fn reading(&self, path: &Path) -> Self {
        let context = format!("cannot read /{} from the backup", shown(path));
        Self {
            outage: self.outage,
            ..Self::new(self.class, context, &self.why, &self.advice)
        }
    }

    /// The same error, as a check's finding at the relative `path`. Only the details name the path, because not every user
    /// may read a repository's contents.
    pub(crate) fn checking(&self, path: &Path) -> Self {
        Self {
            context: "cannot read the backup's data".into(),
            why: format!("/{}: {}", shown(path), self.why),
            ..self.clone()
        }
    }

    /// The same error, as that of a read from the pack with this name.
    pub(crate) fn in_pack(self, pack: Option<&str>) -> Self {
        Self {
            pack: pack.map(Into::into),
            ..self
        }
    }

    pub(crate) fn pack(&self) -> Option<&str> {
        self.pack.as_deref()
    }

    /// Whether the cause is a known one of the storage at `at`, which rules out the Job's other volumes.
    #[must_use]
    pub fn is_of_storage(&self, at: &Location) -> bool {
        let is_named = |root: &Path| self.why.contains(&format!("{}/", root.display()));
        diagnosis::of(self.class, &self.why)
            .is_some_and(|known| !known.is_of_any_volume() || at.directory().is_some_and(is_named))
    }

    /// Whether the storage may recover without help.
    pub(crate) fn is_outage(&self) -> bool {
        self.outage != Outage::RuledOut
    }

    pub(crate) fn not_restored(why: impl fmt::Display) -> Self {
        Self::new(
            ErrorClass::Failed,
            "cannot restore the backup",
            why,
            "Check the snapshot ID and the target",
        )
    }

    /// The cause and its fix without the text of kopia or a library. `None` unless the cause is a known one.
    #[must_use]
    pub fn plain(&self) -> Option<&str> {
        self.plain.as_deref()
    }

    /// The message with a description of the class in place of [`Self::why`].
    #[must_use]
    pub fn classified(&self) -> String {
        format!("{}: {}. {}", self.context, self.class.describe(), self.advice)
    }

    /// The cause as the engine reported it, without context or advice.
    #[must_use]
    pub fn why(&self) -> &str {
        &self.why
    }

    #[must_use]
    pub fn class(&self) -> ErrorClass {
        self.class
    }
}
