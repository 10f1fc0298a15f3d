//! Downloads whole packs into kopia's cache while kopia restores many small files from remote storage.
//!
//! kopia requests each small file separately, unless the pack (the storage object) that holds it is cached. The order of
//! a restore cannot be predicted, so the prefetcher follows it: kopia caches every content that it had to request, and a
//! pack with many such cache misses is downloaded with `kopia cache prefetch`.
//!
//! The restore never waits for the prefetcher and ignores its errors. kopia authenticates cached data like any other.
//! `docs/design/engines.md#prefetching` gives the reasons for the limits.

use super::command::{Access, Call, Session};
use super::{Connection, memory};
use crate::EngineError;
use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, mem, thread};

const CONTEXT: &str = "cannot prefetch packs";

/// A restore of fewer files downloads no whole packs.
const MIN_FILES: u64 = 1_000;
/// A smaller cache cannot hold a pack of the default size while the next pack is downloaded.
const MIN_CACHE_BYTES: u64 = 64 << 20;
/// The size from which a request is dominated by its transfer.
const SMALL_BYTES: u64 = 128 << 10;
/// The requests that take about as long as the download of a pack.
const MISSES_PER_PACK: u64 = 32;
/// kopia holds two copies of each pack of one command in memory.
const BATCH_PACKS: usize = 3;
const BATCH_BYTES: u64 = 64 << 20;
/// The memory that must be available to start a command, which needs about two thirds of it.
const COMMAND_MEMORY: u64 = 256 << 20;
/// Downloads stop at this multiple of the restored size, plus one batch.
const MAX_AMPLIFICATION: u64 = 3;
/// The bytes that encryption and the pack's own index add to each content.
const CONTENT_OVERHEAD: u64 = 64;
/// Limits of the index in memory. kopia lists contents by their hash, so the first ones are a fair sample.
const MAX_CONTENTS: usize = 2_000_000;
const MAX_PACKS: usize = 50_000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The prefetching for one `snapshot restore` command.
pub(super) struct Prefetcher<'a> {
    session: &'a Session,
    /// The hard limit of the content cache.
    cache_bytes: u64,
    /// The stored size of the restored files, before compression.
    needed_bytes: u64,
}

impl Connection {
    /// The prefetcher for a restore of this many files and bytes, if it is worthwhile.
    pub(super) fn prefetcher(&self, files: u64, bytes: u64) -> Option<Prefetcher<'_>> {
        let sizes = self.settings.cache.as_ref().map(|cache| cache.sizes);
        let cache_bytes = u64::from(sizes.unwrap_or_default().contents[1]) << 20;
        let is_worthwhile = files >= MIN_FILES
            && cache_bytes >= MIN_CACHE_BYTES
            && self.at.directory().is_none()
            // kopia throttles each process separately, so two processes would exceed the limit.
            && self.session.throttle.download.is_none();
        is_worthwhile.then_some(Prefetcher {
            session: &self.session,
            cache_bytes,
            needed_bytes: bytes.saturating_add(files.saturating_mul(CONTENT_OVERHEAD)),
        })
    }
}

