//! Executes the plan of a restore (`docs/design/writer.md#writer`). All paths are relative to the target.

mod batch;
mod compare;
mod device;
mod file;
mod metadata;
mod output;
mod prepare;
mod schedule;
mod sorter;

pub(crate) use device::DeviceWriter;
pub(super) use schedule::Limits;

use super::download::Downloader;
use super::local::{has_size, has_type};
use super::plan::{Action, Change, Comparison, Request, Stage, Step, Summary};
use super::target::Handle;
use super::walk::{MANY_DIRECTORIES, Visit};
use super::{Attribute, EarlierAttempt, Existing, Mismatch, ProgressCounter, Restored, Skipped};
use crate::files::{Entry, FileKind, OWNER_ALL};
use crate::{EngineError, ErrorClass, attributes};
use parking_lot::Mutex;
use rustix::fs::{Mode, RenameFlags, mkdirat, renameat, renameat_with};
use rustix::io::Errno;
use schedule::Schedule;
use std::collections::{BTreeMap, HashSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

/// Implements [`super::RestorePlan::execute`].
pub(super) fn run(
    request: &Request<'_>,
    summary: &Summary,
    progress: &ProgressCounter,
) -> Result<Restored, EngineError> {
    let writer = open(request, summary, progress)?;
    let restored = writer.restore();
    if restored.is_err() {
        writer.reset_modes();
    }
    restored
}

/// Implements [`super::RestorePlan::make_room_until`].
pub(super) fn make_first_changes(
    request: &Request<'_>,
    summary: &Summary,
    is_enough: &dyn Fn() -> bool,
) -> Result<(), EngineError> {
    let progress = ProgressCounter::default();
    let writer = open(request, summary, &progress)?;
    let result = writer.make_first_changes(is_enough);
    writer.reset_modes();
    result
}

fn open<'a>(
    request: &'a Request<'a>,
    summary: &'a Summary,
    progress: &'a ProgressCounter,
) -> Result<Writer<'a>, EngineError> {
    let Request { to, options, .. } = request;
    let root = fs::create_dir_all(to).and_then(|()| Handle::root(to));
    Ok(Writer {
        request,
        summary,
        progress,
        downloader: Downloader::new(&*request.source, options.parallel, options.loss()),
        root: root.map_err(|cause| EngineError::target(to, cause))?,
        filesystem: File::open(to).ok(),
        original_modes: Mutex::default(),
        new_directories: Mutex::default(),
        mismatches: Mutex::default(),
        lacks_symlinks: AtomicBool::new(false),
        skipped: Mutex::default(),
    })
}

struct Writer<'a> {
    request: &'a Request<'a>,
    summary: &'a Summary,
    progress: &'a ProgressCounter,
    downloader: Downloader<'a>,
    root: Handle,
    /// Opened before the first write, because `syncfs` reports only the errors since then.
    filesystem: Option<File>,
    /// The read-only directories that are writable during the restore.
    original_modes: Mutex<BTreeMap<PathBuf, u32>>,
    /// The outermost directories that this attempt has created, among those that would keep their metadata had they existed.
    new_directories: Mutex<HashSet<PathBuf>>,
    mismatches: Mutex<Vec<Mismatch>>,
    /// Whether the filesystem has refused a symlink.
    lacks_symlinks: AtomicBool,
    /// The reason for each path that `ignoreErrors` has skipped.
    skipped: Mutex<BTreeMap<PathBuf, EngineError>>,
}

