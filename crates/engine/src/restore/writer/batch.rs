//! Restores many files together, so that those in the same pack share a request.

use super::Writer;
use super::file::{PendingFile, keep_if_proven};
use crate::restore::download::{Destination, Extent};
use crate::restore::plan::{Action, Step, Update};
use crate::{EngineError, ErrorClass};
use parking_lot::{Mutex, MutexGuard};
use rayon::prelude::*;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, io};

/// These two limits bound the memory for the steps and their lists of chunks.
const MAX_STEPS: usize = 10_000;
const MAX_BYTES: u64 = 32 << 30;
/// A process can usually open 1,024 files.
const MAX_OPEN_FILES: usize = 400;

/// The steps that wait to be executed.
pub(super) struct Batch<'a> {
    writer: &'a Writer<'a>,
    steps: Vec<Step>,
    bytes: u64,
}

impl<'a> Batch<'a> {
    pub(super) fn new(writer: &'a Writer<'a>) -> Self {
        Self {
            writer,
            steps: Vec::new(),
            bytes: 0,
        }
    }

    /// Adds an update or a hard link, and executes the batch if it is full.
    pub(super) fn add(&mut self, step: Step) -> Result<(), EngineError> {
        self.bytes = self.bytes.saturating_add(step.entry.size);
        self.steps.push(step);

        if self.steps.len() >= MAX_STEPS || self.bytes >= MAX_BYTES {
            self.execute()?;
        }
        Ok(())
    }

    /// Executes the steps, and empties the batch.
    pub(super) fn execute(&mut self) -> Result<(), EngineError> {
        let writer = self.writer;
        let steps = std::mem::take(&mut self.steps);
        self.bytes = 0;

        let changed = writer.keep_unchanged(&steps)?;
        let mut rest = &changed[..];
        while !rest.is_empty() {
            let group = Group::first_of(writer, rest);
            rest = &rest[group.files.len()..];
            group.restore()?;
        }

        for step in &steps {
            if let Action::Link(first) = &step.action {
                writer.link(step, first).map_err(writer.failed(&step.path))?;
            }
        }
        Ok(())
    }
}

impl<'a> Writer<'a> {
    /// Finishes the entries that the target already has, and returns the others.
    fn keep_unchanged(&'a self, steps: &'a [Step]) -> Result<Vec<PendingFile<'a>>, EngineError> {
        let threads = &self.downloader.threads;
        let unproven = steps.par_iter().map(|step| {
            let Action::Update(update) = step.action else {
                return Ok(None);
            };
            let is_kept = keep_if_proven(self, step, update).map_err(self.failed(&step.path))?;
            Ok((!is_kept).then_some((step, update)))
        });
        let unproven: Result<Vec<(&Step, Update)>, EngineError> =
            threads.run(|| unproven.filter_map(Result::transpose).collect());
        let unproven = unproven?;

        let entries: Vec<_> = unproven.iter().map(|(step, _)| &step.entry).collect();
        let extents = self.downloader.extents(&entries)?;

        let changed = unproven
            .into_par_iter()
            .zip(extents)
            .map(|((step, update), extents)| match extents {
                Ok(extents) => {
                    PendingFile::unless_kept(self, step, update, extents).map_err(self.failed(&step.path))
                }
                Err(error) => self.skip(&step.path, &error).map(|()| None),
            });
        threads.run(|| changed.filter_map(Result::transpose).collect())
    }

    /// Makes the entry of `step` a hard link to the restored file at `first`.
    fn link(&self, step: &Step, first: &Path) -> io::Result<()> {
        let mut skipped = self.skipped.lock();
        if let Some(reason) = skipped.get(first).cloned() {
            skipped.insert(step.path.clone(), reason);
            return Ok(());
        }
        drop(skipped);

        let name = &step.entry.name;
        let directory = self.root.parent_of(&step.path)?;
        let first_name = first.file_name().unwrap_or_default();
        let first_directory = self.root.parent_of(first)?;
        let original = first_directory.child(first_name);

        let inode = original.symlink_metadata()?.ino();
        if directory.find(name)?.is_some_and(|found| found.ino() == inode) {
            return Ok(());
        }

        fs::hard_link(original, directory.child(&self.request.temporary_name(name)))?;
        let renamed = self.rename_into_place(&directory, step);
        // Renaming does nothing if both names are the same file, which the inodes of a file server may not show.
        renamed.and(self.remove_temporary(step))
    }
}

