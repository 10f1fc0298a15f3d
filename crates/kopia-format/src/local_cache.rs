//! Shares index blobs and metadata packs with kopia through its cache directory (kopia's `repo/content` and `internal/cache`).
//!
//! kopia trusts its decrypted copies of index blobs without a checksum. A blob's name has the keyed hash of its plaintext,
//! which proves a copy. A pack stays encrypted, so each of its contents is authenticated when it is read.

use crate::keys::SEAL_BYTES;
use crate::repository::hash_in_name;
use crate::{Blob, Keys};
use std::cmp::Reverse;
use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const INDEXES: &str = "indexes";
const INDEX_SUFFIX: &str = ".sndx";
const PACKS: &str = "metadata";
/// Another process may be about to open a younger copy of an index blob. kopia has the same limit.
const MIN_INDEX_AGE: Duration = Duration::from_hours(1);

/// The name prefix of the pack blobs that store directory listings, chunk lists and manifests.
pub const METADATA_PACK: char = 'q';

/// kopia's copies of blobs.
pub struct LocalCache {
    directory: PathBuf,
    /// The bytes of packs that may still be added. `None` unless the cache is [`Self::shared`].
    room: Option<AtomicU64>,
    emptied: Once,
}

impl LocalCache {
    /// A cache from which only index blobs are read. `directory` is kopia's cache directory, which need not exist.
    #[must_use]
    pub fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            room: None,
            emptied: Once::new(),
        }
    }

    /// A cache that also supplies metadata packs, and receives the downloads, so that kopia does not repeat them. No pack is
    /// added beyond `max_pack_bytes` in all, and the oldest packs are removed until half of that is free.
    #[must_use]
    pub fn shared(directory: &Path, max_pack_bytes: u64) -> Self {
        let found = packs(directory).filter_map(|file| Some((file.metadata().ok()?, file.path())));
        let mut newest_first: Vec<_> = found.collect();
        newest_first.sort_by_key(|(file, _)| Reverse(file.modified().ok()));

        let mut used = 0;
        for (file, path) in newest_first {
            if used + file.len() <= max_pack_bytes / 2 || remove(&path).is_err() {
                used += file.len();
            }
        }

        Self {
            directory: directory.to_owned(),
            room: Some(max_pack_bytes.saturating_sub(used).into()),
            emptied: Once::new(),
        }
    }

    /// The size of all copies of index blobs.
    #[must_use]
    pub fn index_bytes(&self) -> u64 {
        total_bytes(entries(&self.directory.join(INDEXES)))
    }

    /// Removes the copies of index blobs that are corrupt or unreadable, so that kopia downloads them again.
    ///
    /// # Errors
    /// If such a copy cannot be removed.
    pub fn remove_corrupt_indexes(&self, keys: &Keys) -> io::Result<()> {
        for file in entries(&self.directory.join(INDEXES)) {
            let name = file.file_name().display().to_string();
            if let Some(hash) = name.strip_suffix(INDEX_SUFFIX).and_then(hash_in_name)
                && !File::open(file.path()).is_ok_and(|copy| keys.has_hash(copy, &hash))
            {
                remove(&file.path())?;
            }
        }
        Ok(())
    }

    /// Removes the copies of all metadata packs but the `stored` ones, so that no copy hides that the storage has lost a pack.
    ///
    /// # Errors
    /// If such a copy cannot be removed.
    pub fn remove_lost_packs(&self, stored: &[Blob]) -> io::Result<()> {
        let kept: HashSet<PathBuf> = stored
            .iter()
            .filter_map(|blob| pack_path(&self.directory, &blob.name))
            .collect();

        packs(&self.directory)
            .map(|file| file.path())
            .filter(|path| !kept.contains(path))
            .try_for_each(|path| remove(&path))
    }

    /// The plaintext of `blob`. `None` unless its copy is authentic and has the listed size.
    pub(crate) fn index(&self, blob: &Blob, keys: &Keys) -> Option<Vec<u8>> {
        let mut file = File::open(self.index_path(blob)).ok()?;
        let mut plain = vec![0; (blob.bytes as usize).checked_sub(SEAL_BYTES)?];
        file.read_exact(&mut plain).ok()?;

        keys.has_hash(plain.as_slice(), &hash_in_name(&blob.name)?)
            .then_some(plain)
    }

    pub(crate) fn add_index(&self, blob: &Blob, plain: &[u8]) {
        if self.room.is_some() {
            self.add(&self.index_path(blob), plain);
        }
    }

    /// Removes the old copies of all index blobs but the `live` ones, which maintenance has compacted them into.
    pub(crate) fn remove_unused_indexes(&self, live: &[Blob]) {
        let kept: HashSet<_> = live.iter().map(|blob| self.index_path(blob)).collect();
        let age = |file: &fs::DirEntry| file.metadata().ok()?.modified().ok()?.elapsed().ok();

        for file in entries(&self.directory.join(INDEXES)) {
            if self.room.is_some() && !kept.contains(&file.path()) && age(&file) > Some(MIN_INDEX_AGE) {
                let _ = fs::remove_file(file.path());
            }
        }
    }

    /// A part of a pack. `None` unless the cache has all of that part.
    pub(crate) fn pack(&self, name: &str, range: &Range<u64>) -> Option<Vec<u8>> {
        let file = File::open(self.pack_path(name)?).ok()?;
        let mut bytes = vec![0; (range.end - range.start) as usize];
        file.read_exact_at(&mut bytes, range.start).ok()?;
        Some(bytes)
    }

    /// Makes room for a pack of this size. Returns false if the cache has the pack, or does not take it.
    pub(crate) fn reserve_pack(&self, name: &str, bytes: u64) -> bool {
        let (Some(room), Some(path)) = (&self.room, self.pack_path(name)) else {
            return false;
        };

        let take = |room: u64| room.checked_sub(bytes);
        !path.exists()
            && room
                .try_update(Ordering::Relaxed, Ordering::Relaxed, take)
                .is_ok()
    }

    /// Stores a pack up to its last content. kopia appends a checksum to its own copies, but reads only their contents.
    pub(crate) fn add_pack(&self, name: &str, bytes: &[u8]) {
        if let Some(path) = self.pack_path(name) {
            self.add(&path, bytes);
        }
    }

    /// A failure costs only another download. If it would recur in every later Job, the cache is emptied.
    fn add(&self, path: &Path, bytes: &[u8]) {
        use io::ErrorKind::{AlreadyExists, NotADirectory, QuotaExceeded, StorageFull};

        let failure = create(path, bytes).err().map(|cause| cause.kind());
        if let Some(StorageFull | QuotaExceeded | NotADirectory | AlreadyExists) = failure {
            self.emptied.call_once(|| {
                for part in [INDEXES, PACKS].map(|name| self.directory.join(name)) {
                    let _ = fs::remove_file(&part).or_else(|_| fs::remove_dir_all(&part));
                    // The kopia of another Job would wait forever for a missing directory.
                    let _ = fs::create_dir(&part);
                }
            });
        }
    }

    fn index_path(&self, blob: &Blob) -> PathBuf {
        let name = format!("{}{INDEX_SUFFIX}", blob.name);
        self.directory.join(INDEXES).join(name)
    }

    /// `None` if the cache does not hold such a pack.
    fn pack_path(&self, name: &str) -> Option<PathBuf> {
        self.room.as_ref()?;
        pack_path(&self.directory, name)
    }
}

