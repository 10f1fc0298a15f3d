//! Decides how a restore continues after it has run out of room (`docs/design/writer.md#full-volumes`).

use super::{MakeRoom, Step};
use crate::files::ExtendedAttribute;
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Whether the volume, or the quota on it, lacks blocks or inodes.
#[must_use]
pub fn is_out_of_room(cause: &io::Error) -> bool {
    [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded].contains(&cause.kind())
}

/// What the passes of one attempt have learned about the room.
#[derive(Default)]
pub(in crate::restore) struct Shortage {
    /// The least that the current pass does to make room.
    pub(super) make_room: MakeRoom,
    /// The relative paths at which the current pass has run out of room.
    failed: Mutex<HashSet<PathBuf>>,
    /// The same for the previous pass.
    failed_before: HashSet<PathBuf>,
    /// The inodes of [`Self::record_rewrite`].
    rewritten: Mutex<HashSet<u64>>,
    /// The attributes of [`Self::record_interruption`], by relative path.
    attributes: Mutex<HashMap<PathBuf, Vec<ExtendedAttribute>>>,
}

impl Shortage {
    pub(super) fn record_failure(&self, path: &Path, cause: &io::Error) {
        if is_out_of_room(cause) {
            self.failed.lock().insert(path.to_owned());
        }
    }

    /// Records an existing file that differs from the backup. It may look unchanged to a later pass, and still waste
    /// room: btrfs frees an extent only when no part of it is in use.
    pub fn record_rewrite(&self, old: &Metadata) {
        self.rewritten.lock().insert(old.ino());
    }

    /// Records the attributes that an interrupted `step` keeps. Its file may be gone, or look changed to a later pass.
    pub fn record_interruption(&self, step: &Step) {
        if step.keeps_attributes {
            self.attributes
                .lock()
                .insert(step.path.clone(), step.entry.attributes.clone());
        }
    }

    /// The attributes that an earlier pass was going to keep for the relative `path`.
    pub(super) fn kept_attributes(&self, path: &Path) -> Option<Vec<ExtendedAttribute>> {
        self.attributes.lock().get(path).cloned()
    }

    /// Prepares a pass that frees more. Returns false if the last one had enough room, or nothing more can be freed.
    pub(super) fn escalate(&mut self) -> bool {
        self.failed_before = std::mem::take(self.failed.get_mut());
        self.make_room = match self.make_room {
            MakeRoom::No => MakeRoom::Shorten,
            MakeRoom::Shorten => MakeRoom::Delete,
            MakeRoom::Delete => return false,
        };
        !self.failed_before.is_empty()
    }

    /// Whether an earlier pass has run out of room.
    pub fn has_occurred(&self) -> bool {
        self.make_room != MakeRoom::No
    }

    /// Whether the current pass first deletes the file `found` at the relative `path`, whatever its size and time.
    pub fn recreates(&self, path: &Path, found: &Metadata) -> bool {
        self.failed_before.contains(path)
            || (self.make_room == MakeRoom::Delete && self.rewritten.lock().contains(&found.ino()))
    }
}
