//! Finds the directories that may have been renamed since the previous backup. The files in them keep their ctimes.

use super::changes::{changed, created};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::HashMap;
use std::fs::Metadata;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// What a backup records about the paths and inodes of its directories.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Digests {
    /// That of all directories.
    directories: u64,
    /// Those of the directories with the most data. Any deletion changes the former, and a list of all would not fit a tag.
    #[serde(default, skip_serializing_if = "is_unset")]
    largest: [u32; 32],
}

fn is_unset(digests: &[u32; 32]) -> bool {
    *digests == [0; 32]
}

#[derive(Debug, Default)]
pub(super) struct Renames {
    /// A rename gives a directory and its new parent a new ctime, and so do new entries in both.
    suspects: Vec<(PathBuf, u64)>,
    /// [`Digests::directories`] of all directories, and of those that are older than the previous backup.
    digests: (u64, u64),
    /// For each directory, the size of its own files, and its digest.
    sizes: HashMap<PathBuf, (u64, u64)>,
}

impl Renames {
    /// `since` is the earliest ctime of a change that the previous backup has not seen.
    pub(super) fn add(&mut self, path: &Path, found: &Metadata, since: Timestamp) {
        let parent = path.parent().unwrap_or(path);
        if !found.is_dir() {
            return self.count(parent, (found.len(), 0));
        }

        let digest = BuildHasherDefault::<DefaultHasher>::default().hash_one((path, found.ino()));
        self.count(path, (0, digest));
        self.digests.0 ^= digest;
        if created(found) < Some(since) {
            self.digests.1 ^= digest;
        }
        let is_touched = |found: &Metadata| changed(found).unwrap_or(Timestamp::MAX) >= since;
        if is_touched(found) && parent.metadata().is_ok_and(|found| is_touched(&found)) {
            self.suspects.push((path.to_owned(), digest));
        }
    }

    fn count(&mut self, directory: &Path, (bytes, digest): (u64, u64)) {
        match self.sizes.get_mut(directory) {
            Some(sum) => *sum = (sum.0.saturating_add(bytes), sum.1 | digest),
            None => _ = self.sizes.insert(directory.to_owned(), (bytes, digest)),
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.suspects.extend(other.suspects);
        self.digests = (self.digests.0 ^ other.digests.0, self.digests.1 ^ other.digests.1);
        other
            .sizes
            .into_iter()
            .for_each(|(path, size)| self.count(&path, size));
    }

    /// The outermost directories that the `earlier` digests do not clear.
    pub(super) fn suspects(&mut self, earlier: &Digests) -> impl Iterator<Item = &Path> {
        let is_any_renamed = self.digests.1 != earlier.directories;
        self.suspects
            .retain(|(_, digest)| is_any_renamed && !earlier.largest.contains(&(*digest as u32)));
        self.suspects.sort();
        self.suspects
            .dedup_by(|inner, outer| inner.0.starts_with(&outer.0));
        self.suspects.iter().map(|(path, _)| path.as_path())
    }

    pub(super) fn digests(&mut self) -> Digests {
        let mut paths: Vec<_> = self.sizes.keys().cloned().collect();
        paths.sort_unstable_by_key(|path| Reverse(path.as_os_str().len()));

        let mut totals = Vec::new();
        for path in paths {
            let (bytes, digest) = self.sizes.remove(&path).unwrap_or_default();
            self.count(path.parent().unwrap_or(&path), (bytes, 0));
            totals.extend((digest != 0).then_some((Reverse(bytes), digest as u32)));
        }
        totals.sort_unstable();
        Digests {
            directories: self.digests.0,
            largest: std::array::from_fn(|rank| totals.get(rank).map_or(0, |(_, digest)| *digest)),
        }
    }
}
