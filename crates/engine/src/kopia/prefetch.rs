//! Downloads whole packs into kopia's cache for a restore of many small files from remote storage.
//!
//! kopia requests each small file separately, unless the pack (the storage object) that holds it is cached. The prefetcher
//! finds the packs that hold many of the files to restore. If the whole restore fits in the cache, it downloads them first.
//! Otherwise it follows the restore, whose order is random: kopia caches every content that it had to request,
//! and after a few such cache misses in one pack, the restore is paused while `kopia cache prefetch` downloads that pack.
//!
//! The restore ignores the prefetcher's errors, and kopia authenticates cached data like any other.
//! `docs/design/engines.md#prefetching` gives the reasons for the limits.

use super::command::{Access, Call, Session};
use super::metadata_diff::Entry;
use super::{Connection, cache, memory, output};
use crate::EngineError;
use crate::selection::Selectable as _;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::collections::HashMap;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};

const CONTEXT: &str = "cannot prefetch packs";

/// For fewer files, starting the prefetcher's processes takes longer than requesting each file.
const MIN_FILES: u64 = 200;
/// Listing this many bytes of the repository's index takes about as long as requesting one file.
const INDEX_BYTES_PER_FILE: u64 = 32 << 10;
/// A smaller cache cannot hold a pack of the default size while the next pack is downloaded.
const MIN_CACHE_BYTES: u64 = 64 << 20;
/// The bytes whose transfer takes about as long as one more request.
const REQUEST_BYTES: u64 = 128 << 10;
/// The cache misses which show that the restore has reached a pack.
const MISSES_PER_PACK: u64 = 8;
/// The size of the packs of one batch. kopia holds two copies of them in memory.
const BATCH_BYTES: u64 = 64 << 20;
/// The number of packs of one command, which keeps its arguments short.
const BATCH_PACKS: usize = 1_000;
/// The memory that must be available to start a command, which needs about two thirds of it.
const COMMAND_MEMORY: u64 = 256 << 20;
/// Prefetching stops once it has downloaded this multiple of the bytes that the restore needs, plus one batch.
const MAX_AMPLIFICATION: u64 = 2;

/// The prefetching for one `snapshot restore` command.
pub(super) struct Prefetcher<'a> {
    session: &'a Session,
    /// The hard limit of the content cache.
    cache_bytes: u64,
    packs: Packs,
    /// The cached contents that the last call of [`take_misses`] counted.
    counted: Vec<PathBuf>,
    has_failed: bool,
}

impl Connection {
    /// Whether a restore of this many files is worth looking for packs to prefetch.
    pub(super) fn may_prefetch(&self, files: u64) -> bool {
        let index_bytes = cache::index_bytes(&self.session.cache).unwrap_or(0);
        files >= MIN_FILES
            && files >= index_bytes / INDEX_BYTES_PER_FILE
            && self.content_cache_bytes() >= MIN_CACHE_BYTES
            && self.at.directory().is_none()
            // kopia throttles each process separately, so each new process could exceed the limit.
            && self.session.throttle.download.is_none()
    }

    /// Downloads these contents into the cache, several at a time and in whole packs, if that is faster than reading each.
    pub(super) fn prefetch_contents(&self, ids: &[&str]) {
        if self.may_prefetch(ids.len() as u64) && memory::is_available(COMMAND_MEMORY) {
            let call = Call::new(CONTEXT, Access::ReadOnly, ["cache", "prefetch"].iter().chain(ids));
            let _ = self.session.run_checked(&call).inspect_err(log_failure);
        }
    }

    fn content_cache_bytes(&self) -> u64 {
        let sizes = self.settings.cache.as_ref().map(|cache| cache.sizes);
        let [_, hard_limit_mib] = sizes.unwrap_or_default().contents;
        u64::from(hard_limit_mib) << 20
    }

