//! Stores the directories of a [`Volume`] from the bottom up, and reads the files that differ from the parent's.

use super::first_reading::Proof;
use super::manifests::FileCounts;
use super::objects::{DATA, Failure, Objects};
use super::stored::{Outcome, Stored};
use super::volume::{self, Listed, Volume};
use super::{CONTEXT, source_unreadable};
use crate::backup::databases::may_be_watched;
use crate::backup::exclusions::Directory;
use crate::backup::read_error;
use crate::backup::sparse::Sparse;
use crate::files::ExtendedAttribute;
use crate::kopia::entry::{self, Entry, Status, Unreadable};
use crate::kopia::metadata::{Record, names};
use crate::restore::Handle;
use crate::{EngineError, ErrorClass, ProgressCounter, attributes};
use holdfast_kopia_format::ObjectId;
use holdfast_protocol::work::EngineKind;
use rayon::prelude::*;
use rustix::fs::FileType;
use rustix::io::Errno;
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// The errors for an entry that has been deleted, or replaced with one of another type, since it was listed.
const CHANGED: [Errno; 4] = [Errno::NOENT, Errno::LOOP, Errno::NOTDIR, Errno::NXIO];

/// The errors that are no fault of an entry, so that no option may skip it.
const EXHAUSTED: [Errno; 3] = [Errno::MFILE, Errno::NFILE, Errno::NOMEM];

/// One reading of a volume.
pub(super) struct Tree<'a> {
    pub(super) volume: &'a Volume<'a>,
    pub(super) objects: &'a Objects<'a>,
    pub(super) progress: &'a ProgressCounter,
    /// The chance that a file is read although it looks unchanged.
    pub(super) reread_percent: u8,
    /// See [`crate::backup::stale::Stale::files`].
    pub(super) stale: &'a HashSet<PathBuf>,
    pub(super) proof: &'a Proof,
    pub(super) is_live: bool,
    pub(super) found: Found,
}

/// What a reading collects beside its listings.
#[derive(Default)]
pub(super) struct Found {
    /// An entry that was listed, but gone when it was to be read.
    pub(super) vanished: OnceLock<PathBuf>,
    read: AtomicU64,
    reused: AtomicU64,
}

impl Found {
    pub(super) fn counts(&self) -> FileCounts {
        FileCounts {
            read: self.read.load(Ordering::Relaxed),
            reused: self.reused.load(Ordering::Relaxed),
        }
    }
}

