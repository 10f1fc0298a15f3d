//! Writes the files of a restore in the order of their packs, so that each part of a pack is downloaded once
//! (`docs/design/writer.md#order-of-files`).

use super::Writer;
use super::batch::PendingStep;
use super::sorter::Sorter;
use crate::restore::plan::{Action, Step};
use crate::restore::source::PackRange;
use crate::{EngineError, ErrorClass};
use rustix::fs::statvfs;
use serde::{Deserialize, Serialize};
use std::hash::{DefaultHasher, Hasher as _};
use std::{env, io, mem};

/// The size of a batch's files, which bounds the memory for their lists of chunks.
const MAX_BATCH_BYTES: u64 = 32 << 30;
/// A file with more chunks fills packs of its own. Sorting it would gain nothing, and copy its long list of chunks.
const MAX_SORTED_CHUNKS: usize = 256;

/// Bounds the resources of a [`Schedule`].
#[derive(Debug, Clone, Copy)]
pub(in crate::restore) struct Limits {
    /// The steps that are compared or written together.
    pub batch_steps: usize,
    /// The encoded steps that are sorted in memory.
    pub memory_bytes: usize,
    /// The compressed steps in the temporary file.
    pub file_bytes: u64,
}

impl Default for Limits {
    fn default() -> Self {
        let free_bytes =
            statvfs(env::temp_dir()).map_or(0, |usage| usage.f_bavail.saturating_mul(usage.f_frsize));
        Self {
            batch_steps: 10_000,
            memory_bytes: 16 << 20,
            // kopia and the cache of listings use the same directory.
            file_bytes: free_bytes / 2,
        }
    }
}

/// When a step is executed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Position {
    /// The entry has no data to download, or the engine cannot tell which pack stores that data.
    NoPack,
    /// The file's data is at `offset` bytes in a pack. A hash of the pack's name groups its files with a small sort key.
    InPack { name_hash: u64, offset: u64 },
    /// A hard link needs its file.
    AfterFiles,
}

impl Position {
    fn of(range: PackRange) -> Self {
        let mut hasher = DefaultHasher::new();
        hasher.write(range.pack.as_bytes());
        Self::InPack {
            name_hash: hasher.finish(),
            offset: range.offset,
        }
    }
}

/// Collects steps until they are as many as may be in memory together.
struct Batch<T> {
    steps: Vec<T>,
    bytes: u64,
    max_steps: usize,
}

impl<T> Batch<T> {
    fn new(limits: Limits) -> Self {
        Self {
            steps: Vec::new(),
            bytes: 0,
            max_steps: limits.batch_steps,
        }
    }

    /// Adds the step for a file of this many `bytes`. If that fills the batch, removes and returns all steps.
    fn add(&mut self, bytes: u64, step: T) -> Option<Vec<T>> {
        self.bytes = self.bytes.saturating_add(bytes);
        self.steps.push(step);
        (self.steps.len() >= self.max_steps || self.bytes >= MAX_BATCH_BYTES).then(|| self.take())
    }

    fn take(&mut self) -> Vec<T> {
        self.bytes = 0;
        mem::take(&mut self.steps)
    }
}

/// The steps that wait to be executed.
pub(super) struct Schedule<'a> {
    writer: &'a Writer<'a>,
    uncompared: Batch<Step>,
    unwritten: Sorter<Position, PendingStep>,
}

impl<'a> Schedule<'a> {
    pub(super) fn new(writer: &'a Writer<'a>) -> Self {
        let limits = writer.request.limits;
        Self {
            writer,
            uncompared: Batch::new(limits),
            unwritten: Sorter::new(limits.memory_bytes, limits.file_bytes),
        }
    }

    /// Adds an update, or a hard link to a file that was added before. May execute any of the steps so far.
    pub(super) fn add(&mut self, step: Step) -> Result<(), EngineError> {
        match self.uncompared.add(step.entry.size, step) {
            Some(steps) => self.sort_changed(steps),
            None => Ok(()),
        }
    }

    /// Executes the remaining steps.
    pub(super) fn finish(mut self) -> Result<(), EngineError> {
        let steps = self.uncompared.take();
        self.sort_changed(steps)?;
        self.write_sorted()
    }

    /// Finishes the unchanged and the very large files, and passes the other steps to the sorter.
    fn sort_changed(&mut self, steps: Vec<Step>) -> Result<(), EngineError> {
        let mut changed = self.writer.keep_unchanged(steps)?;
        let large = changed.extract_if(.., |pending| pending.contents.extents.len() > MAX_SORTED_CHUNKS);
        self.writer.write_batch(large.collect())?;

        for (position, pending) in self.positions(&changed).into_iter().zip(changed) {
            self.unwritten.push(position, &pending).map_err(sort_failed)?;
            if self.unwritten.is_full() {
                eprintln!(
                    "there is no room in {} to sort more files by pack, so some data may be downloaded again",
                    env::temp_dir().display()
                );
                self.write_sorted()?;
            }
        }
        Ok(())
    }

    /// A file gets the lowest position of its missing chunks, so that files which share most chunks tend to be neighbours.
    fn positions(&self, steps: &[PendingStep]) -> Vec<Position> {
        let missing = steps.iter().flat_map(|pending| pending.contents.missing());
        let chunks: Vec<_> = missing.map(|extent| &extent.chunk).collect();
        let mut ranges = self.writer.downloader.source.storage_order(&chunks).into_iter();

        let position = |pending: &PendingStep| {
            if matches!(pending.step.action, Action::Link(_)) {
                return Position::AfterFiles;
            }
            let own_ranges = ranges.by_ref().take(pending.contents.missing().count());
            own_ranges
                .flatten()
                .map(Position::of)
                .min()
                .unwrap_or(Position::NoPack)
        };
        steps.iter().map(position).collect()
    }

    /// Executes the steps of the sorter, and empties it.
    fn write_sorted(&mut self) -> Result<(), EngineError> {
        let limits = self.writer.request.limits;
        let sorter = mem::replace(
            &mut self.unwritten,
            Sorter::new(limits.memory_bytes, limits.file_bytes),
        );
        let mut sorted = sorter.into_sorted().map_err(sort_failed)?;

        let mut batch = Batch::new(limits);
        while let Some(pending) = sorted.pop().map_err(sort_failed)? {
            if let Some(steps) = batch.add(pending.step.entry.size, pending) {
                self.writer.write_batch(steps)?;
            }
        }
        self.writer.write_batch(batch.take())
    }
}

fn sort_failed(cause: io::Error) -> EngineError {
    EngineError::new(
        ErrorClass::Failed,
        "cannot sort the files to restore",
        cause,
        "Check the node's ephemeral storage, and restore again",
    )
}
