//! Loads a repository's index, and downloads, decrypts and verifies contents (kopia's `repo/content`).

use crate::epoch::{self, LiveIndexes};
use crate::id::HASH_BYTES;
use crate::{
    Blob, ContentId, Error, Index, IndexBuilder, Keys, Labels, LocalCache, Location, MAX_CHUNK_BYTES,
    Manifest, ObjectId, Storage, Writer, index_blob, manifest, try_in_parallel,
};
use parking_lot::{Mutex, RwLock};
use std::cell::RefCell;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use zstd::bulk::Decompressor;

/// kopia splits an index at about half of this size.
const MAX_INDEX_BLOB_BYTES: u64 = 1 << 30;
/// Larger index blobs are downloaded one at a time.
const SMALL_INDEX_BLOB_BYTES: u64 = 4 << 20;

const MAX_THREADS: usize = 16;
/// The most bytes of one request, and of the concurrent requests of one call.
const REQUEST_BYTES: u64 = 32 << 20;
/// The unneeded bytes between two contents that cost less than another request.
const MAX_GAP_BYTES: u64 = 1 << 20;

/// An open repository.
pub struct Repository {
    storage: Box<dyn Storage>,
    pub(crate) keys: Keys,
    temporary_directory: PathBuf,
    cache: Option<LocalCache>,
    /// The blobs from which `index` was built. Its lock is held during a reload.
    loaded: Mutex<LiveIndexes>,
    index: RwLock<Arc<Index>>,
}

/// A content to read.
struct Wanted {
    /// In the caller's list.
    position: usize,
    id: ContentId,
    location: Location,
}

/// Neighbouring contents of one pack.
struct Request {
    pack: u32,
    range: Range<u64>,
    /// Whether `range` is the whole pack, which is then added to the cache.
    fills_cache: bool,
    contents: Vec<Wanted>,
}

impl Repository {
    /// Loads the index. Beyond a million contents, it takes 42 bytes for each in `temporary_directory`.
    ///
    /// The storage's listing always decides which index blobs count. A blob is downloaded unless `cache` has it.
    ///
    /// # Errors
    /// As for [`Self::reload`].
    pub fn open(
        storage: Box<dyn Storage>,
        keys: Keys,
        temporary_directory: &Path,
        cache: Option<LocalCache>,
    ) -> Result<Self, Error> {
        let repository = Self {
            storage,
            keys,
            temporary_directory: temporary_directory.to_owned(),
            cache,
            loaded: Mutex::default(),
            index: RwLock::default(),
        };

        repository.load(repository.storage())?;
        Ok(repository)
    }

    pub fn storage(&self) -> &dyn Storage {
        &*self.storage
    }

    /// The epoch to which clients wrote when the index was last loaded.
    pub(crate) fn epoch(&self) -> u64 {
        self.loaded.lock().epoch
    }

    /// The index as it was last loaded.
    pub fn index(&self) -> Arc<Index> {
        Arc::clone(&self.index.read())
    }

    /// Lists the index blobs, and loads the index again if they have changed.
    ///
    /// # Errors
    /// If an index blob is unreadable, invalid or of another version. The previous index then stays in use.
    pub fn reload(&self) -> Result<(), Error> {
        self.load_once(self.storage())
    }

    /// Like [`Self::reload`], through another client of the storage. Maintenance can delete an index blob between the listing
    /// and the download, so this tries twice.
    pub(crate) fn load(&self, storage: &dyn Storage) -> Result<(), Error> {
        match self.load_once(storage) {
            Err(Error::Damaged(_)) => self.load_once(storage),
            loaded => loaded,
        }
    }

    fn load_once(&self, storage: &dyn Storage) -> Result<(), Error> {
        let mut loaded = self.loaded.lock();
        let live = epoch::live_indexes(storage.list(epoch::PREFIX)?);
        if live == *loaded {
            return Ok(());
        }

        let builder = Mutex::new(IndexBuilder::new(&self.temporary_directory));
        let (small, large): (Vec<&Blob>, Vec<&Blob>) = live
            .blobs
            .iter()
            .partition(|blob| blob.bytes <= SMALL_INDEX_BLOB_BYTES);
        for (blobs, threads) in [(small, MAX_THREADS), (large, 1)] {
            try_in_parallel(&blobs, threads, |blob| {
                self.load_index_blob(storage, blob, &builder)
            })?;
        }

        if let Some(cache) = &self.cache {
            cache.remove_unused_indexes(&live.blobs);
        }
        *self.index.write() = Arc::new(builder.into_inner().finish(live.watermark));
        *loaded = live;
        Ok(())
    }

