//! Recognizes the logs that SQLite keeps beside a database (`docs/design/writer.md#database-logs`).
//!
//! A regular file `X-wal` or `X-journal` may be a log of the regular file `X`, and [`is_log`] decides.

use crate::EngineError;
use crate::files::{Entry, Reader};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

pub(crate) const WAL_SUFFIX: &str = "-wal";
pub(crate) const JOURNAL_SUFFIX: &str = "-journal";
pub(crate) const SQLITE_HEADER: &[u8] = b"SQLite format 3\0";
/// The starts of a write-ahead log in both byte orders, and of a rollback journal. Encryption leaves them as they are.
const MAGIC_NUMBERS: [&[u8]; 3] = [
    b"\x37\x7f\x06\x82",
    b"\x37\x7f\x06\x83",
    b"\xd9\xd5\x05\xf9\x20\xa1\x63\xd7",
];

/// The first bytes of a file, up to the length of [`SQLITE_HEADER`]. `None` if they cannot be read.
pub(crate) type Start = Option<Vec<u8>>;

/// Whether the file with the name `log` and this `start` is a log. If its contents tell nothing, the suffix `-wal` decides,
/// or else the start of the `database`. What cannot be read counts as SQLite's.
///
/// # Errors
/// Those of `database`.
pub(crate) fn is_log(
    log: &OsStr,
    start: Start,
    database: impl FnOnce() -> Result<Start, EngineError>,
) -> Result<bool, EngineError> {
    let start = start.unwrap_or_default();
    // SQLite can end a transaction by zeroing the start of its journal.
    let is_blank = start.is_empty() || (!is_wal(log) && start.iter().all(|byte| *byte == 0));
    if !is_blank {
        return Ok(MAGIC_NUMBERS.iter().any(|magic| start.starts_with(magic)));
    }
    Ok(is_wal(log) || database()?.is_none_or(|start| start == SQLITE_HEADER))
}

/// The path of a file that SQLite keeps beside `database`.
pub(crate) fn with_suffix(database: &Path, suffix: &str) -> PathBuf {
    let mut path = database.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

/// The name of the database that a file with the name `log` may belong to.
pub(crate) fn database_name(log: &OsStr) -> Option<&OsStr> {
    let without = |suffix: &str| log.as_bytes().strip_suffix(suffix.as_bytes());
    without(WAL_SUFFIX)
        .or(without(JOURNAL_SUFFIX))
        .map(OsStr::from_bytes)
}

/// Whether `log` has the name of a write-ahead log.
pub(crate) fn is_wal(log: &OsStr) -> bool {
    log.as_bytes().ends_with(WAL_SUFFIX.as_bytes())
}

/// The regular file `name` among `entries`, which are sorted by name.
pub(crate) fn find_file<'a>(entries: &'a [Entry], name: &OsStr) -> Option<&'a Entry> {
    let index = entries
        .binary_search_by(|entry| entry.name.as_os_str().cmp(name))
        .ok()?;
    entries.get(index).filter(|entry| entry.is_file())
}

/// The pairs of a database and its log for which `is_wanted` holds, among the `entries` of one directory, which are sorted
/// by name. Reads the start of a file only for a wanted pair.
///
/// # Errors
/// If the repository is unreachable.
pub fn find_pairs<'a>(
    reader: &dyn Reader,
    entries: &'a [Entry],
    is_wanted: impl Fn(&Entry, &Entry) -> bool,
) -> Result<Vec<(&'a Entry, &'a Entry)>, EngineError> {
    let mut pairs = Vec::new();
    for log in entries.iter().filter(|entry| entry.is_file()) {
        if let Some(database) = database_name(&log.name).and_then(|name| find_file(entries, name))
            && is_wanted(database, log)
            && is_log(&log.name, start_of(reader, log)?, || start_of(reader, database))?
        {
            pairs.push((database, log));
        }
    }
    Ok(pairs)
}

/// The start of a `file` in a backup.
pub(crate) fn start_of(reader: &dyn Reader, file: &Entry) -> Result<Start, EngineError> {
    // The read fails as soon as this buffer is full.
    let mut start = vec![0; file.size.min(SQLITE_HEADER.len() as u64) as usize];
    let mut unread = start.as_mut_slice();
    match reader.contents(&[file], &mut unread) {
        Err(error) if !unread.is_empty() && error.is_outage() => Err(error),
        Ok(()) | Err(_) => Ok(unread.is_empty().then_some(start)),
    }
}
