//! Lets a Kopia restore continue after an interruption (`docs/design/engines.md#resuming-a-restore`).
//!
//! kopia cannot compare a file with a snapshot. It can only skip the files that have the snapshot's size and modification
//! time, so this module ensures that every such file is finished, or [known](super::unchanged) to be unchanged:
//!
//! 1. The first attempt changes the time of the other existing files that kopia would skip. If it cannot, it replaces them.
//! 2. kopia flushes each file before it sets the time, so the time never survives a crash without the contents.

use super::Connection;
use super::direct_write::{SnapshotFile, is_long_name};
use super::metadata_diff::{Entry, set_time, set_timespec};
use super::skip_rule::{has_size_and_time, is_skipped};
use super::unchanged::KnownFiles;
use crate::{Attempt, EngineError, Existing, RestoreOptions};
use jiff::{SignedDuration, Timestamp};
use rustix::fs::{Timespec, UTIME_NOW};
use std::collections::{BTreeMap, HashSet};
use std::ffi::OsString;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::SystemTime;

/// The mode bits that no temporary file has. kopia creates it with mode 0600, and `fsGroup` may add the group.
const NOT_TEMPORARY_BITS: u32 = 0o7117;

/// The files that kopia need not write, because they have the snapshot's contents.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Finished {
    pub(super) files: u64,
    pub(super) bytes: u64,
}

impl Finished {
    pub(super) fn add(&mut self, entry: &Entry) {
        self.files += 1;
        self.bytes += entry.bytes();
    }
}

/// A target in which kopia would skip no file wrongly.
#[derive(Default)]
pub(super) struct Prepared {
    pub(super) finished: Finished,
    /// The files that have to be written [directly](super::direct_write) before kopia runs.
    pub(super) long_names: Vec<SnapshotFile>,
}

/// Finds the temporary files of earlier attempts. kopia names each after its file, followed by a random number.
struct TemporaryFiles {
    /// When the first attempt began to write contents. `None` if this is the first attempt.
    since: Option<SystemTime>,
    /// The paths of the private files that this user has written since then, and whether each is named like a temporary file.
    candidates: BTreeMap<OsString, bool>,
}

impl TemporaryFiles {
    fn new(options: &RestoreOptions) -> Self {
        Self {
            since: match options.attempt {
                Attempt::Resumed { since } => Some(since),
                Attempt::Single | Attempt::First => None,
            },
            candidates: BTreeMap::new(),
        }
    }

    /// Whether an earlier attempt has written the file last.
    fn is_recent(&self, found: &Metadata) -> bool {
        let Some(since) = self.since else { return false };
        found.is_file() && found.modified().is_ok_and(|modified| modified >= since)
    }

    fn scan(&mut self, directory: &Path) {
        if self.since.is_none() {
            return;
        }

        let user = rustix::process::geteuid().as_raw();
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let is_candidate = entry.metadata().is_ok_and(|found| {
                self.is_recent(&found) && found.uid() == user && found.mode() & NOT_TEMPORARY_BITS == 0
            });
            if is_candidate {
                self.candidates.insert(entry.path().into(), false);
            }
        }
    }

    /// Takes note of an entry of the snapshot, at its path in the target.
    fn visit(&mut self, path: &Path) {
        self.candidates.remove(path.as_os_str());

        let prefix = path.as_os_str().as_encoded_bytes();
        for (candidate, is_temporary) in self.candidates.range_mut(path.as_os_str().to_owned()..) {
            let Some(suffix) = candidate.as_encoded_bytes().strip_prefix(prefix) else {
                break;
            };
            *is_temporary |= suffix.iter().all(u8::is_ascii_digit);
        }
    }

    fn remove(self) -> Result<(), EngineError> {
        for (path, is_temporary) in self.candidates {
            if is_temporary {
                fs::remove_file(&path).map_err(|cause| EngineError::target(Path::new(&path), cause))?;
            }
        }
        Ok(())
    }
}

/// Prepares the target for kopia to write the single file `path` again.
pub(super) fn prepare_file(path: &Path, options: &RestoreOptions) -> Result<(), EngineError> {
    let mut temporary = TemporaryFiles::new(options);
    temporary.scan(path.parent().unwrap_or(path));
    temporary.visit(path);
    temporary.remove()?;

    // kopia writes a sparse file in place, which fails if an earlier attempt has made it read-only.
    if options.attempt.is_resumed() && options.sparse && path.is_file() {
        fs::remove_file(path).map_err(|cause| EngineError::target(path, cause))?;
    }
    Ok(())
}

/// Whether kopia would skip one of the `names` of the existing file `found`.
fn is_any_skipped(names: &[SnapshotFile], found: &Metadata) -> bool {
    names.iter().any(|name| is_skipped(found, &name.entry))
}

/// The state of [`Connection::prepare_directory`].
struct Preparation<'a> {
    to: &'a Path,
    options: &'a RestoreOptions,
    known: &'a KnownFiles,
    /// Whether this attempt may pass `--skip-existing`. Otherwise it only prepares for a later one.
    skips_files: bool,
    has_long_names: bool,
    temporary: TemporaryFiles,
    /// The names of each unproven file that has hard links, by inode.
    linked: BTreeMap<u64, Vec<SnapshotFile>>,
    /// The unproven files that kopia would skip, and whose time cannot be changed.
    wrongly_skipped: Vec<SnapshotFile>,
    prepared: Prepared,
}

