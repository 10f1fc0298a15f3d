//! Decides which names of a restore become hard links to one file.

use super::decide::Step;
use crate::files::Entry;
use crate::restore::local::has_type;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::collections::HashMap;
use std::fmt::Debug;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The first half of a SHA-256 digest.
type ShortDigest = [u8; 16];

/// The device and the inode number of an existing file.
pub(super) type Inode = (u64, u64);

pub(super) fn inode(found: &Metadata) -> Inode {
    (found.dev(), found.ino())
}

/// Identifies names that share an inode, and to which the backup gives equal contents, time, owner and mode. The inode
/// alone is not enough, because a filesystem can reuse its number during a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(in crate::restore) struct LinkGroup(ShortDigest);

impl LinkGroup {
    /// The group of `entry`, if the backup records that it has other names.
    pub(super) fn in_backup(entry: &Entry) -> Option<Self> {
        entry.info.hard_link.map(|inode| Self::new(inode, entry))
    }

    /// The group of `entry` among the names of the existing file `found`. `None` if their types differ.
    pub(super) fn in_target(entry: &Entry, found: &Metadata) -> Option<Self> {
        // A file that the restore has written can have the number of one that it has replaced.
        let identity = (inode(found), found.created().ok());
        has_type(found, entry).then(|| Self::new(identity, entry))
    }

    fn new(inode: impl Debug, entry: &Entry) -> Self {
        let hasher = Sha256::new()
            .chain_update(format!("{inode:?} {:?}\0", entry.info))
            .chain_update(entry.object.as_encoded_bytes());
        Self(short_digest(hasher))
    }
}

/// What the checks have learned about the existing names of each [`LinkGroup`].
#[derive(Default)]
pub(super) struct ExistingLinks {
    /// How many names of an inode number are in a group.
    counts: HashMap<(u64, LinkGroup), u64>,
    /// The hard links in the target volume that the backup does not record. The restore needs this record
    /// to create a link again after it has deleted or replaced the file. The key is a digest of the relative path, which
    /// saves memory on a volume with millions of links.
    in_target: HashMap<ShortDigest, LinkGroup>,
}

impl ExistingLinks {
    /// The start of the next pass, which counts the names again. The target no longer shows the groups of replaced names.
    pub(super) fn without_counts(&self) -> Self {
        Self {
            counts: HashMap::new(),
            in_target: self.in_target.clone(),
        }
    }

    pub(super) fn add(&mut self, step: &Step) {
        let (Some(group), Some(found)) = (step.link_group, &step.found) else {
            return;
        };

        *self.counts.entry((found.ino(), group)).or_default() += 1;
        if step.entry.info.hard_link.is_none() {
            self.in_target.insert(digest_of_path(&step.path), group);
        }
    }

    /// Whether `group` has every name of the file `found`.
    pub(super) fn has_all_names(&self, group: LinkGroup, found: &Metadata) -> bool {
        self.counts.get(&(found.ino(), group)) == Some(&found.nlink())
    }

    /// Identifies the hard-linked file that the relative `path` named in the target volume before the restore.
    ///
    /// Returns `None` if the file had no other hard link, or if the backup records its hard links. For those, use
    /// [`LinkGroup::in_backup`].
    pub(super) fn group_at(&self, path: &Path) -> Option<LinkGroup> {
        // A restore calls this for every file, and most volumes have no hard links.
        if self.in_target.is_empty() {
            return None;
        }
        self.in_target.get(&digest_of_path(path)).copied()
    }
}

fn digest_of_path(path: &Path) -> ShortDigest {
    short_digest(Sha256::new().chain_update(path.as_os_str().as_encoded_bytes()))
}

fn short_digest(hasher: Sha256) -> ShortDigest {
    let digest = hasher.finalize();
    std::array::from_fn(|index| digest[index])
}
