//! The storage through which the engine reads and writes a Kopia repository without kopia, with limits and a cache.

mod bucket;

use crate::activity;
use crate::disk_cache::DiskCache;
use crate::kopia::Connection;
use bucket::BucketStorage;
pub(in crate::kopia) use bucket::object_key;
use bytes::Bytes;
use holdfast_kopia_format::{Blob, DirectoryStorage, Error, FORMAT_BLOB, METADATA_PACK, ObjectLock, Storage};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// The unit in which metadata is downloaded and cached.
const BLOCK_BYTES: u64 = 256 << 10;
/// Under a download limit, a request has the bytes of one second, or at least these.
const MIN_LIMITED_REQUEST_BYTES: u64 = 1 << 20;

/// `None` if only kopia can read the repository's location. Sends no request.
pub(super) fn open(
    connection: &Connection,
    download: &Arc<RateLimit>,
) -> Result<Option<Box<dyn Storage>>, Error> {
    let at = &connection.at;
    let download = Arc::clone(download);
    let upload = RateLimit::new(connection.session.throttle.upload);
    if let Some(root) = at.directory() {
        let storage = DirectoryStorage::open(root)?;
        return Ok(Some(Box::new(Limited {
            storage,
            download,
            upload,
        })));
    }
    if at.is_kopia_only() || at.point_in_time().is_some() || object_key(at.prefix(), FORMAT_BLOB).is_none() {
        return Ok(None);
    }

    let storage = BucketStorage::new(at)?;
    let storage = Limited {
        storage,
        download,
        upload,
    };
    if connection.shares_cache {
        // kopia's cache keeps the metadata.
        return Ok(Some(Box::new(storage)));
    }
    Ok(Some(Box::new(MetadataCache::new(storage))))
}

/// Keeps the average rate of all threads' downloads, or of their uploads, below a limit.
pub(super) struct RateLimit {
    bytes_per_second: Option<u64>,
    /// When the bytes so far are within the limit.
    free_at: Mutex<Instant>,
}

impl RateLimit {
    pub(super) fn new(bytes_per_second: Option<u64>) -> Self {
        Self {
            bytes_per_second: bytes_per_second.filter(|rate| *rate > 0),
            free_at: Mutex::new(Instant::now()),
        }
    }

    /// Waits until a transfer of `bytes` is within the limit.
    pub(super) fn wait(&self, bytes: u64) {
        let Some(rate) = self.bytes_per_second else { return };
        let until = {
            let mut free_at = self.free_at.lock();
            *free_at = Instant::now().max(*free_at) + Duration::from_secs_f64(bytes as f64 / rate as f64);
            *free_at
        };

        while let Some(remaining) = until.checked_duration_since(Instant::now()) {
            activity::record();
            thread::sleep(remaining.min(Duration::from_secs(1)));
        }
    }
}

/// Applies a [`RateLimit`] to every blob.
struct Limited<S> {
    storage: S,
    download: Arc<RateLimit>,
    upload: RateLimit,
}

impl<S: Storage> Storage for Limited<S> {
    fn list(&self, prefix: &str) -> Result<Vec<Blob>, Error> {
        self.storage.list(prefix)
    }

    fn read(&self, name: &str, range: Range<u64>) -> Result<Vec<u8>, Error> {
        let Some(rate) = self.download.bytes_per_second else {
            return self.storage.read(name, range);
        };
        // A block of metadata can reach far beyond the end of its pack, so only the response shows its size.
        if name.starts_with(METADATA_PACK) {
            let bytes = self.storage.read(name, range)?;
            self.download.wait(bytes.len() as u64);
            return Ok(bytes);
        }

        let step = rate.max(MIN_LIMITED_REQUEST_BYTES);
        let mut bytes = Vec::new();
        for start in range.clone().step_by(step as usize) {
            let length = step.min(range.end - start);
            self.download.wait(length);
            let part = self.storage.read(name, start..start + length)?;
            bytes.extend_from_slice(&part);
            if (part.len() as u64) < length {
                break;
            }
        }
        Ok(bytes)
    }

    fn write(&self, name: &str, bytes: Bytes, lock: Option<&ObjectLock>) -> Result<(), Error> {
        self.upload.wait(bytes.len() as u64);
        self.storage.write(name, bytes, lock)
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        self.storage.delete(name)
    }
}

/// Downloads each block of a metadata pack once. A restore walks its snapshot several times, and the listings of
/// neighbouring directories share blocks.
struct MetadataCache<S> {
    storage: S,
    /// By pack and block number. The last block of a pack is short.
    blocks: Mutex<DiskCache<(String, u64)>>,
    is_full: AtomicBool,
}

impl<S> MetadataCache<S> {
    fn new(storage: S) -> Self {
        Self {
            storage,
            blocks: Mutex::default(),
            is_full: AtomicBool::new(false),
        }
    }
}