impl Preparation<'_> {
    /// Prepares the relative `path` for `entry`. Returns whether the entries below it have to be visited.
    fn visit(&mut self, path: &Path, entry: &Entry) -> io::Result<bool> {
        let target = self.to.join(path);
        self.temporary.visit(&target);

        match target.symlink_metadata() {
            // The target lacks the entry, or kopia reports why it is inaccessible.
            Err(_) => {}
            Ok(found) if found.is_dir() => {
                self.temporary.scan(&target);
                return Ok(true);
            }
            Ok(found) if self.options.existing != Existing::Replace => {
                if !self.temporary.is_recent(&found) || is_skipped(&found, entry) {
                    return Ok(false);
                }
                // An earlier attempt renamed this file into place and did not set its time.
                fs::remove_file(&target)?;
            }
            Ok(found) => {
                if self.keep_if_proven(path, entry, &found)? {
                    return Ok(false);
                }
                self.prepare_unproven(path, entry, &found)?;
            }
        }

        if self.has_long_names && is_long_name(&target, entry) {
            self.prepared.long_names.push(SnapshotFile::new(path, entry));
        }
        Ok(self.has_long_names)
    }

    /// If the existing entry is proven to have the snapshot's contents, gives it the snapshot's metadata, which the kubelet
    /// changes when it applies `fsGroup`. Returns whether the entry is done.
    fn keep_if_proven(&mut self, path: &Path, entry: &Entry, found: &Metadata) -> io::Result<bool> {
        let target = self.to.join(path);
        let is_known = self.known.can_keep(path, entry);
        if found.is_symlink() {
            return Ok(is_known);
        }

        let is_finished = if is_known && found.modified()? != SystemTime::from(entry.mtime) {
            set_time(&target, entry.mtime).is_ok() && has_size_and_time(&target.symlink_metadata()?, entry)
        } else {
            (is_known || self.options.attempt.is_resumed()) && has_size_and_time(found, entry)
        };
        if is_finished {
            entry.set_access(&target, found, self.options);
            self.prepared.finished.add(entry);
        }
        Ok(is_finished)
    }

    /// Ensures that the existing entry gets replaced.
    fn prepare_unproven(&mut self, path: &Path, entry: &Entry, found: &Metadata) -> io::Result<()> {
        if self.options.sparse || (self.skips_files && found.is_symlink()) {
            // A sparse restore finds only its own files. kopia would skip a symlink whatever its target.
            fs::remove_file(self.to.join(path))?;
        } else if found.nlink() > 1 {
            // A new time applies to all names of the file, so they are handled together.
            self.linked
                .entry(found.ino())
                .or_default()
                .push(SnapshotFile::new(path, entry));
        } else if is_skipped(found, entry) {
            self.invalidate(vec![SnapshotFile::new(path, entry)])?;
        }
        Ok(())
    }

    /// Changes the time of one existing file, so that kopia skips none of its `names`. The file keeps its contents.
    fn invalidate(&mut self, names: Vec<SnapshotFile>) -> io::Result<()> {
        let target = self.to.join(&names[0].path);

        let found = target.symlink_metadata()?;
        let has_name_outside_restore = found.nlink() > names.len() as u64;
        if is_any_skipped(&names, &found) && !has_name_outside_restore {
            // Any user who may write to the file can set the current time, but only its owner can set another.
            let _ = set_timespec(
                &target,
                Timespec {
                    tv_sec: 0,
                    tv_nsec: UTIME_NOW,
                },
            );
            if is_any_skipped(&names, &target.symlink_metadata()?) {
                let _ = set_time(&target, Timestamp::now() - SignedDuration::from_hours(1));
            }
        }

        for name in names {
            if is_skipped(&self.to.join(&name.path).symlink_metadata()?, &name.entry) {
                self.wrongly_skipped.push(name);
            }
        }
        Ok(())
    }

    /// Handles the files that had to wait for the end of the walk.
    fn finish(mut self, connection: &Connection) -> Result<Prepared, EngineError> {
        for names in std::mem::take(&mut self.linked).into_values() {
            let target = self.to.join(&names[0].path);
            self.invalidate(names)
                .map_err(|cause| EngineError::target(&target, cause))?;
        }
        self.temporary.remove()?;

        connection.write_directly(&self.wrongly_skipped, self.to, self.options)?;
        let written: HashSet<_> = self.wrongly_skipped.iter().map(|file| &file.path).collect();
        self.prepared
            .long_names
            .retain(|file| !written.contains(&file.path));

        if self.skips_files {
            for file in &self.wrongly_skipped {
                self.prepared.finished.add(&file.entry);
            }
        }
        Ok(self.prepared)
    }
}

impl Connection {
    /// Ensures that kopia skips only the finished and `known` files of the directory `root`, and removes the temporary
    /// files of earlier attempts. The directories under `to` must be writable.
    ///
    /// # Errors
    /// If the snapshot cannot be read, or a file in the target cannot be removed or replaced.
    pub(super) fn prepare_directory(
        &self,
        root: &str,
        known: &KnownFiles,
        to: &Path,
        options: &RestoreOptions,
    ) -> Result<Prepared, EngineError> {
        let has_long_names = self.has_long_names(root, to, options)?;
        let skips_files = options.attempt.is_resumed() || !known.is_empty() || has_long_names;
        let next_attempt_finds_old_files = options.attempt == Attempt::First
            && options.existing == Existing::Replace
            && !options.delete_first;
        if !skips_files && !next_attempt_finds_old_files {
            return Ok(Prepared::default());
        }

        let mut preparation = Preparation {
            to,
            options,
            known,
            skips_files,
            has_long_names,
            temporary: TemporaryFiles::new(options),
            linked: BTreeMap::new(),
            wrongly_skipped: Vec::new(),
            prepared: Prepared::default(),
        };

        preparation.temporary.scan(to);
        self.walk_entries(Some(root), |path, entry| {
            preparation
                .visit(path, entry)
                .map_err(|cause| EngineError::target(&to.join(path), cause))
        })?;
        preparation.finish(self)
    }
}
