//! Runs rustic's prune, but removes files only once the new index has everything that the snapshots need.
//!
//! rustic can take a needed pack for unused (`docs/design/engines.md#restic`). Such a pack returns to the index, so that
//! one PVC's files neither damage a backup nor stop the maintenance of the repository.

use super::cipher::Cipher;
use super::needed::{self, Missing};
use super::writer::Writer;
use super::{Connection, Opened};
use rayon::prelude::*;
use rustic_core::repofile::{IndexFile, IndexPack, SnapshotFile};
use rustic_core::{FileType, Id, PruneOptions, ReadBackend as _, RusticResult, WriteBackend as _};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl Connection {
    /// Prunes `writable`, which must write through `writer`. Returns `false`, and leaves the repository as it was, if the
    /// new index cannot be completed.
    pub(super) fn checked_prune(
        &self,
        writer: &Arc<Writer>,
        writable: &Opened,
        options: &PruneOptions,
    ) -> RusticResult<bool> {
        writer.start_draft();
        writable.prune(options, writable.prune_plan(options)?)?;
        let is_complete = self.complete_index(writer, writable);

        let draft = writer.end_draft();
        let obsolete = match is_complete {
            Ok(true) => draft.removed,
            Ok(false) | Err(_) => draft.written,
        };
        // After an interruption, no index file may list a removed pack.
        let removal = [FileType::Index, FileType::Pack].iter().try_for_each(|kind| {
            let files = obsolete.par_iter().filter(|(_, other)| *other == kind);
            files.try_for_each(|(id, _)| writer.remove(*kind, id, false))
        });
        is_complete.and_then(|is_complete| removal.map(|()| is_complete))
    }

    /// Returns whether the index of the draft has every needed blob, after adding the packs that it lacks.
    fn complete_index(&self, writer: &Arc<Writer>, writable: &Opened) -> RusticResult<bool> {
        let snapshots = writable.stream_files::<SnapshotFile>()?;
        let roots: Vec<_> = snapshots
            .map(|file| file.map(|(_, snapshot)| snapshot.tree))
            .collect::<RusticResult<_>>()?;

        // A directory that returns can reveal more missing blobs.
        let mut previous = Missing::new();
        loop {
            let index = self.reopen(writer.clone())?.to_indexed()?;
            let packs: BTreeSet<Id> = writer.list(FileType::Pack)?.into_iter().collect();
            let missing = needed::missing(&index, roots.clone(), |pack| packs.contains(pack))?;
            if missing.is_empty() || missing == previous {
                return Ok(missing.is_empty());
            }
            self.keep_packs(writer, missing.clone())?;
            previous = missing;
        }
    }

    /// Adds a pack for each of the `missing` blobs to the draft's index, if any index file, old or new, knows one.
    fn keep_packs(&self, writer: &Writer, mut missing: Missing) -> RusticResult<()> {
        let cipher = Cipher::new(self.opened.key());
        let save = |index: &IndexFile| {
            let (id, stored) = cipher.encrypt_file(index)?;
            writer.write_bytes(FileType::Index, &id, false, stored.into())
        };

        let stored = self.packs()?;
        let mut kept = BTreeMap::new();
        let mut keep = |pack: &IndexPack| {
            let count = missing.len();
            if stored.contains_key(&*pack.id) {
                for blob in &pack.blobs {
                    missing.remove(&(blob.tpe, blob.id));
                }
            }
            if missing.len() < count {
                eprintln!("keeping the pack {}, which a backup needs", pack.id);
                writer.cancel_removal(&pack.id);
                kept.insert(pack.id, pack.clone());
            }
            kept.contains_key(&pack.id)
        };

        let current = writer.list(FileType::Index)?;
        for file in self.opened.stream_files::<IndexFile>()? {
            let (id, mut index) = file?;
            let count = index.len();
            // rustic's repair of the index keeps only one entry of a pack, which must not be the mark.
            index.packs_to_delete.retain(|pack| !keep(pack));
            index.packs_to_recover.retain(|pack| !keep(pack));
            index.packs.retain(|pack| !keep(pack));
            if current.contains(&id) && index.len() < count {
                save(&index)?;
                writer.remove(FileType::Index, &id, false)?;
            }
        }

        save(&IndexFile {
            packs: kept.into_values().collect(),
            ..IndexFile::default()
        })
    }
}
