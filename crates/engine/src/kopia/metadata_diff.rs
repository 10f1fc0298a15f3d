//! Finds the owners, modes and mtimes that a kopia restore could not set.
//!
//! kopia ignores these errors silently, so this module compares the snapshot's directory objects with the
//! restored files. The comparison is bounded; if it cannot finish, the result is unknown rather than empty.

use super::Connection;
use super::command::{Access, Call};
use crate::files::{FileInfo, FileKind, failed};
use crate::restore::{posix_mode, whole_seconds};
use crate::selection::Selectable;
use crate::{Attribute, EngineError, Existing, Mismatch, RestoreOptions};
use jiff::Timestamp;
use serde::Deserialize;
use std::collections::{HashMap, VecDeque};
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Maximum number of kopia invocations. Each directory level needs at least one.
const MAX_CALLS: usize = 200;
/// Maximum directories per invocation.
const MAX_DIRECTORIES: usize = 500;
/// Maximum files under the directories of one invocation, to bound memory.
const MAX_FILES: u64 = 50_000;
/// Limit for the whole comparison, which delays an otherwise finished restore.
const TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Maximum bytes in a [`DirectoryCache`].
const CACHE_BYTES: usize = 4 << 20;

/// kopia's output for the first batches of directories that a connection reads, by their object IDs. The checks of a
/// restore walk the same directories several times, and an ID is a hash of the contents.
#[derive(Default)]
pub(super) struct DirectoryCache(Mutex<HashMap<String, Vec<u8>>>);

impl DirectoryCache {
    fn get_or_read(
        &self,
        ids: String,
        read: impl FnOnce() -> Result<Vec<u8>, EngineError>,
    ) -> Result<Vec<u8>, EngineError> {
        let mut batches = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(output) = batches.get(&ids) {
            return Ok(output.clone());
        }
        let output = read()?;
        if batches.values().chain([&output]).map(Vec::len).sum::<usize>() <= CACHE_BYTES {
            batches.insert(ids, output.clone());
        }
        Ok(output)
    }
}

/// A kopia directory object.
#[derive(Debug, Deserialize)]
struct Directory {
    /// `None` for an empty directory.
    entries: Option<Vec<Entry>>,
}

/// kopia omits fields that are zero.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Entry {
    pub(super) name: String,
    /// `d` (directory), `f` (file) or `s` (symlink).
    #[serde(rename = "type")]
    kind: String,
    /// Go's `FileMode`, in octal.
    #[serde(default)]
    mode: String,
    mtime: Option<Timestamp>,
    #[serde(default)]
    uid: u32,
    #[serde(default)]
    gid: u32,
    pub(super) obj: String,
    #[serde(default)]
    size: u64,
    summ: Option<Summary>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Summary {
    #[serde(default)]
    size: u64,
    #[serde(default)]
    files: u64,
    /// Newest mtime in the directory, which kopia restores as the directory's own mtime.
    max_time: Option<Timestamp>,
}

impl Selectable for Entry {
    fn is_directory(&self) -> bool {
        self.kind == "d"
    }

    fn access(&self) -> (u32, u32, u32) {
        (self.uid, self.gid, self.mode())
    }
}

impl Entry {
    pub(super) fn info(&self) -> FileInfo {
        FileInfo {
            kind: match self.kind.as_str() {
                "f" => FileKind::File(self.size),
                "d" => FileKind::Directory,
                "s" => FileKind::Symlink,
                _ => FileKind::Special,
            },
            access: self.access(),
            modified: self.mtime,
            hard_link: None,
        }
    }

    /// Size of the file, or of all files under the directory.
    pub(super) fn bytes(&self) -> u64 {
        self.summ.as_ref().map_or(self.size, |summary| summary.size)
    }

    /// The number of files under the directory, or 1 for any other entry.
    pub(super) fn files(&self) -> u64 {
        self.summ.as_ref().map_or(1, |summary| summary.files)
    }

    fn mode(&self) -> u32 {
        posix_mode(u32::from_str_radix(&self.mode, 8).unwrap_or_default())
    }

