//! Lets a Restic restore wait for a short outage of an object store, and end quickly after a long one.
//!
//! The S3 client gives up within about two seconds. rustic then still tries every remaining pack, and loses the error.

use super::convert;
use crate::{EngineError, ErrorClass};
use rustic_core::{ErrorKind, RusticError, RusticResult};
use std::error::Error as _;
use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

/// How long a read is repeated. A longer outage ends the attempt, so that the Restore's status reports it.
const RETRY_PERIOD: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The first error for which a restore gave up on the object store.
#[derive(Debug, Default)]
pub(super) struct Outage(OnceLock<EngineError>);

impl Outage {
    pub(super) fn error(&self) -> Option<EngineError> {
        self.0.get().cloned()
    }

    /// Calls `read` until it succeeds or finds damage, or the outage has lasted too long. Fails at once after that.
    pub(super) fn retry<T>(&self, read: impl Fn() -> RusticResult<T>) -> RusticResult<T> {
        let mut first_failure = None;
        while self.0.get().is_none() {
            let error = match read() {
                Err(error) if is_storage_failure(&error) => error,
                result => return result,
            };

            let failed = convert::failed("cannot restore the backup", &error);
            let waited = first_failure.get_or_insert_with(Instant::now).elapsed();
            if failed.class() != ErrorClass::Unreachable || waited >= RETRY_PERIOD {
                let _ = self.0.set(failed);
                return Err(error);
            }
            thread::sleep(RETRY_INTERVAL);
        }

        Err(RusticError::new(
            ErrorKind::Backend,
            "An earlier read has failed.",
        ))
    }
}

fn is_storage_failure(error: &RusticError) -> bool {
    error
        .source()
        .is_some_and(|cause| cause.is::<object_store::Error>())
        && !convert::is_damage(error)
}
