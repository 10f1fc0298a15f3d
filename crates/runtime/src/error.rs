//! The error type that all reconcilers return.

use super::leader::NotLeader;
use super::metrics::ErrorClass;
use super::write::WriteError;

/// Why a reconcile failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// This replica is not the leader.
    #[error("not the leader")]
    NotLeader,
    /// The object was modified or deleted since it was read.
    #[error("the object was modified since it was read")]
    Conflict,
    /// An API request failed.
    #[error("API request failed: {}", describe(.0))]
    Api(#[source] Box<kube::Error>),
    /// A ConfigMap that stores operator state cannot be read. The work that depends on the state must stop.
    #[error(
        "cannot read ConfigMap {config_map}: {cause}. Restore the ConfigMap, or delete it to continue without its state"
    )]
    Corrupt {
        /// `<namespace>/<name>`.
        config_map: String,
        /// What is wrong with the data.
        cause: String,
    },
    /// A Job or another object could not be built.
    #[error(transparent)]
    Build(Box<dyn std::error::Error + Send + Sync>),
    /// The operator reached a state that its own logic rules out. The text describes the state.
    #[error("internal error: {0}. Please report this bug")]
    Internal(&'static str),
}

/// The API server's own message, if it sent one. The client's text repeats it in a dump of the whole response.
pub(crate) fn describe(error: &kube::Error) -> String {
    if let kube::Error::Api(status) = error {
        format!("{} ({} {})", status.message, status.code, status.reason)
    } else {
        error.to_string()
    }
}

impl Error {
    /// Class for the metric.
    #[must_use]
    pub fn class(&self) -> ErrorClass {
        match self {
            Self::NotLeader | Self::Conflict | Self::Api(_) => ErrorClass::Transient,
            Self::Corrupt { .. } | Self::Build(_) | Self::Internal(_) => ErrorClass::Terminal,
        }
    }

    /// Whether a write to a [store](super::store) keeps failing until an administrator acts.
    #[must_use]
    pub fn is_permanent(&self) -> bool {
        self.is_rejection() || matches!(self, Self::Corrupt { .. })
    }

    /// Whether the API server rejected this particular object, for example in an admission webhook. Work on
    /// other objects can continue.
    #[must_use]
    pub fn is_rejection(&self) -> bool {
        match self {
            Self::Api(error) => matches!(
                error.as_ref(),
                kube::Error::Api(status) if (400..500).contains(&status.code)
                    // Unauthorized, Not Found, Request Timeout, Conflict and Too Many Requests are not rejections.
                    && !matches!(status.code, 401 | 404 | 408 | 409 | 429)
            ),
            Self::NotLeader | Self::Conflict | Self::Corrupt { .. } | Self::Build(_) | Self::Internal(_) => {
                false
            }
        }
    }
}

impl From<NotLeader> for Error {
    fn from(_: NotLeader) -> Self {
        Self::NotLeader
    }
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Self {
        Self::from(WriteError::from(error))
    }
}

impl From<WriteError> for Error {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::NotLeader => Self::NotLeader,
            WriteError::Conflict | WriteError::Gone => Self::Conflict,
            WriteError::Api(error) => Self::Api(Box::new(error)),
        }
    }
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        Self::Build(error.into())
    }
}
