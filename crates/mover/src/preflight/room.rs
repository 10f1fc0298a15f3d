//! Adds up the bytes and inodes that a restore needs and frees.

use crate::method::Method;
use holdfast_engine::survey::allocated;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;

/// The room that deleting files frees. A file with hard links counts once its last name is deleted.
#[derive(Debug, Default)]
struct Freed {
    bytes: u64,
    inodes: u64,
    /// The number of deleted hard links, by inode.
    deleted_names: HashMap<u64, u64>,
}

impl Freed {
    fn add(&mut self, file: &Metadata) {
        if !file.is_dir() && file.nlink() > 1 {
            let names = self.deleted_names.entry(file.ino()).or_default();
            *names += 1;
            if *names != file.nlink() {
                return;
            }
        }

        self.bytes = self.bytes.saturating_add(allocated(file));
        self.inodes += 1;
    }
}

/// The changes of one restore. All sizes are in bytes.
#[derive(Debug, Default)]
pub(super) struct Room {
    /// The size of everything that is written, without holes.
    written: u64,
    /// The number of entries that are written.
    entries: u64,
    /// The number of written entries that are hard links to an earlier one.
    links: u64,
    /// The part of `written` that takes the place of overwritten files. A file that shrinks may be written last, so it
    /// makes no room for others.
    reused: u64,
    /// The number of files that exist twice at the same time, because they are written under a temporary name.
    copies: usize,
    largest_copies: BinaryHeap<Reverse<u64>>,
    deleted: Freed,
    deleted_or_overwritten: Freed,
}

impl Room {
    pub(super) fn new(copies: usize) -> Self {
        Self {
            copies,
            ..Self::default()
        }
    }

    pub(super) fn create(&mut self, size: u64) {
        self.written = self.written.saturating_add(size);
        self.entries += 1;
    }

    /// Counts a written entry as a hard link, which needs no inode.
    pub(super) fn link(&mut self) {
        self.links += 1;
    }

    /// Counts an entry that is deleted before any file is written.
    pub(super) fn delete(&mut self, old: &Metadata) {
        self.deleted.add(old);
        self.deleted_or_overwritten.add(old);
    }

    pub(super) fn overwrite(&mut self, old: &Metadata, size: u64) {
        self.create(size);
        self.deleted_or_overwritten.add(old);

        // Another name keeps the old contents.
        let reused = if old.nlink() > 1 {
            0
        } else {
            allocated(old).min(size)
        };
        self.reused = self.reused.saturating_add(reused);

        self.largest_copies.push(Reverse(reused));
        if self.largest_copies.len() > self.copies {
            self.largest_copies.pop();
        }
    }

    /// Whether filling the `holes` would waste more than a tenth of the written size.
    pub(super) fn is_sparse(&self, holes: u64) -> bool {
        holes > self.written / 10
    }

    /// The bytes that the written files save, in proportion to a snapshot of `total` bytes that saves `saved` bytes.
    pub(super) fn share_of(&self, saved: u64, total: u64) -> u64 {
        let share = u128::from(saved) * u128::from(self.written.min(total)) / u128::from(total.max(1));
        share.try_into().unwrap_or(saved)
    }

    /// The free bytes that `method` needs at its peak, if holes and compression save `saved` bytes.
    pub(super) fn bytes(&self, method: Method, saved: u64) -> u64 {
        let stored = self.written.saturating_sub(saved);
        match method {
            Method::Overwrite => {
                let copies: u64 = self.largest_copies.iter().map(|Reverse(size)| size).sum();
                let growth = stored.saturating_sub(self.reused);
                growth.saturating_add(copies).saturating_sub(self.deleted.bytes)
            }
            Method::DeleteFirst => stored.saturating_sub(self.deleted_or_overwritten.bytes),
        }
    }

    /// The free inodes that the restore needs at its peak.
    pub(super) fn inodes(&self) -> u64 {
        let created = self.entries + self.largest_copies.len() as u64;
        created.saturating_sub(self.links + self.deleted_or_overwritten.inodes)
    }
}
