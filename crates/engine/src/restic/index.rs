//! Loads a Restic repository's index for reading, without a lock.
//!
//! Readers that exist at the same time share one index and its cached listings, so the plan and the checks of a restore
//! download them once. No reader outlasts a backup, so the check of a new backup sees what the storage really has.

use super::convert::{self, failed};
use super::tree::Indexed;
use super::{Connection, catch_panic};
use crate::{EngineError, threads};
use rustic_core::RusticError;
use rustic_core::repofile::IndexId;
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) struct LoadedIndex {
    pub(super) repository: Indexed,
    /// The index files from just before the index was loaded.
    files: BTreeSet<IndexId>,
}

impl Connection {
    /// Returns the index of another reader, or else loads the current one.
    pub(super) fn shared_index(&self, context: &str) -> Result<Arc<LoadedIndex>, EngineError> {
        let shared = self.shared_index.lock().upgrade();
        shared.map_or_else(|| self.load_index(context), Ok)
    }

    pub(super) fn load_index(&self, context: &str) -> Result<Arc<LoadedIndex>, EngineError> {
        let index_failed = |error: Box<RusticError>| convert::index_failed(context, &error);
        let reopen = || {
            let opened = self.storage.backend().and_then(|backend| self.reopen(backend));
            opened.map_err(index_failed)
        };

        let (opened, files) = threads::join(|| catch_panic(context, reopen), || self.index_files(context));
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
        Ok(!index.files.is_subset(&self.index_files(context)?))
    }

    fn index_files(&self, context: &str) -> Result<BTreeSet<IndexId>, EngineError> {
        let ids = self.opened.list::<IndexId>();
        ids.map(Iterator::collect).map_err(|e| failed(context, &e))
    }
}