    pub(super) fn differences(&self, found: &Metadata, options: &RestoreOptions) -> Vec<Attribute> {
        let mut differences = Vec::new();
        if options.owners && (self.uid, self.gid) != (found.uid(), found.gid()) {
            differences.push(Attribute::Owner(self.uid, self.gid));
        }
        let mode = self.mode();
        if !options.skip_permissions && self.kind != "s" && mode != found.mode() & 0o7777 {
            differences.push(Attribute::Mode(mode));
        }
        let newest = self.summ.as_ref().and_then(|summary| summary.max_time);
        if !options.skip_times
            && newest
                .or(self.mtime)
                .is_some_and(|time| whole_seconds(time) != found.mtime())
        {
            differences.push(Attribute::Time);
        }
        differences
    }
}

#[derive(Debug)]
struct PendingDirectory {
    /// Relative to the target.
    path: PathBuf,
    id: String,
    files: u64,
}

/// Takes the directories for the next invocation.
fn next_batch(pending: &mut VecDeque<PendingDirectory>) -> Vec<PendingDirectory> {
    let mut batch: Vec<PendingDirectory> = Vec::new();
    let mut files = 0_u64;
    // An object stored in several chunks has a different prefix and must be fetched alone.
    let is_single_chunk = |directory: &PendingDirectory| directory.id.starts_with('k');
    while let Some(directory) = pending.front() {
        files = files.saturating_add(directory.files);
        let fits = batch.len() < MAX_DIRECTORIES
            && files <= MAX_FILES
            && is_single_chunk(directory)
            && batch.iter().all(is_single_chunk);
        if !batch.is_empty() && !fits {
            break;
        }
        batch.extend(pending.pop_front());
    }
    batch
}

impl Connection {
    /// Metadata under `to` that differs from the snapshot; `None` if unknown.
    pub(super) fn metadata_mismatches(
        &self,
        root: Option<&str>,
        to: &Path,
        options: &RestoreOptions,
    ) -> Option<Vec<Mismatch>> {
        self.compare_metadata(root, to, options)
            .inspect_err(|error| eprintln!("cannot check restored owners, modes and times: {}", error.why()))
            .ok()
    }

    fn compare_metadata(
        &self,
        root: Option<&str>,
        to: &Path,
        options: &RestoreOptions,
    ) -> Result<Vec<Mismatch>, EngineError> {
        if options.existing == Existing::Keep {
            return Err(failed(
                "existing files were skipped, so they may differ from the backup",
            ));
        }
        let mut mismatches = Vec::new();
        self.walk_within(root, Some((MAX_CALLS, TIMEOUT)), |path, entry| {
            let found = fs::symlink_metadata(to.join(path))
                .map_err(|cause| failed(&format!("{}: {cause}", path.display())))?;
            let differences = entry.differences(&found, options).into_iter();
            mismatches.extend(differences.map(|attribute| Mismatch {
                path: path.display().to_string(),
                attribute,
            }));
            Ok(true)
        })?;
        Ok(mismatches)
    }

    /// Visits a snapshot's entries breadth first, entering the directories for which `visit` returns true.
    pub(super) fn walk(
        &self,
        root: Option<&str>,
        visit: impl FnMut(&Path, &Entry) -> Result<bool, EngineError>,
    ) -> Result<(), EngineError> {
        self.walk_within(root, None, visit)
    }

    /// Like [`Self::walk`], with optional limits on the number of kopia invocations and their total time.
    fn walk_within(
        &self,
        root: Option<&str>,
        limits: Option<(usize, Duration)>,
        mut visit: impl FnMut(&Path, &Entry) -> Result<bool, EngineError>,
    ) -> Result<(), EngineError> {
        let started = Instant::now();
        let mut pending = VecDeque::from([PendingDirectory {
            path: PathBuf::new(),
            id: root
                .ok_or_else(|| failed("the backup has no root directory"))?
                .to_owned(),
            files: 0,
        }]);
        for _ in 0..limits.map_or(usize::MAX, |(calls, _)| calls) {
            let batch = next_batch(&mut pending);
            let timeout = limits.map(|(_, total)| total.saturating_sub(started.elapsed()));
            let records = self.records(&batch, timeout)?;
            for (directory, record) in batch.iter().zip(records) {
                for entry in record.entries.into_iter().flatten() {
                    let path = directory.path.join(&entry.name);
                    if visit(&path, &entry)? && entry.kind == "d" {
                        pending.push_back(PendingDirectory {
                            path,
                            id: entry.obj,
                            files: entry.summ.map_or(0, |summary| summary.files),
                        });
                    }
                }
            }
            if pending.is_empty() {
                return Ok(());
            }
        }
        Err(failed(&format!(
            "reading the backup's directories needs more than {MAX_CALLS} kopia invocations"
        )))
    }

