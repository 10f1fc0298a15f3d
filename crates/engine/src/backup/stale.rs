//! Keeps a backup from reusing the outdated contents of its parent (`docs/design/engines.md#changes-that-an-engine-misses`).
//!
//! The files with [`Changes`] are compared with the parent. A copy of a mounted file system can even have a file's new
//! size and times with its old contents, so the files that changed shortly before the parent's copy are compared too. The
//! same holds for a database that was written through mapped memory while the parent read the live volume.

use super::changes::{Changes, Files, Record, TAG_CHANGES, changed, created, modified};
use crate::backup::databases::{is_lock_file, may_be_watched};
use crate::backup::stored;
use crate::files::{Entry, FileKind};
use crate::{BackupRequest, EngineError, Repository, SnapshotInfo};
use holdfast_core::units;
use holdfast_protocol::metadata::{BackupMetadata, VolumeRead};
use jiff::{SignedDuration, Timestamp};
use std::collections::HashSet;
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
        record: &'a Record,
        since: Option<Timestamp>,
        is_of_copy: bool,
    },
    /// The parent does not record what it read.
    AnyFile,
}

impl<'a> Risk<'a> {
    /// `record` is that of the `parent`.
    pub(crate) fn of(parent: Option<&'a SnapshotInfo>, record: Option<&'a Record>) -> Self {
        let Some(parent) = parent else {
            return Self::NoFile;
        };
        let Some(record) = record else {
            return Self::AnyFile;
        };

        let tag = BackupMetadata::from_tags(&parent.tags);
        let is_doubtful = tag.as_ref().is_some_and(|tag| tag.changed_database.is_some());
        let read = tag.and_then(|tag| tag.read);
        let time = match read {
            Some(VolumeRead::Live) => (is_doubtful || record.written_database).then_some(parent.start),
            Some(VolumeRead::CopiedAfter(time)) => Some(time),
            None => return Self::AnyFile,
        };
        Self::SomeFiles {
            parent,
            record,
            since: time.map(|time| time.checked_sub(MARGIN).unwrap_or(Timestamp::MIN)),
            is_of_copy: read != Some(VolumeRead::Live),
        }
    }

    /// Adds an entry of the source to `changes`.
    pub(super) fn inspect(self, path: &Path, found: &Metadata, changes: &mut Changes) {
        let Self::SomeFiles {
            parent,
            record,
            since,
            is_of_copy,
        } = self
        else {
            return changes.add(path, found, None);
        };
        changes.add(path, found, Some((parent, record)));
        // A database's connections write to its lock file through mapped memory all the time, and a restore needs none of that.
        let has_data = || found.is_file() && found.len() > 0 && !is_lock_file(path, found);
        let is_at_risk = || is_of_copy || may_be_watched(path.file_name().unwrap_or_default(), found.len());
        if since.is_some_and(|since| is_at_risk() && has_data() && is_recent(found, parent, since)) {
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

/// What an engine has to know when it reuses the files of its parent.
#[derive(Default)]
pub(crate) struct Stale {
    /// The files to read although they look unchanged.
    pub(crate) files: HashSet<PathBuf>,
    /// Whether most files have a new ctime, and their comparison with the parent is postponed.
    pub(crate) is_postponed: bool,
}

/// Finds the files whose contents the parent may lack, or makes the request read every file. The scan for `changes` has
/// `started` at that time. If a sampled file `has_hidden_writes`, so may every file of whole pages.
pub(crate) fn check(
    repository: &dyn Repository,
    request: &mut BackupRequest,
    risk: Risk<'_>,
    mut changes: Changes,
    started: Timestamp,
    has_hidden_writes: bool,
) -> Stale {
    let mut stale = Stale::default();
    let Some(tag) = BackupMetadata::from_tags(&request.tags) else {
        return stale;
    };
    let mut own = changes.record(match tag.read {
        Some(VolumeRead::CopiedAfter(time)) => time.min(started),
        Some(VolumeRead::Live) | None => started,
    });

    let percent = request.options.force_hash_percent;
    let cause = match risk {
        _ if percent == Some(100) => None,
        Risk::NoFile => None,
        Risk::AnyFile => Some("the previous backup is from another tool or release".into()),
        Risk::SomeFiles { parent, record, .. } => {
            let mut paths = std::mem::take(&mut changes.recent.paths);
            let mut postponed = record.postponed;
            for files in [&changes.moved(record), &changes.touched] {
                if percent == Some(0) || !files.is_complete() || changes.are_most(files) {
                    postponed = true;
                } else {
                    paths.extend_from_slice(&files.paths);
                }
            }
            let paged = if has_hidden_writes {
                std::mem::take(&mut changes.paged)
            } else {
                Files::default()
            };

            // A rollback destroys the files of its safety backup, and can replace them with others of the same size and time.
            let is_rollback =
                tag.safety || BackupMetadata::from_tags(&parent.tags).is_some_and(|tag| tag.safety);
            let is_due = percent != Some(0) && started.duration_since(record.read_all).abs() >= WEEK;
            if !changes.recent.is_complete() || !paged.is_complete() || (postponed && (is_due || is_rollback))
            {
                Some("too many files may have changed to compare them".into())
            } else {
                stale.files.extend(paged.paths);
                paths.retain(|path| !stale.files.contains(path));
                match unless_current(repository, parent, &request.read_from, &paths) {
                    Ok(differing) => {
                        (own.read_all, own.postponed) = (record.read_all, postponed);
                        stale.files.extend(differing);
                        None
                    }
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
        stale.files.clear();
    }
    let own = serde_json::json!(own).to_string();
    request.tags.insert(TAG_CHANGES.to_owned(), own);
    stale.is_postponed = percent != Some(0) && changes.are_most(&changes.touched);
    stale
}

/// Those `paths` under `root` whose size and modification time `parent` has, unless it also has the contents of all of them.
fn unless_current(
    repository: &dyn Repository,
    parent: &SnapshotInfo,
    root: &Path,
    paths: &[PathBuf],
) -> Result<Vec<PathBuf>, EngineError> {
    if paths.is_empty() {
        return Ok(Vec::new());
    }

    let reader = repository.reader()?;
    let mut files = stored::entries(reader.as_ref(), parent, root, paths.iter().map(PathBuf::as_path))?;
    files.retain(looks_unchanged);
    let count = units::count(files.len(), "file");
    eprintln!("comparing {count} with the previous backup");
    if stored::have_contents(reader.as_ref(), &files)? {
        return Ok(Vec::new());
    }
    eprintln!("reading those files, because one differs");
    Ok(files.into_iter().map(|(path, _)| path.to_owned()).collect())
}

fn looks_unchanged((path, stored): &(&Path, Entry)) -> bool {
    let has_contents = stored.is_file() || stored.info.kind == FileKind::Symlink;
    let found = path.symlink_metadata();
    has_contents
        && found.is_ok_and(|found| found.len() == stored.size && modified(&found) == stored.info.modified)
}
