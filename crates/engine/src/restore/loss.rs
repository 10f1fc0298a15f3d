//! Decides whether a failed read is repeated, ends the restore, or shows that data is lost
//! (`docs/design/writer.md#failed-reads`).

use super::source::Source;
use crate::outage::Backoff;
use crate::{EngineError, ErrorClass};
use parking_lot::Mutex;
use std::collections::HashMap;

/// The result of a read that did not end the restore: its value, or the reason why the data is lost.
pub(super) type ValueOrLoss<T> = Result<T, EngineError>;

/// What counts as lost data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loss {
    /// Only data that is missing, corrupt or invalid.
    Damaged,
    /// Also data that a reachable repository fails to deliver, as from a bad sector or an archived object.
    Unreadable,
}

impl Loss {
    fn includes(self, error: &EngineError) -> bool {
        error.is_bad_data() || (self == Self::Unreadable && error.class() != ErrorClass::Killed)
    }

    /// Calls `read` until it succeeds or its data is lost. Data is lost only if its read fails between two successful
    /// reloads, which rules out both an outage and maintenance.
    ///
    /// # Errors
    /// If the repository stays unreachable, or `read` fails in a way that does not count as a loss.
    pub(crate) fn read<T>(
        self,
        source: &dyn Source,
        mut read: impl FnMut() -> Result<T, EngineError>,
    ) -> Result<ValueOrLoss<T>, EngineError> {
        let unreadable = source.unreadable_packs();
        let mut read_backoff = Backoff::default();
        // An outage can begin just when the wait for one bad pack ends.
        let mut reload_backoff = Backoff::default();
        let mut has_reloaded = false;

        loop {
            let error = match read() {
                Ok(value) => return Ok(Ok(value)),
                Err(error) if unreadable.check(error.pack()).is_err() => return Ok(Err(error)),
                Err(error) => error,
            };

            if !unreadable.contains(error.pack()) && read_backoff.wait(&error) {
                has_reloaded = false;
                continue;
            }
            if !self.includes(&error) {
                return Err(error);
            }

            match source.reload() {
                Ok(()) if has_reloaded => {
                    unreadable.record(&error);
                    return Ok(Err(error));
                }
                Ok(()) => has_reloaded = true,
                Err(outage) if reload_backoff.wait(&outage) => has_reloaded = false,
                Err(outage) => return Err(outage),
            }
        }
    }
}

/// The packs that a reachable repository has failed to deliver. A restore waits for each only once, however many files and
/// listings it holds.
#[derive(Default)]
pub struct UnreadablePacks {
    /// A server fails for a whole object, and takes seconds to do so. A bad sector leaves the rest of a file readable.
    is_remote: bool,
    /// By the name of the pack.
    errors: Mutex<HashMap<String, EngineError>>,
}

impl UnreadablePacks {
    pub(crate) fn new(is_remote: bool) -> Self {
        Self {
            is_remote,
            errors: Mutex::default(),
        }
    }

    /// Fails with the error of `pack` if a source should not request it again.
    pub(crate) fn check(&self, pack: Option<&str>) -> Result<(), EngineError> {
        match pack.and_then(|pack| self.errors.lock().get(pack).cloned()) {
            Some(error) if self.is_remote => Err(error),
            Some(_) | None => Ok(()),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.errors.lock().is_empty()
    }

    fn contains(&self, pack: Option<&str>) -> bool {
        pack.is_some_and(|pack| self.errors.lock().contains_key(pack))
    }

    /// Ignores damage, which says nothing about the other chunks of its pack.
    fn record(&self, error: &EngineError) {
        if !error.is_bad_data()
            && let Some(pack) = error.pack()
        {
            self.errors.lock().insert(pack.to_owned(), error.clone());
        }
    }
}
