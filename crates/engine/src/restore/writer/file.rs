//! Restores one file, symlink or special file from chunks that arrive in any order.
//!
//! The entry is opened with its first chunk, and finished as soon as it has the last.

use super::output::Output;
use super::{Writer, metadata};
use crate::backup::survey::allocated;
use crate::files::{FileKind, OwnerAndMode};
use crate::restore::Attribute;
use crate::restore::download::Extent;
use crate::restore::local::{LocalFile, has_size, has_type, is_hole};
use crate::restore::plan::{Method, Step, Update};
use crate::restore::target::{Handle, OWNER_READ_WRITE};
use parking_lot::Mutex;
use rayon::prelude::*;
use rustix::fs::{Mode, mknodat};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, symlink};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A proven file is copied in pieces of this size.
const PIECE_BYTES: u64 = 8 << 20;

/// The errors of a filesystem without symlinks.
const UNSUPPORTED: [Errno; 3] = [Errno::OPNOTSUPP, Errno::PERM, Errno::NOSYS];

/// An entry that has to be written.
pub(super) struct PendingFile<'a> {
    writer: &'a Writer<'a>,
    pub(super) step: &'a Step,
    update: Update,
    extents: Vec<Extent>,
    /// Whether the existing file has each extent.
    is_local: Vec<bool>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    missing_bytes: u64,
    /// Whether the old file has been read and closed. SMB cannot rename over an open file.
    is_started: bool,
    /// A regular file, between its first and its last write.
    output: Option<Arc<Output>>,
    link_target: Vec<u8>,
    /// Whether the target may have a file under the temporary name.
    has_temporary: bool,
}

/// Opens the existing entry of `step`, unless it was replaced after the plan saw it.
pub(super) fn open_existing(writer: &Writer<'_>, step: &Step) -> Option<LocalFile> {
    let found = step.found.as_ref().filter(|found| has_type(found, &step.entry))?;
    let directory = writer.root.parent_of(&step.path).ok()?;
    let local = LocalFile::open(&directory, &step.entry.name, &step.entry)?;
    (local.metadata.ino() == found.ino()).then_some(local)
}

/// Keeps the existing entry if the plan allows that and its contents are proven. Returns whether it did.
pub(super) fn keep_if_proven(writer: &Writer<'_>, step: &Step, update: Update) -> io::Result<bool> {
    if update.may_keep
        && writer.is_proven(step)
        && let Some(local) = open_existing(writer, step)
    {
        keep(writer, step, update, &local)?;
        return Ok(true);
    }
    Ok(false)
}

pub(super) fn keep(writer: &Writer<'_>, step: &Step, update: Update, local: &LocalFile) -> io::Result<()> {
    if update.has_temporary {
        writer.remove_temporary(step)?;
    }
    writer.count(step, step.entry.size);
    writer.set_metadata(&step.path, &local.handle, &step.entry)
}

/// The chunks of an entry, compared with the existing file.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Contents {
    pub(super) extents: Vec<Extent>,
    /// Whether the existing file has each extent.
    is_local: Vec<bool>,
}

impl Contents {
    /// Compares the existing entry with its `extents`. Returns `None` if it is equal and was kept.
    pub(super) fn unless_kept(
        writer: &Writer<'_>,
        step: &Step,
        update: Update,
        extents: Vec<Extent>,
    ) -> io::Result<Option<Self>> {
        let mut is_local = vec![false; extents.len()];
        if !writer.is_proven(step)
            && let Some(local) = open_existing(writer, step)
        {
            is_local = local.compare(writer.downloader.source, &extents);
            if update.may_keep && has_size(&local.metadata, &step.entry) && !is_local.contains(&false) {
                keep(writer, step, update, &local)?;
                return Ok(None);
            }
        }
        Ok(Some(Self { extents, is_local }))
    }

    /// The extents that the existing file lacks.
    pub(super) fn missing(&self) -> impl Iterator<Item = &Extent> {
        let extents = self.extents.iter().zip(&self.is_local);
        extents.filter_map(|(extent, is_local)| (!is_local).then_some(extent))
    }
}

impl<'a> PendingFile<'a> {
    pub(super) fn new(writer: &'a Writer<'a>, step: &'a Step, update: Update, contents: Contents) -> Self {
        let Contents { extents, is_local } = contents;
        let state = State {
            missing_bytes: step.entry.size,
            has_temporary: update.has_temporary,
            ..State::default()
        };
        Self {
            writer,
            step,
            update,
            extents,
            is_local,
            state: Mutex::new(state),
        }
    }

    /// Whether the file stays open and incomplete between writes.
    pub(super) fn has_several_pieces(&self) -> bool {
        self.extents.len() > 1 || self.step.entry.size > PIECE_BYTES
    }

