//! The index with which the backups of one Job deduplicate, and against which each is checked before it is saved.

use super::backup::CONTEXT;
use super::convert::{failed, is_damage};
use super::index::LoadedIndex;
use super::reader::read_failed;
use super::writer::Writer;
use super::{Connection, needed};
use crate::EngineError;
use rustic_core::WriteBackend;
use rustic_core::repofile::SnapshotFile;
use std::sync::Arc;

pub(super) struct BackupIndex<'a> {
    connection: &'a Connection,
    writer: &'a Arc<Writer>,
    /// The readers that check and measure a backup share this index.
    loaded: Option<Arc<LoadedIndex>>,
    /// The stored directory that a check could not read.
    damage: Option<EngineError>,
}

impl<'a> BackupIndex<'a> {
    pub(super) fn new(connection: &'a Connection, writer: &'a Arc<Writer>) -> Self {
        Self {
            connection,
            writer,
            loaded: None,
            damage: None,
        }
    }

    pub(super) fn current(&mut self) -> Result<&Arc<LoadedIndex>, EngineError> {
        let backend: Arc<dyn WriteBackend> = self.writer.clone();
        let load = || self.connection.load_index_through(CONTEXT, &backend);
        let index = self.loaded.take().map_or_else(load, Ok)?;
        Ok(self.loaded.insert(index))
    }

    pub(super) fn unload(&mut self) {
        self.loaded = None;
    }

    /// Whether the stored index has every blob of the new `snapshot`. [`Self::commit`] reports a damaged pack.
    pub(super) fn has_all(&mut self, snapshot: &SnapshotFile) -> Result<bool, EngineError> {
        let summary = snapshot.summary.as_ref();
        if summary.is_none_or(|added| added.data_blobs + added.tree_blobs > 0) {
            self.unload();
        }

        match needed::missing(&self.current()?.repository, vec![snapshot.tree], |_| true) {
            Ok(missing) => Ok(missing.is_empty()),
            Err(error) if is_damage(&error) => {
                self.damage = Some(read_failed(&error));
                Ok(true)
            }
            Err(error) => Err(failed(CONTEXT, &error)),
        }
    }

    /// Saves the snapshot, and returns it with its ID. Saves a damaged one too before it fails, because the repair starts
    /// from a saved snapshot (`docs/design/engines.md#known-damage`).
    pub(super) fn commit(&mut self, snapshot: SnapshotFile) -> Result<SnapshotFile, EngineError> {
        let saved = self.writer.commit(&self.current()?.repository, snapshot);
        let saved = saved.map_err(|e| failed(CONTEXT, &e))?;
        self.damage.take().map_or(Ok(saved), Err)
    }
}
