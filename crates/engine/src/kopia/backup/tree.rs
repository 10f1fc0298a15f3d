//! Stores the directories of a [`Volume`] from the bottom up, and reads the files that differ from the parent's.

use super::manifests::FileCounts;
use super::objects::{DATA, Failure, LISTING, Objects};
use super::volume::{self, Listed, Volume};
use super::{CONTEXT, source_unreadable};
use crate::backup::databases::may_be_watched;
use crate::backup::exclusions::Directory;
use crate::backup::read_error;
use crate::backup::survey::allocated;
use crate::kopia::entry::{self, Entry, Status, Unreadable};
use crate::kopia::metadata::{self, Record, Records, names};
use crate::restore::Handle;
use crate::{EngineError, ErrorClass, ProgressCounter, attributes};
use holdfast_kopia_format::ObjectId;
use holdfast_protocol::work::EngineKind;
use parking_lot::Mutex;
use rayon::prelude::*;
use rustix::fs::FileType;
use rustix::io::Errno;
use std::collections::{BTreeMap, HashMap};
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// How often a directory is read while its entries disappear. A renamed entry is found under its new name.
const MAX_LISTINGS: usize = 3;
/// The errors for an entry that has been deleted, or replaced with one of another type, since it was listed.
const CHANGED: [Errno; 4] = [Errno::NOENT, Errno::LOOP, Errno::NOTDIR, Errno::NXIO];

/// The errors that are no fault of an entry, so that no option may skip it.
const EXHAUSTED: [Errno; 3] = [Errno::MFILE, Errno::NFILE, Errno::NOMEM];

/// What has become of a listed entry.
enum Outcome {
    /// kopia has no entry for a special file.
    Stored(Option<Entry>, Record),
    /// The options allow the backup to go on without it.
    Skipped(Unreadable),
    Changed,
}

/// One reading of a volume.
pub(super) struct Tree<'a> {
    pub(super) volume: &'a Volume<'a>,
    pub(super) objects: &'a Objects<'a>,
    pub(super) progress: &'a ProgressCounter,
    /// The chance that a file is read although it looks unchanged.
    pub(super) reread_percent: u8,
    pub(super) is_live: bool,
    pub(super) found: Found,
}

/// What a reading collects beside its listings.
#[derive(Default)]
pub(super) struct Found {
    pub(super) records: Mutex<Records>,
    /// The entries that were listed, but gone when they were to be read.
    pub(super) vanished: Mutex<Vec<PathBuf>>,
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
    /// Stores the whole volume, and returns its root. `parent` is the root from which unchanged files are taken.
    pub(super) fn store(&self, parent: Option<ObjectId>) -> Result<Entry, EngineError> {
        let Volume { handle, root, .. } = self.volume;
        let stored = self.directory(handle, root, parent).and_then(|(entry, _)| {
            // The listing of a deleted directory is empty.
            root.path.metadata()?;
            Ok(entry)
        });
        stored.map_err(|failure| match failure {
            Failure::Source(cause) => self.unreadable(&root.path, &cause),
            Failure::Backup(error) => error,
        })
    }

    fn directory(
        &self,
        handle: &Handle,
        directory: &Directory,
        parent: Option<ObjectId>,
    ) -> Result<(Entry, Record), Failure> {
        let found = handle.metadata()?;
        let own = Record::new(&found, self.volume.device, attributes::read_own_of(&handle.0));
        let outcomes = self.outcomes(handle, directory, parent)?;

        let relative = self.volume.relative(&directory.path);
        let mut records = metadata::Directory::from([(OsString::new(), own.clone())]);
        let passes_on_acl = metadata::passes_on_acl(&records);
        records.retain(|name, own| passes_on_acl || (relative == name && own.is_needed(name)));

        let (mut entries, mut skipped) = (Vec::new(), Vec::new());
        for (name, outcome) in outcomes {
            match outcome {
                Outcome::Stored(entry, record) => {
                    if passes_on_acl || record.is_needed(&name) {
                        records.insert(name.clone(), record);
                    }
                    entries.push((name, entry));
                }
                Outcome::Skipped(unreadable) => skipped.push(unreadable),
                Outcome::Changed => self.found.vanished.lock().push(directory.path.join(name)),
            }
        }
        self.found.records.lock().insert(relative, &records);

        let status = Status::of(&found);
        let (listing, summary) = entry::encode_listing(names::assign(entries), skipped, &status);
        let mut entry = Entry::new(&status, self.objects.write(LISTING, &listing)?);
        entry.summ = Some(summary);
        Ok((entry, own))
    }

