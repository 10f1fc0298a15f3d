//! Takes restic's repository locks, which rustic_core ignores (`docs/design/engines.md#restic-locks`).
//!
//! The protocol is in the section "Locks" of restic's design document. A client looks for conflicting lock files,
//! writes its own, and looks again. Of two clients that start together, at least one therefore sees the other.

mod file;

pub(super) use file::LockFiles;

use crate::{EngineError, ErrorClass};
use file::LockFile;
use jiff::{SignedDuration, Timestamp};
use parking_lot::RwLock;
use rustic_core::{Id, RusticResult};
use std::collections::BTreeSet;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

// These three periods are restic's.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// The age at which any client may remove a lock.
const STALE_AFTER: SignedDuration = SignedDuration::from_mins(30);
/// The age at which the holder stops relying on its lock. The margin allows for clock skew and requests in flight.
const EXPIRES_AFTER: SignedDuration = SignedDuration::from_secs(22 * 60 + 30);

/// The age at which a backup stops waiting for a mover's prune. It is below [`STALE_AFTER`], so that backups run between
/// the attempts of a maintenance Job that keeps being killed.
const PRUNE_ABANDONED_AFTER: SignedDuration = SignedDuration::from_mins(15);
/// For this last part of its wait, a prune keeps new backups out, so that it also runs on a repository that is never idle.
const DRAIN_PERIOD: Duration = Duration::from_secs(5 * 60);

const MAX_POLL_INTERVAL: Duration = Duration::from_secs(15);
const WAIT_STEP: Duration = Duration::from_millis(250);

/// The operation that a lock protects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LockPurpose {
    Backup,
    Pin,
    Delete,
    Prune,
}

impl LockPurpose {
    fn is_exclusive(self) -> bool {
        self == Self::Prune
    }

    fn conflicts_with(self, other: &LockFile) -> bool {
        let age = Timestamp::now().duration_since(other.time);
        match self {
            Self::Prune => true,
            // A backup would reuse packs that the prune is marking as unused.
            Self::Backup => other.exclusive && (!other.is_from_mover() || age < PRUNE_ABANDONED_AFTER),
            // These operations refer to no new packs, and the operator does not run them during maintenance.
            Self::Pin | Self::Delete => other.exclusive && !other.is_from_mover(),
        }
    }

