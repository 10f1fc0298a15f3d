//! Dispatches the Restic engine's storage operations to a local directory or an object store.

use super::bucket::{Client, StrictBucket};
use super::convert::failed;
use super::layout::{self, Contents};
use super::local::{self, StrictLocal};
use crate::{EngineError, ErrorClass, Location, outage};
use jiff::Timestamp;
use rustic_core::{FileType, Id, RusticResult, WriteBackend};
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

/// Repeats a request during an outage, as [`outage::retry`] does.
pub(super) fn retry<T>(request: impl FnMut() -> RusticResult<T>) -> RusticResult<T> {
    outage::retry_with(request, |error| failed("cannot access the repository", error))
}

#[derive(Debug, Clone)]
pub(super) enum Storage {
    Directory(PathBuf),
    Bucket(Arc<Client>),
}

impl Storage {
    pub(super) fn at(context: &str, location: &Location) -> Result<Self, EngineError> {
        Ok(match location.directory() {
            Some(path) => Self::Directory(path.to_owned()),
            None => Self::Bucket(Arc::new(Client::new(context, location)?)),
        })
    }

    pub(super) fn backend(&self) -> RusticResult<Arc<dyn WriteBackend>> {
        Ok(match self {
            Self::Directory(root) => Arc::new(StrictLocal::new(root)?),
            Self::Bucket(client) => Arc::new(StrictBucket::new(Arc::clone(client))),
        })
    }

    /// Implements [`crate::Engine::fingerprint`]. The name of a key file is the hash of its content.
    pub(super) fn fingerprint(&self) -> Option<String> {
        let backend = self.backend().ok()?;
        let config = backend.read_full(FileType::Config, &Id::default()).ok()?;
        let mut keys = backend.list(FileType::Key).ok()?;
        keys.sort();

        let mut parts = vec![config.to_vec()];
        parts.extend(keys.iter().map(|id| id.to_hex().as_str().as_bytes().to_vec()));
        Some(crate::fingerprint(&parts))
    }

    /// Runs `work` with the small index files of a bucket in memory.
    pub(super) fn with_cached_index<T>(&self, work: impl FnOnce() -> T) -> T {
        match self {
            Self::Directory(_) => work(),
            Self::Bucket(client) => client.with_cached_index(work),
        }
    }

    /// Classifies the contents of the location.
    pub(super) fn inspect(&self, context: &str) -> Result<Contents, EngineError> {
        match self {
            Self::Directory(root) => layout::inspect(root),
            Self::Bucket(client) => client.inspect(context),
        }
    }

    /// Prepares the location for a new repository. A directory stays locked until the returned file is
    /// dropped; S3 relies on a conditional write.
    pub(super) fn prepare(&self, context: &str) -> Result<Option<File>, EngineError> {
        match self {
            Self::Directory(root) => {
                // Checked before anything is written, and again under the lock.
                layout::inspect(root)?;
                let lock = crate::backend::lock::creation(context, root)?;
                layout::prepare(root)?;
                Ok(Some(lock))
            }
            Self::Bucket(client) => {
                layout::require_empty(client.inspect(context)?, &client.at)?;
                client.remove_stale_keys(context)?;
                Ok(None)
            }
        }
    }

    /// False only if the snapshot file is known to be absent.
    pub(super) fn may_exist(&self, snapshot: &str) -> bool {
        match self {
            Self::Directory(root) => {
                let path = root.join("snapshots").join(snapshot);
                matches!(path.try_exists(), Ok(true) | Err(_))
            }
            Self::Bucket(client) => client.may_exist(snapshot),
        }
    }

    /// The files in a directory of the repository, and their modification times. A missing directory is empty.
    pub(super) fn list_with_times(&self, directory: &str) -> RusticResult<Vec<(Id, Timestamp)>> {
        match self {
            Self::Directory(root) => local::list_with_times(root, directory),
            Self::Bucket(client) => client.list_with_times(directory),
        }
    }

    /// `None` only if the file is known to be absent.
    pub(super) fn read_lock(&self, id: &Id) -> RusticResult<Option<Vec<u8>>> {
        match self {
            Self::Directory(root) => local::read_lock(root, id),
            Self::Bucket(client) => client.read_lock(id),
        }
    }

    /// Other clients never see a partly written file.
    pub(super) fn write_lock(&self, id: &Id, content: Vec<u8>) -> RusticResult<()> {
        match self {
            Self::Directory(root) => local::write_lock(root, id, &content),
            Self::Bucket(client) => client.write_lock(id, content),
        }
    }

    /// Succeeds if the file is absent.
    pub(super) fn remove_lock(&self, id: &Id) -> RusticResult<()> {
        match self {
            Self::Directory(root) => local::remove_lock(root, id),
            Self::Bucket(client) => client.remove_lock(id),
        }
    }

    /// Makes snapshot deletions durable.
    pub(super) fn sync(&self, context: &str) -> Result<(), EngineError> {
        match self {
            Self::Directory(root) => local::sync_directory(&root.join("snapshots")).map_err(|cause| {
                let advice = "Check that the volume is mounted";
                EngineError::new(ErrorClass::Unreachable, context, cause, advice)
            }),
            Self::Bucket(_) => Ok(()),
        }
    }
}
