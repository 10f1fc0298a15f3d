//! A rustic storage backend for object stores.
//!
//! A listing is complete or an error. `config` is written conditionally, so only one of two concurrent creations
//! succeeds on servers that support `If-None-Match`.
//!
//! rustic's own `opendal` backend is not used, because it would add another HTTP stack and TLS provider.

use super::convert::listed_size;
use super::layout::{self, Contents, LOCKS};
use super::listing::CONCURRENT_READS;
use super::tree_cache::TreeCache;
use crate::backend::listing::{Depth, pages};
use crate::diagnosis::{self, Response};
use crate::{EngineError, ErrorClass, Location};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use jiff::{SignedDuration, Timestamp};
use object_store::aws::AmazonS3;
use object_store::path::Path;
use object_store::{
    Error, ListResult, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload,
};
use parking_lot::Mutex;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use tokio::runtime::{Builder, Runtime};

/// Maximum time that a creation may take between writing its key and its config.
const CREATION_GRACE: SignedDuration = SignedDuration::from_hours(1);

/// Maximum total size of the index files that an operation keeps in memory.
const INDEX_CACHE_BYTES: u64 = 16 << 20;

/// The HTTP status with which some servers answer a conditional write.
const NOT_IMPLEMENTED: u16 = 501;

/// A blocking client for one bucket and prefix.
pub(super) struct Client {
    store: AmazonS3,
    runtime: Runtime,
    directory: Path,
    pub(super) at: Location,
    /// Index files by id, during [`Self::with_cached_index`].
    index_files: Mutex<BTreeMap<Id, Bytes>>,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Client({})", self.at)
    }
}

impl Client {
    pub(super) fn new(context: &str, at: &Location) -> Result<Self, EngineError> {
        let unusable = |why: String| {
            let advice = "Check the repository's spec.backend and the Secret and ConfigMap it references";
            EngineError::new(ErrorClass::Failed, context, why, advice)
        };

        let store = at
            .with_region()
            .s3_client()
            .map_err(|cause| unusable(cause.to_string()))?;
        let directory = Path::parse(at.prefix().trim_matches('/'))
            .map_err(|cause| unusable(format!("invalid prefix: {cause}")))?;
        let runtime = Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .map_err(|cause| unusable(cause.to_string()))?;

        Ok(Self {
            store,
            runtime,
            directory,
            at: at.clone(),
            index_files: Mutex::default(),
        })
    }

    fn child(&self, name: &str) -> Path {
        self.directory.clone().join(name)
    }

    fn key(&self, tpe: FileType, id: &Id) -> Path {
        let hex = id.to_hex();
        match tpe {
            FileType::Config => self.child("config"),
            FileType::Pack => self.child("data").join(&hex.as_str()[..2]).join(hex.as_str()),
            FileType::Index | FileType::Key | FileType::Snapshot => {
                self.child(tpe.dirname()).join(hex.as_str())
            }
        }
    }

    /// Collects what `select` returns for each page of a directory's listing.
    fn list_pages<T>(
        &self,
        directory: &Path,
        depth: Depth,
        select: impl Fn(ListResult) -> Vec<T>,
    ) -> Result<Vec<T>, Error> {
        let prefix = match directory.as_ref() {
            "" => String::new(),
            name => format!("{name}/"),
        };
        self.runtime
            .block_on(pages(&self.store, &prefix, depth).map_ok(select).try_concat())
    }

    /// Lists, recursively, the objects whose name is an id, each with the attribute that `select` returns.
    fn list<T>(&self, directory: &Path, select: impl Fn(&ObjectMeta) -> T) -> RusticResult<Vec<(Id, T)>> {
        let with_id = |meta: &ObjectMeta| Some((meta.location.filename()?.parse().ok()?, select(meta)));
        self.list_pages(directory, Depth::All, |page| {
            page.objects.iter().filter_map(with_id).collect()
        })
        .map_err(|cause| backend_error("Cannot list the prefix `{key}`.", directory, cause))
    }

