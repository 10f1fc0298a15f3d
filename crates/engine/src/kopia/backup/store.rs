//! Where the chunks and manifests of a backup go: straight into the storage, or through [kopia's server](super::server).

use super::CONTEXT;
use crate::kopia::Connection;
use crate::{EngineError, ErrorClass, outage};
use bytes::Bytes;
use holdfast_kopia_format::{
    Blob, ContentId, Error, NewManifest, ObjectId, ObjectLock, Repository, Splitter, Storage, Writer,
};
use parking_lot::Mutex;
use std::ops::Range;

/// How much a backup does at once, unless its policy sets the number of threads.
pub(super) struct Concurrency {
    pub(super) threads: usize,
    /// The chunks of large files that are in memory.
    pub(super) large_chunks: usize,
}

impl Concurrency {
    /// Two threads more than there are processors keep those busy while others wait for the storage. Each thread can take
    /// 50 MiB.
    pub(super) fn direct() -> Self {
        Self {
            threads: (processors() + 2).min(8),
            large_chunks: u16::MAX.into(),
        }
    }

    /// Small files wait for the server's answers, and the two processes hold several copies of each large chunk.
    pub(super) fn through_server() -> Self {
        Self {
            threads: 16,
            large_chunks: processors().clamp(2, 8),
        }
    }
}

fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

pub(super) trait Store: Sync {
    fn concurrency(&self) -> Concurrency;

    /// The repository's default splitter.
    fn splitter(&self) -> Splitter;

    /// Stores a chunk unless it exists. `prefix` is 0 or a letter, and `compression` is kopia's ID of a compressor, or 0.
    fn write(&self, prefix: u8, bytes: &[u8], compression: u32) -> Result<ContentId, EngineError>;

    /// Reads chunks of committed listings and chunk lists. Returns one result for each, in order.
    fn read(&self, ids: &[ObjectId]) -> Vec<Result<Vec<u8>, EngineError>>;

    /// Whether the backup may use a chunk without writing it.
    fn reuse(&self, id: &ContentId) -> Result<bool, EngineError>;

    /// Whether the index still has every chunk that was written or reused since the last call.
    fn confirm(&self) -> Result<bool, EngineError>;

    /// Makes all chunks durable, and then stores the `manifests`, so that none exists without those before it. Returns their
    /// IDs. Other threads may write meanwhile.
    fn commit(&self, manifests: &[NewManifest]) -> Result<Vec<String>, EngineError>;
}

/// Writes without a kopia process.
pub(super) struct Direct<'a> {
    connection: &'a Connection,
    repository: &'a Repository,
    pub(super) writer: Writer<'a>,
}

impl<'a> Direct<'a> {
    pub(super) fn open(connection: &'a Connection, repository: &'a Repository) -> Result<Self, EngineError> {
        let storage = Box::new(Retrying(repository.storage()));
        let writer = Writer::new(repository, storage, connection.clock());
        Ok(Self {
            connection,
            repository,
            writer: writer.map_err(|error| explain(connection, &error))?,
        })
    }

    fn explained<T>(&self, result: Result<T, Error>) -> Result<T, EngineError> {
        result.map_err(|error| explain(self.connection, &error))
    }
}

fn explain(connection: &Connection, error: &Error) -> EngineError {
    // A lost mount and another repository also look like missing or invalid data.
    if let Err(lost) = connection.require_repository() {
        return lost;
    }
    let why = connection.session.redact(&error.to_string());
    if matches!(error, Error::Storage(_)) {
        return EngineError::storage(CONTEXT, why);
    }

    let advice =
        "The backup is retried. Check whether another client has changed the repository's password or format";
    let changed = || EngineError::new(ErrorClass::Failed, CONTEXT, why, advice);
    connection.check_unique_id(CONTEXT).err().unwrap_or_else(changed)
}

impl Store for Direct<'_> {
    fn concurrency(&self) -> Concurrency {
        Concurrency::direct()
    }

    fn splitter(&self) -> Splitter {
        self.writer.splitter()
    }

    fn write(&self, prefix: u8, bytes: &[u8], compression: u32) -> Result<ContentId, EngineError> {
        self.explained(self.writer.write(prefix, bytes, compression))
    }

    fn read(&self, ids: &[ObjectId]) -> Vec<Result<Vec<u8>, EngineError>> {
        let chunks = Mutex::new(vec![Ok(Vec::new()); ids.len()]);
        let Ok(()) = self.repository.read(ids, |position, bytes| {
            chunks.lock()[position] = bytes.map_err(EngineError::from);
            Ok::<_, std::convert::Infallible>(())
        });
        chunks.into_inner()
    }

    fn reuse(&self, id: &ContentId) -> Result<bool, EngineError> {
        self.explained(self.writer.reuse(id))
    }

    fn confirm(&self) -> Result<bool, EngineError> {
        self.explained(self.writer.confirm())
    }

    fn commit(&self, manifests: &[NewManifest]) -> Result<Vec<String>, EngineError> {
        self.explained(self.writer.commit(manifests))
    }
}

/// Repeats each request during an outage.
struct Retrying<'a>(&'a dyn Storage);

fn retry<T>(request: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
    outage::retry_with(request, |error| error.clone().into())
}

impl Storage for Retrying<'_> {
    fn list(&self, prefix: &str) -> Result<Vec<Blob>, Error> {
        retry(|| self.0.list(prefix))
    }

    fn read(&self, name: &str, range: Range<u64>) -> Result<Vec<u8>, Error> {
        retry(|| self.0.read(name, range.clone()))
    }

    fn write(&self, name: &str, bytes: Bytes, lock: Option<&ObjectLock>) -> Result<(), Error> {
        retry(|| self.0.write(name, bytes.clone(), lock))
    }

    /// The backup does not depend on a deletion.
    fn delete(&self, name: &str) -> Result<(), Error> {
        self.0
            .delete(name)
            .inspect_err(|cause| eprintln!("cannot delete the session marker {name}: {cause}"))
    }
}