    /// Finds the packs to prefetch for those files of the directory `root` that `is_needed` selects. Downloads them if
    /// the whole restore fits in the cache. `None` if prefetching does not help or has failed.
    pub(super) fn prefetcher(
        &self,
        root: &str,
        is_needed: impl Fn(&Path, &Entry) -> bool,
    ) -> Option<Prefetcher<'_>> {
        self.try_prefetcher(root, is_needed)
            .inspect_err(log_failure)
            .ok()?
    }

    fn try_prefetcher(
        &self,
        root: &str,
        is_needed: impl Fn(&Path, &Entry) -> bool,
    ) -> Result<Option<Prefetcher<'_>>, EngineError> {
        if !memory::is_available(COMMAND_MEMORY) {
            return Ok(None);
        }
        let Some(packs) = self.find_packs(root, is_needed)? else {
            return Ok(None);
        };

        let mut prefetcher = Prefetcher {
            session: &self.session,
            cache_bytes: self.content_cache_bytes(),
            packs,
            counted: Vec::new(),
            has_failed: false,
        };
        prefetcher.packs.select(prefetcher.batch_bytes());
        prefetcher.divide_cache()?;

        if prefetcher.fits_in_cache() {
            prefetcher.download_all()?;
        }
        Ok(Some(prefetcher))
    }

    /// Looks the needed files up in the repository's index. `None` if too few of them are small.
    fn find_packs(
        &self,
        root: &str,
        is_needed: impl Fn(&Path, &Entry) -> bool,
    ) -> Result<Option<Packs>, EngineError> {
        let mut found = Ok(None);
        let list = Call::new(
            CONTEXT,
            Access::ReadOnly,
            ["content", "list", "--long", "--non-prefixed"],
        );

        // This process opens the repository while others read the directories, and then waits for its output to be read.
        let listed = self.session.stream(&list, |index| {
            found = self.needed_contents(root, is_needed);
            if let Ok(Some(packs)) = &mut found {
                for line in BufReader::new(index).lines().map_while(Result::ok) {
                    packs.add(&line);
                }
            }
            Ok(())
        });

        // kopia fails if its output is not read.
        let Some(packs) = found? else { return Ok(None) };
        listed?;
        Ok(Some(packs))
    }

    /// Reads the directories under `root`. `None` if too few of the needed files are small.
    fn needed_contents(
        &self,
        root: &str,
        is_needed: impl Fn(&Path, &Entry) -> bool,
    ) -> Result<Option<Packs>, EngineError> {
        let mut keys = Vec::new();
        let mut small_files = 0;
        let mut bytes = 0_u64;

        self.walk_entries(Some(root), |path, entry| {
            if !entry.is_directory() && is_needed(path, entry) {
                // A file of several chunks has no content ID, and is large enough to be requested by itself.
                keys.extend(key(output::content_id(&entry.obj)));
                small_files += u64::from(entry.bytes() < REQUEST_BYTES);
                bytes = bytes.saturating_add(entry.bytes());
            }
            Ok(true)
        })?;

        Ok((small_files >= MIN_FILES).then(|| Packs::new(keys, bytes)))
    }
}

fn log_failure(error: &EngineError) {
    eprintln!("{error}. The Job continues without prefetching");
}

/// A process that is stopped until this value is dropped.
struct Paused(Pid);

impl Paused {
    fn new(process: Pid) -> Self {
        let _ = kill_process(process, Signal::STOP);
        Self(process)
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        let _ = kill_process(self.0, Signal::CONT);
    }
}

