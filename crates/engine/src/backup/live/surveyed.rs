//! Remembers what the survey saw of each entry, so that a pass finds the changes without comparing any clocks.

use crate::backup::changes::{changed, created, modified};
use jiff::{SignedDuration, Timestamp};
use std::fs::Metadata;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The files by which [`super::parts`] recognizes a directory.
const MARKERS: [&str; 4] = ["pg_control", "ibdata1", "WiredTiger", "HEAD"];

/// The size and the times of an entry.
type State = [i64; 5];

fn state(found: &Metadata) -> State {
    let size = found.len() as i64;
    [
        size,
        found.mtime(),
        found.mtime_nsec(),
        found.ctime(),
        found.ctime_nsec(),
    ]
}

/// One look at an entry.
#[derive(Clone, Copy)]
pub(super) struct Stamp {
    inode: u64,
    state: State,
    /// Whether any later change gives the entry another ctime. The kernel's clock ticks, and some file systems keep only
    /// seconds.
    pub(super) is_firm: bool,
}

impl Stamp {
    pub(super) fn of(found: &Metadata) -> Self {
        let tick = SignedDuration::from_millis(if found.ctime_nsec() == 0 { 2000 } else { 20 });
        Self {
            inode: found.ino(),
            state: state(found),
            is_firm: changed(found).is_none_or(|time| Timestamp::now().duration_since(time).abs() > tick),
        }
    }

    pub(super) fn matches(&self, found: &Metadata) -> bool {
        (self.inode, self.state) == (found.ino(), state(found))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Surveyed {
    /// Three for each entry: of its path with its state, of its path with its inode, and of its identity.
    digests: Vec<u64>,
    pub(super) markers: Vec<PathBuf>,
}

fn digest(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// A file system reuses inode numbers, and a move keeps both of these times.
fn identity(found: &Metadata) -> u64 {
    digest((found.ino(), created(found).or_else(|| modified(found))))
}

impl Surveyed {
    pub(crate) fn add(&mut self, path: &Path, found: &Metadata) {
        let at = digest(path.as_os_str());
        self.digests.extend([digest((at, found.ino())), identity(found)]);
        if Stamp::of(found).is_firm {
            self.digests.push(digest((at, state(found))));
        }
        if found.is_file()
            && path
                .file_name()
                .is_some_and(|name| MARKERS.iter().any(|marker| name == *marker))
        {
            self.markers.push(path.to_owned());
        }
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.digests.extend(other.digests);
        self.markers.extend(other.markers);
    }

    /// Must precede the questions.
    pub(crate) fn finish(&mut self) {
        self.digests.sort_unstable();
    }

    fn has(&self, digest: u64) -> bool {
        self.digests.binary_search(&digest).is_ok()
    }

    /// Whether the entry is as it was. Only a local file system is certain to keep its inode numbers.
    pub(super) fn is_unchanged(&self, path: &Path, found: &Metadata, is_local: bool) -> bool {
        let at = digest(path.as_os_str());
        self.has(digest((at, state(found)))) && (!is_local || self.has(digest((at, found.ino()))))
    }

    pub(super) fn was_at(&self, path: &Path, inode: u64) -> bool {
        self.has(digest((digest(path.as_os_str()), inode)))
    }

    /// Whether the entry was anywhere in the volume.
    pub(super) fn existed(&self, found: &Metadata) -> bool {
        self.has(identity(found))
    }
}
