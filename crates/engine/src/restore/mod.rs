//! Restores a snapshot into a volume (`docs/design/writer.md`).
//!
//! An engine is a [`source`] of listings and chunks. The `plan` compares them with the target, and the `writer` executes it.
//! This file has the options, the progress and the results.

mod download;
mod local;
mod loss;
mod plan;
pub mod source;
mod target;
#[cfg(test)]
mod tests;
mod walk;
mod writer;

pub(crate) use download::{Destination, Downloader, WINDOW_CHUNKS, chunk_lists, copy_contents};
pub(crate) use local::have_chunks;
pub(crate) use loss::Loss;
pub use plan::{RestorePlan, is_out_of_room};
pub(crate) use target::Handle;
pub use target::is_denied;
pub(crate) use walk::{MANY_DIRECTORIES, find_problem, list_directories, select_entries};
pub(crate) use writer::DeviceWriter;

use crate::error::TARGET_ADVICE;
use crate::files::OwnerAndMode;
use crate::{EngineError, ErrorClass, SnapshotInfo};
pub use holdfast_protocol::restore::Existing;
use holdfast_protocol::restore::Rejection;
use jiff::Timestamp;
use rustix::process::geteuid;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::SystemTime;
use std::{fmt, fs};

/// Whether an attempt of the same restore has written to the target before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EarlierAttempt {
    None,
    /// Every file of the target is from that attempt.
    IntoEmptyTarget,
    IntoExistingData,
}

/// Why a restore has no plan. The target is unchanged.
#[derive(Debug, Clone, thiserror::Error)]
pub enum PlanError {
    /// The target does not allow the restore. Every user may read the texts, and `remedy` can be empty.
    #[error("{problem}{}{remedy}", if remedy.is_empty() { "" } else { ". " })]
    Rejected {
        why: Rejection,
        problem: String,
        remedy: String,
    },
    #[error(transparent)]
    Engine(#[from] EngineError),
}

impl PlanError {
    fn rejected(why: Rejection, problem: impl fmt::Display, remedy: impl fmt::Display) -> Self {
        Self::Rejected {
            why,
            problem: problem.to_string(),
            remedy: remedy.to_string(),
        }
    }

    /// The Job's user may not change the entry `found` at the relative `path`. The remedy depends on how that user was
    /// chosen, so the caller adds it.
    #[must_use]
    pub fn denied(path: &Path, found: &fs::Metadata) -> Self {
        let OwnerAndMode { uid, gid, mode } = OwnerAndMode::of(found);
        let problem = format!(
            "user {} may not change /{} (owner {uid}:{gid}, mode {mode:04o}) in the target volume",
            geteuid().as_raw(),
            crate::files::shown(path),
        );
        Self::rejected(Rejection::TargetDenied, problem, "")
    }
}

impl From<PlanError> for EngineError {
    fn from(error: PlanError) -> Self {
        match error {
            PlanError::Engine(error) => error,
            PlanError::Rejected { problem, .. } => Self::explained(
                ErrorClass::TargetUnwritable,
                "cannot restore the backup",
                problem,
                TARGET_ADVICE,
            ),
        }
    }
}

/// What the entries that a restore writes into a directory amount to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Coverage {
    /// They are known to be the top level of one volume.
    Volume,
    /// A selected path, a single file, several paths, or a snapshot whose layout is ambiguous.
    Partial,
}

