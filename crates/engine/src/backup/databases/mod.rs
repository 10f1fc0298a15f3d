//! Finds a database that changed while a backup read the live volume, so that its copy may be inconsistent
//! (`docs/design/backups.md#live-databases`).
//!
//! A database is a file of whole pages that is overwritten in place, any file with SQLite's header, or a manifest.
//!
//! These changes are reported: a write to an SQLite database, a write that does not grow a file, a new checksum of
//! the start of a file that grows or keeps its modification time, a changed manifest, and the reset or exclusion of a
//! write-ahead log that had data. So is a replaced or deleted file that has such a log. An append to the log is not
//! reported, nor is any other replaced or deleted file.

mod candidates;
mod locks;

pub(crate) use candidates::{PagedFiles, may_be_watched};
pub(crate) use locks::has_connection;

use super::sample::{PAGE, checksum, open};
use super::survey::display;
use crate::database_logs::{SQLITE_HEADER, Start, WAL_SUFFIX, is_wal, with_suffix};
use crate::{BackupRequest, EngineError};
use candidates::Candidate;
use holdfast_protocol::metadata::{BackupMetadata, VolumeRead};
use jiff::Timestamp;
use rayon::prelude::*;
use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

/// The header of a write-ahead log changes whenever SQLite begins to overwrite the log.
const WAL_HEADER_BYTES: u64 = 32;
/// The most files whose contents are compared.
const MAX_CHECKSUMS: usize = 64;
/// The most bytes that are read for their checksums, both before and after the backup.
const CHECKSUM_BYTES: u64 = 32 << 20;
/// How long a process can write to mapped memory without a new modification time, with the kernel's default settings.
const MODIFICATION_LAG: Duration = Duration::from_secs(60);
/// The total size of the changed databases from which a backup is not repeated.
const REPEAT_BYTES: u128 = 1 << 30;

/// Records a running PostgreSQL whose log the backup lacks, unless a hook or a rollback has taken care of it.
pub(crate) fn record_absent_log(request: &mut BackupRequest, files: &PagedFiles) {
    let is_guarded = request.has_hooks || request.is_paused;
    if !is_guarded && let Some(log) = files.absent_postgres_log() {
        record(&mut request.tags, &display(&request.read_from, &log));
    }
}

/// Runs `read`, in which an engine lists and reads the files of the request. Returns its result, the name of the largest
/// database whose copy may be inconsistent, and whether to try again. Protects the databases only on a live volume.
pub(crate) fn watch<T>(
    request: &BackupRequest,
    files: &PagedFiles,
    read: impl FnOnce() -> Result<T, EngineError>,
) -> Result<(T, Option<String>, bool), EngineError> {
    if !is_live(&request.tags) {
        let copied = file_copy_start(&request.tags);
        let changed = copied.and_then(|start| written_since(request, files, start));
        return Ok((read()?, changed, false));
    }

    let candidates = files.candidates();
    locks::hold_during(&candidates, || {
        let mut watched: Vec<_> = candidates.par_iter().filter_map(WatchedFile::new).collect();
        add_checksums(&mut watched);

        let result = read()?;

        let changed: Vec<_> = watched.par_iter().filter(|file| file.has_changed()).collect();
        let largest = changed.iter().max_by_key(|file| file.before.file.len());
        let name = largest.map(|file| display(&request.read_from, file.path));

        let bytes: u128 = changed.iter().map(|file| file.database_bytes()).sum();
        // No attempt gets a log that is excluded or on another volume.
        let lacks_log = recorded(&request.tags).is_some() || changed.iter().any(|file| file.lacks_wal());
        let retry = name.is_some() && bytes < REPEAT_BYTES && !lacks_log && !request.is_paused;
        Ok((result, name, retry))
    })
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

/// Names a database that was in use at `start` or later, when nothing watched it.
fn written_since(request: &BackupRequest, files: &PagedFiles, start: Timestamp) -> Option<String> {
    let since = SystemTime::from(start).checked_sub(MODIFICATION_LAG)?;
    let candidates = files.candidates();

    let changed = candidates.iter().find(|Candidate { path, modified, .. }| {
        let is_paged = || path.symlink_metadata().is_ok_and(|file| has_pages(&file));
        *modified >= since && (is_paged() || is_sqlite(path) || is_manifest(path))
    })?;
    Some(display(&request.read_from, changed.path))
}

/// Ends the open file `path` at its current size if it is a write-ahead log. While checkpoints are postponed, the
/// application can append to the log faster than an engine reads it.
pub(crate) fn limit_wal(path: &Path, file: File) -> io::Result<io::Take<File>> {
    if !is_wal(path.as_os_str()) {
        return Ok(file.take(u64::MAX));
    }
    let bytes = file.metadata()?.len();
    Ok(file.take(bytes))
}

/// The value of [`BackupMetadata::changed_database`] in a snapshot's tags.
pub(crate) fn recorded(tags: &BTreeMap<String, String>) -> Option<String> {
    BackupMetadata::from_tags(tags)?.changed_database
}

/// Sets [`BackupMetadata::changed_database`] in a snapshot's tags.
pub(crate) fn record(tags: &mut BTreeMap<String, String>, name: &str) {
    if let Some(mut metadata) = BackupMetadata::from_tags(tags) {
        metadata.changed_database = Some(name.to_owned());
        tags.extend([metadata.tag()]);
    }
}

pub(crate) fn is_live(tags: &BTreeMap<String, String>) -> bool {
    BackupMetadata::from_tags(tags).is_some_and(|tag| tag.read == Some(VolumeRead::Live))
}

fn has_pages(file: &Metadata) -> bool {
    file.len().is_multiple_of(PAGE)
}

fn is_sqlite(path: &Path) -> bool {
    local_start(path).is_some_and(|start| start == SQLITE_HEADER)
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

fn checksum_of_start(path: &Path, bytes: u64) -> Option<String> {
    checksum(open(path).ok()?.take(bytes)).ok()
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

    fn lacks_wal(&self) -> bool {
        !self.includes_wal && !self.before.wal_header.is_empty()
    }

    /// The size of the file, or of all files beside a manifest.
    fn database_bytes(&self) -> u128 {
        if !self.is_manifest {
            return self.before.file.len().into();
        }
        let entries = self.path.with_file_name(".").read_dir().into_iter().flatten();
        let files = entries.filter_map(|entry| entry.ok()?.metadata().ok());
        files.map(|file| u128::from(file.len())).sum()
    }

    /// Whether the copy may be inconsistent. This does not depend on whether the file was locked.
    fn has_changed(&self) -> bool {
        let before = &self.before;
        let had_wal = self.includes_wal || !before.wal_header.is_empty();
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
