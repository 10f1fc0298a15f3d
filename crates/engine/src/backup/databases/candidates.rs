//! Selects the files that may be databases during the scan of a source, by their sizes and names alone.

use super::locks::SHM_SUFFIX;
use crate::database_logs::{JOURNAL_SUFFIX, WAL_SUFFIX, is_wal, with_suffix};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::Metadata;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The endings of a database's shared-memory and lock files, to which its readers also write.
const LOCK_FILES: [&str; 3] = [SHM_SUFFIX, "-lock", "/lock.mdb"];
/// SQLite's smallest page, in bytes.
const MIN_PAGE: u64 = 512;
/// The most files that a backup watches, which bounds its memory and its requests to the volume.
const MAX_FILES: usize = 10_000;

/// The most recently modified files that consist of whole pages or have the name of a write-ahead log or a manifest.
#[derive(Debug, Default)]
pub(crate) struct PagedFiles(BTreeSet<(SystemTime, PathBuf)>);

/// A file that may be a database.
pub(super) struct Candidate<'a> {
    pub(super) path: &'a Path,
    /// The last write to the file or its log before the scan.
    pub(super) modified: SystemTime,
    /// Whether the file had a write-ahead log that the backup includes.
    pub(super) includes_wal: bool,
}

/// Whether a file consists of whole pages, or has the name of a write-ahead log or a manifest.
pub(crate) fn may_be_watched(name: &OsStr, size: u64) -> bool {
    size.is_multiple_of(MIN_PAGE) || is_log_or_manifest(name)
}

pub(crate) fn is_log_or_manifest(name: &OsStr) -> bool {
    let bytes = name.as_encoded_bytes();
    is_wal(name) || bytes.starts_with(b"MANIFEST-") || bytes.ends_with(b".manifest")
}

impl PagedFiles {
    /// Adds a regular file that the backup includes, if it has a matching size or name.
    pub(crate) fn add(&mut self, path: &Path, file: &Metadata) {
        let name = path.file_name().unwrap_or_default();
        if may_be_watched(name, file.len())
            && (file.len() > 0 || is_log_or_manifest(name))
            && let Ok(modified) = file.modified()
        {
            self.0.insert((modified, path.to_owned()));
            self.drop_oldest();
        }
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
        self.drop_oldest();
    }

    fn drop_oldest(&mut self) {
        while self.0.len() > MAX_FILES {
            self.0.pop_first();
        }
    }

    /// The data directory of a running PostgreSQL, if the backup has none of its segments.
    pub(crate) fn postgres_without_log(&self) -> Option<PathBuf> {
        let paths = || self.0.iter().map(|(_, path)| path);
        let controls = paths().filter(|path| path.ends_with("global/pg_control"));
        let mut logs = controls.filter_map(|path| Some(path.parent()?.with_file_name("pg_wal")));
        let absent = logs.find(|log| {
            // A link is a path in the application's container, so only its last name can be compared.
            let target = log.read_link().unwrap_or_else(|_| log.clone());
            let is_own = |at: &Path| at.parent() == log.parent() || !at.with_file_name("PG_VERSION").exists();
            let segments = paths().filter(|path| path.file_name().is_some_and(|name| name.len() == 24));
            let mut directories = segments.filter_map(|path| path.parent());
            let is_running = log.with_file_name("postmaster.pid").exists() && log.symlink_metadata().is_ok();
            is_running && !directories.any(|at| at.file_name() == target.file_name() && is_own(at))
        });
        Some(absent?.parent()?.to_owned())
    }

    /// Pairs the files with their logs. The most recently written one comes first.
    pub(super) fn candidates(&self) -> Vec<Candidate<'_>> {
        let times: BTreeMap<_, _> = self.0.iter().map(|(time, path)| (path.as_path(), time)).collect();

        let mut candidates = Vec::new();
        for (modified, path) in &self.0 {
            // Prometheus checks these files when it starts, and rebuilds them from its log.
            let is_derived = path
                .parent()
                .is_some_and(|parent| parent.ends_with("chunks_head"));
            let mut companions = [WAL_SUFFIX, JOURNAL_SUFFIX].iter().chain(&LOCK_FILES);
            if !is_derived && !companions.any(|ending| ends_with(path, ending)) {
                let wal_modified = times.get(with_suffix(path, WAL_SUFFIX).as_path()).copied();
                candidates.push(Candidate {
                    path,
                    modified: *modified.max(wal_modified.unwrap_or(modified)),
                    includes_wal: wal_modified.is_some(),
                });
            }
        }

        candidates.sort_by_key(|candidate| Reverse(candidate.modified));
        candidates
    }
}

/// Whether the file holds only the state of a database's connections.
pub(crate) fn is_lock_file(path: &Path, file: &Metadata) -> bool {
    file.len() > 0
        && file.len().is_multiple_of(MIN_PAGE)
        && LOCK_FILES.iter().any(|ending| ends_with(path, ending))
}

fn ends_with(path: &Path, ending: &str) -> bool {
    path.as_os_str().as_encoded_bytes().ends_with(ending.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn only_the_newest_files_are_kept() {
        let files = |seconds: std::ops::Range<u64>| {
            let time = |second| SystemTime::UNIX_EPOCH + Duration::from_secs(second);
            PagedFiles(seconds.map(|n| (time(n), n.to_string().into())).collect())
        };
        let mut all = files(9_000..18_000);
        all.merge(files(0..9_000));

        let candidates = all.candidates();
        assert_eq!(candidates.len(), MAX_FILES);
        assert_eq!(candidates[0].path, Path::new("17999"));
        assert_eq!(candidates[MAX_FILES - 1].path, Path::new("8000"));
    }
}
