//! Remembers what the survey saw of each entry, so that a pass finds the changes without comparing any clocks.

use crate::backup::changes::changed;
use jiff::Timestamp;
use std::collections::HashMap;
use std::fs::Metadata;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::num::NonZeroU32;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The files by which [`super::parts`] recognizes a directory.
const MARKERS: [&str; 4] = ["/global/pg_control", "/ibdata1", "/WiredTiger", "/HEAD"];

/// An upper bound for the resolution of the kernel's file timestamps. Two writes within it can get the same timestamp.
pub(crate) const TICK: Duration = Duration::from_millis(20);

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
        let tick = if found.ctime_nsec() == 0 {
            Duration::from_secs(2)
        } else {
            TICK
        };
        Self {
            inode: found.ino(),
            state: state(found),
            is_firm: changed(found)
                .is_none_or(|time| Timestamp::now().duration_since(time).unsigned_abs() > tick),
        }
    }

    pub(super) fn matches(&self, found: &Metadata) -> bool {
        (self.inode, self.state) == (found.ino(), state(found))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Surveyed {
    /// For the digest of each path, the end of the entry's inode number and, if its stamp was firm, a digest of its state.
    places: HashMap<u64, (u32, Option<NonZeroU32>)>,
    pub(super) markers: Vec<PathBuf>,
}

fn digest(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

fn short_state(found: &Metadata) -> NonZeroU32 {
    NonZeroU32::MIN | digest(state(found)) as u32
}

impl Surveyed {
    pub(crate) fn add(&mut self, path: &Path, found: &Metadata) {
        let state = Stamp::of(found).is_firm.then(|| short_state(found));
        self.places
            .insert(digest(path.as_os_str()), (found.ino() as u32, state));
        if found.is_file()
            && MARKERS
                .iter()
                .any(|marker| path.as_os_str().as_encoded_bytes().ends_with(marker.as_bytes()))
        {
            self.markers.push(path.to_owned());
        }
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.places.extend(other.places);
        self.markers.extend(other.markers);
    }

    /// Whether the entry is as it was. Only a local file system is certain to keep its inode numbers.
    pub(super) fn is_unchanged(&self, path: &Path, found: &Metadata, is_local: bool) -> bool {
        let place = self.places.get(&digest(path.as_os_str()));
        place.is_some_and(|(inode, state)| {
            *state == Some(short_state(found)) && (!is_local || *inode == found.ino() as u32)
        })
    }

    pub(super) fn was_at(&self, path: &Path, inode: u64) -> bool {
        let place = self.places.get(&digest(path.as_os_str()));
        place.is_some_and(|(earlier, _)| *earlier == inode as u32)
    }
}
