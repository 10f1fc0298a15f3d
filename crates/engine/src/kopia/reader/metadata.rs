//! Adds a backup's [metadata](crate::kopia::metadata) to its listings.
//!
//! A listing does not know its backup or its path. The [`Entry::object`] of a directory that has records therefore
//! continues with the backup's tag and that path, each after a zero byte.

use super::KopiaSource;
use crate::files::Entry;
use crate::kopia::metadata::{Records, Stored};
use crate::{EngineError, SnapshotInfo, TAG_METADATA};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;

/// The object ID, and then the tag and the path if the entry has them.
pub(super) fn parts(entry: &Entry) -> impl Iterator<Item = &[u8]> {
    entry.object.as_bytes().splitn(3, |byte| *byte == 0)
}

pub(super) fn mark(directory: &mut Entry, tag: &[u8], path: &Path) {
    let suffix = [b"\0", tag, b"\0", path.as_os_str().as_bytes()].concat();
    directory.object.push(OsStr::from_bytes(&suffix));
}

impl KopiaSource<'_> {
    /// The root of `snapshot` with all its metadata. `None` if the snapshot names none, or if it is lost.
    pub(in crate::kopia) fn root_with_metadata(
        &self,
        snapshot: &SnapshotInfo,
    ) -> Result<Option<Entry>, EngineError> {
        let tag = snapshot.tags.get(TAG_METADATA).map_or(&[][..], String::as_bytes);
        let (Some(records), Some(object)) = (self.read_records(tag)?, &snapshot.root) else {
            return Ok(None);
        };

        let mut root = Entry {
            attributes: records.root_attributes(),
            ..Entry::root(object)
        };
        mark(&mut root, tag, Path::new(""));
        self.records.lock().insert(tag.to_vec(), Arc::new(records));
        Ok(Some(root))
    }

    /// Completes the `entries` of `directory`.
    pub(super) fn add_metadata(
        &self,
        directory: &Entry,
        entries: &mut Vec<Entry>,
    ) -> Result<(), EngineError> {
        let mut parts = parts(directory).skip(1);
        let (Some(tag), Some(path)) = (parts.next(), parts.next()) else {
            return Ok(());
        };
        let path = Path::new(OsStr::from_bytes(path));

        let cached = self.records.lock().get(tag).cloned();
        let records = match cached {
            Some(records) => records,
            // A search reads many backups, whose attributes it has no use and no memory for.
            None => Arc::new(self.read_records(tag)?.unwrap_or_default().of_listings()),
        };
        self.records.lock().insert(tag.to_vec(), Arc::clone(&records));

        records.complete(path, entries);
        for entry in entries.iter_mut().filter(|entry| entry.is_directory()) {
            let path = path.join(&entry.name);
            if records.covers(&path) {
                mark(entry, tag, &path);
            }
        }
        Ok(())
    }

    /// Lost metadata is `None` and no error, because it must not keep a user from the contents.
    fn read_records(&self, tag: &[u8]) -> Result<Option<Records>, EngineError> {
        let stored = serde_json::from_slice::<Stored>(tag).ok();
        match stored.map(|stored| stored.read(self)).transpose() {
            Err(error) if error.is_bad_data() || (self.ignores_errors && !error.is_outage()) => {
                eprintln!(
                    "cannot read the backup's attributes, ACLs and hard links: {}",
                    error.why()
                );
                Ok(None)
            }
            result => result,
        }
    }
}