/// Sets the flag when dropped, also during a panic.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Prefetcher<'_> {
    /// Calls `restore` with the connection that it must use, and prefetches until it returns.
    pub(super) fn run_during<T>(&self, restore: impl FnOnce(Access) -> T) -> T {
        let report = |error: EngineError| eprintln!("{error}. The restore continues without prefetching");
        if let Err(error) = self.divide_cache() {
            report(error);
            return restore(Access::ReadOnly);
        }
        let finished = AtomicBool::new(false);
        let result = thread::scope(|scope| {
            let guard = SetOnDrop(&finished);
            let prefetching = thread::Builder::new().spawn_scoped(scope, || {
                if let Err(error) = self.prefetch(&finished)
                    && !finished.load(Ordering::Relaxed)
                {
                    report(error);
                }
            });
            let result = restore(Access::Restoring);
            drop(guard);
            // Joining keeps a panic of the thread from failing the restore.
            let _ = prefetching.map(thread::ScopedJoinHandle::join);
            result
        });
        // kopia never removes the temporary files of an interrupted download.
        let _ = fs::remove_dir_all(self.directory());
        result
    }

    fn directory(&self) -> PathBuf {
        self.session.cache.join("contents")
    }

    /// The share of the cache that holds packs. The rest is for the contents that the restore requests.
    fn pack_bytes(&self) -> u64 {
        self.cache_bytes / 4 * 3
    }

    /// A kopia process does not count what other processes add to the cache later, so each gets a share of the limit.
    fn divide_cache(&self) -> Result<(), EngineError> {
        for (access, bytes) in [
            (Access::Prefetching, self.pack_bytes()),
            (Access::Restoring, self.cache_bytes - self.pack_bytes()),
        ] {
            self.session.derive_connection(CONTEXT, access, |config| {
                if let Some(Value::Object(caching)) = config.get_mut("caching") {
                    for limit in ["maxCacheSize", "contentCacheSizeLimitBytes"] {
                        caching.insert(limit.to_owned(), Value::from(bytes));
                    }
                }
            })?;
        }
        Ok(())
    }

    fn prefetch(&self, finished: &AtomicBool) -> Result<(), EngineError> {
        let wait = || {
            thread::sleep(POLL_INTERVAL);
            !finished.load(Ordering::Relaxed)
        };
        let directory = self.directory();
        let batch_bytes = BATCH_BYTES.min(self.pack_bytes() / 2);
        let has_room = || {
            let volume = rustix::fs::statvfs(&self.session.cache);
            memory::is_available(COMMAND_MEMORY)
                && volume
                    .is_ok_and(|volume| volume.f_bavail.saturating_mul(volume.f_frsize) >= 2 * batch_bytes)
        };
        let mut seen = Vec::new();
        let mut missed = 0;
        // A restore of large files never needs the index.
        while missed < MISSES_PER_PACK || !has_room() {
            if !wait() {
                return Ok(());
            }
            missed += take_misses(&directory, &mut seen).len() as u64;
        }
        let mut packs = self.list_packs(finished)?;
        while wait() {
            packs.count(&take_misses(&directory, &mut seen));
            if !has_room() {
                continue;
            }
            let batch = packs.next_batch(batch_bytes, self.needed_bytes);
            if !batch.is_empty() {
                // kopia makes room by evicting the oldest packs.
                let fixed = ["cache", "prefetch", "--hint=blobs"].map(str::to_owned);
                let mut call = Call::new(CONTEXT, Access::Prefetching, fixed.into_iter().chain(batch));
                call.cancel = Some(finished);
                self.session.run_checked(&call)?;
            }
        }
        Ok(())
    }

    fn list_packs(&self, finished: &AtomicBool) -> Result<Packs, EngineError> {
        let packs = Mutex::new(Packs::default());
        let add = |line: &[u8]| {
            packs.lock().add(&String::from_utf8_lossy(line));
            false
        };
        let arguments = ["content", "list", "--long", "--non-prefixed"];
        let mut call = Call::new(CONTEXT, Access::Prefetching, arguments).filter_stdout(&add);
        call.cancel = Some(finished);
        self.session.run_checked(&call)?;
        let mut packs = mem::take(&mut *packs.lock());
        packs.contents.sort_unstable();
        Ok(packs)
    }
}

/// The start of a content id. A collision only miscounts a miss.
fn key(id: &str) -> Option<u32> {
    u32::from_str_radix(id.get(..8)?, 16).ok()
}

/// The keys of the small contents that kopia has cached since the last call. `seen` holds their files until the next
/// call deletes them, because kopia still reads the time of a file that it has just written.
fn take_misses(directory: &Path, seen: &mut Vec<PathBuf>) -> Vec<u32> {
    for file in seen.drain(..) {
        let _ = fs::remove_file(file);
    }
    let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
    let mut keys = Vec::new();
    for shard in entries(directory) {
        for file in entries(&shard.path()) {
            // A content is named `<id>.<compression>.<version>.<key>.f`, and a pack `<id>.f`.
            let name = format!("{}{}", shard.file_name().display(), file.file_name().display());
            if name.ends_with(".f")
                && name.matches('.').count() == 4
                && file.metadata().is_ok_and(|found| found.len() < SMALL_BYTES)
            {
                keys.extend(key(&name));
                seen.push(file.path());
            }
        }
    }
    keys
}