/// Files that can be incomplete at the same time, given the spare room and the limit on open files.
struct Group<'a> {
    writer: &'a Writer<'a>,
    files: &'a [PendingFile<'a>],
    /// Set if there is room to write only one small file at a time.
    turn: Option<Mutex<()>>,
    missing: Vec<MissingExtent<'a>>,
}

struct MissingExtent<'a> {
    file: &'a PendingFile<'a>,
    extent: &'a Extent,
}

impl<'a> Group<'a> {
    /// The longest group at the start of `files`. It has at least one file.
    fn first_of(writer: &'a Writer<'a>, files: &'a [PendingFile<'a>]) -> Self {
        let spare = writer.summary.budget.spare_bytes;
        let mut open_files = 0;
        let mut lasting_copies = 0_u64;
        // The copy of a file that arrives in one piece exists only during that write.
        let mut largest_brief_copy = 0;

        let fitting = files.iter().take_while(|file| {
            if file.has_several_pieces() {
                open_files += 1;
                lasting_copies = lasting_copies.saturating_add(file.step.second_copy());
            } else {
                largest_brief_copy = file.step.second_copy().max(largest_brief_copy);
            }
            open_files <= MAX_OPEN_FILES
                && (lasting_copies == 0 || lasting_copies.saturating_add(largest_brief_copy) <= spare)
        });
        let count = fitting.count().max(1);

        let of_each_thread = largest_brief_copy + writer.request.volume.reserved_while_writing();
        let brief_copies = of_each_thread * writer.downloader.parallel as u64;
        let is_tight = brief_copies > spare.saturating_sub(lasting_copies);
        Self {
            writer,
            files: &files[..count],
            turn: is_tight.then(Mutex::default),
            missing: Vec::new(),
        }
    }

    fn restore(mut self) -> Result<(), EngineError> {
        let result = self.start().and_then(|()| {
            let chunks: Vec<_> = self.missing.iter().map(|missing| &missing.extent.chunk).collect();
            self.writer.downloader.download(&chunks, &self)
        });

        // After these errors, a later attempt continues the temporary files.
        let temporary = [
            ErrorClass::Unreachable,
            ErrorClass::CredentialsRefused,
            ErrorClass::Killed,
        ];
        let is_interrupted = result
            .as_ref()
            .is_err_and(|error| temporary.contains(&error.class()));
        if !(is_interrupted && self.writer.request.options.exclusive) {
            self.files.iter().for_each(PendingFile::discard);
        }
        result
    }

    /// Starts every file, and collects the extents to download.
    fn start(&mut self) -> Result<(), EngineError> {
        let Self { writer, files, .. } = *self;
        let start = |file: &'a PendingFile<'a>| file.start().map_err(writer.failed(&file.step.path));

        let started: Result<Vec<_>, _> = writer.downloader.threads.run(|| match self.turn {
            Some(_) => files.iter().map(start).collect(),
            None => files.par_iter().map(start).collect(),
        });

        for (file, extents) in files.iter().zip(started?) {
            self.missing
                .extend(extents.into_iter().map(|extent| MissingExtent { file, extent }));
        }
        Ok(())
    }

    fn wait_for_turn(&self) -> Option<MutexGuard<'_, ()>> {
        self.turn.as_ref().map(Mutex::lock)
    }
}

impl Destination for Group<'_> {
    fn write(&self, index: usize, bytes: &[u8]) -> Result<(), EngineError> {
        let MissingExtent { file, extent } = self.missing[index];
        let _turn = self.wait_for_turn();
        file.write(extent.offset, bytes)
            .map_err(self.writer.failed(&file.step.path))
    }

    fn lose(&self, index: usize, error: &EngineError) -> Result<(), EngineError> {
        self.writer.skip(&self.missing[index].file.step.path, error)
    }
}