    fn load_index_blob(
        &self,
        storage: &dyn Storage,
        blob: &Blob,
        builder: &Mutex<IndexBuilder>,
    ) -> Result<(), Error> {
        let invalid = || Error::invalid("index", &blob.name);
        if blob.bytes > MAX_INDEX_BLOB_BYTES {
            return Err(invalid());
        }

        if let Some(plain) = self
            .cache
            .as_ref()
            .and_then(|cache| cache.index(blob, &self.keys))
        {
            return index_blob::parse(&plain, &mut builder.lock());
        }

        let hash = hash_in_name(&blob.name).ok_or_else(invalid)?;
        let mut sealed = storage.read(&blob.name, 0..blob.bytes)?;
        let plain = self.keys.decrypt(&hash, &mut sealed).ok_or_else(invalid)?;
        index_blob::parse(plain, &mut builder.lock())?;

        if let Some(cache) = &self.cache {
            cache.add_index(blob, plain);
        }
        Ok(())
    }

    /// Reads metadata, with one request for neighbours in a pack. Calls `deliver` once for each position in `ids`, in any order,
    /// with bytes that match the ID or with the reason why there are none.
    ///
    /// # Errors
    /// The first error of `deliver`.
    pub fn read<E: Send + Sync>(
        &self,
        ids: &[ObjectId],
        deliver: impl Fn(usize, Result<Vec<u8>, Error>) -> Result<(), E> + Sync,
    ) -> Result<(), E> {
        let index = self.index();
        let mut wanted = Vec::new();
        for (position, id) in ids.iter().enumerate() {
            match index.locate(id) {
                Ok(location) => wanted.push(Wanted {
                    position,
                    id: *id.first_content(),
                    location,
                }),
                Err(error) => deliver(position, Err(error))?,
            }
        }

        let requests = merge(wanted, |pack| self.reserve_pack(&index, pack));
        let largest = requests
            .iter()
            .map(|request| request.range.end - request.range.start)
            .fold(1, u64::max);
        let threads = MAX_THREADS.min((REQUEST_BYTES / largest) as usize);

        // After an outage, every further request would wait for its own retries.
        let outage = std::sync::OnceLock::new();
        try_in_parallel(&requests, threads, |request| {
            let mut response = match outage.get() {
                None => self.fetch(index.pack_name(request.pack), request),
                Some(error) => Err(Error::clone(error)),
            };
            if let Err(error @ Error::Storage(_)) = &response {
                let _ = outage.set(error.clone());
            }

            for copies in request.contents.chunk_by(|a, b| a.id == b.id) {
                let plain = match &mut response {
                    Ok(bytes) => self.decode(&copies[0].id, &copies[0].location, request.range.start, bytes),
                    Err(error) => Err(error.clone()),
                };
                for (content, plain) in copies.iter().zip(std::iter::repeat_n(plain, copies.len())) {
                    deliver(content.position, plain)?;
                }
            }
            Ok(())
        })
    }

    /// The size of a pack, if it should be downloaded as a whole for the cache.
    fn reserve_pack(&self, index: &Index, pack: u32) -> Option<u64> {
        let cache = self.cache.as_ref()?;
        let bytes = index.pack_bytes(pack);
        (bytes <= REQUEST_BYTES && cache.reserve_pack(index.pack_name(pack), bytes)).then_some(bytes)
    }

    fn fetch(&self, pack: &str, request: &Request) -> Result<Vec<u8>, Error> {
        let cache = self.cache.as_ref();
        if let Some(bytes) = cache.and_then(|cache| cache.pack(pack, &request.range)) {
            return Ok(bytes);
        }

        let bytes = self.storage.read(pack, request.range.clone())?;
        if let Some(cache) = cache
            && request.fills_cache
        {
            cache.add_pack(pack, &bytes);
        }
        Ok(bytes)
    }

    /// The blobs whose names start with `prefix`.
    ///
    /// # Errors
    /// As for [`Storage::list`].
    pub fn list_blobs(&self, prefix: &str) -> Result<Vec<Blob>, Error> {
        self.storage.list(prefix)
    }

    /// Downloads a part of a pack for [`Self::decode`], with one request.
    ///
    /// # Errors
    /// As for [`Storage::read`].
    pub fn read_pack(&self, name: &str, range: Range<u64>) -> Result<Vec<u8>, Error> {
        self.storage.read(name, range)
    }