    /// Uses what the target already has, and returns the extents that have to be downloaded.
    pub(super) fn start(&self) -> io::Result<Vec<&Extent>> {
        let missing = self.use_local_data()?;
        self.release_blocks(&missing)?;

        self.state.lock().is_started = true;
        self.advance(0)?;
        Ok(missing)
    }

    /// Frees the old blocks of the `missing` extents of a sparse file, if filling its holes first could fill the volume.
    fn release_blocks(&self, missing: &[&Extent]) -> io::Result<()> {
        let bytes: u64 = missing.iter().map(|extent| extent.chunk.length).sum();
        let has_holes = self
            .step
            .found
            .as_ref()
            .is_some_and(|old| allocated(old) < old.len());
        let may_not_fit =
            self.has_several_pieces() && has_holes && bytes > self.writer.summary.budget.spare_bytes;
        // Shared blocks would not be freed, and their equal bytes would have to be written again.
        let request = self.writer.request;
        let prefers_recreating = request.volume.copies_on_write() && request.options.may_delete_first();
        if self.update.method != Method::Patch || !may_not_fit || prefers_recreating {
            return Ok(());
        }

        let output = self.output()?;
        for extent in missing {
            // A filesystem that cannot punch holes keeps the blocks, which are then overwritten.
            let _ = output.punch_hole(extent.offset, extent.chunk.length);
        }
        Ok(())
    }

    /// Stores the extents that the old or the temporary file has, and returns the others.
    fn use_local_data(&self) -> io::Result<Vec<&Extent>> {
        let in_temporary = self.continue_temporary()?;
        let is_proven = self.writer.is_proven(self.step);
        let mut old = None;
        if self.update.method == Method::Rename && (is_proven || self.is_local.contains(&true)) {
            old = open_existing(self.writer, self.step);
        }
        if let Some(old) = &old
            && is_proven
            && old.metadata.is_file()
        {
            self.copy_all(old)?;
            return Ok(Vec::new());
        }

        let missing = self.extents.par_iter().enumerate().map(|(index, extent)| {
            let is_local = self.is_local[index];
            if in_temporary[index] || (is_local && self.update.method == Method::Patch) {
                self.advance(extent.chunk.length)?;
                return Ok(None);
            }

            // The other methods change the old file, which must stay intact until the repository delivers.
            let is_new_file = matches!(self.update.method, Method::Create | Method::Rename);
            if extent.is_zeros && is_new_file && self.step.entry.is_file() {
                self.write_zeros(extent.offset, extent.chunk.length)?;
                return Ok(None);
            }

            // The application may have changed the old file since the comparison.
            if is_local
                && let Some(bytes) = old.as_ref().and_then(|old| old.read(extent))
                && self.writer.downloader.source.matches(&extent.chunk, &bytes)
            {
                self.write(extent.offset, &bytes)?;
                return Ok(None);
            }
            Ok(Some(extent))
        });
        missing.filter_map(Result::transpose).collect()
    }

    /// Returns which extents the temporary file of an earlier attempt has. Deletes that file if it is of no use.
    fn continue_temporary(&self) -> io::Result<Vec<bool>> {
        let nothing = vec![false; self.extents.len()];
        if !self.update.has_temporary {
            return Ok(nothing);
        }

        let directory = self.directory()?;
        let entry = &self.step.entry;
        if self.update.method == Method::Rename
            && self.has_several_pieces()
            && let Ok(output) = Output::open(&directory, &self.written_name(), entry.size)
            && let Some(temporary) = LocalFile::open(&directory, &self.written_name(), entry)
        {
            self.state.lock().output = Some(Arc::new(output));
            return Ok(temporary.compare(self.writer.downloader.source, &self.extents));
        }

        self.writer.remove_temporary(self.step)?;
        Ok(nothing)
    }

    fn copy_all(&self, old: &LocalFile) -> io::Result<()> {
        let size = self.step.entry.size;
        for offset in (0..size).step_by(PIECE_BYTES as usize) {
            let length = PIECE_BYTES.min(size - offset);
            if is_hole(&old.handle.0, offset, length) {
                self.write_zeros(offset, length)?;
                continue;
            }

            let mut bytes = vec![0; length as usize];
            old.handle.0.read_exact_at(&mut bytes, offset)?;
            self.write(offset, &bytes)?;
        }
        Ok(())
    }

    /// Like [`Self::write`] for `length` zeros in a regular file.
    fn write_zeros(&self, offset: u64, length: u64) -> io::Result<()> {
        if self.writer.request.options.sparse && self.output()?.has_hole(offset, length) {
            return self.advance(length);
        }
        self.write(offset, &vec![0; length as usize])
    }