impl Writer<'_> {
    fn restore(&self) -> Result<Restored, EngineError> {
        for path in &self.summary.deletions {
            self.delete(path)?;
        }
        self.make_room()?;

        let mut schedule = Schedule::new(self);
        let mut kept = FileCount::default();
        self.for_each_change(
            Stage::Writing(self.summary),
            Directories::All,
            &mut |directory, step| match step.action {
                Action::Nothing => {
                    kept.add(&step.entry);
                    Ok(())
                }
                Action::CreateDirectory => self
                    .create_directory(directory, &step)
                    .map_err(self.failed(&step.path)),
                Action::Update(_) | Action::Link(_) => schedule.add(step),
            },
        )?;
        schedule.finish()?;

        let all = self.finish_directories()?;
        self.flush()?;

        if self.request.layout.is_metadata_lost {
            self.report(Path::new("."), vec![Attribute::Lost]);
        }
        let mut mismatches = std::mem::take(&mut *self.mismatches.lock());
        mismatches.sort_by(|a, b| a.path.cmp(&b.path));

        let mut restored = Restored {
            files: all.files.saturating_sub(kept.files),
            bytes: all.bytes.saturating_sub(kept.bytes),
            kept_files: kept.files,
            kept_attributes: self.summary.kept_attributes + u64::from(self.keeps_attributes_of_root()),
            mismatches,
            skipped: Vec::new(),
        };
        for (path, error) in std::mem::take(&mut *self.skipped.lock()) {
            restored.skipped.push(Skipped { path, error });
        }
        Ok(restored)
    }

    /// Compares the backup with the target. Executes the deletions, and calls `visit` for each step with its directory.
    fn for_each_change(
        &self,
        stage: Stage<'_>,
        directories: Directories,
        visit: &mut dyn FnMut(&Handle, Step) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        let mut comparison = Comparison::new(self.request, stage);

        let walked =
            self.request
                .walk(&self.skipped_paths())
                .run(MANY_DIRECTORIES, &mut |event| match event {
                    Visit::Enter(path, entries) => {
                        let directory = match self.writable_directory(path) {
                            Err(cause)
                                if cause.kind() == io::ErrorKind::NotFound
                                    && directories == Directories::Existing =>
                            {
                                return Ok(());
                            }
                            opened => opened.map_err(self.failed(path))?,
                        };
                        comparison.changes(path, &directory, entries, &mut |change| match change {
                            Change::Delete(name) => Ok(self.delete(&path.join(name))?),
                            Change::Step(step) => Ok(visit(&directory, *step)?),
                            Change::Skip(Skipped { path, error }) => Ok(self.skip(&path, &error)?),
                        })
                    }
                    Visit::Skip(Skipped { path, error }) => {
                        self.skipped.lock().insert(path, error);
                        Ok(())
                    }
                    Visit::Leave(..) => Ok(()),
                });
        Ok(walked?)
    }

    /// Like [`Step::keeps_attributes`] for the root, which has no step. That of a new volume has only what the storage gave it.
    fn keeps_attributes_of_root(&self) -> bool {
        self.summary.has_old_files
            && self.request.keeps_unrecorded_metadata()
            && self.request.selection.is_everything()
            && !attributes::read_own(&self.request.to).is_empty()
    }

    fn skipped_paths(&self) -> HashSet<PathBuf> {
        self.skipped.lock().keys().cloned().collect()
    }

    fn writable_directory(&self, path: &Path) -> io::Result<Handle> {
        let directory = self.root.directory(path)?;
        if let Some(mode) = directory.make_writable() {
            self.original_modes.lock().entry(path.to_owned()).or_insert(mode);
        }
        Ok(directory)
    }

    /// Makes the directories read-only again after a failure.
    fn reset_modes(&self) {
        for (path, mode) in self.original_modes.lock().iter().rev() {
            let _ = self
                .root
                .directory(path)
                .and_then(|directory| directory.set_mode(*mode));
        }
    }

    fn delete(&self, path: &Path) -> Result<(), EngineError> {
        let parent = self.writable_directory(path.parent().unwrap_or(path));
        let removed = parent.and_then(|parent| parent.remove(path.file_name().unwrap_or_default()));

        super::target::unless_absent(removed).map(drop).map_err(|cause| {
            let context = format!(
                "cannot delete {} from the target",
                crate::files::shown(&self.request.to.join(path))
            );
            let advice = "Delete it yourself, or set spec.mover.privilegedMode";
            EngineError::new(ErrorClass::TargetUnwritable, context, cause, advice)
        })
    }

    fn create_directory(&self, parent: &Handle, step: &Step) -> io::Result<()> {
        let is_created = if self.request.options.existing == Existing::Keep {
            self.create_directory_with_metadata(parent, step)?
        } else {
            self.create_plain_directory(parent, &step.entry)?
        };

        if is_created && self.keeps_existing_directory(&step.path) && !self.is_new_directory(&step.path) {
            self.new_directories.lock().insert(step.path.clone());
        }
        Ok(())
    }

    /// Returns false if the application was faster. Opening the directory later shows whether it is one.
    fn create_plain_directory(&self, parent: &Handle, entry: &Entry) -> io::Result<bool> {
        let options = &self.request.options;
        let access = entry.info.access;

        let mode = if options.skip_permissions {
            OWNER_ALL
        } else {
            access.mode | OWNER_ALL
        };
        match mkdirat(&parent.0, &entry.name, Mode::from_raw_mode(mode)) {
            Err(Errno::EXIST) if !options.has_no_other_users() => return Ok(false),
            created => created?,
        }

        // A running application must be able to use the directory even if the restore fails.
        if options.owners && !options.has_no_other_users() {
            let directory = parent.directory(entry.name.as_ref())?;
            metadata::set_owner_or_group(&directory, &directory.metadata()?, access);
        }
        Ok(true)
    }

    /// Sets the metadata of a new directory before it gets its final name, because a retry with `skipExisting` may skip
    /// an existing directory. Returns false if the application has created that path first.
    fn create_directory_with_metadata(&self, parent: &Handle, step: &Step) -> io::Result<bool> {
        let temporary = self.request.temporary_name(&step.entry.name);
        mkdirat(&parent.0, &temporary, Mode::from_raw_mode(OWNER_ALL))?;
        // What could not be set is reported when the directory is finished.
        metadata::restore(self.request, &parent.directory(temporary.as_ref())?, &step.entry)?;

        let is_free = parent.find(&step.entry.name)?.is_none();
        self.rename_into_place(parent, step)?;
        Ok(is_free)
    }

    /// Whether a directory that existed at `path` keeps its metadata.
    fn keeps_existing_directory(&self, path: &Path) -> bool {
        self.request.options.existing == Existing::Keep || !self.request.selection.includes(path)
    }

    fn is_new_directory(&self, path: &Path) -> bool {
        let created = self.new_directories.lock();
        self.request.options.earlier == EarlierAttempt::IntoEmptyTarget
            || path.ancestors().any(|directory| created.contains(directory))
    }

    /// Whether `directory` was created while only this restore used the target. Not every filesystem records that time.
    fn is_from_earlier_attempt(&self, directory: &Handle) -> bool {
        let options = &self.request.options;
        let is_created_since = |start| {
            let created = directory.metadata().and_then(|found| found.created());
            created.is_ok_and(|created| created >= start)
        };
        options.exclusive && options.started_at.is_some_and(is_created_since)
    }

    /// Checks and counts the selected entries, and gives each directory its metadata after its contents.
    fn finish_directories(&self) -> Result<FileCount, EngineError> {
        let mut count = FileCount::default();

        self.request
            .walk(&self.skipped_paths())
            .run(MANY_DIRECTORIES, &mut |event| {
                match event {
                    Visit::Enter(path, entries) => {
                        self.check_entries(path, &entries)?;
                        for entry in &entries {
                            count.add(entry);
                            if entry.has_older_entry {
                                self.report(&path.join(&entry.name), vec![Attribute::OlderEntry]);
                            }
                        }
                    }
                    Visit::Leave(path, entry) => {
                        self.finish_directory(path, entry).map_err(self.failed(path))?
                    }
                    Visit::Skip(Skipped { path, error }) => {
                        self.skipped.lock().insert(path, error);
                    }
                }
                Ok(())
            })?;
        Ok(count)
    }

    /// Fails unless the directory at `path` has each of the `entries` with its type and size.
    fn check_entries(&self, path: &Path, entries: &[Entry]) -> Result<(), EngineError> {
        let options = &self.request.options;
        if !options.has_no_other_users() || options.existing == Existing::Keep {
            return Ok(());
        }

        let directory = self.root.directory(path).map_err(self.failed(path))?;
        for entry in entries {
            let found = directory.find(&entry.name).map_err(self.failed(path))?;
            let is_restored = match entry.info.kind {
                // The result reports a special file or a symlink that could not be created.
                FileKind::Special => true,
                FileKind::Symlink if self.lacks_symlinks.load(Ordering::Relaxed) => true,
                FileKind::File(_) => found.is_some_and(|found| has_size(&found, entry)),
                FileKind::Directory | FileKind::Symlink => found.is_some_and(|found| has_type(&found, entry)),
            };

            if !is_restored && options.marker.as_deref() != Some(entry.name.as_ref()) {
                let cause = io::Error::other("it is missing after the restore, or has another type or size");
                return Err(self.request.failed(&path.join(&entry.name), cause));
            }
        }
        Ok(())
    }

    fn finish_directory(&self, path: &Path, entry: &Entry) -> io::Result<()> {
        let directory = self.root.directory(path)?;
        if let Some(mode) = self.original_modes.lock().remove(path) {
            directory.set_mode(mode)?;
        }

        if path == Path::new("") {
            self.report(Path::new("."), metadata::restore_root(self.request, &directory)?);
        } else if !self.keeps_existing_directory(path)
            || self.is_new_directory(path)
            || self.is_from_earlier_attempt(&directory)
        {
            let unrestored = metadata::restore(self.request, &directory, entry)?;
            // The user did not ask for the parents of a selected path.
            if self.request.selection.includes(path) {
                self.report(path, unrestored);
            }
        }
        Ok(())
    }

    /// Waits until all changes, including those of earlier attempts, would survive a power failure.
    fn flush(&self) -> Result<(), EngineError> {
        match self.filesystem.as_ref().map(rustix::fs::syncfs) {
            Some(Ok(())) => Ok(()),
            None | Some(Err(Errno::NOSYS)) => {
                rustix::fs::sync();
                Ok(())
            }
            Some(Err(cause)) => Err(EngineError::target(&self.request.to, io::Error::from(cause))),
        }
    }

    /// Gives the complete temporary file of `step` its real name. Only [`Existing::Replace`] overwrites an entry that the
    /// application has created meanwhile.
    fn rename_into_place(&self, directory: &Handle, step: &Step) -> io::Result<()> {
        self.request.flush_if_full(|| self.rename(directory, step))
    }

    fn rename(&self, directory: &Handle, step: &Step) -> io::Result<()> {
        let existing = self.request.options.existing;
        let name = &step.entry.name;
        let temporary = self.request.temporary_name(name);
        let replace = || renameat(&directory.0, &temporary, &directory.0, name);
        if existing == Existing::Replace {
            return Ok(replace()?);
        }

        let renamed = match renameat_with(
            &directory.0,
            &temporary,
            &directory.0,
            name,
            RenameFlags::NOREPLACE,
        ) {
            // NFS lacks the flag.
            Err(Errno::INVAL | Errno::NOSYS) => match directory.find(name)? {
                Some(_) => Err(Errno::EXIST),
                None => replace(),
            },
            renamed => renamed,
        };
        match renamed {
            Err(Errno::EXIST) if existing == Existing::Keep => directory.remove(&temporary),
            renamed => Ok(renamed?),
        }
    }

    fn remove_temporary(&self, step: &Step) -> io::Result<()> {
        let name = self.request.temporary_name(&step.entry.name);
        self.root.parent_of(&step.path)?.remove(&name)
    }

    /// Whether the existing entry of `step` is known to have the backup's contents, without reading it.
    fn is_proven(&self, step: &Step) -> bool {
        step.found
            .as_ref()
            .is_some_and(|found| has_size(found, &step.entry))
            && self.request.layout.proven.contains(&step.path, &step.entry)
    }

    fn set_metadata(&self, path: &Path, handle: &Handle, entry: &Entry) -> io::Result<()> {
        self.report(path, metadata::restore(self.request, handle, entry)?);
        Ok(())
    }

    fn report(&self, path: &Path, unrestored: Vec<Attribute>) {
        for attribute in unrestored {
            let path = path.to_owned();
            self.mismatches.lock().push(Mismatch { path, attribute });
        }
    }

    /// Adds bytes that the entry of `step` now has to the progress.
    fn count(&self, step: &Step, bytes: u64) {
        if step.entry.is_file() {
            self.progress.add(bytes);
        }
    }

    /// Skips the file at `path`, whose data is lost. Fails without `ignoreErrors`.
    fn skip(&self, path: &Path, error: &EngineError) -> Result<(), EngineError> {
        if !self.request.options.ignore_errors {
            return Err(error.reading(path));
        }
        self.skipped.lock().insert(path.to_owned(), error.clone());
        Ok(())
    }

    /// Converts the error of an access to `path`.
    fn failed(&self, path: &Path) -> impl Fn(io::Error) -> EngineError {
        move |cause| self.request.failed(path, cause)
    }
}

/// The number and the logical size of regular files.
#[derive(Default)]
struct FileCount {
    files: u64,
    bytes: u64,
}

impl FileCount {
    fn add(&mut self, entry: &Entry) {
        if entry.is_file() {
            self.files += 1;
            self.bytes = self.bytes.saturating_add(entry.size);
        }
    }
}

/// Which directories of the backup a pass over the target expects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Directories {
    /// The pass creates the missing ones.
    All,
    Existing,
}
