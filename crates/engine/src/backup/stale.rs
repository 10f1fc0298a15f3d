//! Keeps a backup from reusing the outdated contents of its parent (`docs/design/engines.md#changes-that-an-engine-misses`).
//!
//! The files with [`Changes`] are compared with the parent. A copy of a mounted file system can even have a file's new
//! size and times with its old contents, so the files that changed shortly before the parent's copy are compared too. The
//! same holds for a database that was written through mapped memory while the parent read the live volume.

use super::changes::{Changes, Record, TAG_CHANGES, changed, created, modified};
use crate::backup::databases::is_lock_file;
use crate::backup::stored;
use crate::files::{Entry, FileKind};
use crate::source::Source;
use crate::{BackupRequest, EngineError, Repository, SnapshotInfo};
use holdfast_protocol::metadata::{BackupMetadata, VolumeRead};
use jiff::{SignedDuration, Timestamp};
use std::fs::Metadata;
use std::path::{Path, PathBuf};

/// Covers the time for which a write stays in the page cache, usually less than a minute, and the skew between clocks.
const MARGIN: SignedDuration = SignedDuration::from_mins(15);
/// The least time between two backups that read every file in place of postponed comparisons.
const WEEK: SignedDuration = SignedDuration::from_hours(7 * 24);

/// Which files of a backup's parent can have outdated contents.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Risk<'a> {
    /// There is no parent.
    NoFile,
    /// Those with a new ctime. A parent that read a copy or a changing database can also lack the writes after `since`.
    SomeFiles {
        parent: &'a SnapshotInfo,
        record: Record,
        since: Option<Timestamp>,
    },
    /// The parent does not record what it read.
    AnyFile,
}

impl<'a> Risk<'a> {
    pub(crate) fn of(parent: Option<&'a SnapshotInfo>) -> Self {
        let Some(parent) = parent else {
            return Self::NoFile;
        };
        let Some(Ok(record)) = parent
            .tags
            .get(TAG_CHANGES)
            .map(|tag| serde_json::from_str::<Record>(tag))
        else {
            return Self::AnyFile;
        };

        let tag = BackupMetadata::from_tags(&parent.tags);
        let is_doubtful = tag.as_ref().is_some_and(|tag| tag.changed_database.is_some());
        let time = match tag.and_then(|tag| tag.read) {
            Some(VolumeRead::Live) => (is_doubtful || record.written_database).then_some(parent.start),
            Some(VolumeRead::CopiedAfter(time)) => Some(time),
            None => return Self::AnyFile,
        };
        Self::SomeFiles {
            parent,
            record,
            since: time.map(|time| time.checked_sub(MARGIN).unwrap_or(Timestamp::MIN)),
        }
    }

    /// Adds an entry of the source to `changes`.
    pub(super) fn inspect(self, path: &Path, found: &Metadata, changes: &mut Changes) {
        let Self::SomeFiles {
            parent,
            record,
            since,
        } = self
        else {
            return changes.add(path, found, None);
        };
        changes.add(path, found, Some((parent, record)));
        // A database's connections write to its lock file through mapped memory all the time, and a restore needs none of that.
        let has_data = || found.is_file() && found.len() > 0 && !is_lock_file(path, found);
        if since.is_some_and(|since| has_data() && is_recent(found, parent, since)) {
            changes.recent.add(path, found);
        }
    }
}

/// Whether the file may have had unwritten pages when the parent's copy was taken.
fn is_recent(file: &Metadata, parent: &SnapshotInfo, since: Timestamp) -> bool {
    let ended = parent.end.unwrap_or(parent.start);

    let is_modified =
        modified(file).is_some_and(|time| time >= since && time.duration_since(ended) <= MARGIN);

    // `cp -p` and `tar` set an old modification time. The other times get no margin at the end, because `fsGroup` and
    // drivers that copy files renew them in each copy.
    let mut other_times = changed(file).into_iter().chain(created(file));
    is_modified || other_times.any(|time| (since..=ended).contains(&time))
}