    fn records(
        &self,
        directories: &[PendingDirectory],
        timeout: Option<Duration>,
    ) -> Result<Vec<Directory>, EngineError> {
        const CONTEXT: &str = "cannot read the backup's directories";
        let command: &[&str] = match directories {
            [_] => &["show"],
            _ => &["content", "show"],
        };
        let ids: Vec<_> = directories
            .iter()
            .map(|directory| directory.id.as_str())
            .collect();
        let mut call = Call::new(CONTEXT, Access::ReadOnly, command.iter().chain(&ids));
        call.timeout = timeout;
        let displayed = self
            .directories
            .get_or_read(ids.join(" "), || Ok(self.session.run_checked(&call)?.stdout))?;
        let records = serde_json::Deserializer::from_slice(&displayed).into_iter();
        let records: Vec<Directory> = records
            .collect::<Result<_, _>>()
            .map_err(|cause| failed(&cause.to_string()))?;
        if records.len() == directories.len() {
            return Ok(records);
        }
        Err(failed(&format!(
            "requested {} directories but kopia returned {}",
            directories.len(),
            records.len()
        )))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    fn pending(id: &str, files: u64) -> PendingDirectory {
        PendingDirectory {
            path: PathBuf::new(),
            id: id.to_owned(),
            files,
        }
    }

    #[test]
    fn reports_differing_metadata() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        fs::write(&file, "").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
        let found = fs::metadata(&file).unwrap();
        let record = |mode: &str, time: i64, uid: u32| {
            let time = Timestamp::from_second(time).unwrap();
            let gid = found.gid();
            let text = format!(
                r#"{{"name":"file","type":"f","mode":"{mode}","mtime":"{time}","uid":{uid},"gid":{gid},"obj":"a"}}"#
            );
            serde_json::from_str::<Entry>(&text).unwrap()
        };
        let options = RestoreOptions::default();
        let same = record("0755", found.mtime(), found.uid());
        assert_eq!(same.differences(&found, &options), []);
        // kopia's encoding of mode 4755.
        let other = record("040000755", found.mtime() - 1, 4711);
        let differences = [
            Attribute::Owner(4711, found.gid()),
            Attribute::Mode(0o4755),
            Attribute::Time,
        ];
        assert_eq!(other.differences(&found, &options), differences);
        let options = RestoreOptions {
            owners: false,
            ..options
        };
        assert_eq!(
            other.differences(&found, &options),
            differences[1..],
            "owners were not requested"
        );
    }

    #[test]
    fn directory_mtime_is_that_of_newest_entry() {
        let dir = tempfile::tempdir().unwrap();
        let found = fs::metadata(dir.path()).unwrap();
        let now = Timestamp::from_second(found.mtime()).unwrap();
        let old = Timestamp::UNIX_EPOCH;
        for (modified, newest, differs) in [(old, now, false), (now, old, true)] {
            let text = format!(
                r#"{{"name":"a","type":"d","mtime":"{modified}","obj":"k","summ":{{"maxTime":"{newest}"}}}}"#
            );
            let entry: Entry = serde_json::from_str(&text).unwrap();
            assert_eq!(
                entry
                    .differences(&found, &RestoreOptions::default())
                    .contains(&Attribute::Time),
                differs
            );
        }
    }

    #[test]
    fn batches_respect_limits() {
        let sizes = |directories: &[(&str, u64)]| {
            let mut all: VecDeque<PendingDirectory> = directories
                .iter()
                .map(|(id, files)| pending(id, *files))
                .collect();
            let mut sizes = Vec::new();
            while !all.is_empty() {
                sizes.push(next_batch(&mut all).len());
            }
            sizes
        };
        assert_eq!(sizes(&[("k1", 1); 1200]), [500, 500, 200]);
        assert_eq!(sizes(&[("k1", 30_000), ("k2", 20_000), ("k3", 1)]), [2, 1]);
        assert_eq!(
            sizes(&[("k1", 90_000), ("k2", 1), ("Ik3", 1), ("k4", 1)]),
            [1, 1, 1, 1]
        );
    }
}