impl Prefetcher<'_> {
    /// The connection that the restore must use. kopia starts by evicting whatever exceeds its connection's limit.
    pub(super) fn access(&self) -> Access {
        if self.fits_in_cache() {
            Access::Prefetching
        } else {
            Access::Restoring
        }
    }

    /// Downloads the selected packs before the restore starts, as far as there is room.
    fn download_all(&mut self) -> Result<(), EngineError> {
        // The restore does not run yet, so one command may use its memory for a second batch.
        while let Some(batches) = [2, 1].into_iter().find(|batches| self.has_room(*batches)) {
            let bytes = batches * self.batch_bytes();
            let contents = self.packs.next_batch(bytes, |pack| pack.downloads == 0);
            if contents.is_empty() {
                break;
            }
            self.download(contents)?;
        }
        Ok(())
    }

    /// Downloads the packs that the running `restore` has reached, if any. The restore is paused meanwhile, because it
    /// would request the same files one by one.
    pub(super) fn follow(&mut self, restore: Pid) {
        if self.has_failed || self.fits_in_cache() {
            return;
        }

        let directory = self.session.cache.join("contents");
        self.packs.count(&take_misses(&directory, &mut self.counted));
        if !self.packs.is_any_reached() || !self.has_room(1) {
            return;
        }

        let _paused = Paused::new(restore);
        self.packs.count(&take_misses(&directory, &mut self.counted));
        let batch = self.packs.next_batch(self.batch_bytes(), Pack::is_reached);
        self.has_failed = self.download(batch).inspect_err(log_failure).is_err();
    }

    /// The share of the cache that holds packs while the prefetcher follows the restore. The rest is for the contents
    /// that the restore requests.
    fn pack_bytes(&self) -> u64 {
        self.cache_bytes / 4 * 3
    }

    fn batch_bytes(&self) -> u64 {
        BATCH_BYTES.min(self.pack_bytes() / 2)
    }

    fn fits_in_cache(&self) -> bool {
        // The margin is for encryption and the packs' own indexes.
        self.packs.cached_bytes <= self.cache_bytes / 16 * 15
    }

    /// Whether the memory and the cache's volume suffice for a command that downloads this many batches.
    fn has_room(&self, batches: u64) -> bool {
        let volume = rustix::fs::statvfs(&self.session.cache);
        let free_bytes = volume.map_or(0, |volume| volume.f_bavail.saturating_mul(volume.f_frsize));
        memory::is_available(batches * COMMAND_MEMORY) && free_bytes >= 2 * batches * self.batch_bytes()
    }

    /// A kopia process does not count what other processes add to the cache later, so each gets a share of the limit.
    fn divide_cache(&self) -> Result<(), EngineError> {
        let pack_bytes = if self.fits_in_cache() {
            self.cache_bytes
        } else {
            self.pack_bytes()
        };

        for (access, bytes) in [
            (Access::Prefetching, pack_bytes),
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

    /// kopia makes room by evicting the oldest packs.
    fn download(&self, contents: Vec<String>) -> Result<(), EngineError> {
        let command = ["cache", "prefetch", "--hint=blobs"].map(str::to_owned);
        let call = Call::new(CONTEXT, Access::Prefetching, command.into_iter().chain(contents));
        self.session.run_checked(&call).map(drop)
    }
}

/// The start of a content ID, which is a hash.
fn key(id: &str) -> Option<u64> {
    u64::from_str_radix(id.get(..16)?, 16).ok()
}

/// The keys of the small contents that kopia has cached since the last call. `counted` holds their files until the next
/// call deletes them, because kopia still reads the time of a file that it has just written.
fn take_misses(directory: &Path, counted: &mut Vec<PathBuf>) -> Vec<u64> {
    for file in counted.drain(..) {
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
                && file.metadata().is_ok_and(|found| found.len() < REQUEST_BYTES)
            {
                keys.extend(key(&name));
                counted.push(file.path());
            }
        }
    }
    keys
}

#[derive(Debug, Default)]
struct Pack {
    /// The ID of any needed content, by which `cache prefetch` finds the pack.
    content: String,
    bytes: u64,
    needed_contents: u64,
    needed_bytes: u64,
    /// Whether the pack is downloaded as a whole.
    is_selected: bool,
    misses: u64,
    downloads: u32,
}

impl Pack {
    /// A pack that was evicted too early needs twice as many misses again, which limits thrashing.
    fn is_reached(&self) -> bool {
        self.misses >= MISSES_PER_PACK.saturating_mul(2_u64.saturating_pow(self.downloads))
    }
}

