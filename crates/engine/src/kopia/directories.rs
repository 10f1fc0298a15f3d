//! Walks the directories of a Kopia snapshot for checks and lookups, with many directories for each kopia process.
//!
//! A check walks two similar snapshots several times. An object ID is a hash of the directory's listing, so a connection
//! caches each listing by its ID and reads it only once.

use super::Connection;
use super::entry::{Entry, parse_listing};
use super::show::show_objects;
use crate::EngineError;
use crate::disk_cache::DiskCache;
use crate::files::failed;
use parking_lot::Mutex;
use serde::de::IgnoredAny;
use sha2::{Digest as _, Sha256};
use std::collections::{HashMap, HashSet, VecDeque};
use std::path::{Path, PathBuf};

const CONTEXT: &str = "cannot read the backup's directories";

/// Maximum directories per process, which keeps its arguments short.
const MAX_DIRECTORIES: usize = 5_000;
/// Maximum files under the directories of one process, to bound memory.
const MAX_FILES: u64 = 100_000;
/// zstd's fastest regular level.
const COMPRESSION_LEVEL: i32 = 1;

/// The JSON of a directory object.
type Listing = Vec<u8>;

/// Compressed listings, by a hash of their object ID.
#[derive(Default)]
pub(super) struct DirectoryCache(Mutex<DiskCache<[u8; 16]>>);

impl DirectoryCache {
    fn key(id: &str) -> [u8; 16] {
        let digest = Sha256::digest(id.as_bytes());
        std::array::from_fn(|index| digest[index])
    }

    fn contains(&self, id: &str) -> bool {
        self.0.lock().contains(&Self::key(id))
    }

    fn get(&self, id: &str) -> Option<Listing> {
        let compressed = self.0.lock().get(&Self::key(id))?;
        zstd::decode_all(compressed.as_slice()).ok()
    }

    /// Returns whether the cache had room.
    fn insert(&self, id: &str, listing: &[u8]) -> bool {
        zstd::bulk::compress(listing, COMPRESSION_LEVEL)
            .is_ok_and(|compressed| self.0.lock().insert(Self::key(id), &compressed))
    }
}

struct PendingDirectory {
    /// Relative to the snapshot's root.
    path: PathBuf,
    id: String,
    /// The number of files at any depth.
    files: u64,
}

impl PendingDirectory {
    /// An object of several chunks has another prefix, and needs its own process.
    fn is_single_chunk(&self) -> bool {
        self.id.starts_with('k')
    }
}

/// The distinct IDs for one process: that of `first`, and as many of the `following` as fit.
fn batch<'a>(
    first: &'a PendingDirectory,
    following: impl Iterator<Item = &'a PendingDirectory>,
) -> Vec<&'a str> {
    let mut ids = vec![first.id.as_str()];
    if !first.is_single_chunk() {
        return ids;
    }

    let mut seen = HashSet::from([&first.id]);
    let mut files = first.files;
    for directory in following {
        if !directory.is_single_chunk() || !seen.insert(&directory.id) {
            continue;
        }
        files = files.saturating_add(directory.files);
        if ids.len() == MAX_DIRECTORIES || files > MAX_FILES {
            break;
        }
        ids.push(&directory.id);
    }
    ids
}

/// The state of one breadth-first walk.
struct Walk<'a> {
    connection: &'a Connection,
    pending: VecDeque<PendingDirectory>,
    /// The listings of the last batch for which the cache had no room, by object ID.
    uncached: HashMap<String, Listing>,
}

impl Walk<'_> {
    /// Returns the listing of `directory`. If that needs a process, the process also reads pending directories.
    fn listing(&mut self, directory: &PendingDirectory) -> Result<Listing, EngineError> {
        let cache = &self.connection.directories;
        if let Some(listing) = cache
            .get(&directory.id)
            .or_else(|| self.uncached.get(&directory.id).cloned())
        {
            return Ok(listing);
        }

        let unread = self.pending.iter().filter(|pending| !cache.contains(&pending.id));
        let ids = batch(directory, unread);
        let mut listings = self.connection.read_listings(&ids)?;
        if ids.len() == 1 {
            cache.insert(&directory.id, &listings[0]);
            return Ok(listings.remove(0));
        }

        let wanted = listings[0].clone();
        self.uncached.clear();
        for (id, listing) in ids.into_iter().zip(listings) {
            if !cache.insert(id, &listing) {
                self.uncached.insert(id.to_owned(), listing);
            }
        }
        Ok(wanted)
    }
}

impl Connection {
    /// Visits a snapshot's entries breadth first, entering the directories for which `visit` returns true.
    pub(super) fn walk_entries(
        &self,
        root: Option<&str>,
        mut visit: impl FnMut(&Path, &Entry) -> Result<bool, EngineError>,
    ) -> Result<(), EngineError> {
        let root = PendingDirectory {
            path: PathBuf::new(),
            id: root
                .ok_or_else(|| failed("the backup has no root directory"))?
                .to_owned(),
            files: 0,
        };
        let mut walk = Walk {
            connection: self,
            pending: VecDeque::from([root]),
            uncached: HashMap::new(),
        };

        while let Some(directory) = walk.pending.pop_front() {
            let entries =
                parse_listing(&walk.listing(&directory)?).map_err(|cause| failed(&cause.to_string()))?;
            for entry in entries {
                let path = directory.path.join(&entry.name);
                if visit(&path, &entry)? && entry.is_directory() {
                    walk.pending.push_back(PendingDirectory {
                        path,
                        files: entry.files(),
                        id: entry.obj,
                    });
                }
            }
        }
        Ok(())
    }

    /// Runs one process, and returns a listing for each ID.
    fn read_listings(&self, ids: &[&str]) -> Result<Vec<Listing>, EngineError> {
        let shown = self.session.run_checked(&show_objects(CONTEXT, ids)?);
        let output = shown.map_err(|error| self.explain_read_error(error))?.stdout;

        let mut listings = Vec::new();
        let mut values = serde_json::Deserializer::from_slice(&output).into_iter::<IgnoredAny>();
        let mut start = 0;
        while let Some(value) = values.next() {
            value.map_err(|cause| failed(&cause.to_string()))?;
            listings.push(output[start..values.byte_offset()].to_vec());
            start = values.byte_offset();
        }

        if listings.len() != ids.len() {
            return Err(failed(&format!(
                "requested {} directories but kopia returned {}",
                ids.len(),
                listings.len()
            )));
        }
        Ok(listings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pending(id: &str, files: u64) -> PendingDirectory {
        PendingDirectory {
            path: PathBuf::new(),
            id: id.to_owned(),
            files,
        }
    }

    #[test]
    fn batches_respect_limits() {
        let many: Vec<_> = (0..2 * MAX_DIRECTORIES)
            .map(|number| pending(&format!("k{number}"), 1))
            .collect();
        assert_eq!(batch(&many[0], many.iter()).len(), MAX_DIRECTORIES);

        let following = [
            pending("k2", 1),
            pending("Ik3", 1),
            pending("k2", 1),
            pending("k4", 1),
        ];
        assert_eq!(batch(&pending("k1", 1), following.iter()), ["k1", "k2", "k4"]);
        assert_eq!(
            batch(&pending("k1", MAX_FILES - 1), following.iter()),
            ["k1", "k2"]
        );
        assert_eq!(batch(&pending("Ik1", 1), following.iter()), ["Ik1"]);
    }
}
