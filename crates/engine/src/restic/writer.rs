//! The rustic backend through which the engine makes every change to an existing repository.
//!
//! rustic has no hook before it commits a backup or deletes a file, so this backend refuses the unsafe changes. It also
//! repeats each request during an outage, because rustic cannot resume an operation.

use super::convert::{failed, reason};
use super::lock::{Lock, LockError, LockFiles, LockPurpose, REFRESH_INTERVAL};
use super::reader::read_failed;
use super::source_errors::SourceErrors;
use super::storage::retry;
use super::tree::Indexed;
use super::{Connection, catch_panic};
use crate::{EngineError, ErrorClass, outage};
use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::repofile::SnapshotFile;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

impl Connection {
    /// Locks the repository, runs `work` and unlocks. `work` must load the index itself, because another client may
    /// prune until the lock is taken.
    ///
    /// # Errors
    /// [`crate::ErrorClass::Replaced`] if the location has another repository. [`crate::ErrorClass::Unreachable`] if
    /// another client keeps the repository locked, or if the lock is lost. Otherwise the error of the storage or `work`.
    pub(super) fn with_lock<T>(
        &self,
        context: &str,
        purpose: LockPurpose,
        work: impl FnOnce(&Arc<Writer>) -> Result<T, EngineError>,
    ) -> Result<T, EngineError> {
        outage::retry(|| self.check_unique_id(context))?;
        let backend = self.storage.backend().map_err(|e| failed(context, &e))?;

        let files = LockFiles::new(self.storage.clone(), self.opened.key());
        // All calls share the timeout, because the mover retries a failed batch in many smaller groups.
        let deadline = self.opened_at + purpose.timeout();
        let lock = Lock::acquire(&files, purpose, deadline).map_err(|e| e.in_context(context))?;

        let writer = Arc::new(Writer::new(backend, lock.map(Arc::new)));
        let work = || catch_panic(context, || work(&writer));
        let Some(lock) = &writer.lock else {
            return work();
        };

        let result = lock.refresh_during(REFRESH_INTERVAL, work);
        // rustic does not always pass on the backend's error.
        let result = result.map_err(|error| match lock.check_held() {
            Ok(()) | Err(LockError::Storage(_)) => match writer.failed_write.get() {
                Some(why) if error.class() == ErrorClass::Failed => EngineError::storage(context, why),
                Some(_) | None => error,
            },
            Err(lost) => lost.in_context(context),
        });
        lock.release();
        result
    }
}

/// The changes since [`Writer::start_draft`].
#[derive(Default)]
pub(super) struct Draft {
    pub(super) written: BTreeMap<Id, FileType>,
    /// These files still exist, but listings omit them.
    pub(super) removed: BTreeMap<Id, FileType>,
}

pub(super) struct Writer {
    inner: Arc<dyn WriteBackend>,
    /// `None` in the one case that [`Lock::acquire`] describes.
    lock: Option<Arc<Lock>>,
    pub(super) source_errors: Arc<SourceErrors>,
    /// Why the storage first failed to write a file.
    failed_write: OnceLock<String>,
    discards_snapshots: AtomicBool,
    /// The last snapshot file that was not stored. rustic can read it, as the parent of the next.
    discarded: Mutex<Option<(Id, Bytes)>>,
    /// The ID of the last snapshot file, which rustic does not always return.
    last_snapshot: Mutex<Id>,
    draft: Mutex<Option<Draft>>,
}

impl Writer {
    pub(super) fn new(inner: Arc<dyn WriteBackend>, lock: Option<Arc<Lock>>) -> Self {
        Self {
            inner,
            lock,
            source_errors: Arc::default(),
            failed_write: OnceLock::new(),
            discards_snapshots: AtomicBool::new(false),
            discarded: Mutex::default(),
            last_snapshot: Mutex::default(),
            draft: Mutex::default(),
        }
    }

    /// Only records removals from now on, so that the caller can check their result first.
    pub(super) fn start_draft(&self) {
        *self.draft.lock() = Some(Draft::default());
    }

    pub(super) fn cancel_removal(&self, id: &Id) {
        if let Some(draft) = &mut *self.draft.lock() {
            draft.removed.remove(id);
        }
    }

    pub(super) fn end_draft(&self) -> Draft {
        self.draft.lock().take().unwrap_or_default()
    }