/// How files are written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreOptions {
    pub earlier: EarlierAttempt,
    /// When an earlier attempt first wrote to the target, by the clock of the target's filesystem. `None` if that is unknown.
    pub started_at: Option<SystemTime>,
    /// Whether only the attempts of this restore use the target.
    pub exclusive: bool,
    /// How to treat existing files.
    pub existing: Existing,
    /// Delete files that are not in the snapshot, except the [system directories](crate::SYSTEM_DIRECTORIES).
    /// Incompatible with [`Existing::Keep`].
    pub delete_extra: bool,
    /// Do not restore the snapshot's system directories, because a safety backup lacks the files that they would replace.
    pub skip_system_directories: bool,
    /// The name of a file, in any directory, that the restore leaves alone. It also identifies the restore.
    pub marker: Option<PathBuf>,
    /// Whether the target has the marker of another unfinished restore.
    pub has_other_marker: bool,
    /// Restore owners and groups.
    pub owners: bool,
    /// Write blocks of zeros as holes.
    pub sparse: bool,
    /// Skip entries that cannot be read from the repository and list them in [`Restored::skipped`].
    pub ignore_errors: bool,
    /// The number of requests, and of files written, at the same time.
    pub parallel: Option<u32>,
    /// Do not restore modification times.
    pub skip_times: bool,
    /// Do not restore modes.
    pub skip_permissions: bool,
    /// Write every file under a temporary name and rename it.
    pub atomic: bool,
    /// Files or directories to restore, relative to the snapshot's root. A database includes its logs. Empty restores everything.
    pub paths: Vec<String>,
    /// A backup of the target. Its files may be patched, and Kopia uses it to prove which are unchanged.
    pub safety_backup: Option<SnapshotInfo>,
}

impl RestoreOptions {
    /// Whether no application can see an incomplete file. No application uses a volume that has to be empty.
    fn has_no_other_users(&self) -> bool {
        self.exclusive
            || self.earlier == EarlierAttempt::IntoEmptyTarget
            || (self.existing == Existing::Reject && self.paths.is_empty())
    }

    /// Whether a file may get its real name only once it is complete.
    fn needs_complete_files(&self) -> bool {
        self.atomic || self.ignore_errors
    }

    /// Whether a file may be deleted before its replacement exists. The user has then given up all current files.
    fn may_delete_first(&self) -> bool {
        self.delete_extra && self.paths.is_empty() && !self.needs_complete_files()
    }

    fn loss(&self) -> Loss {
        if self.ignore_errors {
            Loss::Unreadable
        } else {
            Loss::Damaged
        }
    }

    /// Rejects `delete_extra` unless the restore reproduces a whole volume.
    pub(crate) fn check_deletion(&self, coverage: Coverage) -> Result<(), EngineError> {
        if !self.delete_extra || (coverage == Coverage::Volume && !self.ignore_errors) {
            return Ok(());
        }

        let why = if self.ignore_errors {
            "with spec.options.ignoreErrors, the target may hold the only intact copy of a file"
        } else {
            "the backup holds a single file, several paths or an ambiguous relative path"
        };
        Err(EngineError::explained(
            ErrorClass::Failed,
            "cannot apply spec.options.enableFileDeletion safely",
            why,
            "Remove that option, or restore into an empty volume",
        ))
    }
}

impl Default for RestoreOptions {
    fn default() -> Self {
        Self {
            earlier: EarlierAttempt::None,
            started_at: None,
            exclusive: false,
            existing: Existing::Replace,
            delete_extra: false,
            skip_system_directories: false,
            marker: None,
            has_other_marker: false,
            owners: true,
            sparse: false,
            ignore_errors: false,
            parallel: None,
            skip_times: false,
            skip_permissions: false,
            atomic: false,
            paths: Vec::new(),
            safety_backup: None,
        }
    }
}

/// Shared byte counters of a running backup or restore.
#[derive(Debug, Clone, Default)]
pub struct ProgressCounter(Arc<Counters>);

#[derive(Debug, Default)]
struct Counters {
    total: AtomicU64,
    done: AtomicU64,
    writing: AtomicBool,
    is_muted: AtomicBool,
}