    /// Downloads the smallest index files concurrently, and serves them from memory while `work` runs.
    ///
    /// Each backup adds an index file. rustic reads one per CPU at a time, and a backup loads the index twice. The files
    /// never change and rustic still lists them, so the index stays current. rustic also repeats a failed download.
    pub(super) fn with_cached_index<T>(&self, work: impl FnOnce() -> T) -> T {
        // A nested call shares the files of the outer call.
        if !self.index_files.lock().is_empty() {
            return work();
        }

        let directory = self.child(FileType::Index.dirname());
        let mut files = self.list(&directory, |meta| meta.size).unwrap_or_default();
        files.sort_by_key(|(_, size)| *size);
        let smallest = files.into_iter().scan(INDEX_CACHE_BYTES, |room, (id, size)| {
            *room = room.checked_sub(size)?;
            Some(id)
        });

        let downloads = futures::stream::iter(smallest)
            .map(|id| self.download_index(id))
            .buffer_unordered(CONCURRENT_READS);
        *self.index_files.lock() = self.runtime.block_on(downloads.try_collect()).unwrap_or_default();

        let result = work();
        // A cached file must not hide damage from a later check.
        self.index_files.lock().clear();
        result
    }

    async fn download_index(&self, id: Id) -> Result<(Id, Bytes), Error> {
        let key = self.key(FileType::Index, &id);
        let content = self.store.get(&key).await?.bytes().await?;
        // The response may share a much larger network buffer.
        Ok((id, Bytes::copy_from_slice(&content)))
    }

    fn put(&self, key: &Path, payload: PutPayload) -> RusticResult<()> {
        self.runtime
            .block_on(self.store.put(key, payload))
            .map(drop)
            .map_err(|cause| backend_error("The object `{key}` cannot be written.", key, cause))
    }