/// Makes the request read every file, unless the parent has the contents of all files that it would skip, or their
/// comparison is postponed. The scan for `changes` has `started` at that time. Returns whether most files have a new ctime.
pub(crate) fn check(
    repository: &dyn Repository,
    request: &mut BackupRequest,
    risk: Risk<'_>,
    changes: &mut Changes,
    started: Timestamp,
) -> bool {
    let Some(tag) = BackupMetadata::from_tags(&request.tags) else {
        return false;
    };
    let mut own = changes.record(started);
    if let Some(VolumeRead::CopiedAfter(time)) = tag.read {
        own = changes.record(time.min(started));
    }

    let percent = request.options.force_hash_percent;
    let cause = match risk {
        _ if percent == Some(100) => None,
        Risk::NoFile => None,
        Risk::AnyFile => Some("the previous backup is from another tool or release".into()),
        Risk::SomeFiles { parent, record, .. } => {
            let root = request.read_from.metadata();
            changes.is_root_touched = root.is_ok_and(|root| changed(&root) >= Some(record.since));
            let mut paths = std::mem::take(&mut changes.recent.paths);
            let mut postponed = record.postponed;
            for files in [&changes.moved(record), &changes.touched] {
                if percent == Some(0) || !files.is_complete() || changes.are_most(files) {
                    postponed = true;
                } else {
                    paths.extend_from_slice(&files.paths);
                }
            }

            // A rollback destroys the files of its safety backup, and can replace them with others of the same size and time.
            let is_rollback =
                tag.safety || BackupMetadata::from_tags(&parent.tags).is_some_and(|tag| tag.safety);
            let is_due = percent != Some(0) && started.duration_since(record.read_all).abs() >= WEEK;
            if !changes.recent.is_complete() || (postponed && (is_due || is_rollback)) {
                Some("too many files may have changed to compare them".into())
            } else {
                match is_current(repository, parent, &request.read_from, &paths) {
                    Ok(true) => {
                        (own.read_all, own.postponed) = (record.read_all, postponed);
                        None
                    }
                    Ok(false) => Some("a file has changed without a new size or modification time".into()),
                    Err(error) => Some(format!(
                        "the comparison with the previous backup failed: {}",
                        error.why()
                    )),
                }
            }
        }
    };

    if let Some(cause) = cause {
        eprintln!("reading every file, because {cause}");
        request.options.force_hash_percent = Some(100);
    }
    let own = serde_json::json!(own).to_string();
    request.tags.insert(TAG_CHANGES.to_owned(), own);
    percent != Some(0) && changes.are_most(&changes.touched)
}

/// Whether `parent` has the contents of those `paths` under `root` whose size and modification time it has.
fn is_current(
    repository: &dyn Repository,
    parent: &SnapshotInfo,
    root: &Path,
    paths: &[PathBuf],
) -> Result<bool, EngineError> {
    if paths.is_empty() {
        return Ok(true);
    }

    let reader = repository.reader()?;
    let mut files = stored::entries(reader.as_ref(), parent, root, paths.iter().map(PathBuf::as_path))?;
    files.retain(looks_unchanged);
    eprintln!("comparing {} files with the previous backup", files.len());
    have_contents(reader.as_ref(), &files)
}

/// Whether each file has its stored contents, or has been written or deleted meanwhile, so that the engine reads it anyway.
fn have_contents(reader: &dyn Source, files: &[(&Path, Entry)]) -> Result<bool, EngineError> {
    if stored::have_contents(reader, files)? {
        return Ok(true);
    }
    let (first, second) = files.split_at(files.len() / 2);
    match files {
        [only] => Ok(!looks_unchanged(only)),
        _ => Ok(have_contents(reader, first)? && have_contents(reader, second)?),
    }
}

fn looks_unchanged((path, stored): &(&Path, Entry)) -> bool {
    let has_contents = stored.is_file() || stored.info.kind == FileKind::Symlink;
    let found = path.symlink_metadata();
    has_contents
        && found.is_ok_and(|found| found.len() == stored.size && modified(&found) == stored.info.modified)
}
