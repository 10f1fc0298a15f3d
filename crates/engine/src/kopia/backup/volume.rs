//! Lists the entries that a backup includes, and surveys them (`docs/design/engines.md#reading-a-volume`).
//!
//! Every entry is reached through its open directory, and no symlink is followed. Whatever the volume's owner creates or
//! replaces, a backup therefore reads nothing outside the volume, such as the repository's keys.

use super::omissions::{Omissions, Reason};
use crate::attributes;
use crate::backup::changes::changed;
use crate::backup::exclusions::{Directory, IGNORE_FILE, is_cache};
use crate::backup::live::raise_descriptor_limit;
use crate::backup::stale::Risk;
use crate::backup::survey::Survey;
use crate::backup::system_entries::SystemEntries;
use crate::files::{ExtendedAttribute, MAX_PATH_BYTES};
use crate::is_in_system_directory;
use crate::kopia::entry::Status;
use crate::kopia::metadata::Record;
use crate::kopia::policy::Policy;
use crate::restore::Handle;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use rayon::prelude::*;
use rustix::fs::OFlags;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The entries of one directory that are inspected together.
const BATCH_ENTRIES: usize = 1_024;
/// Two changes within this time can give a directory the same ctime.
const CTIME_RESOLUTION: SignedDuration = SignedDuration::from_secs(2);

/// A device, an inode and a ctime.
type FileVersion = (u64, u64, Option<Timestamp>);

/// An entry of a directory.
#[derive(Serialize, Deserialize)]
pub(super) struct Listed {
    pub(super) name: OsString,
    pub(super) is_directory: bool,
    /// An error is the number with which the entry could not be inspected.
    pub(super) found: Result<(Status, Record), i32>,
}

/// What [`Volume::survey`] has found in a directory.
struct Listing {
    /// The directory's inode and ctime before it was read. `None` if these need not show a later change.
    version: Option<(u64, Timestamp)>,
    /// A `Vec<Listed>`, which is a third as large while it is encoded.
    entries: Vec<u8>,
}

#[derive(Default)]
pub(super) struct Findings {
    pub(super) survey: Survey,
    pub(super) omissions: Omissions,
}

impl Findings {
    fn merge(&mut self, other: Self) {
        self.survey.merge(other.survey);
        self.omissions.merge(other.omissions);
    }
}

pub(super) struct Volume<'a> {
    pub(super) handle: Handle,
    pub(super) root: Directory,
    /// The device of the root.
    pub(super) device: u64,
    policy: &'a Policy,
    system: SystemEntries,
    listings: Mutex<HashMap<PathBuf, Listing>>,
    /// The attributes of the files whose next hard link is yet to be listed.
    linked: Mutex<HashMap<FileVersion, Vec<ExtendedAttribute>>>,
}

impl<'a> Volume<'a> {
    pub(super) fn open(path: &Path, policy: &'a Policy) -> io::Result<Self> {
        // A walk keeps a directory open for each level, of which there can be two thousand.
        raise_descriptor_limit();

        let handle = Handle(File::open(Handle::root(path)?.path())?);
        Ok(Self {
            device: handle.metadata()?.dev(),
            handle,
            root: Directory::root(&std::path::absolute(path)?, &policy.ignore),
            policy,
            system: SystemEntries::of(path),
            listings: Mutex::default(),
            linked: Mutex::default(),
        })
    }

