//! Lets a Kopia restore continue after an interruption (`docs/design/engines.md#resuming-a-restore`).
//!
//! kopia cannot compare a file with a snapshot. It can only skip the files that have the snapshot's size and modification
//! time, so this module ensures that every such file is finished, or [known](super::unchanged) to be unchanged:
//!
//! 1. The first attempt changes the time of the other existing files that kopia would skip.
//! 2. kopia flushes each file before it sets the time, so the time never survives a crash without the contents.

use super::Connection;
use super::metadata_diff::Entry;
use super::unchanged::KnownFiles;
use crate::files::{FileInfo, FileKind};
use crate::{Attempt, Attribute, EngineError, Existing, RestoreOptions};
use jiff::{SignedDuration, Timestamp};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_NOW};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown};
use std::path::Path;
use std::time::SystemTime;

/// kopia considers modification times equal if they differ by less than this.
const TIME_TOLERANCE: SignedDuration = SignedDuration::from_secs(2);
/// The precisions, in nanoseconds, with which filesystems store times.
const TIME_PRECISIONS: [i128; 5] = [1, 100, 1_000, 1_000_000, 1_000_000_000];

/// The files that earlier attempts finished, or that are unchanged.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Finished {
    pub(super) files: u64,
    pub(super) bytes: u64,
}

/// The modification times of an existing regular file and of the snapshot's file, if both have the same size.
fn times(found: &Metadata, info: FileInfo) -> Option<(Timestamp, Timestamp)> {
    if !found.is_file() || info.kind != FileKind::File(found.len()) {
        return None;
    }
    Some((found.modified().ok()?.try_into().ok()?, info.modified?))
}

/// Whether `--skip-existing` skips the file.
pub(super) fn is_skipped(found: &Metadata, info: FileInfo) -> bool {
    times(found, info).is_some_and(|(found, wanted)| found.duration_since(wanted).abs() < TIME_TOLERANCE)
}

/// Whether kopia has set the file's time, which it does last.
fn is_finished(found: &Metadata, info: FileInfo) -> bool {
    times(found, info).is_some_and(|(found, wanted)| {
        let wanted = wanted.as_nanosecond();
        let mut stored = TIME_PRECISIONS
            .iter()
            .map(|unit| wanted - wanted.rem_euclid(*unit));
        stored.any(|stored| stored == found.as_nanosecond())
    })
}

/// Keeps kopia from skipping the file. The file keeps its contents, unless the Job's user may not change its time.
fn invalidate(path: &Path, info: FileInfo) -> io::Result<()> {
    let now = Timespec {
        tv_sec: 0,
        tv_nsec: UTIME_NOW,
    };
    let times = Timestamps {
        last_access: now,
        last_modification: now,
    };
    let _ = rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW);
    if is_skipped(&path.symlink_metadata()?, info) {
        fs::remove_file(path)?;
    }
    Ok(())
}

/// Sets the owner and mode of a finished file again, because the kubelet may have applied the pod's `fsGroup` to it.
/// A failure is found when the restored metadata is compared with the snapshot.
fn reset_access(path: &Path, found: &Metadata, entry: &Entry, options: &RestoreOptions) {
    let (uid, gid, mode) = entry.info().access;
    let differences = entry.differences(found, options);
    if differences.contains(&Attribute::Owner(uid, gid)) {
        let _ = lchown(path, Some(uid), Some(gid));
    }
    // Changing the owner clears the setuid and setgid bits.
    if !differences.is_empty() && !options.skip_permissions {
        let _ = fs::set_permissions(path, fs::Permissions::from_mode(mode));
    }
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
        let modified = self.since.zip(found.modified().ok());
        found.is_file() && modified.is_some_and(|(since, modified)| modified >= since)
    }

    fn scan(&mut self, directory: &Path) {
        if self.since.is_none() {
            return;
        }
        let user = rustix::process::geteuid().as_raw();
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            // kopia creates the file with mode 0600, and `fsGroup` may add the group.
            let is_candidate = entry.metadata().is_ok_and(|found| {
                self.is_recent(&found) && found.uid() == user && found.mode() & 0o7117 == 0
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

impl Connection {
    /// Ensures that kopia skips only the finished and `known` files of the directory `root`, and removes the temporary
    /// files of earlier attempts. The directories under `to` must be writable.
    ///
    /// # Errors
    /// If the snapshot's directories cannot be read, or a file in the target cannot be removed.
    pub(super) fn prepare_directory(
        &self,
        root: &str,
        known: &KnownFiles,
        to: &Path,
        options: &RestoreOptions,
    ) -> Result<Finished, EngineError> {
        let is_resumed = options.attempt.is_resumed();
        let skips_files = is_resumed || !known.is_empty();
        let replaces_files = options.existing == Existing::Replace && !options.delete_first;
        let mut finished = Finished::default();
        if options.attempt == Attempt::Single || !(skips_files || replaces_files) {
            return Ok(finished);
        }
        let mut temporary = TemporaryFiles::new(options);
        temporary.scan(to);
        self.walk_entries(Some(root), |path, entry| {
            let is_known = known.contains(path, entry);
            let path = to.join(path);
            let info = entry.info();
            temporary.visit(&path);
            let Ok(found) = path.symlink_metadata() else {
                return Ok(false);
            };
            let prepared = if found.is_dir() {
                temporary.scan(&path);
                Ok(())
            } else if options.existing == Existing::Keep {
                // An earlier attempt renamed this file into place and did not set its time.
                if temporary.is_recent(&found) && !is_skipped(&found, info) {
                    fs::remove_file(&path)
                } else {
                    Ok(())
                }
            } else if is_known && found.is_symlink() {
                Ok(())
            } else if (is_resumed || is_known) && is_finished(&found, info) {
                reset_access(&path, &found, entry, options);
                finished.files += 1;
                finished.bytes += found.len();
                Ok(())
            } else if options.sparse || (skips_files && found.is_symlink()) {
                // A sparse restore finds only its own files. kopia would skip a symlink whatever its target.
                fs::remove_file(&path)
            } else if is_skipped(&found, info) && found.nlink() > 1 {
                // A new time would also apply to the file's other names, which may have been checked already.
                fs::remove_file(&path)
            } else if is_skipped(&found, info) {
                invalidate(&path, info)
            } else {
                Ok(())
            };
            prepared.map_err(|cause| EngineError::target(&path, cause))?;
            Ok(found.is_dir())
        })?;
        temporary.remove()?;
        Ok(finished)
    }
}