    /// Stores verified bytes at `offset`, and finishes the entry if they were the last.
    pub(super) fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let entry = &self.step.entry;
        if entry.info.kind == FileKind::Symlink {
            let target = &mut self.state.lock().link_target;
            target.resize(entry.size as usize, 0);
            target[offset as usize..][..bytes.len()].copy_from_slice(bytes);
        } else if self.writer.request.options.sparse {
            self.output()?.write_sparse(offset, bytes)?;
        } else {
            self.output()?.write(offset, bytes)?;
        }
        self.advance(bytes.len() as u64)
    }

    fn advance(&self, bytes: u64) -> io::Result<()> {
        self.writer.count(self.step, bytes);

        let mut state = self.state.lock();
        state.missing_bytes -= bytes;
        let is_complete = state.is_started && state.missing_bytes == 0;
        drop(state);

        if is_complete { self.finish() } else { Ok(()) }
    }

    fn directory(&self) -> io::Result<Handle> {
        self.writer.root.parent_of(&self.step.path)
    }

    fn written_name(&self) -> OsString {
        let name = &self.step.entry.name;
        match self.update.method {
            Method::Rename => self.writer.request.temporary_name(name),
            Method::Create | Method::Patch | Method::Recreate => name.clone(),
        }
    }

    /// The regular file that receives the bytes. The first call opens it.
    fn output(&self) -> io::Result<Arc<Output>> {
        let mut state = self.state.lock();
        if let Some(output) = &state.output {
            return Ok(Arc::clone(output));
        }

        let directory = self.directory()?;
        let name = self.written_name();
        let size = self.step.entry.size;
        let output = match self.update.method {
            Method::Patch => Output::open(&directory, &name, size)?,
            Method::Create | Method::Rename => Output::create(&directory, &name, size)?,
            Method::Recreate => {
                directory.remove(&name)?;
                Output::create(&directory, &name, size)?
            }
        };

        state.has_temporary = self.update.method == Method::Rename;
        Ok(Arc::clone(state.output.insert(Arc::new(output))))
    }

    fn finish(&self) -> io::Result<()> {
        let Step { path, entry, .. } = self.step;
        if entry.is_file() {
            self.finish_regular_file()?;
        } else if let Some(handle) = self.create_other_type()? {
            self.state.lock().has_temporary = self.update.method == Method::Rename;
            self.writer.set_metadata(path, &handle, entry)?;
        } else if entry.info.kind == FileKind::Symlink {
            self.writer.lacks_symlinks.store(true, Ordering::Relaxed);
            self.writer.report(path, vec![Attribute::Symlink]);
            return Ok(());
        } else {
            self.writer.report(path, vec![Attribute::Special]);
            return Ok(());
        }

        if self.update.method == Method::Rename {
            self.writer.rename_into_place(&self.directory()?, self.step)?;
            self.state.lock().has_temporary = false;
        }
        Ok(())
    }

    /// Flushes the file where necessary, sets its metadata and closes it.
    fn finish_regular_file(&self) -> io::Result<()> {
        let Step {
            path, entry, found, ..
        } = self.step;
        let request = self.writer.request;
        let output = self.output()?;
        self.state.lock().output = None;

        // After a crash, the real name must not belong to a file that lacks its contents.
        if self.update.method == Method::Rename || request.volume.defers_errors {
            output.handle.0.sync_data()?;
        }
        if output.handle.metadata()?.len() != entry.size {
            return Err(io::Error::other(
                "the written file has another size than in the backup",
            ));
        }

        if request.options.skip_permissions
            && let Some(old) = found.as_ref().filter(|old| old.is_file())
        {
            metadata::set_mode(&output.handle, OwnerAndMode::of(old), &[])?;
        }
        self.writer.set_metadata(path, &output.handle, entry)
    }

    /// Creates a symlink or a special file. `None` if the Job or the filesystem cannot create such an entry.
    fn create_other_type(&self) -> io::Result<Option<Handle>> {
        let entry = &self.step.entry;
        let directory = self.directory()?;
        let name = self.written_name();

        if entry.info.kind == FileKind::Symlink {
            let target = &self.state.lock().link_target;
            let create = || symlink(OsStr::from_bytes(target), directory.child(&name));
            match self.writer.request.flush_if_full(create) {
                Err(cause) if UNSUPPORTED.map(Some).contains(&Errno::from_io_error(&cause)) => {
                    return Ok(None);
                }
                created => created?,
            }
        } else {
            let mode = Mode::from_raw_mode(OWNER_READ_WRITE);
            let is_created = entry.special.is_some_and(|special| {
                mknodat(&directory.0, &name, special.kind, mode, special.device).is_ok()
            });
            if !is_created {
                return Ok(None);
            }
        }

        let created = LocalFile::open(&directory, &name, entry)
            .ok_or_else(|| io::Error::other("the new entry has another type than in the backup"))?;
        Ok(Some(created.handle))
    }

    /// Deletes the temporary file of an entry that stays incomplete. The next restore of the entry repeats a failed
    /// deletion.
    pub(super) fn discard(&self) {
        let mut state = self.state.lock();
        state.output = None;
        if state.has_temporary {
            let _ = self.writer.remove_temporary(self.step);
        }
    }
}
