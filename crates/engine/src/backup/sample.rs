//! Detects files whose contents changed while their size and modification time did not, which a backup would skip.
//!
//! Each backup records the checksums of a few files that an application probably writes in place. The next backup
//! compares them (`docs/design/engines.md#changes-that-keep-the-modification-time`).

use super::sparse::Sparse;
use crate::{BackupRequest, SnapshotInfo, TAG_SAMPLE};
use holdfast_protocol::metadata::BackupMetadata;
use rustix::fs::{Mode, OFlags};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;
use std::fs::{File, Metadata};
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The redo log of MariaDB, which is sampled at any size.
const REDO_LOG: &str = "ib_logfile0";
/// Databases and memory-mapped files consist of whole pages of this many bytes.
pub(super) const PAGE: u64 = 4096;
/// The size of the smallest sampled file. It excludes the shared-memory files of SQLite and LMDB, which hold no data.
const MIN_BYTES: u64 = 128 << 10;
/// The most bytes that a backup reads for the sample, apart from redo logs.
const MAX_BYTES: u64 = 32 << 20;
/// The most files in a sample, which keeps the snapshot's tag short.
const MAX_FILES: usize = 8;
const READ_BUFFER_BYTES: usize = 256 << 10;

/// A file that may be sampled. The order of the fields gives redo logs and then newer files priority.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    is_redo_log: bool,
    /// The modification time in seconds and nanoseconds.
    modified: (i64, i64),
    bytes: u64,
    path: PathBuf,
}

/// Selects the files to sample during a scan of the source.
#[derive(Debug, Default)]
pub struct Candidates(BTreeSet<Candidate>);

/// Adds the sample to the request's tags, and returns whether the `previous` snapshot has a stale file. Takes no sample if the
/// user has chosen to read no file or every file again.
pub(super) fn check(
    request: &mut BackupRequest,
    candidates: Candidates,
    previous: Option<&SnapshotInfo>,
) -> bool {
    if matches!(request.options.force_hash_percent, Some(0 | 100))
        || BackupMetadata::from_tags(&request.tags).is_none()
    {
        return false;
    }
    let sample = candidates.read(&request.read_from);
    request
        .tags
        .extend(sample.tag().map(|value| (TAG_SAMPLE.to_owned(), value)));

    let stale =
        previous.and_then(|previous| sample.stale_file(previous.tags.get(TAG_SAMPLE).map(String::as_str)));
    let log = |path: &&Path| {
        let path = path.strip_prefix(&request.read_from).unwrap_or(path);
        eprintln!(
            "reading every file that may be a database or a disk image, because the modification time of {path:?} \
             does not show whether it changed"
        );
    };
    stale.inspect(log).is_some()
}

impl Candidates {
    /// Adds a regular file if it is a redo log or has the size of a database file.
    pub(crate) fn add(&mut self, path: &Path, file: &Metadata) {
        let bytes = file.len();
        let is_redo_log = path.ends_with(REDO_LOG);
        if is_redo_log || (bytes.is_multiple_of(PAGE) && (MIN_BYTES..=MAX_BYTES).contains(&bytes)) {
            self.insert(Candidate {
                is_redo_log,
                modified: (file.mtime(), file.mtime_nsec()),
                bytes,
                path: path.to_owned(),
            });
        }
    }

    pub(crate) fn merge(&mut self, other: Self) {
        for candidate in other.0 {
            self.insert(candidate);
        }
    }

    fn insert(&mut self, candidate: Candidate) {
        self.0.insert(candidate);
        if self.0.len() > MAX_FILES {
            self.0.pop_first();
        }
    }

    /// Reads the selected files under `root`. Read errors are left for the engine to report.
    #[must_use]
    pub fn read(self, root: &Path) -> Sample {
        let mut budget = MAX_BYTES;
        let files = self.0.into_iter().rev().filter_map(|file| {
            if !file.is_redo_log {
                budget = budget.checked_sub(file.bytes)?;
            }
            SampledFile::read(file, root)
        });
        Sample(files.collect())
    }
}

#[derive(Debug)]
struct SampledFile {
    file: Candidate,
    /// The checksum of the path, size and modification time.
    metadata: String,
    /// The checksum of the contents.
    contents: String,
}

impl SampledFile {
    fn read(file: Candidate, root: &Path) -> Option<Self> {
        let (seconds, nanoseconds) = file.modified;
        let path = file.path.strip_prefix(root).ok()?.display();
        let metadata = format!("{seconds} {nanoseconds} {} {path}", file.bytes);

        Some(Self {
            metadata: checksum(metadata.as_bytes()).ok()?,
            contents: checksum_of_start(&file.path, file.bytes)?,
            file,
        })
    }
}

/// The checksums of a few files of a source.
#[derive(Debug)]
pub struct Sample(Vec<SampledFile>);

impl Sample {
    /// The value of [`crate::TAG_SAMPLE`]: `<metadata>-<contents>` for each file, separated by spaces. `None` if the
    /// sample is empty.
    #[must_use]
    pub fn tag(&self) -> Option<String> {
        let pairs = self
            .0
            .iter()
            .map(|file| format!("{}-{}", file.metadata, file.contents));
        (!self.0.is_empty()).then(|| pairs.collect::<Vec<_>>().join(" "))
    }

    /// A file that has the same size and modification time as in the `previous` snapshot's tag, but other contents. If
    /// that snapshot has no tag, its copy of a redo log is assumed to be stale.
    #[must_use]
    pub fn stale_file(&self, previous: Option<&str>) -> Option<&Path> {
        let stale = self.0.iter().find(|now| match previous {
            None => now.file.is_redo_log,
            Some(tag) => tag
                .split(' ')
                .filter_map(|pair| pair.split_once('-'))
                .any(|(metadata, contents)| metadata == now.metadata && contents != now.contents),
        });
        stale.map(|stale| stale.file.path.as_path())
    }
}

/// Opens a file that a scan has found. The application may have put a symlink or a named pipe in its place.
///
/// # Errors
/// If the file is unreadable or a symlink.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    // If kopia inherited the descriptor, the locks on a database could not be released.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?.into())
}

/// The checksum of the first `bytes` of a file. `None` if it is unreadable.
pub(super) fn checksum_of_start(path: &Path, bytes: u64) -> Option<String> {
    checksum(Sparse::of(&open(path).ok()?).ok()?.take(bytes)).ok()
}

/// The first 64 bits of the SHA-256 digest, in hexadecimal.
pub(super) fn checksum(data: impl io::Read) -> io::Result<String> {
    let mut reader = BufReader::with_capacity(READ_BUFFER_BYTES, data);
    let mut hasher = Sha256::new();
    while !reader.fill_buf()?.is_empty() {
        hasher.update(reader.buffer());
        reader.consume(reader.buffer().len());
    }

    Ok(hasher.finalize()[..8]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect())
}