/// A content that the restore reads.
#[derive(Debug)]
struct NeededContent {
    key: u64,
    /// The position of its pack in [`Packs::all`], once the index has listed it.
    pack: Option<u32>,
}

/// The repository's packs, and what the restore needs of them.
#[derive(Debug)]
struct Packs {
    all: Vec<Pack>,
    /// Positions in `all`, by pack ID.
    positions: HashMap<String, usize>,
    /// Sorted by key.
    needed: Vec<NeededContent>,
    /// The room that the restore takes in a cache without a limit: its own size and the other data in the selected packs.
    cached_bytes: u64,
    /// The bytes that may still be downloaded.
    budget: u64,
}

impl Packs {
    /// Starts with the `keys` of the needed contents and the size of the restore.
    fn new(mut keys: Vec<u64>, bytes: u64) -> Self {
        keys.sort_unstable();
        keys.dedup();
        Self {
            all: Vec::new(),
            positions: HashMap::new(),
            needed: keys
                .into_iter()
                .map(|key| NeededContent { key, pack: None })
                .collect(),
            cached_bytes: bytes,
            budget: 0,
        }
    }

    fn find(&self, key: u64) -> Option<usize> {
        self.needed.binary_search_by_key(&key, |content| content.key).ok()
    }

    /// Adds a line of `content list --long`: `<id> <size> <date> <time> <zone> <pack> <offset>+<length> ...`. Other
    /// lines are ignored.
    fn add(&mut self, line: &str) -> Option<()> {
        let mut words = line.split(' ');
        let id = words.next()?;
        let name = words.nth(4)?;
        let (offset, length) = words.next()?.split_once('+')?;
        let offset = offset.parse::<u64>().ok()?;
        let length = length.parse::<u64>().ok()?;
        let needed = self.find(key(id)?);

        let position = *self.positions.entry(name.to_owned()).or_insert_with(|| {
            self.all.push(Pack::default());
            self.all.len() - 1
        });
        let pack = &mut self.all[position];
        pack.bytes = pack.bytes.max(offset.saturating_add(length));

        if let Some(needed) = needed {
            if pack.content.is_empty() {
                id.clone_into(&mut pack.content);
            }
            pack.needed_contents += 1;
            pack.needed_bytes = pack.needed_bytes.saturating_add(length);
            self.needed[needed].pack = position.try_into().ok();
        }
        Some(())
    }

    /// Selects the packs that download faster than their needed contents, starting with those that save the most
    /// requests for their size. Call it once all contents are added.
    fn select(&mut self, batch_bytes: u64) {
        let needed_bytes: u64 = self.all.iter().map(|pack| pack.needed_bytes).sum();
        self.budget = needed_bytes
            .saturating_mul(MAX_AMPLIFICATION)
            .saturating_add(batch_bytes);

        let mut faster: Vec<&mut Pack> = self.all.iter_mut().collect();
        faster.retain(|pack| {
            let saved_requests = pack.needed_contents.saturating_sub(1);
            saved_requests > 0
                && pack.bytes <= batch_bytes.min(pack.needed_bytes + saved_requests * REQUEST_BYTES)
        });
        faster.sort_by_key(|pack| pack.bytes / pack.needed_contents);

        let mut selected_bytes = 0;
        for pack in faster {
            selected_bytes += pack.bytes;
            if selected_bytes > self.budget {
                break;
            }
            pack.is_selected = true;
            self.cached_bytes += pack.bytes.saturating_sub(pack.needed_bytes);
        }
    }

    fn count(&mut self, misses: &[u64]) {
        for miss in misses {
            if let Some(position) = self.find(*miss).and_then(|found| self.needed[found].pack) {
                self.all[position as usize].misses += 1;
            }
        }
    }

    fn is_any_reached(&self) -> bool {
        self.all
            .iter()
            .any(|pack| pack.is_selected && pack.is_reached() && pack.bytes <= self.budget)
    }