    /// How long the operation waits for other clients.
    pub(super) fn timeout(self) -> Duration {
        match self {
            // Long enough for the lock of a killed client to become stale.
            Self::Backup | Self::Prune => Duration::from_secs(35 * 60),
            // These Jobs must report the cause within their deadline of ten minutes. The operator retries them.
            Self::Pin | Self::Delete => Duration::from_secs(2 * 60),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum LockError {
    #[error("another restic client has locked the repository ({0})")]
    Conflict(String),
    #[error("the Job could not refresh its lock on the repository in time")]
    Expired,
    #[error("the Job's lock file was removed from the repository")]
    Removed,
    #[error(transparent)]
    Storage(#[from] Box<rustic_core::RusticError>),
}

impl LockError {
    /// Never [`ErrorClass::Failed`] for a lock's state, because the cause is temporary and concerns no single snapshot.
    pub(super) fn in_context(&self, context: &str) -> EngineError {
        let lost = |advice| EngineError::explained(ErrorClass::Unreachable, context, self, advice);
        match self {
            Self::Storage(cause) => super::convert::failed(context, cause),
            // The tenants of a central repository must not learn the name of the lock's holder.
            Self::Conflict(_) => EngineError::new(
                ErrorClass::Unreachable,
                context,
                self,
                "Wait for the restic client that holds the lock. If that client has stopped, its lock expires after \
                 30 minutes",
            ),
            Self::Expired => {
                lost("Check that the storage is writable and that the node was not paused, then try again")
            }
            Self::Removed => {
                lost("Try again, and do not run `restic unlock --remove-all` while a Job is running")
            }
        }
    }
}

/// A lock file of this process.
#[derive(Clone, Copy)]
struct OwnFile {
    id: Id,
    /// The time that the file records.
    time: Timestamp,
}

/// A lock on the repository, held until [`Lock::release`].
pub(super) struct Lock {
    files: LockFiles,
    purpose: LockPurpose,
    current: RwLock<OwnFile>,
}

impl Lock {
    /// Waits until no other client holds a conflicting lock, then locks the repository. Removes stale locks.
    ///
    /// Returns `None` for a deletion whose lock file cannot be written. Full storage must not prevent a deletion, and
    /// removing a snapshot file damages no other snapshot.
    ///
    /// # Errors
    /// [`LockError::Conflict`] if a conflict remains at `deadline`. [`LockError::Storage`] if the lock files cannot be
    /// listed or written.
    pub(super) fn acquire(
        files: &LockFiles,
        purpose: LockPurpose,
        deadline: Instant,
    ) -> Result<Option<Self>, LockError> {
        retry_conflicts(deadline, || Self::try_acquire(files, purpose, deadline))
    }

    fn try_acquire(
        files: &LockFiles,
        purpose: LockPurpose,
        deadline: Instant,
    ) -> Result<Option<Self>, LockError> {
        let is_draining = purpose.is_exclusive() && Instant::now() + DRAIN_PERIOD >= deadline;
        let mut seen = BTreeSet::new();
        if !is_draining {
            check_conflicts(files, purpose, &mut seen)?;
        }

        let own = match write(files, purpose) {
            Ok(written) => written,
            Err(_) if purpose == LockPurpose::Delete => return Ok(None),
            Err(cause) => return Err(cause.into()),
        };
        seen.insert(own.id);

        let keep_until = if is_draining { deadline } else { Instant::now() };
        retry_conflicts(keep_until, || check_conflicts(files, purpose, &mut seen.clone()))
            .inspect_err(|_| files.remove(&own.id))?;

        Ok(Some(Self {
            files: files.clone(),
            purpose,
            current: RwLock::new(own),
        }))
    }

    /// Runs `work`, and refreshes the lock at each `interval` until `work` returns.
    pub(super) fn refresh_during<T>(&self, interval: Duration, work: impl FnOnce() -> T) -> T {
        thread::scope(|scope| {
            let (_running, finished) = channel::<()>();
            scope.spawn(move || {
                while finished.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                    if let Err(error) = self.refresh() {
                        eprintln!("{}", error.in_context("cannot refresh the repository lock"));
                    }
                }
            });
            work()
        })
    }

    /// Replaces the lock file. A lost lock stays lost, because another client may have pruned in the meantime.
    fn refresh(&self) -> Result<(), LockError> {
        let own = write(&self.files, self.purpose)?;
        self.check_held().inspect_err(|_| self.files.remove(&own.id))?;

        let old = std::mem::replace(&mut *self.current.write(), own);
        self.files.remove(&old.id);
        Ok(())
    }

    /// Checks, with one request, that the repository has been locked without interruption.
    pub(super) fn check_held(&self) -> Result<(), LockError> {
        // The guard keeps a refresh from removing the file during the request.
        let current = self.current.read();
        let exists = self.files.exists(&current.id)?;
        drop(current);

        self.check_not_expired()?;
        if exists { Ok(()) } else { Err(LockError::Removed) }
    }

    /// Uses the wall clock, as other clients do. The monotonic clock stops while a machine is suspended.
    pub(super) fn check_not_expired(&self) -> Result<(), LockError> {
        let age = Timestamp::now().duration_since(self.current.read().time);
        if age < EXPIRES_AFTER {
            Ok(())
        } else {
            Err(LockError::Expired)
        }
    }

    /// Not left to `Drop`, because after an error rustic's threads can keep a reference until the process exits.
    pub(super) fn release(&self) {
        self.files.remove(&self.current.read().id);
    }
}

fn retry_conflicts<T>(deadline: Instant, attempt: impl Fn() -> Result<T, LockError>) -> Result<T, LockError> {
    let mut interval = Duration::from_secs(1);
    loop {
        match attempt() {
            Err(conflict @ LockError::Conflict(_)) if Instant::now() < deadline => {
                eprintln!("waiting: {conflict}");
                // The wait has its own limit, and is not a stall.
                for _ in 0..interval.as_millis() / WAIT_STEP.as_millis() {
                    crate::activity::record();
                    thread::sleep(WAIT_STEP);
                }
                interval = MAX_POLL_INTERVAL.min(interval * 2);
            }
            result => return result,
        }
    }
}

fn write(files: &LockFiles, purpose: LockPurpose) -> RusticResult<OwnFile> {
    let file = LockFile::new(purpose.is_exclusive());
    Ok(OwnFile {
        id: files.write(&file)?,
        time: file.time,
    })
}

/// Checks the lock files that are not in `seen`, and adds them to it.
fn check_conflicts(
    files: &LockFiles,
    purpose: LockPurpose,
    seen: &mut BTreeSet<Id>,
) -> Result<(), LockError> {
    let mut list_again = true;
    while list_again {
        list_again = false;
        for (id, modified) in files.list()?.into_iter().filter(|(id, _)| seen.insert(*id)) {
            let (time, conflict) = match files.read(&id) {
                Ok(Some(other)) => (
                    other.time,
                    purpose.conflicts_with(&other).then(|| other.to_string()),
                ),
                Ok(None) => {
                    // A refresh may have replaced the file.
                    list_again = true;
                    continue;
                }
                Err(_) => (modified, Some(format!("lock file {id} is unreadable"))),
            };

            if Timestamp::now().duration_since(time) > STALE_AFTER {
                // restic itself obeys a stale lock until someone removes it.
                files.remove(&id);
            } else if let Some(holder) = conflict {
                return Err(LockError::Conflict(holder));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