impl Tree<'_> {
    /// Stores a directory that the backup cannot do without. `parent` is the listing from which unchanged files are taken.
    pub(super) fn store(
        &self,
        handle: &Handle,
        directory: &Directory,
        parent: Option<ObjectId>,
    ) -> Result<Stored, EngineError> {
        self.directory(handle, directory, parent)
            .map_err(|failure| match failure {
                Failure::Source(cause) => self.unreadable(&directory.path, &cause),
                Failure::Backup(error) => error,
            })
    }

    fn directory(
        &self,
        handle: &Handle,
        directory: &Directory,
        parent: Option<ObjectId>,
    ) -> Result<Stored, Failure> {
        let found = handle.metadata()?;
        let own = Record::new(&found, self.volume.device, attributes::read_own_of(&handle.0));
        let listing = parent.and_then(|id| entry::parse_listing(&self.objects.read(&id)?).ok());
        let earlier = listing.into_iter().flatten();
        let earlier: HashMap<_, _> = earlier
            .map(|mut entry| (std::mem::take(&mut entry.name), entry))
            .collect();

        let store = |listed: Listed| {
            let (name, earlier) = (listed.name.clone(), names::find(&earlier, &listed.name));
            let outcome = self.outcome(handle, directory, listed, earlier);
            outcome.map(|outcome| Some((name, outcome?))).transpose()
        };
        let listed = self
            .volume
            .entries(handle, directory, self.is_live)?
            .into_par_iter();
        let outcomes = listed.filter_map(store).collect::<Result<_, _>>()?;
        drop(earlier);
        Ok(Stored::write(self.objects, (Status::of(&found), own), outcomes)?)
    }

    /// `None` if the entry has been deleted or replaced since it was listed.
    pub(super) fn outcome(
        &self,
        handle: &Handle,
        directory: &Directory,
        listed: Listed,
        earlier: Option<&Entry>,
    ) -> Result<Option<Outcome>, EngineError> {
        self.objects.check_running()?;
        let stored = match listed.found {
            Ok(found) => self.entry(handle, directory, &listed.name, found, earlier),
            Err(number) => Err(io::Error::from_raw_os_error(number).into()),
        };
        stored.map(Some).or_else(|failure| {
            self.skip_or_fail(&directory.path.join(listed.name), listed.is_directory, failure)
        })
    }

    pub(super) fn skip_or_fail(
        &self,
        path: &Path,
        is_directory: bool,
        failure: Failure,
    ) -> Result<Option<Outcome>, EngineError> {
        let cause = match failure {
            Failure::Backup(error) => return Err(self.objects.fail(error)),
            Failure::Source(cause) => cause,
        };
        match Errno::from_io_error(&cause) {
            Some(number) if CHANGED.contains(&number) => {
                self.found.vanished.get_or_init(|| path.to_owned());
                return Ok(None);
            }
            Some(number) if EXHAUSTED.contains(&number) => {
                let advice = "No backup was saved. Raise the memory limit of the Job's pod, or the container runtime's limit of \
                    open files, of which each level of directories needs one";
                let error = EngineError::explained(ErrorClass::Failed, CONTEXT, cause, advice);
                return Err(self.objects.fail(error));
            }
            Some(_) | None => {}
        }

        let policy = self.objects.policy;
        if !(if is_directory {
            policy.skips_unreadable_directories
        } else {
            policy.skips_unreadable_files
        }) {
            return Err(self.unreadable(path, &cause));
        }
        eprintln!("skipping {path:?}: {cause}");
        Ok(Some(Outcome::Skipped(Unreadable {
            path: self.volume.relative(path).display().to_string(),
            error: cause.to_string(),
        })))
    }

    fn entry(
        &self,
        handle: &Handle,
        directory: &Directory,
        name: &OsStr,
        (status, record): (Status, Record),
        earlier: Option<&Entry>,
    ) -> Result<Outcome, Failure> {
        let kind = status.kind();
        if kind == FileType::Directory {
            let parent = earlier
                .filter(|entry| entry.is_directory())
                .and_then(Entry::object);
            let child = directory.child(directory.path.join(name));
            let stored = self.directory(&volume::open_directory(handle, name)?, &child, parent)?;
            return Ok(Outcome::Directory(stored.into()));
        }
        if kind != FileType::RegularFile && kind != FileType::Symlink {
            if self.objects.policy.skips_special_files {
                return Ok(Outcome::Special(record));
            }
            let cause = io::Error::other(
                "it is a socket, pipe or device, and errorHandling.ignoreUnknownTypes is false",
            );
            return Err(self.unreadable(&directory.path.join(name), &cause).into());
        }

        if let Some(object) = earlier.filter(|entry| entry.has(&status)).and_then(Entry::object)
            && (self.stale.is_empty() || !self.stale.contains(&directory.path.join(name)))
            && self.may_reuse(handle, name, &status)
            && self.objects.reuse(&object)?
        {
            self.found.reused.fetch_add(1, Ordering::Relaxed);
            self.progress
                .add(if kind == FileType::Symlink { 0 } else { status.size });
            return Ok(Outcome::File(status, object, record));
        }
        if kind == FileType::RegularFile {
            return self.file(handle, directory, name);
        }

        let target = match handle.child(name).read_link() {
            Err(cause) if cause.kind() == io::ErrorKind::InvalidInput => return Err(replaced()),
            target => target?.into_os_string().into_encoded_bytes(),
        };
        let status = Status {
            size: target.len() as u64,
            ..status
        };
        Ok(Outcome::File(status, self.objects.write(DATA, &target)?, record))
    }

    /// Whether a file that was unchanged when it was listed need not be read.
    fn may_reuse(&self, directory: &Handle, name: &OsStr, status: &Status) -> bool {
        if rand::random_range(0..100) < self.reread_percent {
            return false;
        }
        // The watch of the databases has begun after the survey, and would miss a write in between.
        let is_unchanged = || {
            directory
                .child(name)
                .symlink_metadata()
                .is_ok_and(|now| Status::of(&now) == *status)
        };
        !(self.is_live && may_be_watched(name, status.size)) || is_unchanged()
    }

    /// Reads a file. Its entry and its record come from the open file, so they cannot be those of one that had its name.
    fn file(&self, handle: &Handle, directory: &Directory, name: &OsStr) -> Result<Outcome, Failure> {
        let file = volume::open_file(handle, name)?;
        let found = file.metadata()?;
        if !found.is_file() {
            return Err(replaced());
        }

        let (path, attributes) = (directory.path.join(name), attributes::read_own_of(&file));
        if let Some(object) = self.proof.find(self.volume, &path, &found)
            && self.objects.reuse(&object)?
        {
            self.found.reused.fetch_add(1, Ordering::Relaxed);
            self.progress.add(found.len());
            let record = Record::new(&found, self.volume.device, attributes);
            return Ok(Outcome::File(Status::of(&found), object, record));
        }

        let outcome = self.read_file(name, &file, &found, attributes)?;
        if let Outcome::File(_, object, _) = outcome {
            self.proof.note(self.volume, &path, &found, object);
        }
        self.found.read.fetch_add(1, Ordering::Relaxed);
        Ok(outcome)
    }

    /// Stores the `file` up to the size with which it was `found`.
    pub(super) fn read_file(
        &self,
        name: &OsStr,
        file: &File,
        found: &Metadata,
        attributes: Vec<ExtendedAttribute>,
    ) -> Result<Outcome, Failure> {
        let compression = self.objects.policy.compression_of(name, found.len());
        let (object, size) =
            self.objects
                .write_file(Sparse::new(file, found), found.len(), compression, self.progress)?;

        let record = Record::new(found, self.volume.device, attributes).with_size(size);
        Ok(Outcome::File(
            Status {
                size,
                ..Status::of(found)
            },
            object,
            record,
        ))
    }

    /// Ends the backup because of the entry at `path`.
    fn unreadable(&self, path: &Path, cause: &io::Error) -> EngineError {
        let report = format!("{}: {cause}", path.display());
        let explained = read_error::unreadable_for_all(&report, &self.volume.root.path, EngineKind::Kopia);
        self.objects
            .fail(explained.unwrap_or_else(|| source_unreadable(report)))
    }
}

/// The entry has another type than when it was listed.
fn replaced() -> Failure {
    Failure::Source(Errno::NOENT.into())
}