#[derive(Debug)]
struct Pack {
    /// The id of any content, by which `cache prefetch` finds the pack.
    content: String,
    /// Identifies the kopia process that wrote the pack.
    session: String,
    /// In seconds since the epoch.
    written: i64,
    bytes: u64,
    small_contents: u64,
    misses: u64,
    downloads: u32,
}

impl Pack {
    /// A pack that was evicted too early needs eight times as many misses again, which limits thrashing.
    fn is_due(&self) -> bool {
        self.misses >= MISSES_PER_PACK.saturating_mul(8_u64.saturating_pow(self.downloads))
    }
}

/// The repository's packs, and what the restore has needed of them.
#[derive(Debug, Default)]
struct Packs {
    all: Vec<Pack>,
    /// Positions in `all`, by pack id.
    positions: HashMap<String, u32>,
    /// The key of each small content and the position of its pack. Sorted once complete.
    contents: Vec<(u32, u32)>,
    last_batch: Vec<usize>,
    downloaded_bytes: u64,
}

impl Packs {
    /// Adds a line of `content list --long`: `<id> <size> <date> <time> <zone> <pack> <offset>+<length> ...`. Other
    /// lines are ignored.
    fn add(&mut self, line: &str) -> Option<()> {
        let mut words = line.split(' ');
        let id = words.next()?;
        let date = words.nth(1)?;
        let time = words.next()?;
        let name = words.nth(1)?;
        let (offset, length) = words.next()?.split_once('+')?;
        let key = key(id)?;
        let offset = offset.parse::<u64>().ok()?;
        let length = length.parse::<u64>().ok()?;
        let position = match self.positions.get(name).copied() {
            Some(position) => position,
            None if self.all.len() < MAX_PACKS => {
                let position = u32::try_from(self.all.len()).ok()?;
                self.all.push(Pack {
                    content: id.to_owned(),
                    session: name.split_once('-').unwrap_or_default().1.to_owned(),
                    written: format!("{date}T{time}Z").parse::<Timestamp>().ok()?.as_second(),
                    bytes: 0,
                    small_contents: 0,
                    misses: 0,
                    downloads: 0,
                });
                self.positions.insert(name.to_owned(), position);
                position
            }
            None => return None,
        };
        let pack = &mut self.all[position as usize];
        pack.bytes = pack.bytes.max(offset.saturating_add(length));
        if length < SMALL_BYTES && self.contents.len() < MAX_CONTENTS {
            pack.small_contents += 1;
            self.contents.push((key, position));
        }
        Some(())
    }

    fn count(&mut self, misses: &[u32]) {
        for miss in misses {
            if let Ok(found) = self.contents.binary_search_by_key(miss, |(key, _)| *key) {
                self.all[self.contents[found].1 as usize].misses += 1;
            }
        }
    }

