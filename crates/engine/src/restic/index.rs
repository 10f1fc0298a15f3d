//! Loads a Restic repository's index for a backup or for reading, which needs no lock.
//!
//! Readers that exist at the same time share one index and its cached listings, so the plan and the checks of a restore
//! download them once. No reader outlasts a backup, so the check of a new backup sees what the storage really has.

use super::convert::{self, failed};
use super::tree::Indexed;
use super::{Connection, catch_panic};
use crate::{EngineError, threads};
use rustic_core::{FileType, Id, RusticError, WriteBackend};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) struct LoadedIndex {
    pub(super) repository: Indexed,
    /// The index files from just before the index was loaded.
    pub(super) files: BTreeSet<Id>,
}

impl Connection {
    /// Returns the index of another reader, or else loads the current one.
    pub(super) fn shared_index(&self, context: &str) -> Result<Arc<LoadedIndex>, EngineError> {
        let shared = self.shared_index.lock().upgrade();
        shared.map_or_else(|| self.load_index(context), Ok)
    }

    pub(super) fn load_index(&self, context: &str) -> Result<Arc<LoadedIndex>, EngineError> {
        let backend = self.storage.backend().map_err(|e| failed(context, &e))?;
        self.load_index_through(context, &backend)
    }

    pub(super) fn load_index_through(
        &self,
        context: &str,
        backend: &Arc<dyn WriteBackend>,
    ) -> Result<Arc<LoadedIndex>, EngineError> {
        let index_failed = |error: Box<RusticError>| convert::index_failed(context, &error);
        let reopen = || self.reopen(Arc::clone(backend)).map_err(index_failed);

        let (opened, files) =
            threads::join(|| catch_panic(context, reopen), || index_files(context, backend));
        let files = files?;
        let opened = opened?;

        let load = || opened.to_indexed().map_err(index_failed);
        let repository = self.storage.with_cached_index(|| catch_panic(context, load))?;

        let index = Arc::new(LoadedIndex { repository, files });
        *self.shared_index.lock() = Arc::downgrade(&index);
        Ok(index)
    }

    /// Whether data may have moved since `index` was loaded. A prune removes the old index files before the old packs.
    pub(super) fn was_pruned(&self, context: &str, index: &LoadedIndex) -> Result<bool, EngineError> {
        let backend = self.storage.backend().map_err(|e| failed(context, &e))?;
        Ok(!index.files.is_subset(&index_files(context, &backend)?))
    }
}

fn index_files(context: &str, backend: &Arc<dyn WriteBackend>) -> Result<BTreeSet<Id>, EngineError> {
    let ids = backend.list(FileType::Index).map_err(|e| failed(context, &e))?;
    Ok(ids.into_iter().collect())
}
