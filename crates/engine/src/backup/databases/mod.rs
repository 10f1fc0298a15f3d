//! Finds the databases that changed while an engine walked the live volume, so that their copies may be inconsistent
//! (`docs/design/live.md#finding-a-changed-database`).
//!
//! A database is a file of whole pages that is overwritten in place, any file with SQLite's header, or a manifest.
//!
//! These changes are reported: a write to an SQLite database, a write that does not grow a file, a new checksum of
//! the start of a file that grows or keeps its modification time, a changed manifest, and the reset or exclusion of a
//! write-ahead log that had data. So is a replaced or deleted file that has such a log. An append to the log is not
//! reported, nor is any other replaced or deleted file.

mod candidates;
mod locks;

pub(crate) use candidates::{PagedFiles, is_lock_file, is_log_or_manifest, may_be_watched};
pub(crate) use locks::{SHM_SUFFIX, has_connection, hold_during};

use super::sample::{PAGE, checksum_of_start, open};
use crate::database_logs::{SQLITE_HEADER, Start, WAL_SUFFIX, with_suffix};
use candidates::Candidate;
use holdfast_protocol::metadata::{BackupMetadata, VolumeRead};
use jiff::Timestamp;
use rayon::prelude::*;
use std::collections::BTreeMap;
use std::fs::Metadata;
use std::io::{self, Read as _};
use std::ops::Bound;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

/// The header of a write-ahead log changes whenever SQLite begins to overwrite the log.
pub(crate) const WAL_HEADER_BYTES: u64 = 32;
/// Follows the header of the first page.
const LMDB_MAGIC: u32 = 0xBEEF_C0DE;
/// The most files whose contents are compared.
const MAX_CHECKSUMS: usize = 64;
/// The most bytes that are read for their checksums, both before and after the backup.
const CHECKSUM_BYTES: u64 = 32 << 20;
/// How long a process can write to mapped memory without a new modification time, with the kernel's default settings.
pub(crate) const MODIFICATION_LAG: Duration = Duration::from_secs(60);

/// The files that may be databases, as they were before an engine's walk.
pub(crate) struct Watch<'a> {
    files: BTreeMap<&'a Path, WatchedFile<'a>>,
    /// Those that had changed when [`Self::finish`] was called, with their sizes.
    pub(crate) changed: BTreeMap<&'a Path, u64>,
}

impl<'a> Watch<'a> {
    pub(crate) fn start(files: &'a PagedFiles) -> Self {
        let mut watched: Vec<_> = files
            .candidates()
            .par_iter()
            .filter_map(WatchedFile::new)
            .collect();
        add_checksums(&mut watched);
        Self {
            files: watched.into_iter().map(|file| (file.path, file)).collect(),
            changed: BTreeMap::new(),
        }
    }

    pub(crate) fn finish(&mut self) {
        let changed = self.files.par_iter().filter(|(_, file)| file.has_changed());
        self.changed = changed
            .map(|(path, file)| (*path, file.before.file.len()))
            .collect();
    }

    pub(crate) fn has(&self, path: &Path) -> bool {
        self.files.contains_key(path)
    }

    /// Whether the file is a database that has changed by now.
    pub(crate) fn is_overwritten(&self, path: &Path) -> bool {
        self.changed.contains_key(path) || self.files.get(path).is_some_and(WatchedFile::has_changed)
    }

    /// The size of the largest [`Self::changed`] file at `path` or below it.
    pub(crate) fn largest_change(&self, path: &Path) -> Option<u64> {
        let following = self
            .changed
            .range::<Path, _>((Bound::Included(path), Bound::Unbounded));
        following
            .take_while(|(file, _)| file.starts_with(path))
            .map(|(_, size)| *size)
            .max()
    }

    pub(crate) fn manifests(&self) -> impl Iterator<Item = &Path> {
        self.files
            .values()
            .filter(|file| file.is_manifest)
            .map(|file| file.path)
    }

    /// The databases in one file that have a write-ahead log, or have changed. Reading the start of every other file would take too long.
    pub(crate) fn single_files(&self) -> impl Iterator<Item = &Path> {
        let is_database = |file: &&WatchedFile<'_>| {
            file.had_wal()
                || (self.changed.contains_key(file.path) && (is_sqlite(file.path) || is_lmdb(file.path)))
        };
        self.files.values().filter(is_database).map(|file| file.path)
    }
}