/// Where the cache in `directory` keeps a metadata pack. `None` for any other blob.
fn pack_path(directory: &Path, name: &str) -> Option<PathBuf> {
    let (shard, rest) = name.strip_prefix(METADATA_PACK)?.split_at_checked(2)?;
    let name = format!("{rest}{METADATA_PACK}.f");
    Some(directory.join(PACKS).join(shard).join(name))
}

fn packs(directory: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    entries(&directory.join(PACKS)).flat_map(|shard| entries(&shard.path()))
}

fn entries(directory: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(directory)
        .into_iter()
        .flatten()
        .map_while(Result::ok)
}

fn total_bytes(files: impl Iterator<Item = fs::DirEntry>) -> u64 {
    files
        .flat_map(|file| file.metadata())
        .map(|file| file.len())
        .sum()
}

/// Removes a file from the cache. A missing file is not an error, because another Job that mounts the same cache volume may
/// have removed or renamed it.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Creates a file in one step.
fn create(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let directory = path.parent().unwrap_or(path);
    fs::create_dir_all(directory)?;

    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    file.write_all(bytes)?;
    file.as_file().sync_data()?;
    file.persist(path)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::UNIX_EPOCH;

    #[test]
    fn full_cache_gives_up_its_oldest_packs() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let names = ["q00a", "q01b", "q02c", "q03d"];
        let full = LocalCache::shared(directory.path(), 400);
        for (name, age) in names.into_iter().zip([2, 4, 1, 3]) {
            assert!(full.reserve_pack(name, 100));
            full.add_pack(name, &[0; 100]);
            File::open(full.pack_path(name).unwrap_or_default())?
                .set_modified(UNIX_EPOCH + Duration::from_secs(10 - age))?;
        }
        assert!(!full.reserve_pack("q04e", 100));

        let next = LocalCache::shared(directory.path(), 400);

        assert_eq!(
            names.map(|name| next.pack(name, &(0..100)).is_some()),
            [true, false, true, false]
        );
        assert!(next.reserve_pack("q04e", 200));
        Ok(())
    }
}