    /// Stores the entries of a directory.
    fn outcomes(
        &self,
        handle: &Handle,
        directory: &Directory,
        parent: Option<ObjectId>,
    ) -> Result<BTreeMap<OsString, Outcome>, Failure> {
        let listing = parent.and_then(|id| entry::parse_listing(&self.objects.read(&id)?).ok());
        let earlier = listing.into_iter().flatten();
        let earlier: HashMap<_, _> = earlier
            .map(|mut entry| (std::mem::take(&mut entry.name), entry))
            .collect();

        let mut listed = self.volume.entries(handle, directory)?;
        let mut outcomes = BTreeMap::new();
        for attempt in 1..=MAX_LISTINGS {
            let store = |listed: Listed| {
                let earlier = names::find(&earlier, &listed.name);
                let (name, is_earlier) = (listed.name.clone(), listed.is_earlier);
                Ok((
                    name,
                    is_earlier,
                    self.outcome(handle, directory, listed, earlier)?,
                ))
            };
            let done: Vec<_> = listed
                .into_par_iter()
                .map(store)
                .collect::<Result<_, EngineError>>()?;

            let mut changed = Vec::new();
            for (name, is_earlier, outcome) in done {
                if matches!(outcome, Outcome::Changed) && !is_earlier {
                    changed.push(name.clone());
                }
                outcomes.insert(name, outcome);
            }
            if changed.is_empty() || attempt == MAX_LISTINGS {
                break;
            }
            listed = self.volume.list_again(handle, directory, changed.into_iter())?;
            listed.retain(|entry| {
                outcomes
                    .get(&entry.name)
                    .is_none_or(|done| matches!(done, Outcome::Changed))
            });
        }
        Ok(outcomes)
    }

    fn outcome(
        &self,
        handle: &Handle,
        directory: &Directory,
        listed: Listed,
        earlier: Option<&Entry>,
    ) -> Result<Outcome, EngineError> {
        self.objects.check_running()?;
        let Listed {
            name,
            is_directory,
            found,
            ..
        } = listed;
        let stored = match found {
            Ok(found) => self.entry(handle, directory, &name, found, earlier),
            Err(number) => Err(io::Error::from_raw_os_error(number).into()),
        };

        let cause = match stored {
            Ok(outcome) => return Ok(outcome),
            Err(Failure::Backup(error)) => return Err(self.objects.fail(error)),
            Err(Failure::Source(cause)) => cause,
        };
        match Errno::from_io_error(&cause) {
            Some(number) if CHANGED.contains(&number) => return Ok(Outcome::Changed),
            Some(number) if EXHAUSTED.contains(&number) => {
                let advice = "No backup was saved. Raise the memory limit of the Job's pod, or the container runtime's limit of \
                    open files, of which each level of directories needs one";
                let error = EngineError::explained(ErrorClass::Failed, CONTEXT, cause, advice);
                return Err(self.objects.fail(error));
            }
            Some(_) | None => {}
        }

        let (path, policy) = (directory.path.join(name), self.objects.policy);
        if !(if is_directory {
            policy.skips_unreadable_directories
        } else {
            policy.skips_unreadable_files
        }) {
            return Err(self.unreadable(&path, &cause));
        }
        eprintln!("skipping {path:?}: {cause}");
        Ok(Outcome::Skipped(Unreadable {
            path: self.volume.relative(&path).display().to_string(),
            error: cause.to_string(),
        }))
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
            let (entry, record) = self.directory(&volume::open_directory(handle, name)?, &child, parent)?;
            return Ok(Outcome::Stored(Some(entry), record));
        }
        if kind != FileType::RegularFile && kind != FileType::Symlink {
            if self.objects.policy.skips_special_files {
                return Ok(Outcome::Stored(None, record));
            }
            let cause = io::Error::other(
                "it is a socket, pipe or device, and errorHandling.ignoreUnknownTypes is false",
            );
            return Err(self.unreadable(&directory.path.join(name), &cause).into());
        }

        if let Some(object) = earlier.filter(|entry| entry.has(&status)).and_then(Entry::object)
            && self.may_reuse(handle, name, &status)
            && self.objects.reuse(&object)?
        {
            self.found.reused.fetch_add(1, Ordering::Relaxed);
            self.progress
                .add(if kind == FileType::Symlink { 0 } else { status.size });
            return Ok(Outcome::Stored(Some(Entry::new(&status, object)), record));
        }
        if kind == FileType::RegularFile {
            return self.file(handle, name);
        }

        let target = match handle.child(name).read_link() {
            Err(cause) if cause.kind() == io::ErrorKind::InvalidInput => return Ok(Outcome::Changed),
            target => target?.into_os_string().into_encoded_bytes(),
        };
        let status = Status {
            size: target.len() as u64,
            ..status
        };
        Ok(Outcome::Stored(
            Some(Entry::new(&status, self.objects.write(DATA, &target)?)),
            record,
        ))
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
    fn file(&self, directory: &Handle, name: &OsStr) -> Result<Outcome, Failure> {
        let file = volume::open_file(directory, name)?;
        let found = file.metadata()?;
        if !found.is_file() {
            return Ok(Outcome::Changed);
        }

        let record = Record::new(&found, self.volume.device, attributes::read_own_of(&file));
        let compression = self.objects.policy.compression_of(name, found.len());
        let may_have_holes = allocated(&found) < found.len();
        let (object, size) =
            self.objects
                .write_file(&file, found.len(), may_have_holes, compression, self.progress)?;

        self.found.read.fetch_add(1, Ordering::Relaxed);
        let entry = Entry::new(
            &Status {
                size,
                ..Status::of(&found)
            },
            object,
        );
        Ok(Outcome::Stored(Some(entry), record.with_size(size)))
    }

    /// Ends the backup because of the entry at `path`.
    fn unreadable(&self, path: &Path, cause: &io::Error) -> EngineError {
        let report = format!("{}: {cause}", path.display());
        let explained = read_error::unreadable_for_all(&report, &self.volume.root.path, EngineKind::Kopia);
        self.objects
            .fail(explained.unwrap_or_else(|| source_unreadable(report)))
    }
}
