//! Replaces the unchanged files that a Kopia rollback cannot keep with copies of themselves, to avoid their download
//! (`docs/design/engines.md#unchanged-files`).
//!
//! Like a file that kopia writes, a copy has no hard links and only the attributes that it inherits. The old file is only
//! read. kopia skips each finished copy, and downloads the files whose copy has failed.

use super::Connection;
use super::direct_write::{SnapshotFile, replace};
use super::resume::Finished;
use super::skip_rule::is_skipped_at;
use super::unchanged::KnownFiles;
use crate::threads::with_threads;
use crate::{EngineError, ProgressCounter, RestoreOptions};
use rayon::prelude::*;
use std::fs::File;
use std::path::Path;

/// The default of `kopia snapshot restore --parallel`. The check of the free room allows for as many temporary files.
const WRITERS: u32 = 8;
/// Maximum number of files queued for copying, to limit memory use.
const BATCH_FILES: usize = 10_000;

struct Copier<'a> {
    to: &'a Path,
    options: &'a RestoreOptions,
    progress: &'a ProgressCounter,
    pending: Vec<SnapshotFile>,
    finished: Finished,
}

impl Copier<'_> {
    fn add(&mut self, file: SnapshotFile) {
        self.pending.push(file);
        if self.pending.len() == BATCH_FILES {
            self.copy_pending();
        }
    }

    fn copy_pending(&mut self) {
        let files = std::mem::take(&mut self.pending);
        let writers = self.options.parallel.unwrap_or(WRITERS).clamp(1, WRITERS);

        let copied: Vec<&SnapshotFile> = with_threads(writers as usize, || {
            files.par_iter().filter(|file| self.copy(file)).collect()
        });
        for file in copied {
            self.finished.add(&file.entry);
        }
    }

    /// Returns whether kopia will skip the file.
    fn copy(&self, file: &SnapshotFile) -> bool {
        let target = self.to.join(&file.path);
        let copied = File::open(&target).and_then(|old| replace(file, old, self.to, self.options));

        let is_finished = copied.is_ok() && is_skipped_at(&target, &file.entry);
        if is_finished {
            self.progress.add(file.entry.bytes());
        }
        is_finished
    }
}

impl Connection {
    /// Copies the `known` files of the directory `root` that cannot be kept. The target `to` must be
    /// [prepared](Self::prepare_directory).
    ///
    /// # Errors
    /// If the snapshot's directories cannot be read.
    pub(super) fn copy_unchanged_files(
        &self,
        root: Option<&str>,
        known: &KnownFiles,
        to: &Path,
        options: &RestoreOptions,
        progress: &ProgressCounter,
    ) -> Result<Finished, EngineError> {
        if !known.has_files_to_copy() {
            return Ok(Finished::default());
        }

        let mut copier = Copier {
            to,
            options,
            progress,
            pending: Vec::new(),
            finished: Finished::default(),
        };
        self.walk_entries(root, |path, entry| {
            // In a prepared target, kopia skips only the files that are finished already.
            if known.can_copy(path, entry) && !is_skipped_at(&to.join(path), entry) {
                copier.add(SnapshotFile::new(path, entry));
            }
            Ok(true)
        })?;

        copier.copy_pending();
        Ok(copier.finished)
    }
}