    /// `None` only if the server confirms that the object is absent.
    fn read(&self, key: &Path) -> RusticResult<Option<Bytes>> {
        let read = async { self.store.get(key).await?.bytes().await };
        match self.runtime.block_on(read) {
            Ok(content) => Ok(Some(content)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(cause) => Err(backend_error("The object `{key}` cannot be read.", key, cause)),
        }
    }

    /// The size of an object in bytes. `None` only if the server confirms that the object is absent.
    fn size(&self, key: &Path) -> RusticResult<Option<u64>> {
        match self.runtime.block_on(self.store.head(key)) {
            Ok(meta) => Ok(Some(meta.size)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(cause) => Err(backend_error("Cannot stat the object `{key}`.", key, cause)),
        }
    }

    /// Writes `config`, and fails if it exists. Replacing it would make the repository unreadable.
    ///
    /// A server may reject or ignore the condition, so this also looks before and after the write. On such a server, two
    /// simultaneous clients can still both succeed.
    fn create_config(&self, payload: PutPayload) -> RusticResult<()> {
        let key = self.child("config");
        self.require_absent(&key)?;

        let write = self
            .store
            .put_opts(&key, payload.clone(), PutOptions::from(PutMode::Create));
        match self.runtime.block_on(write) {
            Ok(_) => {}
            Err(cause) if http_status(&cause) == Some(NOT_IMPLEMENTED) => {
                // The client has spent seconds on retries.
                self.require_absent(&key)?;
                self.put(&key, payload.clone())?;
            }
            Err(cause) => {
                return Err(backend_error(
                    "The object `{key}` cannot be written.",
                    &key,
                    cause,
                ));
            }
        }

        if self.read(&key)? != Some(Bytes::from(payload)) {
            return Err(created_concurrently(&key));
        }
        Ok(())
    }

    fn require_absent(&self, key: &Path) -> RusticResult<()> {
        match self.size(key)? {
            Some(_) => Err(created_concurrently(key)),
            None => Ok(()),
        }
    }

    fn delete(&self, key: &Path) -> RusticResult<()> {
        match self.runtime.block_on(self.store.delete(key)) {
            Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
            Err(cause) => Err(backend_error("The object `{key}` cannot be removed.", key, cause)),
        }
    }

    fn lock_key(&self, id: &Id) -> Path {
        self.child(LOCKS).join(id.to_hex().as_str())
    }

    pub(super) fn list_with_times(&self, directory: &str) -> RusticResult<Vec<(Id, Timestamp)>> {
        self.list(&self.child(directory), |meta| {
            Timestamp::from_second(meta.last_modified.timestamp()).unwrap_or(Timestamp::MAX)
        })
    }

    pub(super) fn read_lock(&self, id: &Id) -> RusticResult<Option<Vec<u8>>> {
        Ok(self.read(&self.lock_key(id))?.map(Vec::from))
    }

    pub(super) fn write_lock(&self, id: &Id, content: Vec<u8>) -> RusticResult<()> {
        self.put(&self.lock_key(id), content.into())
    }

    pub(super) fn remove_lock(&self, id: &Id) -> RusticResult<()> {
        self.delete(&self.lock_key(id))
    }

    /// Classifies the contents of the prefix.
    pub(super) fn inspect(&self, context: &str) -> Result<Contents, EngineError> {
        let names = self.list_pages(&self.directory, Depth::Children, |page| {
            let objects = page.objects.iter().map(|meta| &meta.location);
            objects
                .chain(&page.common_prefixes)
                .filter_map(|path| path.filename().map(str::to_owned))
                .collect()
        });
        // S3 has no empty directories.
        let contents = names.and_then(|names| layout::classify_names(names, |_| Ok(true)));
        contents.map_err(|cause: Error| engine_error(context, &cause))
    }

    /// Removes key files left by an interrupted creation, which could not decrypt the new config. Fails on
    /// recent keys, since a creation in progress may need them.
    pub(super) fn remove_stale_keys(&self, context: &str) -> Result<(), EngineError> {
        let unreachable = |cause: Error| engine_error(context, &cause);
        let keys = self
            .list_pages(&self.child("keys"), Depth::All, |page| page.objects)
            .map_err(unreachable)?;
        if keys.is_empty() {
            return Ok(());
        }

        let old = Timestamp::now() - CREATION_GRACE;
        if let Some(recent) = keys
            .iter()
            .find(|key| key.last_modified.timestamp() >= old.as_second())
        {
            let why = format!(
                "{} was written less than an hour ago, so another creation may be in progress",
                recent.location
            );
            let advice =
                "Wait up to an hour, or delete `keys/` if no other client is creating the repository";
            return Err(EngineError::new(ErrorClass::Failed, context, why, advice));
        }

        // The other creation may have finished in the meantime.
        layout::require_empty(self.inspect(context)?, &self.at)?;
        for key in keys.into_iter().map(|key| key.location) {
            self.runtime
                .block_on(self.store.delete(&key))
                .map_err(unreachable)?;
        }
        Ok(())
    }

    /// False only if the server confirms that the snapshot file is absent.
    pub(super) fn may_exist(&self, snapshot: &str) -> bool {
        let key = self.child("snapshots").join(snapshot);
        !matches!(self.size(&key), Ok(None))
    }
}

fn created_concurrently(key: &Path) -> Box<RusticError> {
    RusticError::new(
        ErrorKind::Backend,
        "Another client created `{key}` at the same time.",
    )
    .attach_context("key", key.to_string())
}

/// The status of the response that caused an error.
fn http_status(cause: &Error) -> Option<u16> {
    Response::find(&cause.to_string()).map(|response| response.status)
}

pub(super) fn class_of(cause: &Error) -> ErrorClass {
    diagnosis::storage_class(&cause.to_string()).unwrap_or(ErrorClass::Unreachable)
}

fn engine_error(context: &str, cause: &Error) -> EngineError {
    EngineError::storage(context, diagnosis::with_root_cause(cause))
}

/// The backend that rustic uses for a [`Client`]. It caches trees, and fails on a truncated read.
#[derive(Debug)]
pub(super) struct StrictBucket {
    client: Arc<Client>,
    trees: TreeCache,
}

impl StrictBucket {
    pub(super) fn new(client: Arc<Client>) -> Self {
        Self {
            client,
            trees: TreeCache::default(),
        }
    }

    fn get(&self, key: &Path, range: Option<std::ops::Range<u64>>) -> Result<Bytes, Error> {
        let store = &self.client.store;
        self.client.runtime.block_on(async {
            match range {
                None => store.get(key).await?.bytes().await,
                Some(range) => store.get_range(key, range).await,
            }
        })
    }
}

fn backend_error(context: &'static str, key: &Path, cause: Error) -> Box<RusticError> {
    RusticError::with_source(ErrorKind::Backend, context, cause).attach_context("key", key.to_string())
}

impl ReadBackend for StrictBucket {
    fn location(&self) -> String {
        self.client.at.to_string()
    }

    fn list_with_size(&self, tpe: FileType) -> RusticResult<Vec<(Id, u32)>> {
        if tpe == FileType::Index {
            // Every operation starts by loading the index. A cached tree must not hide damage from a later check.
            self.trees.clear();
        }

        if tpe == FileType::Config {
            let size = self.client.size(&self.client.child("config"))?;
            return Ok(size
                .into_iter()
                .map(|size| (Id::default(), listed_size(size)))
                .collect());
        }

        let directory = match tpe {
            FileType::Pack => self.client.child("data"),
            FileType::Config | FileType::Index | FileType::Key | FileType::Snapshot => {
                self.client.child(tpe.dirname())
            }
        };
        self.client.list(&directory, |meta| listed_size(meta.size))
    }

    fn read_full(&self, tpe: FileType, id: &Id) -> RusticResult<Bytes> {
        if tpe == FileType::Index
            && let Some(content) = self.client.index_files.lock().get(id)
        {
            return Ok(content.clone());
        }

        let key = self.client.key(tpe, id);
        self.get(&key, None)
            .map_err(|cause| backend_error("The object `{key}` cannot be read.", &key, cause))
    }

    fn read_partial(
        &self,
        tpe: FileType,
        id: &Id,
        is_tree: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let key = self.client.key(tpe, id);
        let begin = u64::from(offset);
        let range = begin..begin + u64::from(length);

        let fetch = |range| self.get(&key, Some(range));
        let part = if is_tree {
            self.trees.read(*id, range, fetch)
        } else {
            fetch(range)
        };
        let part = part.map_err(|cause| backend_error("The object `{key}` cannot be read.", &key, cause))?;

        if part.len() as u64 == u64::from(length) {
            return Ok(part);
        }
        Err(
            RusticError::new(ErrorKind::Backend, "The object `{key}` is truncated.")
                .attach_context("key", key.to_string()),
        )
    }

    fn warmup_path(&self, tpe: FileType, id: &Id) -> String {
        self.client.key(tpe, id).to_string()
    }
}

impl WriteBackend for StrictBucket {
    fn create(&self) -> RusticResult<()> {
        // S3 needs no directories, and the bucket must already exist.
        Ok(())
    }

    fn write_bytes(&self, tpe: FileType, id: &Id, _cacheable: bool, content: BytesList) -> RusticResult<()> {
        let payload: PutPayload = content.into_vec().into_iter().collect();
        match tpe {
            FileType::Config => self.client.create_config(payload),
            // Content-addressed, so overwriting is harmless.
            FileType::Index | FileType::Key | FileType::Snapshot | FileType::Pack => {
                self.client.put(&self.client.key(tpe, id), payload)
            }
        }
    }

    fn remove(&self, tpe: FileType, id: &Id, _cacheable: bool) -> RusticResult<()> {
        self.client.delete(&self.client.key(tpe, id))
    }
}
