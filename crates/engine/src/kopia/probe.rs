//! Checks remote storage other than S3, before connecting to it (`docs/design/engines.md#storage-backends`).
//!
//! `repository connect` reports a missing WebDAV collection as an uninitialized repository, retries an unreachable GCS
//! forever, and writes a file into an empty SFTP or WebDAV directory that makes a later repository slow to list.
//! `repository create` first lists the storage, and cannot continue without a password.

use super::classify::{self, CommandPhase};
use super::command::{Access, Call};
use super::connect::NOT_EMPTY;
use super::{Connection, format_blob};
use crate::diagnosis::NO_ANSWER_ADVICE;
use crate::{EngineError, ErrorClass, Location};
use std::fmt::Display;
use std::time::Duration;

/// The listing stops at the first blob. This is shorter than the deadline of a health probe.
const TIMEOUT: Duration = Duration::from_secs(60);

/// kopia's prompt after it has found the storage empty. Unlike stderr, stdout is not garbled by redacting a password such
/// as `password`.
const PROMPT: &[u8] = b"Enter password to create new repository";

/// What kopia finds in readable storage.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Probed {
    /// kopia was not asked, because Holdfast can inspect this storage itself.
    Skipped,
    Empty,
    HasBlobs,
}

impl Connection {
    /// Looks for any blob. Fails if the storage is unreadable.
    pub(super) fn probe_contents(&self, context: &str) -> Result<Probed, EngineError> {
        if !matches!(self.at, Location::Service(_)) {
            return Ok(Probed::Skipped);
        }

        let mut call = Call::new(context, Access::ReadOnly, self.location_arguments("create"));
        call.arguments.push("--password=".into());
        call.timeout = Some(TIMEOUT);
        let result = self
            .session
            .run(&call)
            .map_err(|error| name_silent_server(error, context, &self.at))?;

        if result.stderr.contains(NOT_EMPTY) {
            return Ok(Probed::HasBlobs);
        }
        if result.stdout.starts_with(PROMPT) {
            return Ok(Probed::Empty);
        }

        let error = classify::failed(context, CommandPhase::Connecting, &result);
        if error.class() != ErrorClass::Unreachable {
            return Err(error);
        }
        let advice = format!("Check that {} exists and that its server is reachable", self.at);
        let why = classify::summary(&result.stderr);
        Err(EngineError::new(ErrorClass::Unreachable, context, why, &advice))
    }

    /// Fails with [`ErrorClass::NotInitialized`] if [`Self::probe_contents`] finds the storage empty, or if a new
    /// repository is expected and the storage has no format blob.
    pub(super) fn probe(&self, context: &str) -> Result<(), EngineError> {
        let is_new = self.settings.may_create && format_blob::is_absent(&self.at);
        if is_new || self.probe_contents(context)? == Probed::Empty {
            let class = ErrorClass::NotInitialized;
            let why = format!("{} contains no repository", self.at);
            return Err(EngineError::new(class, context, why, classify::advice(class)));
        }
        Ok(())
    }
}

/// Rewords a timeout, the only [`ErrorClass::Unreachable`] error of running kopia. kopia reports an unknown host or a
/// refused connection itself, but waits without output while packets are dropped.
fn name_silent_server(error: EngineError, context: &str, at: &impl Display) -> EngineError {
    if error.class() != ErrorClass::Unreachable {
        return error;
    }
    let why = format!("{at} did not answer within {} s", TIMEOUT.as_secs());
    EngineError::new(ErrorClass::Unreachable, context, why, NO_ANSWER_ADVICE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_names_the_server_and_the_likely_causes() {
        let reworded = |class| {
            let error = EngineError::new(class, "cannot connect", "kopia failed", "Retry");
            name_silent_server(error, "cannot connect", &"sftp://nas:22").to_string()
        };
        let message = reworded(ErrorClass::Unreachable);
        assert!(
            message.contains("sftp://nas:22 did not answer") && message.contains("firewall"),
            "{message}"
        );
        assert_eq!(
            reworded(ErrorClass::Failed),
            "cannot connect: kopia failed. Retry"
        );
    }
}
