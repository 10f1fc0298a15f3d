//! Keeps a backup from reusing the outdated contents of a parent that read a copy of the volume
//! (`docs/design/engines.md#stale-contents-in-a-copy`).
//!
//! A copy of a mounted file system can have a file's new size and times with its old contents. An engine would skip that
//! file in every later backup, so the files that changed shortly before the copy are compared with the parent. The same
//! holds for a database that was written through mapped memory while the parent read the live volume.

use crate::backup::{databases, stored};
use crate::files::{Entry, FileKind};
use crate::{BackupRequest, EngineError, Repository, SnapshotInfo};
use holdfast_protocol::metadata::{BackupMetadata, VolumeRead};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Covers the time for which a write stays in the page cache, usually less than a minute, and the skew between clocks.
const MARGIN: SignedDuration = SignedDuration::from_mins(15);
/// The most files that a backup compares, which bounds its memory. With more, it reads every file.
const MAX_FILES: usize = 50_000;

/// Which files of a backup's parent can have outdated contents.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Risk<'a> {
    /// There is no parent, or it read the live volume and found no changed database.
    NoFile,
    /// The parent read a copy or a changing database, and has all writes from before `since`.
    RecentFiles {
        parent: &'a SnapshotInfo,
        since: Timestamp,
    },
    /// The parent does not record what it read.
    AnyFile,
}

impl<'a> Risk<'a> {
    pub(crate) fn of(parent: Option<&'a SnapshotInfo>) -> Self {
        let Some(parent) = parent else {
            return Self::NoFile;
        };

        let time = match BackupMetadata::from_tags(&parent.tags).and_then(|tag| tag.read) {
            Some(VolumeRead::Live) if databases::recorded(&parent.tags).is_some() => parent.start,
            Some(VolumeRead::Live) => return Self::NoFile,
            Some(VolumeRead::CopiedAfter(time)) => time,
            None => return Self::AnyFile,
        };
        Self::RecentFiles {
            parent,
            since: time.checked_sub(MARGIN).unwrap_or(Timestamp::MIN),
        }
    }

    /// Whether the file may have had unwritten pages when the parent's copy was taken.
    fn is_recent(self, file: &Metadata) -> bool {
        let Self::RecentFiles { parent, since } = self else {
            return false;
        };
        let ended = parent.end.unwrap_or(parent.start);

        let is_modified =
            modified(file).is_some_and(|time| time >= since && time.duration_since(ended) <= MARGIN);

        // `cp -p` and `tar` set an old modification time. The other times get no margin at the end, because `fsGroup` and
        // drivers that copy files renew them in each copy.
        let mut other_times = changed(file).into_iter().chain(created(file));
        is_modified || other_times.any(|time| (since..=ended).contains(&time))
    }
}

fn modified(file: &Metadata) -> Option<Timestamp> {
    file.modified().ok()?.try_into().ok()
}

fn changed(file: &Metadata) -> Option<Timestamp> {
    Timestamp::new(file.ctime(), file.ctime_nsec().try_into().ok()?).ok()
}

fn created(file: &Metadata) -> Option<Timestamp> {
    file.created().ok()?.try_into().ok()
}

/// The files of a source that changed shortly before the parent's copy. Incomplete if it has more than [`MAX_FILES`].
#[derive(Debug, Default)]
pub(crate) struct RecentFiles(Vec<PathBuf>);

impl RecentFiles {
    /// Adds a regular file if it is at risk.
    pub(crate) fn add(&mut self, path: &Path, file: &Metadata, risk: Risk<'_>) {
        if self.is_complete() && file.len() > 0 && risk.is_recent(file) {
            self.0.push(path.to_owned());
        }
    }

    pub(crate) fn merge(&mut self, other: Self) {
        if self.is_complete() {
            self.0.extend(other.0);
        }
    }

    fn is_complete(&self) -> bool {
        self.0.len() <= MAX_FILES
    }
}

/// Whether a backup with these `tags` records what it reads, as every backup of a PVC does. No later backup trusts any other.
pub(crate) fn applies(tags: &BTreeMap<String, String>) -> bool {
    BackupMetadata::from_tags(tags).is_some()
}

/// Makes the request read every file, unless the parent is known to have the contents of all files that it would skip.
pub(crate) fn check(
    repository: &dyn Repository,
    request: &mut BackupRequest,
    risk: Risk<'_>,
    recent: &RecentFiles,
) {
    if !applies(&request.tags) || request.options.force_hash_percent == Some(100) {
        return;
    }

    let cause = match risk {
        Risk::NoFile => return,
        Risk::AnyFile => "the previous backup is unfinished or from another tool".to_owned(),
        Risk::RecentFiles { .. } if !recent.is_complete() => {
            format!("more than {MAX_FILES} files changed shortly before the previous backup")
        }
        Risk::RecentFiles { parent, .. } => {
            match is_current(repository, parent, &request.read_from, recent) {
                Ok(true) => return,
                Ok(false) => {
                    "the previous backup lacks writes that left a file's modification time unchanged"
                        .to_owned()
                }
                Err(error) => format!("the comparison with the previous backup failed: {}", error.why()),
            }
        }
    };

    eprintln!("reading every file, because {cause}");
    request.options.force_hash_percent = Some(100);
}

/// Whether `parent` has the contents of the `recent` files under `root` whose size and modification time it has.
fn is_current(
    repository: &dyn Repository,
    parent: &SnapshotInfo,
    root: &Path,
    recent: &RecentFiles,
) -> Result<bool, EngineError> {
    if recent.0.is_empty() {
        return Ok(true);
    }

    let reader = repository.reader()?;
    let paths = recent.0.iter().map(PathBuf::as_path);
    let mut files = stored::entries(reader.as_ref(), parent, root, paths)?;
    files.retain(|(path, stored)| has_size_and_time(path, stored));
    eprintln!(
        "comparing {} recently written files with the previous backup",
        files.len()
    );
    stored::have_contents(reader.as_ref(), &files)
}

fn has_size_and_time(path: &Path, stored: &Entry) -> bool {
    path.symlink_metadata().is_ok_and(|file| {
        stored.info.kind == FileKind::File(file.len()) && stored.info.modified == modified(&file)
    })
}
