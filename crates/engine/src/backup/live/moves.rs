//! Gives each file that keeps moving one place in the backup of a volume that never stands still.

use super::capture::Capture;
use super::patch::{Patch, Slot};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// A pass misses a file that moves to a directory that it has listed already. Gathering ends after some passes that find no
/// further moved file: the more files have moved, the more passes.
const FRUITLESS_PASSES: (usize, usize) = (2, 30);

/// Where a pass has last seen each moved file, by its device and inode.
#[derive(Default)]
pub(super) struct Moves(Mutex<HashMap<(u64, u64), (PathBuf, Capture)>>);

fn inode(capture: &Capture) -> (u64, u64) {
    (capture.found.dev(), capture.found.ino())
}

impl Moves {
    /// Notes a file at its relative `path`, if it `has_moved` now or has done so before.
    pub(super) fn note(&self, path: &Path, capture: &Capture, has_moved: bool) {
        let mut all = self.0.lock();
        if (has_moved || all.contains_key(&inode(capture))) && capture.links().is_some() {
            all.insert(inode(capture), (path.to_owned(), capture.clone()));
        }
    }

    /// Repeats `pass` while it finds further files, and returns that there is time for more.
    pub(super) fn gather(&self, mut pass: impl FnMut() -> bool) {
        let (mut known, mut fruitless) = (self.0.lock().len(), 0);
        while fruitless < known.clamp(FRUITLESS_PASSES.0, FRUITLESS_PASSES.1) && pass() {
            let count = self.0.lock().len();
            (known, fruitless) = (count, if count == known { fruitless + 1 } else { 0 });
        }
    }

    /// Adds the files that still exist but that the last passes have missed, and drops the second names that those have found.
    pub(super) fn place(&self, root: &mut Patch) {
        let mut missed = std::mem::take(&mut *self.0.lock());
        missed.retain(|_, (_, capture)| capture.links() == Some(1));

        let mut places = HashMap::<_, Vec<_>>::new();
        root.each_file(Path::new(""), &mut |path, capture| {
            if missed.contains_key(&inode(capture)) {
                places
                    .entry(inode(capture))
                    .or_default()
                    .push((capture.links().is_some(), path.to_owned()));
            }
        });
        for (inode, (last, capture)) in missed {
            let mut paths = places.remove(&inode).unwrap_or_default();
            paths.sort_by_key(|(is_open, path)| (*is_open, *path == last));
            let is_placed = paths.pop_if(|(is_open, _)| *is_open).is_some();
            for (_, path) in paths {
                let (directory, name) = root.parent_of(&path);
                directory.slots.remove(&name);
                directory
                    .listing
                    .iter_mut()
                    .for_each(|listing| _ = listing.names.remove(&name));
            }
            if !is_placed {
                let (directory, name) = root.parent_of(&last);
                directory.slots.entry(name).or_insert(Slot::File(capture.into()));
            }
        }
    }
}
