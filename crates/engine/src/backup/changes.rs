//! Finds the files that may have changed since the previous backup although they kept their size and modification time
//! (`docs/design/engines.md#changed-files`).

use super::renames::{Digests, Renames};
use super::sample::PAGE;
use super::survey::dense_size;
use crate::SnapshotInfo;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Tag with a backup's [`Record`], as JSON.
pub(super) const TAG_CHANGES: &str = "holdfast-changes";
/// The most files that a backup compares for one reason, which bounds its memory.
const MAX_FILES: usize = 50_000;
/// Up to this total size, files with a new ctime are compared with the previous backup even if they are the whole volume.
const SMALL_BYTES: u64 = 256 << 20;
/// Up to this number, such files are compared whatever their size.
const FEW_FILES: usize = 100;

/// What a backup tells the next one.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    /// The earliest ctime of a change that the backup's scan has not seen.
    pub(super) since: Timestamp,
    #[serde(flatten)]
    digests: Digests,
    /// When a backup last read every file.
    pub(super) read_all: Timestamp,
    /// Whether a backup has skipped a comparison since then.
    pub(super) postponed: bool,
    /// Whether a database was written while the backup read it, so that a file can have its latest times but not contents.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) written_database: bool,
}

impl Record {
    pub(super) fn of(backup: &SnapshotInfo) -> Option<Self> {
        serde_json::from_str(backup.tags.get(TAG_CHANGES)?).ok()
    }
}

/// Sets [`Record::written_database`] in a backup's tags.
pub(super) fn record_written_database(tags: &mut BTreeMap<String, String>) {
    if let Some(tag) = tags.get_mut(TAG_CHANGES)
        && let Ok(record) = serde_json::from_str(tag)
    {
        *tag = serde_json::json!(Record {
            written_database: true,
            ..record
        })
        .to_string();
    }
}

/// Files to compare with the parent.
#[derive(Debug, Default)]
pub(crate) struct Files {
    pub(crate) paths: Vec<PathBuf>,
    count: usize,
    bytes: u64,
}

impl Files {
    pub(super) fn add(&mut self, path: &Path, file: &Metadata) {
        self.merge(Self {
            paths: vec![path.to_owned()],
            count: 1,
            bytes: dense_size(file.len()),
        });
    }

    fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.bytes = self.bytes.saturating_add(other.bytes);
        if self.is_complete() {
            self.paths.extend(other.paths);
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.count <= MAX_FILES
    }
}

/// What a scan has found out about changes.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// The files that changed shortly before the CSI snapshot or clone that the previous backup read.
    pub(super) recent: Files,
    /// The files with a new ctime, among the `total` that an engine might skip.
    pub(crate) touched: Files,
    total: usize,
    /// Those of the `total` that consist of whole pages.
    pub(super) paged: Files,
    renames: Renames,
    /// The latest ctime.
    pub(super) newest: Option<Timestamp>,
}

impl Changes {
    pub(super) fn add(&mut self, path: &Path, found: &Metadata, parent: Option<(&SnapshotInfo, &Record)>) {
        let ctime = changed(found).unwrap_or(Timestamp::MAX);
        let since = parent.map_or(Timestamp::MAX, |(_, record)| record.since);
        self.newest = self.newest.max(Some(ctime));

        // Every engine reads a file whose last change is an ordinary write after the parent.
        let is_written = |time| parent.is_some_and(|(parent, _)| parent.end < Some(time));
        let written = modified(found).filter(|time| ctime.duration_since(*time).as_secs() == 0);
        self.renames.add(path, found, since);
        if !found.is_dir() && found.len() > 0 && !written.is_some_and(is_written) {
            self.total += 1;
            if ctime >= since {
                self.touched.add(path, found);
            }
            if parent.is_some() && found.len().is_multiple_of(PAGE) {
                self.paged.add(path, found);
            }
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.recent.merge(other.recent);
        self.touched.merge(other.touched);
        self.total += other.total;
        self.paged.merge(other.paged);
        self.renames.merge(other.renames);
        self.newest = self.newest.max(other.newest);
    }

    /// Whether comparing `files` costs about as much as reading a large volume.
    pub(super) fn are_most(&self, files: &Files) -> bool {
        let is_large = files.bytes > SMALL_BYTES && files.count > FEW_FILES;
        files.count > self.total / 2 && (is_large || !files.is_complete())
    }

    /// The files without a new ctime in the directories that may have been renamed.
    pub(super) fn moved(&mut self, parent: &Record) -> Files {
        let mut files = Files::default();
        let walk = |path| ignore::WalkBuilder::new(path).standard_filters(false).build();
        for entry in self.renames.suspects(&parent.digests).flat_map(walk).flatten() {
            if let Ok(file) = entry.metadata()
                && !file.is_dir()
                && changed(&file) < Some(parent.since)
            {
                files.add(entry.path(), &file);
            }
        }
        files
    }

    /// The record of a backup that reads every file, whose data is from `time` or later.
    pub(super) fn record(&mut self, time: Timestamp) -> Record {
        // A file's times lag by a tick of the kernel's clock, or are rounded to seconds.
        let newest = self.newest.unwrap_or(time);
        let lag = SignedDuration::from_millis(if newest.subsec_nanosecond() == 0 { 2000 } else { 50 });
        // The clock of a file server can be behind, but no later change has an earlier ctime than the newest one.
        let unseen = newest.checked_add(SignedDuration::from_nanos(1)).unwrap_or(time);
        Record {
            since: unseen.min(time.checked_sub(lag).unwrap_or(Timestamp::MIN)),
            digests: self.renames.digests(),
            read_all: Timestamp::now(),
            postponed: false,
            written_database: false,
        }
    }
}

pub(super) fn modified(file: &Metadata) -> Option<Timestamp> {
    file.modified().ok()?.try_into().ok()
}

pub(crate) fn changed(file: &Metadata) -> Option<Timestamp> {
    Timestamp::new(file.ctime(), file.ctime_nsec().try_into().ok()?).ok()
}

pub(super) fn created(file: &Metadata) -> Option<Timestamp> {
    file.created().ok()?.try_into().ok()
}