    /// Chooses the packs to download now and returns one content id for each. These are the packs that are due, followed
    /// by those that the same backup wrote at about the same time, whose files the restore is likely to need next.
    fn next_batch(&mut self, batch_bytes: u64, needed_bytes: u64) -> Vec<String> {
        // These misses happened during the download.
        for position in self.last_batch.drain(..) {
            self.all[position].misses = 0;
        }
        let fitting = || {
            self.all
                .iter()
                .enumerate()
                .filter(|(_, pack)| pack.bytes <= batch_bytes)
        };
        let due = fitting().filter(|(_, pack)| pack.is_due());
        let Some((_, first)) = due.max_by_key(|(_, pack)| pack.misses) else {
            return Vec::new();
        };
        let is_neighbor = |pack: &Pack| {
            pack.downloads == 0 && pack.session == first.session && pack.small_contents >= MISSES_PER_PACK
        };
        let mut candidates = Vec::from_iter(fitting().filter(|(_, pack)| pack.is_due() || is_neighbor(pack)));
        candidates.sort_by_key(|(_, pack)| (!pack.is_due(), pack.written.abs_diff(first.written)));
        let most = needed_bytes
            .saturating_mul(MAX_AMPLIFICATION)
            .saturating_add(batch_bytes);
        let mut bytes = 0;
        for (position, pack) in candidates {
            let budget = if pack.is_due() { most } else { needed_bytes };
            if self.last_batch.len() < BATCH_PACKS
                && bytes + pack.bytes <= batch_bytes
                && self.downloaded_bytes + bytes + pack.bytes <= budget
            {
                bytes += pack.bytes;
                self.last_batch.push(position);
            }
        }
        self.downloaded_bytes += bytes;
        let mut contents = Vec::new();
        for position in &self.last_batch {
            let pack = &mut self.all[*position];
            pack.downloads += 1;
            contents.push(pack.content.clone());
        }
        contents
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACK_BYTES: u64 = 20_000_000;

    /// Packs of 100 small contents, written one second apart. The contents of pack `n` have keys from `n << 24`.
    fn packs(sessions: &[&str]) -> Packs {
        let mut packs = Packs::default();
        for (number, session) in sessions.iter().enumerate() {
            for content in 0..100 {
                let line = format!(
                    "{number:02x}{content:06x} 72 2026-01-02 03:04:{number:02} UTC p{number}-s{session} {}+100 -",
                    PACK_BYTES - 100
                );
                assert_eq!(packs.add(&line), Some(()), "{line}");
            }
        }
        packs
    }

    /// The numbers of the packs that are downloaded after these misses, for a restore of `needed` packs.
    fn download(packs: &mut Packs, pack: u32, misses: usize, needed: u64) -> Vec<u32> {
        packs.count(&vec![pack << 24; misses]);
        let batch = packs.next_batch(BATCH_BYTES, needed * PACK_BYTES);
        batch
            .iter()
            .filter_map(|id| key(id))
            .map(|key| key >> 24)
            .collect()
    }

    #[test]
    fn pack_with_many_misses_is_downloaded_with_its_neighbors() {
        let mut packs = packs(&["a", "a", "a", "b", "a", "a"]);
        assert!(download(&mut packs, 5, 31, 10).is_empty());
        assert_eq!(download(&mut packs, 5, 1, 10), [5, 4, 2]);
        assert!(
            download(&mut packs, 5, 1_000, 10).is_empty(),
            "missed during the download"
        );
        assert_eq!(download(&mut packs, 1, 32, 10), [1, 0]);
        assert!(download(&mut packs, 5, 255, 10).is_empty());
        assert_eq!(download(&mut packs, 5, 1, 10), [5], "evicted too early");
    }

    #[test]
    fn downloads_are_limited_by_the_restored_size() {
        let mut packs = packs(&["a"; 10]);
        let batches = Vec::from_iter((0..10).map(|pack| download(&mut packs, pack, 32, 1)));
        assert_eq!(batches.concat(), [0, 1, 2, 3, 4, 5]);
        assert_eq!(batches[0], [0], "the first pack may be all that is needed");
        assert!(
            packs.next_batch(PACK_BYTES - 1, u64::MAX).is_empty(),
            "no pack fits"
        );
    }

    #[test]
    fn only_new_small_contents_are_misses() -> std::io::Result<()> {
        let cache = tempfile::tempdir()?;
        let shard = cache.path().join("0a");
        fs::create_dir(&shard)?;
        for (name, bytes) in [
            ("000001ff.0.3.0.f", 1),
            ("000002ff.0.3.0.f", SMALL_BYTES),
            ("000003ff.0.3.0.f.tmp.1f", 1),
            ("000004ff-s1p.f", 1),
        ] {
            fs::File::create(shard.join(name))?.set_len(bytes)?;
        }
        let mut seen = Vec::new();
        assert_eq!(take_misses(cache.path(), &mut seen), [0x0a00_0001]);
        assert!(take_misses(cache.path(), &mut seen).is_empty());
        assert_eq!(fs::read_dir(shard)?.count(), 3);
        Ok(())
    }
}