impl<S: Storage> Storage for MetadataCache<S> {
    fn list(&self, prefix: &str) -> Result<Vec<Blob>, Error> {
        self.storage.list(prefix)
    }

    fn read(&self, name: &str, range: Range<u64>) -> Result<Vec<u8>, Error> {
        if !name.starts_with(METADATA_PACK) {
            return self.storage.read(name, range);
        }

        let key = |number| (name.to_owned(), number);
        let numbers = range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES);
        let cached: Vec<_> = numbers
            .map(|number| (number, self.blocks.lock().get(&key(number))))
            .collect();

        let mut bytes = Vec::new();
        for run in cached.chunk_by(|(_, a), (_, b)| a.is_none() && b.is_none()) {
            let (first, block) = &run[0];
            if let Some(block) = block {
                bytes.extend_from_slice(block);
                continue;
            }
            if self.is_full.load(Ordering::Relaxed) {
                return self.storage.read(name, range);
            }

            let end = first + run.len() as u64;
            let downloaded = self.storage.read(name, first * BLOCK_BYTES..end * BLOCK_BYTES)?;
            for (number, block) in (*first..).zip(downloaded.chunks(BLOCK_BYTES as usize)) {
                if !self.blocks.lock().insert(key(number), block) {
                    self.is_full.store(true, Ordering::Relaxed);
                }
            }
            bytes.extend(downloaded);
        }

        let skipped = (range.start % BLOCK_BYTES) as usize;
        bytes.truncate(skipped + (range.end - range.start) as usize);
        Ok(bytes.get(skipped..).unwrap_or_default().to_vec())
    }

    fn write(&self, name: &str, bytes: Bytes, lock: Option<&ObjectLock>) -> Result<(), Error> {
        self.storage.write(name, bytes, lock)
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        self.storage.delete(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One blob under every name, and the ranges that were read.
    struct Recorded {
        blob: Vec<u8>,
        reads: Mutex<Vec<Range<u64>>>,
    }

    impl Recorded {
        fn new(bytes: u64) -> Self {
            Self {
                blob: (0..bytes).map(|offset| (offset % 251) as u8).collect(),
                reads: Mutex::default(),
            }
        }

        fn part(&self, range: &Range<u64>) -> Vec<u8> {
            self.blob[range.start as usize..self.blob.len().min(range.end as usize)].to_vec()
        }
    }

    impl Storage for Recorded {
        fn list(&self, _: &str) -> Result<Vec<Blob>, Error> {
            Ok(Vec::new())
        }

        fn read(&self, _: &str, range: Range<u64>) -> Result<Vec<u8>, Error> {
            self.reads.lock().push(range.clone());
            Ok(self.part(&range))
        }

        fn write(&self, _: &str, _: Bytes, _: Option<&ObjectLock>) -> Result<(), Error> {
            Ok(())
        }

        fn delete(&self, _: &str) -> Result<(), Error> {
            Ok(())
        }
    }

    #[test]
    fn each_block_of_metadata_is_downloaded_once() -> Result<(), Error> {
        const BLOCK: u64 = BLOCK_BYTES;
        let cache = MetadataCache::new(Recorded::new(3 * BLOCK + 10));

        for range in [BLOCK + 5..BLOCK + 9, 7..3 * BLOCK + 20, BLOCK - 1..2 * BLOCK] {
            assert!(
                cache.read("q1", range.clone())? == cache.storage.part(&range),
                "{range:?}"
            );
        }

        assert_eq!(
            *cache.storage.reads.lock(),
            [BLOCK..2 * BLOCK, 0..BLOCK, 2 * BLOCK..4 * BLOCK]
        );
        Ok(())
    }

    #[test]
    fn limit_covers_indexes_and_listings() -> Result<(), Error> {
        let limited = Limited {
            storage: Recorded::new(10),
            download: Arc::new(RateLimit::new(Some(100))),
            upload: RateLimit::new(None),
        };

        for name in ["xn0", "q1"] {
            let started = Instant::now();
            limited.read(name, 0..10)?;
            assert!(started.elapsed() >= Duration::from_millis(100), "{name}");
        }
        Ok(())
    }

    #[test]
    fn limit_splits_and_delays_a_request() -> Result<(), Error> {
        const RATE: u64 = MIN_LIMITED_REQUEST_BYTES;
        let started = Instant::now();
        let limited = Limited {
            storage: Recorded::new(RATE + 10),
            download: Arc::new(RateLimit::new(Some(RATE))),
            upload: RateLimit::new(None),
        };

        assert!(limited.read("p1", 0..RATE + 10)? == limited.storage.blob);

        assert_eq!(*limited.storage.reads.lock(), [0..RATE, RATE..RATE + 10]);
        assert!(started.elapsed() >= Duration::from_secs(1));
        Ok(())
    }
}
