//! Recognizes the logs that SQLite keeps beside a database (`docs/design/writer.md#database-logs`).
//!
//! A regular file `X-wal` is a log of the regular file `X`. So is `X-journal`, if `X` has SQLite's header.

use crate::EngineError;
use crate::files::{Entry, Reader};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

pub(crate) const WAL_SUFFIX: &str = "-wal";
pub(crate) const JOURNAL_SUFFIX: &str = "-journal";
pub(crate) const SQLITE_HEADER: &[u8] = b"SQLite format 3\0";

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

/// Whether `log` is the name or path of a write-ahead log. Unlike for a rollback journal, the name alone decides.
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
/// by name. Reads the start of a database only for a wanted pair with a journal.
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
            && (is_wal(&log.name) || has_sqlite_header(reader, database)?)
        {
            pairs.push((database, log));
        }
    }
    Ok(pairs)
}

/// Whether a `file` in a backup starts with SQLite's header. A file whose start is lost counts as a database.
pub(crate) fn has_sqlite_header(reader: &dyn Reader, file: &Entry) -> Result<bool, EngineError> {
    // The read fails as soon as this buffer is full.
    let mut header = [0; SQLITE_HEADER.len()];
    let mut unread = header.as_mut_slice();
    match reader.contents(&[file], &mut unread) {
        Err(error) if !unread.is_empty() && error.is_outage() => Err(error),
        Err(_) if !unread.is_empty() => Ok(true),
        Ok(()) | Err(_) => Ok(header == SQLITE_HEADER),
    }
}