    pub(super) fn relative<'p>(&self, path: &'p Path) -> &'p Path {
        path.strip_prefix(&self.root.path).unwrap_or(path)
    }

    /// Lists every directory, and keeps the listings for [`Self::entries`], which also reports the errors.
    pub(super) fn survey(&self, risk: Risk<'_>) -> Findings {
        let all = Mutex::default();
        self.survey_directory(&self.handle, &self.root, risk, &all);
        all.into_inner()
    }

    fn survey_directory(
        &self,
        handle: &Handle,
        directory: &Directory,
        risk: Risk<'_>,
        all: &Mutex<Findings>,
    ) {
        let version =
            version(handle).filter(|(_, time)| Timestamp::now().duration_since(*time) > CTIME_RESOLUTION);
        let Ok(listed) = self.list(handle, directory, Some((risk, all))) else {
            return;
        };
        if let Ok(entries) = postcard::to_vec(&listed) {
            self.listings
                .lock()
                .insert(directory.path.clone(), Listing { version, entries });
        }

        let readable = listed
            .into_iter()
            .filter(|entry| entry.is_directory && entry.found.is_ok());
        let names: Vec<_> = readable.map(|entry| entry.name).collect();
        names.into_par_iter().for_each(|name| {
            if let Ok(child) = open_directory(handle, &name) {
                self.survey_directory(&child, &directory.child(directory.path.join(name)), risk, all);
            }
        });
    }

    /// The entries of a directory. That of a live volume is listed again unless the survey's listing still holds.
    pub(super) fn entries(
        &self,
        handle: &Handle,
        directory: &Directory,
        is_live: bool,
    ) -> io::Result<Vec<Listed>> {
        let listing = self.listings.lock().remove(&directory.path);
        let holds =
            |listing: &Listing| !is_live || (listing.version.is_some() && listing.version == version(handle));
        match listing.filter(holds) {
            Some(listing) => postcard::from_bytes(&listing.entries).map_err(io::Error::other),
            None => self.list(handle, directory, None),
        }
    }

    /// The present entry `name` of a directory, unless it is excluded.
    pub(super) fn find(&self, handle: &Handle, directory: &Directory, name: &OsStr) -> Option<Listed> {
        let path = handle.child(name);
        let is_directory = path.symlink_metadata().is_ok_and(|found| found.is_dir());
        self.inspect(directory, &path, is_directory, || path.symlink_metadata(), None)
    }

    /// See [`crate::backup::live::Engine::includes`].
    pub(super) fn includes(&self, path: &Path, found: &Metadata) -> bool {
        let is_ignored = path.as_os_str() != self.root.path && self.root.ignores(path, found.is_dir());
        let is_unread =
            || is_in_system_directory(self.relative(path)) || (self.policy.skips_caches && is_cache(path));
        !(is_ignored
            || self.system.has(self.relative(path))
            || Reason::of(self.policy, found, self.device).is_some()
            || (found.is_dir() && is_unread()))
    }

    /// The entries are inspected in parallel, because one directory can hold most of a volume.
    fn list(
        &self,
        handle: &Handle,
        directory: &Directory,
        survey: Option<(Risk<'_>, &Mutex<Findings>)>,
    ) -> io::Result<Vec<Listed>> {
        let mut listed = Vec::new();
        if self.policy.skips_caches && is_cache(&handle.path()) {
            return Ok(listed);
        }

        let mut entries = fs::read_dir(handle.path())?;
        loop {
            let batch: Vec<_> = entries.by_ref().take(BATCH_ENTRIES).collect::<io::Result<_>>()?;
            let inspect = |entries: &[fs::DirEntry]| {
                let mut findings = Findings::default();
                let each = entries.iter().filter_map(|entry| {
                    let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
                    let survey = survey.map(|(risk, _)| (risk, &mut findings));
                    self.inspect(
                        directory,
                        &entry.path(),
                        is_directory,
                        || entry.metadata(),
                        survey,
                    )
                });
                let listed: Vec<_> = each.collect();
                survey.inspect(|(_, all)| all.lock().merge(findings));
                listed
            };
            listed.par_extend(batch.par_chunks(BATCH_ENTRIES / 32).flat_map_iter(inspect));
            if batch.len() < BATCH_ENTRIES {
                return Ok(listed);
            }
        }
    }

    /// Describes the entry of `directory` that the path `opened` reaches. `None` if it is excluded.
    fn inspect(
        &self,
        directory: &Directory,
        opened: &Path,
        is_directory: bool,
        stat: impl FnOnce() -> io::Result<Metadata>,
        survey: Option<(Risk<'_>, &mut Findings)>,
    ) -> Option<Listed> {
        let name = opened.file_name()?.to_owned();
        let path = directory.path.join(&name);
        let is_in_root = directory.path.as_os_str() == self.root.path.as_os_str();
        if is_in_root && self.system.has(&name) {
            return None;
        }
        // These can hold many copies of the volume. Comparing every path with them would take a tenth of the time.
        let mut survey = survey.filter(|_| !(is_in_root && is_in_system_directory(&name)));
        let mut omit = |reason| {
            if let Some((_, findings)) = &mut survey {
                findings.omissions.add(reason, self.relative(&path));
            }
        };

        if directory.ignores(&path, is_directory) {
            omit(Reason::Rule);
            return None;
        }
        let found = match stat() {
            // A restore could not create it.
            Ok(_) if path.as_os_str().len() > MAX_PATH_BYTES => Err(Errno::NAMETOOLONG.raw_os_error()),
            Ok(found) => Ok(found),
            Err(cause) => Err(cause.raw_os_error().unwrap_or(Errno::IO.raw_os_error())),
        };

        if let Ok(found) = &found {
            if let Some(reason) = Reason::of(self.policy, found, self.device) {
                omit(reason);
                return None;
            }
            if name == IGNORE_FILE && !is_in_root && !is_directory {
                omit(Reason::UnappliedFile);
            }
            if let Some((risk, findings)) = survey {
                findings.survey.add(&path, found, risk);
            }
        }
        Some(Listed {
            name,
            is_directory,
            found: found.map(|found| {
                let record = Record::new(&found, self.device, self.attributes(opened, &found));
                (Status::of(&found), record)
            }),
        })
    }

    /// Reading them takes a call for each, so a hard link gets those of its twin. A pass finds an entry that was replaced since it
    /// was `found`.
    fn attributes(&self, opened: &Path, found: &Metadata) -> Vec<ExtendedAttribute> {
        if found.is_dir() {
            return Vec::new();
        } else if found.nlink() < 2 {
            return attributes::read_own(opened);
        }
        let version = (found.dev(), found.ino(), changed(found));
        let known = self.linked.lock().remove(&version);
        known.unwrap_or_else(|| {
            let read = attributes::read_own(opened);
            self.linked.lock().insert(version, read.clone());
            read
        })
    }
}

pub(super) fn open_directory(parent: &Handle, name: &OsStr) -> io::Result<Handle> {
    parent.open(name, OFlags::RDONLY | OFlags::DIRECTORY)
}

/// Opens what was listed as a regular file. It may be anything by now, except a symlink.
pub(super) fn open_file(directory: &Handle, name: &OsStr) -> io::Result<File> {
    match directory.open(name, OFlags::RDONLY) {
        // A file server holds a lease on the file. Only an open that could also wait for a named pipe waits for its end.
        Err(cause) if cause.kind() == io::ErrorKind::WouldBlock => {
            let entry = directory.open(name, OFlags::PATH)?;
            if entry.metadata()?.is_file() {
                File::open(entry.path())
            } else {
                Err(cause)
            }
        }
        opened => Ok(opened?.0),
    }
}

fn version(directory: &Handle) -> Option<(u64, Timestamp)> {
    let found = directory.metadata().ok()?;
    Some((found.ino(), changed(&found)?))
}
