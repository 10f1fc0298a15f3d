//! Finds a database that changed while a backup read the live volume, so that its copy may be inconsistent
//! (`docs/design/backups.md#live-databases`).
//!
//! A database is a file of whole pages that is overwritten in place, or any file with SQLite's header.

mod candidates;
mod locks;

pub(crate) use candidates::PagedFiles;
pub(crate) use locks::has_connection;

use super::sample::{PAGE, checksum, open};
use super::survey::{Survey, display};
use crate::database_logs::{SQLITE_HEADER, WAL_SUFFIX, is_wal, with_suffix};
use crate::{BackupRequest, EngineError, SnapshotInfo};
use candidates::Candidate;
use holdfast_protocol::metadata::{BackupMetadata, VolumeRead};
use holdfast_protocol::work::EngineKind;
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

/// Runs `read`, in which an engine lists and reads the files of the request. Returns its result with the name of the
/// largest database whose copy may be inconsistent. Protects the databases only on a live volume.
pub(crate) fn watch<T>(
    request: &BackupRequest,
    files: &PagedFiles,
    read: impl FnOnce() -> Result<T, EngineError>,
) -> Result<(T, Option<String>), EngineError> {
    if !is_live(&request.tags) {
        let copied = file_copy_start(&request.tags);
        return Ok((
            read()?,
            copied.and_then(|start| written_since(request, files, start)),
        ));
    }

    let candidates = files.candidates();
    locks::hold_during(&candidates, || {
        let mut watched: Vec<_> = candidates.par_iter().filter_map(WatchedFile::new).collect();
        add_checksums(&mut watched);

        let result = read()?;

        let changed = watched.par_iter().filter(|file| file.has_changed());
        let largest = changed.max_by_key(|file| file.before.file.len());
        Ok((result, largest.map(|file| display(&request.read_from, file.path))))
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

/// Names a database that may have changed during the backup `snapshot`, for an attempt that could not finish its
/// [`watch`]. Every database that was written since then is in doubt.
pub(crate) fn changed_since(
    request: &BackupRequest,
    snapshot: &SnapshotInfo,
    engine: EngineKind,
) -> Option<String> {
    if recorded(&snapshot.tags).is_some() {
        return None;
    }

    let start = file_copy_start(&snapshot.tags).or(is_live(&snapshot.tags).then_some(snapshot.start))?;
    let survey = Survey::of(&request.read_from, &request.options, engine);
    written_since(request, &survey.paged_files, start)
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
        *modified >= since && (path.symlink_metadata().is_ok_and(|file| has_pages(&file)) || is_sqlite(path))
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

fn is_live(tags: &BTreeMap<String, String>) -> bool {
    BackupMetadata::from_tags(tags).is_some_and(|tag| tag.read == Some(VolumeRead::Live))
}

fn has_pages(file: &Metadata) -> bool {
    file.len().is_multiple_of(PAGE)
}

pub(crate) fn is_sqlite(path: &Path) -> bool {
    first_bytes(path, SQLITE_HEADER.len() as u64).is_ok_and(|start| start == SQLITE_HEADER)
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
    before: State,
    /// The length and checksum of the file's start. A database that grows also rewrites its first pages.
    start: Option<(u64, String)>,
}

impl<'a> WatchedFile<'a> {
    fn new(candidate: &Candidate<'a>) -> Option<Self> {
        Some(Self {
            path: candidate.path,
            includes_wal: candidate.includes_wal,
            before: State::read(candidate.path)?,
            start: None,
        })
    }

    /// Whether the copy may be inconsistent. This does not depend on whether the file was locked.
    fn has_changed(&self) -> bool {
        let before = &self.before;
        let had_wal = self.includes_wal || !before.wal_header.is_empty();
        let Some(after) = State::read(self.path) else {
            return had_wal;
        };

        // SQLite resets a log only after a checkpoint, so one that was empty at first matters only if pages have changed.
        let is_reset = after.wal_header != before.wal_header;
        if !before.wal_header.is_empty() && (is_reset || !self.includes_wal) {
            return true;
        }

        // The engine reads a replaced file in one of its versions, but may read the log of the other. File systems reuse
        // the numbers of deleted inodes.
        let has_wal = had_wal || !after.wal_header.is_empty();
        if after.file.ino() != before.file.ino() || after.file.created().ok() != before.file.created().ok() {
            return has_wal;
        }
        self.is_overwritten(&after.file, has_wal)
    }

    fn is_overwritten(&self, after: &Metadata, has_wal: bool) -> bool {
        let before = &self.before.file;

        // An encrypted SQLite database lacks the header.
        let is_written = after.len() != before.len() || after.modified().ok() != before.modified().ok();
        if is_written && (has_wal || is_sqlite(self.path)) {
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