    /// Runs `backup` without storing its snapshot file, so that the caller can complete the file before [`Self::commit`].
    pub(super) fn without_commit<T>(&self, backup: impl FnOnce() -> T) -> T {
        self.discards_snapshots.store(true, Ordering::SeqCst);
        let result = backup();
        self.discards_snapshots.store(false, Ordering::SeqCst);
        result
    }

    /// Stores a snapshot file in `repository`, which must write through this backend. Returns it with its ID.
    pub(super) fn commit(&self, repository: &Indexed, mut file: SnapshotFile) -> RusticResult<SnapshotFile> {
        repository.save_snapshots(vec![file.clone()])?;
        file.id = (*self.last_snapshot.lock()).into();
        Ok(file)
    }

    fn require(&self, check: fn(&Lock) -> Result<(), LockError>) -> RusticResult<()> {
        match self.lock.as_deref().map_or(Ok(()), check) {
            Ok(()) => Ok(()),
            Err(LockError::Storage(cause)) => Err(cause),
            Err(lost) => Err(RusticError::with_source(
                ErrorKind::Backend,
                "The lock was lost.",
                lost,
            )),
        }
    }
}

impl WriteBackend for Writer {
    fn write_bytes(&self, tpe: FileType, id: &Id, cacheable: bool, content: BytesList) -> RusticResult<()> {
        let mut check: fn(&Lock) -> Result<(), LockError> = match tpe {
            // All clients share the config. The backup of a block volume changes it in memory only.
            FileType::Config => return Ok(()),
            // A pack has no effect until an index lists it, so it is not worth a request.
            FileType::Pack => Lock::check_not_expired,
            // The snapshot file is written last and commits the backup, so all source errors are known by now.
            FileType::Snapshot if self.source_errors.prevent_commit() => {
                return Err(RusticError::new(
                    ErrorKind::InputOutput,
                    "Part of the source is unreadable; the backup was not saved.",
                ));
            }
            FileType::Snapshot if self.discards_snapshots.load(Ordering::SeqCst) => {
                *self.discarded.lock() = Some((*id, content.slice().concat().into()));
                return Ok(());
            }
            FileType::Snapshot => {
                *self.last_snapshot.lock() = *id;
                Lock::check_held
            }
            // An index of pruned packs would also damage every later backup of the same data.
            FileType::Index | FileType::Key => Lock::check_held,
        };

        if let Some(draft) = &mut *self.draft.lock() {
            draft.written.insert(*id, tpe);
        }
        let write = || {
            self.require(check)?;
            // After a failure, this small request waits for the storage, so that a pack is not uploaded over and over.
            check = Lock::check_held;
            self.inner.write_bytes(tpe, id, cacheable, content.clone())
        };
        retry(write).inspect_err(|error| {
            self.failed_write.get_or_init(|| reason(error));
        })
    }

    fn remove(&self, tpe: FileType, id: &Id, cacheable: bool) -> RusticResult<()> {
        if let Some(draft) = &mut *self.draft.lock() {
            draft.removed.insert(*id, tpe);
            return Ok(());
        }
        retry(|| {
            self.require(Lock::check_held)?;
            self.inner.remove(tpe, id, cacheable)
        })
    }
}

impl ReadBackend for Writer {
    fn location(&self) -> String {
        self.inner.location()
    }

    fn list_with_size(&self, tpe: FileType) -> RusticResult<Vec<(Id, u32)>> {
        let mut files = retry(|| self.inner.list_with_size(tpe))?;
        if let Some(draft) = &*self.draft.lock() {
            files.retain(|(id, _)| !draft.removed.contains_key(id));
        }
        Ok(files)
    }

    fn read_full(&self, tpe: FileType, id: &Id) -> RusticResult<Bytes> {
        if let Some((_, file)) = self.discarded.lock().as_ref().filter(|(own, _)| own == id) {
            return Ok(file.clone());
        }
        outage::retry_with(|| self.inner.read_full(tpe, id), |error| read_failed(error))
    }

    fn read_partial(
        &self,
        tpe: FileType,
        id: &Id,
        cacheable: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let read = || self.inner.read_partial(tpe, id, cacheable, offset, length);
        outage::retry_with(read, |error| read_failed(error))
    }

    fn warmup_path(&self, tpe: FileType, id: &Id) -> String {
        self.inner.warmup_path(tpe, id)
    }
}
