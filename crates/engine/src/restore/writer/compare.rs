//! Compares existing files with their downloaded bytes, for a source that cannot recognize its chunks
//! (`docs/design/writer.md#resuming`).

use super::Writer;
use super::batch::PendingStep;
use super::file::{keep, open_existing};
use crate::EngineError;
use crate::restore::download::{Destination, Extent};
use crate::restore::local::has_size_and_time;
use crate::restore::plan::{Action, Step};
use holdfast_protocol::zeros::is_zero;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::path::PathBuf;

impl Writer<'_> {
    /// Keeps the entries of `batch` that look unchanged and equal their download, and returns the other steps. The plan
    /// has counted no room for writing those entries.
    pub(super) fn keep_equal_to_download(
        &self,
        batch: Vec<PendingStep>,
    ) -> Result<Vec<PendingStep>, EngineError> {
        let different = self.find_different(&batch)?;

        let mut remaining = Vec::new();
        for pending in batch {
            let step = &pending.step;
            if let Action::Update(update) = step.action
                && step.looks_unchanged()
                && !different.contains(&step.path)
                && let Some(local) = open_existing(self, step)
                && has_size_and_time(&local.metadata, &step.entry)
            {
                keep(self, step, update, &local).map_err(self.failed(&step.path))?;
            } else {
                remaining.push(pending);
            }
        }
        Ok(remaining)
    }

    /// The paths of the entries that look unchanged, but differ from their download.
    fn find_different(&self, batch: &[PendingStep]) -> Result<HashSet<PathBuf>, EngineError> {
        let extents: Vec<_> = batch
            .iter()
            .filter(|pending| pending.step.looks_unchanged())
            .flat_map(|pending| pending.contents.missing().map(|extent| (&pending.step, extent)))
            .collect();
        let chunks: Vec<_> = extents.iter().map(|(_, extent)| &extent.chunk).collect();

        let comparison = ByteComparison {
            writer: self,
            extents,
            different: Mutex::default(),
        };
        self.downloader.download(&chunks, &comparison)?;
        Ok(comparison.different.into_inner())
    }
}

struct ByteComparison<'a> {
    writer: &'a Writer<'a>,
    extents: Vec<(&'a Step, &'a Extent)>,
    different: Mutex<HashSet<PathBuf>>,
}

impl Destination for ByteComparison<'_> {
    fn write(&self, index: usize, bytes: &[u8]) -> Result<(), EngineError> {
        let (step, extent) = self.extents[index];
        let is_equal = open_existing(self.writer, step).is_some_and(|local| {
            if is_zero(bytes) {
                return local.has_zeros(extent);
            }
            local.read(extent).as_deref() == Some(bytes)
        });
        if !is_equal {
            self.different.lock().insert(step.path.clone());
        }
        Ok(())
    }

    fn lose(&self, index: usize, error: &EngineError) -> Result<(), EngineError> {
        let (step, _) = self.extents[index];
        self.different.lock().insert(step.path.clone());
        self.writer.skip(&step.path, error)
    }
}
