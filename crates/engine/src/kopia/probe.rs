//! Checks storage that only kopia can reach, before connecting to it (ADR 39).
//!
//! `repository connect` reports a missing WebDAV collection as an uninitialized repository, retries an unreachable GCS
//! forever, and writes a file into an empty SFTP or WebDAV directory that makes a later repository slow to list.
//! `repository create` first lists the storage, and cannot continue without a password.

use super::classify::{self, Phase};
use super::command::{Access, Call};
use super::{Connection, NOT_EMPTY};
use crate::{EngineError, ErrorClass};
use std::time::Duration;

/// The listing stops at the first blob. This is shorter than the deadline of a health probe.
const TIMEOUT: Duration = Duration::from_secs(60);

/// kopia's prompt after it has found the storage empty. Unlike stderr, stdout is not garbled by redacting a password such
/// as `password`.
const PROMPT: &[u8] = b"Enter password to create new repository";

impl Connection {
    /// Whether the storage is readable and has no blob. `None` for storage that Holdfast can inspect itself.
    pub(super) fn probe_is_empty(&self, context: &str) -> Result<Option<bool>, EngineError> {
        if !self.at.is_kopia_only() {
            return Ok(None);
        }
        let mut call = Call::new(context, Access::ReadOnly, self.location_arguments("create"));
        call.arguments.push("--password=".into());
        call.timeout = Some(TIMEOUT);
        let result = self.session.run(&call)?;
        if result.stderr.contains(NOT_EMPTY) {
            return Ok(Some(false));
        }
        if result.stdout.starts_with(PROMPT) {
            return Ok(Some(true));
        }
        let error = classify::failed(context, Phase::Connecting, &result);
        if error.class() != ErrorClass::Unreachable {
            return Err(error);
        }
        let advice = format!("Check that {} exists and that its server is reachable", self.at);
        let why = classify::summary(&result.stderr);
        Err(EngineError::new(ErrorClass::Unreachable, context, why, &advice))
    }

    /// Fails with [`ErrorClass::NotInitialized`] if [`Self::probe_is_empty`] finds the storage empty.
    pub(super) fn probe(&self, context: &str) -> Result<(), EngineError> {
        if self.probe_is_empty(context)? == Some(true) {
            let (class, why) = (
                ErrorClass::NotInitialized,
                format!("{} contains no repository", self.at),
            );
            return Err(EngineError::new(class, context, why, classify::advice(class)));
        }
        Ok(())
    }
}