    /// Chooses the selected packs to download now, among those that are `wanted`, and returns one content ID for each.
    fn next_batch(&mut self, batch_bytes: u64, wanted: impl Fn(&Pack) -> bool) -> Vec<String> {
        let mut room = batch_bytes.min(self.budget);
        let mut contents = Vec::new();
        for pack in self
            .all
            .iter_mut()
            .filter(|pack| pack.is_selected && wanted(pack))
        {
            if pack.bytes > room || contents.len() == BATCH_PACKS {
                continue;
            }

            room -= pack.bytes;
            self.budget -= pack.bytes;
            pack.downloads += 1;
            pack.misses = 0;
            contents.push(pack.content.clone());
        }
        contents
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTENTS: u64 = 1_000;
    const CONTENT_BYTES: u64 = 20_000;

    /// Packs of 20 MB with the given numbers of needed contents. The contents of pack `n` have
    /// keys from `n << 32`.
    fn packs(needed: &[u64]) -> Packs {
        let keys = |(pack, count): (u64, &u64)| (pack << 32)..(pack << 32) + count;
        let bytes = needed.iter().sum::<u64>() * CONTENT_BYTES;
        let mut packs = Packs::new((0..).zip(needed).flat_map(keys).collect(), bytes);
        for pack in 0..needed.len() {
            for content in 0..CONTENTS {
                let line = format!(
                    "{pack:08x}{content:08x} 72 2026-01-02 03:04:05 UTC p{pack}-s1 {}+{CONTENT_BYTES} -",
                    content * CONTENT_BYTES
                );
                assert_eq!(packs.add(&line), Some(()), "{line}");
            }
        }
        packs.select(BATCH_BYTES);
        packs
    }

    /// The numbers of the packs that are downloaded after these misses.
    fn download(packs: &mut Packs, pack: u64, misses: usize) -> Vec<u64> {
        packs.count(&vec![pack << 32; misses]);
        let batch = packs.next_batch(BATCH_BYTES, Pack::is_reached);
        let keys = batch.iter().filter_map(|id| key(id));
        keys.map(|key| key >> 32).collect()
    }

    #[test]
    fn pack_is_downloaded_when_the_restore_reaches_it() {
        let mut packs = packs(&[1_000; 3]);
        assert!(download(&mut packs, 2, 7).is_empty());
        assert_eq!(download(&mut packs, 2, 1), [2]);
        assert!(download(&mut packs, 2, 15).is_empty());
        assert_eq!(download(&mut packs, 2, 1), [2], "evicted too early");
    }

    #[test]
    fn packs_with_few_needed_contents_are_not_downloaded() {
        let mut packs = packs(&[1_000, 100, 500]);
        assert_eq!(packs.cached_bytes, 42_000_000);
        assert!(download(&mut packs, 1, 100).is_empty());
        assert_eq!(packs.next_batch(BATCH_BYTES, |_| true).len(), 2);
    }

    #[test]
    fn downloads_are_limited_by_the_needed_bytes() {
        let mut packs = packs(&[150; 20]);
        let downloads: usize = (0..20).map(|pack| download(&mut packs, pack, 10_000).len()).sum();
        // Twice 60 MB, plus one batch.
        assert_eq!(downloads, 9);
    }

    #[test]
    fn only_new_small_contents_are_misses() -> std::io::Result<()> {
        let cache = tempfile::tempdir()?;
        let shard = cache.path().join("0a");
        fs::create_dir(&shard)?;
        for (name, bytes) in [
            ("00000000000001ff.0.3.0.f", 1),
            ("00000000000002ff.0.3.0.f", REQUEST_BYTES),
            ("00000000000003ff.0.3.0.f.tmp.1f", 1),
            ("00000000000004ff-s1p.f", 1),
        ] {
            fs::File::create(shard.join(name))?.set_len(bytes)?;
        }
        let mut counted = Vec::new();
        assert_eq!(take_misses(cache.path(), &mut counted), [0x0a00_0000_0000_0001]);
        assert!(take_misses(cache.path(), &mut counted).is_empty());
        assert_eq!(fs::read_dir(shard)?.count(), 3);
        Ok(())
    }
}