    /// Returns the verified plaintext of a content. Overwrites its part of `response`, which starts at byte `start` of its pack.
    ///
    /// # Errors
    /// [`Error::Damaged`] if the content is truncated or corrupt.
    pub fn decode(
        &self,
        id: &ContentId,
        location: &Location,
        start: u64,
        response: &mut [u8],
    ) -> Result<Vec<u8>, Error> {
        let damaged = |why| Error::Damaged(format!("content {id} {why}"));

        let range = (u64::from(location.offset) - start) as usize..(location.end() - start) as usize;
        let sealed = response
            .get_mut(range)
            .ok_or_else(|| damaged("is in a truncated pack"))?;
        let decrypted = self
            .keys
            .decrypt(id.hash(), sealed)
            .ok_or_else(|| damaged("cannot be decrypted"))?;

        let plain = match location.compression {
            0 => decrypted.to_vec(),
            _ => decompress(decrypted, location).ok_or_else(|| damaged("cannot be decompressed"))?,
        };
        if !self.keys.matches(id, &plain) {
            return Err(damaged("does not match its hash"));
        }
        Ok(plain)
    }

    /// The existing manifests for whose ID and labels `is_wanted` returns true, sorted by ID.
    ///
    /// # Errors
    /// If any of the repository's manifests cannot be read, because it could be a deletion.
    pub fn manifests(
        &self,
        is_wanted: impl Fn(&str, &Labels) -> bool + Sync,
    ) -> Result<Vec<Manifest>, Error> {
        let search = Mutex::new(manifest::Search::new(&is_wanted));
        self.read(&self.index().manifests()?, |_, content| {
            search.lock().scan(&content?)
        })?;
        Ok(search.into_inner().finish())
    }

    /// Those of the snapshots `ids` that exist, as [`Manifest::into_snapshot`] returns them.
    ///
    /// # Errors
    /// As for [`Self::manifests`].
    pub fn snapshots(&self, ids: &[&str]) -> Result<Vec<serde_json::Value>, Error> {
        let found = self.manifests(|id, _| ids.contains(&id))?;
        Ok(found.into_iter().filter_map(Manifest::into_snapshot).collect())
    }
}

impl Index {
    /// Where the chunk `id` is.
    ///
    /// # Errors
    /// If the index lacks it, or [`Repository::read`] cannot decode it.
    pub fn locate(&self, id: &ObjectId) -> Result<Location, Error> {
        let unsupported = |what: &str| Err(Error::Unsupported(what.to_owned()));
        let Some(content) = id.as_content() else {
            return unsupported("chunks of an older format");
        };

        let entry = self.find(content)?;
        let location = entry
            .ok_or_else(|| Error::Damaged(format!("content {id} is not in the index")))?
            .location;
        if !Writer::can_compress(location.compression) {
            return unsupported("another compression than zstd");
        }
        if location.stored_bytes.max(location.plain_bytes) > MAX_CHUNK_BYTES {
            return unsupported("very large contents");
        }
        Ok(location)
    }
}

/// `reserve` is called for each request that could read a whole pack instead, and returns the pack's size if it should.
fn merge(mut wanted: Vec<Wanted>, reserve: impl Fn(u32) -> Option<u64>) -> Vec<Request> {
    wanted.sort_unstable_by_key(|content| content.location);

    let mut requests: Vec<Request> = Vec::new();
    for content in wanted {
        let pack = content.location.pack;
        let range = u64::from(content.location.offset)..content.location.end();

        if let Some(last) = requests.last_mut()
            && last.pack == pack
            && range.start <= last.range.end + MAX_GAP_BYTES
            && range.end <= last.range.start + REQUEST_BYTES
        {
            last.range.end = last.range.end.max(range.end);
            last.contents.push(content);
        } else {
            let whole_pack = reserve(pack).map(|bytes| 0..bytes);
            requests.push(Request {
                pack,
                fills_cache: whole_pack.is_some(),
                range: whole_pack.unwrap_or(range),
                contents: vec![content],
            });
        }
    }
    requests
}

/// `None` if the data is invalid, or longer than the index says.
pub(crate) fn decompress(compressed: &[u8], location: &Location) -> Option<Vec<u8>> {
    // Setting up a decompressor takes longer than decompressing a small file.
    thread_local!(static ZSTD: RefCell<Decompressor<'static>> = RefCell::default());

    let frames = compressed.strip_prefix(&location.compression.to_be_bytes())?;
    ZSTD.with_borrow_mut(|zstd| zstd.decompress(frames, location.plain_bytes as usize))
        .ok()
}

/// The hash that precedes the first `-` in the name of an index blob.
pub(crate) fn hash_in_name(name: &str) -> Option<Vec<u8>> {
    let digits = name
        .split('-')
        .next()?
        .as_bytes()
        .last_chunk::<{ 2 * HASH_BYTES }>()?;
    const_hex::decode(digits).ok()
}