/// Shares [`CHECKSUM_BYTES`] among the first files that SQLite's own rules do not cover.
fn add_checksums(watched: &mut [WatchedFile<'_>]) {
    let files: Vec<_> = watched
        .iter_mut()
        .filter(|file| has_pages(&file.before.file) && !file.includes_wal)
        .take(MAX_CHECKSUMS)
        .collect();

    let share = CHECKSUM_BYTES / files.len().max(1) as u64;
    for file in files {
        let bytes = file.before.file.len().min(share);
        file.start = checksum_of_start(file.path, bytes).map(|checksum| (bytes, checksum));
    }
}

/// The earliest time at which a driver began to copy the live files one by one, if the backup reads such a copy.
fn file_copy_start(tags: &BTreeMap<String, String>) -> Option<Timestamp> {
    let tag = BackupMetadata::from_tags(tags).filter(|tag| tag.file_by_file)?;
    match tag.read? {
        VolumeRead::CopiedAfter(time) => Some(time),
        VolumeRead::Live => None,
    }
}

/// The databases that were in use while a driver copied them file by file, when nothing watched them.
pub(crate) fn written_during_copy<'a>(
    tags: &BTreeMap<String, String>,
    files: &'a PagedFiles,
) -> Vec<&'a Path> {
    let since = file_copy_start(tags).and_then(|start| SystemTime::from(start).checked_sub(MODIFICATION_LAG));
    let written = files
        .candidates()
        .into_iter()
        .filter(|Candidate { path, modified, .. }| {
            let is_paged = || path.symlink_metadata().is_ok_and(|file| has_pages(&file));
            since.is_some_and(|since| *modified >= since)
                && (is_paged() || is_sqlite(path) || is_manifest(path))
        });
    written.map(|candidate| candidate.path).collect()
}

pub(crate) fn has_pages(file: &Metadata) -> bool {
    file.len().is_multiple_of(PAGE)
}

fn is_sqlite(path: &Path) -> bool {
    local_start(path).is_some_and(|start| start == SQLITE_HEADER)
}

fn is_lmdb(path: &Path) -> bool {
    first_bytes(path, 20).is_ok_and(|start| start.get(16..) == Some(&LMDB_MAGIC.to_ne_bytes()))
}

pub(crate) fn local_start(path: &Path) -> Start {
    first_bytes(path, SQLITE_HEADER.len() as u64).ok()
}

/// Whether the file lists the files of LevelDB, RocksDB or Redis's AOF. These only grow until the list changes.
fn is_manifest(path: &Path) -> bool {
    let start = |path: &Path| String::from_utf8(first_bytes(path, 512).ok()?).ok();
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if name.starts_with("MANIFEST-") {
        return start(&path.with_file_name("CURRENT")) == Some(format!("{name}\n"));
    }
    name.ends_with(".manifest") && start(path).is_some_and(|s| s.starts_with("file ") && s.contains(" seq "))
}

fn first_bytes(path: &Path, count: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open(path)?.take(count).read_to_end(&mut bytes)?;
    Ok(bytes)
}

struct WatchedFile<'a> {
    path: &'a Path,
    includes_wal: bool,
    is_manifest: bool,
    before: State,
    /// The length and checksum of the file's start. A database that grows also rewrites its first pages.
    start: Option<(u64, String)>,
}

impl<'a> WatchedFile<'a> {
    fn new(candidate: &Candidate<'a>) -> Option<Self> {
        Some(Self {
            path: candidate.path,
            includes_wal: candidate.includes_wal,
            is_manifest: is_manifest(candidate.path),
            before: State::read(candidate.path)?,
            start: None,
        })
    }

    fn had_wal(&self) -> bool {
        self.includes_wal || !self.before.wal_header.is_empty()
    }

    fn lacks_wal(&self) -> bool {
        !self.includes_wal && !self.before.wal_header.is_empty()
    }

    /// Whether the copy may be inconsistent.
    fn has_changed(&self) -> bool {
        let (before, had_wal) = (&self.before, self.had_wal());
        let Some(after) = State::read(self.path) else {
            return had_wal || self.is_manifest;
        };

        // SQLite resets a log only after a checkpoint, so one that was empty at first matters only if pages have changed.
        let is_reset = after.wal_header != before.wal_header;
        if self.lacks_wal() || (is_reset && !before.wal_header.is_empty()) {
            return true;
        }

        // The engine reads a replaced file in one of its versions, but may read the log of the other. File systems reuse
        // the numbers of deleted inodes.
        let has_wal = had_wal || !after.wal_header.is_empty();
        if after.file.ino() != before.file.ino() || after.file.created().ok() != before.file.created().ok() {
            return has_wal || self.is_manifest;
        }
        self.is_overwritten(&after.file, has_wal)
    }

    fn is_overwritten(&self, after: &Metadata, has_wal: bool) -> bool {
        let before = &self.before.file;

        // An encrypted SQLite database lacks the header.
        let is_written = after.len() != before.len() || after.modified().ok() != before.modified().ok();
        if is_written && (has_wal || self.is_manifest || is_sqlite(self.path)) {
            return true;
        }
        if !has_pages(before) || !has_pages(after) {
            return false;
        }

        match &self.start {
            // Only the contents tell an append from other writes, and show the writes to mapped memory.
            Some((bytes, checksum)) if after.len() > before.len() || !is_written => {
                checksum_of_start(self.path, *bytes).is_some_and(|now| now != *checksum)
            }
            Some(_) | None => is_written,
        }
    }
}

/// The metadata of a file and of its write-ahead log.
struct State {
    file: Metadata,
    /// Empty if the log is empty or absent.
    wal_header: Vec<u8>,
}

impl State {
    /// `None` if the file is gone or unreadable, which is for the engine to report.
    fn read(path: &Path) -> Option<Self> {
        let wal = with_suffix(path, WAL_SUFFIX);
        Some(Self {
            // NFS answers from its cache, unless the file is opened.
            file: open(path).ok()?.metadata().ok()?,
            wal_header: first_bytes(&wal, WAL_HEADER_BYTES).unwrap_or_default(),
        })
    }
}