impl ProgressCounter {
    /// Total bytes to process; 0 while unknown.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.0.total.load(Ordering::Relaxed)
    }

    /// Bytes processed so far.
    #[must_use]
    pub fn done(&self) -> u64 {
        self.0.done.load(Ordering::Relaxed)
    }

    /// Whether the restore of a block volume has found a chunk that differs, and may have modified the device.
    #[must_use]
    pub fn has_started_writing(&self) -> bool {
        self.0.writing.load(Ordering::Relaxed)
    }

    pub(crate) fn start_writing(&self) {
        self.0.writing.store(true, Ordering::Relaxed);
    }

    /// Adds to the total bytes to process.
    pub fn add_total(&self, bytes: u64) {
        self.0.total.fetch_add(bytes, Ordering::Relaxed);
    }

    fn restart(&self) {
        self.0.done.store(0, Ordering::Relaxed);
    }

    pub(crate) fn add(&self, bytes: u64) {
        if !self.0.is_muted.load(Ordering::Relaxed) {
            self.0.done.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Runs `work` without counting its bytes as progress, for data that has already been counted.
    pub(crate) fn uncounted<T>(&self, work: impl FnOnce() -> T) -> T {
        self.0.is_muted.store(true, Ordering::Relaxed);
        let result = work();
        self.0.is_muted.store(false, Ordering::Relaxed);
        result
    }
}

/// The result of a restore.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Restored {
    /// Number of files, counting each hard link. With [`Existing::Keep`], only those that this attempt found missing.
    pub files: u64,
    /// Logical size of the files in bytes.
    pub bytes: u64,
    /// Number of the backup's files that [`Existing::Keep`] did not restore, because their names existed.
    pub kept_files: u64,
    /// Number of files and directories that kept their extended attributes or ACLs, which the backup could not store.
    pub kept_attributes: u64,
    /// Metadata that was not restored.
    pub mismatches: Vec<Mismatch>,
    /// Entries that [`RestoreOptions::ignore_errors`] skipped. The restore is complete only if this is empty.
    pub skipped: Vec<Skipped>,
}

/// A file or directory that was not restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Skipped {
    /// Path relative to the target.
    pub path: PathBuf,
    /// Why its data is lost.
    pub error: EngineError,
}

/// One attribute of a file that differs from the snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mismatch {
    /// Path relative to the target.
    pub path: PathBuf,
    /// The attribute that was not restored.
    pub attribute: Attribute,
}

/// A file attribute, with the value from the snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Attribute {
    /// UID and GID.
    Owner(u32, u32),
    /// Permission bits.
    Mode(u32),
    Time,
    /// Extended attribute of this name.
    Xattr(String),
    /// A device, socket or pipe that could not be created.
    Special,
    /// A symlink that the filesystem cannot hold.
    Symlink,
    /// The file is a copy, because it could not be linked to its other names.
    HardLink,
    /// The backup lists the name more than once, and the newest entry was restored.
    OlderEntry,
    /// The metadata of the whole backup is damaged.
    Lost,
}

impl Attribute {
    /// A description for logs and status messages.
    #[must_use]
    pub fn describe(&self) -> String {
        match self {
            Self::Owner(user, group) => format!("owner {user}:{group}"),
            Self::Mode(mode) => format!("mode {mode:04o}"),
            Self::Time => "modification time".to_owned(),
            Self::Xattr(name) => format!("extended attribute {name}"),
            Self::Special => "special file".to_owned(),
            Self::Symlink => "symlink".to_owned(),
            Self::HardLink => "hard link, written as a copy".to_owned(),
            Self::OlderEntry => "older entry with the same name".to_owned(),
            Self::Lost => "ACLs, attributes, links and special files: damaged in the backup".to_owned(),
        }
    }
}

/// Seconds as in `st_mtime`: rounded down, also before 1970.
#[must_use]
pub fn whole_seconds(time: Timestamp) -> i64 {
    let seconds = time.as_nanosecond().div_euclid(1_000_000_000);
    i64::try_from(seconds).unwrap_or(time.as_second())
}

/// Setuid, setgid and sticky bits as (Go, POSIX) pairs.
const SPECIAL_BITS: [(u32, u32); 3] = [(1 << 23, 0o4000), (1 << 22, 0o2000), (1 << 20, 0o1000)];

/// Converts Go's `FileMode`, which both formats store, to POSIX permission bits.
pub(crate) fn posix_mode(go: u32) -> u32 {
    let set = SPECIAL_BITS.iter().filter(|(bit, _)| go & bit != 0);
    set.fold(go & 0o777, |mode, (_, bit)| mode | bit)
}

/// The reverse of [`posix_mode`].
pub(crate) fn go_mode(posix: u32) -> u32 {
    let set = SPECIAL_BITS.iter().filter(|(_, bit)| posix & bit != 0);
    set.fold(posix & 0o777, |mode, (bit, _)| mode | bit)
}
