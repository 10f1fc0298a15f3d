//! Restores many files together, so that those in the same pack share a request.

use super::Writer;
use super::file::{Contents, PendingFile, keep_if_proven};
use crate::restore::download::{Destination, Extent};
use crate::restore::plan::{Action, Method, Step, Update, is_out_of_room};
use crate::{Attribute, EngineError, ErrorClass};
use parking_lot::{Mutex, MutexGuard};
use rayon::prelude::*;
use serde::{Deserialize, Serialize};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, io};

/// A process can usually open 1,024 files.
const MAX_OPEN_FILES: usize = 400;

/// How a file is written in the place of a hard link. The plan has not checked whether the existing entry could stay.
const COPY: Update = Update {
    may_keep: false,
    method: Method::Rename,
    has_temporary: false,
};

/// A hard link, or an update of an entry that cannot be kept.
#[derive(Serialize, Deserialize)]
pub(super) struct PendingStep {
    pub(super) step: Step,
    /// Empty for a hard link.
    pub(super) contents: Contents,
    /// Whether the plan found an entry at the path. [`Step::found`] is not stored, because it would be outdated.
    has_old_entry: bool,
}

impl PendingStep {
    fn new(step: Step, contents: Contents) -> Self {
        Self {
            has_old_entry: step.found.is_some(),
            step,
            contents,
        }
    }
}

impl Writer<'_> {
    /// Finishes the entries that the target already has. Returns the other steps, with the hard links last.
    pub(super) fn keep_unchanged(&self, mut steps: Vec<Step>) -> Result<Vec<PendingStep>, EngineError> {
        let links: Vec<_> = steps
            .extract_if(.., |step| matches!(step.action, Action::Link(_)))
            .collect();

        let threads = &self.downloader.threads;
        let unproven = steps.into_par_iter().map(|step| {
            let Action::Update(update) = step.action else {
                return Ok(None);
            };
            let is_kept = keep_if_proven(self, &step, update).map_err(self.failed(&step.path))?;
            Ok((!is_kept).then_some((step, update)))
        });
        let unproven: Result<Vec<(Step, Update)>, EngineError> =
            threads.run(|| unproven.filter_map(Result::transpose).collect());
        let unproven = unproven?;

        let entries: Vec<_> = unproven.iter().map(|(step, _)| &step.entry).collect();
        let extents = self.downloader.extents(&entries)?;

        let changed = unproven
            .into_par_iter()
            .zip(extents)
            .map(|((step, update), extents)| match extents {
                Ok(extents) => {
                    let contents = Contents::unless_kept(self, &step, update, extents)
                        .map_err(self.failed(&step.path))?;
                    Ok(contents.map(|contents| PendingStep::new(step, contents)))
                }
                Err(error) => self.skip(&step.path, &error).map(|()| None),
            });
        let changed: Result<Vec<_>, EngineError> =
            threads.run(|| changed.filter_map(Result::transpose).collect());

        let mut pending = changed?;
        pending.extend(
            links
                .into_iter()
                .map(|step| PendingStep::new(step, Contents::default())),
        );
        Ok(pending)
    }

    /// Writes the files of the `batch`, and then makes its hard links.
    pub(super) fn write_batch(&self, mut batch: Vec<PendingStep>) -> Result<(), EngineError> {
        self.find_old_entries(&mut batch)?;
        if !self.downloader.source.capabilities().can_compare {
            batch = self.keep_equal_to_download(batch)?;
        }

        let mut changed = Vec::new();
        for PendingStep { step, contents, .. } in &mut batch {
            if let Action::Update(update) = step.action {
                if let Some(old) = &step.found {
                    self.record_rewrite(old);
                }
                changed.push(PendingFile::new(self, step, update, std::mem::take(contents)));
            }
        }

        let mut rest = &changed[..];
        while !rest.is_empty() {
            let group = Group::first_of(self, rest);
            rest = &rest[group.files.len()..];
            group.restore()?;
        }

        let mut copies = Vec::new();
        for PendingStep { mut step, .. } in batch {
            if let Action::Link(first) = &step.action
                && !self.link(&step, first).map_err(self.failed(&step.path))?
            {
                self.report(&step.path, vec![Attribute::HardLink]);
                step.action = Action::Update(COPY);
                copies.push(step);
            }
        }
        if copies.is_empty() {
            return Ok(());
        }
        // The total has the bytes of each file once.
        self.progress
            .uncounted(|| self.write_batch(self.keep_unchanged(copies)?))
    }

    /// Sets [`Step::found`] to what the target has now.
    fn find_old_entries(&self, batch: &mut [PendingStep]) -> Result<(), EngineError> {
        let existing = batch.par_iter_mut().filter(|pending| pending.has_old_entry);
        self.downloader.threads.run(|| {
            existing.try_for_each(|PendingStep { step, .. }| {
                let found = self
                    .root
                    .parent_of(&step.path)
                    .and_then(|directory| directory.find(&step.entry.name));
                step.found = found.map_err(self.failed(&step.path))?;
                Ok(())
            })
        })
    }

    /// Makes the entry of `step` a hard link to the restored file at `first`. Returns false if the filesystem refuses that.
    fn link(&self, step: &Step, first: &Path) -> io::Result<bool> {
        let mut skipped = self.skipped.lock();
        if let Some(reason) = skipped.get(first).cloned() {
            skipped.insert(step.path.clone(), reason);
            return Ok(true);
        }
        drop(skipped);

        let name = &step.entry.name;
        let directory = self.root.parent_of(&step.path)?;
        let first_name = first.file_name().unwrap_or_default();
        let first_directory = self.root.parent_of(first)?;
        let original = first_directory.child(first_name);

        let inode = original.symlink_metadata()?.ino();
        if directory.find(name)?.is_some_and(|found| found.ino() == inode) {
            return Ok(true);
        }

        let temporary = directory.child(&self.request.temporary_name(name));
        match self
            .request
            .flush_if_full(|| fs::hard_link(&original, &temporary))
        {
            // Filesystems refuse a link with many different errors. If the cause is another, the copy fails too.
            Err(cause) if !is_out_of_room(&cause) => return Ok(false),
            linked => linked?,
        }
        let renamed = self.rename_into_place(&directory, step);
        // Renaming does nothing if both names are the same file, which the inodes of a file server may not show.
        renamed.and(self.remove_temporary(step)).map(|()| true)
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

        if result.is_err() {
            for file in self.files {
                self.writer.request.shortage.record_interruption(file.step);
            }
        }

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
