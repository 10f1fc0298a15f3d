//! Scans a source before its backup for what a restore has to know in advance: who owns the files, and how much room
//! holes and compression save. Read errors are left for the engine to report.

use crate::backup::changes::Changes;
use crate::backup::databases::PagedFiles;
use crate::backup::exclusions::{Directory, file_rules, is_cache};
use crate::backup::live::Surveyed;
use crate::backup::sample::Candidates;
use crate::backup::savings::Savings;
use crate::backup::stale::Risk;
use crate::backup::system_entries::SystemEntries;
use crate::{BackupOptions, BackupRequest, SnapshotInfo};
use holdfast_core::restore::system_directory_rules;
use holdfast_protocol::metadata::{BackupUser, OWNERS_LIMIT};
use holdfast_protocol::work::EngineKind;
use rayon::prelude::*;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The unit of allocation, in bytes, of common filesystems. Network filesystems report their transfer size instead.
pub const BLOCK: u64 = 4096;
/// The unit of `st_blocks`, in bytes.
const STAT_BLOCK: u64 = 512;
/// Keeps a summary with several paths small enough for a termination message.
const PATH_LIMIT: usize = 60;

/// The bytes that a file of `size` bytes occupies if it has no holes.
#[must_use]
pub fn dense_size(size: u64) -> u64 {
    size.div_ceil(BLOCK).saturating_mul(BLOCK)
}

/// The bytes that an existing file occupies.
#[must_use]
pub fn allocated(file: &Metadata) -> u64 {
    file.blocks().saturating_mul(STAT_BLOCK)
}

/// The number of entries, by UID and GID.
#[derive(Debug, Default)]
pub struct Owners(BTreeMap<(u32, u32), u64>);

impl Owners {
    /// Counts an entry. Root's directories do not count, because the kubelet creates `subPath` directories and mount
    /// points as root.
    pub fn add(&mut self, uid: u32, gid: u32, is_directory: bool) {
        if uid != 0 || !is_directory {
            *self.0.entry((uid, gid)).or_default() += 1;
        }
    }

    /// At most [`OWNERS_LIMIT`] entries: first each user with its most common group, then further groups.
    #[must_use]
    pub fn most_common(&self) -> Vec<BackupUser> {
        let mut all: Vec<_> = self.0.iter().collect();
        all.sort_by_key(|(_, count)| Reverse(**count));

        let mut seen = BTreeSet::new();
        let (users, groups): (Vec<_>, Vec<_>) = all.into_iter().partition(|((uid, _), _)| seen.insert(*uid));

        let owners = users
            .into_iter()
            .chain(groups)
            .map(|(&(uid, gid), _)| BackupUser {
                uid: uid.try_into().ok(),
                gid: gid.try_into().ok(),
                ..BackupUser::default()
            });
        owners.take(OWNERS_LIMIT).collect()
    }
}

/// Completes a request before the engine saves the snapshot. Receives the survey of the source, and the snapshot from
/// which the engine takes unchanged files.
pub type Prepare<'a> = &'a dyn Fn(&mut BackupRequest, Survey, Option<&SnapshotInfo>);

/// The result of a scan.
#[derive(Debug, Default)]
pub struct Survey {
    /// The files to check for changes that keep the modification time.
    pub candidates: Candidates,
    pub(crate) changes: Changes,
    pub(crate) paged_files: PagedFiles,
    pub(crate) surveyed: Surveyed,
    pub owners: Owners,
    /// The logical size of the files in bytes.
    pub bytes: u64,
    pub savings: Savings,
    /// See [`holdfast_protocol::metadata::BackupMetadata::unapplied_ignore_files`]. Only Kopia sets this.
    pub unapplied_ignore_files: Option<String>,
}

impl Survey {
    /// Scans the entries under `root`, except the system directories and what `options` or Kopia's ignore file exclude.
    #[must_use]
    pub fn of(root: &Path, options: &BackupOptions, engine: EngineKind) -> Self {
        Self::with_risk(root, options, engine, Risk::NoFile)
    }

    /// Like [`Self::of`], and also collects the files to compare with the backup's parent.
    pub(crate) fn with_risk(
        root: &Path,
        options: &BackupOptions,
        engine: EngineKind,
        risk: Risk<'_>,
    ) -> Self {
        let mut ignore = options.ignore.clone().unwrap_or_default();
        ignore.extend(system_directory_rules());
        match engine {
            EngineKind::Kopia => ignore.extend(file_rules(root).unwrap_or_default()),
            // rustic reads `[^` as a negation, and kopia does not. Surveying too much is safer.
            EngineKind::Restic => ignore.retain(|rule| !rule.contains("[^")),
        }
        ignore.extend(SystemEntries::of(root).rules());
        let root = Directory::root(root, &ignore);
        let skips_caches = options.ignore_cache_dirs == Some(true);

        let mut survey = Self::default();
        // One level at a time, because recursion could overflow the stack.
        let mut level = vec![root];
        while !level.is_empty() {
            // Merging at once keeps the limits on the collected files, however many directories the level has.
            let (found, subdirectories) = level
                .into_par_iter()
                .filter(|directory| !(skips_caches && is_cache(&directory.path)))
                .map(|directory| Self::directory(&directory, risk))
                .reduce(
                    Default::default,
                    |(mut all, mut next), (found, subdirectories)| {
                        all.merge(found);
                        next.extend(subdirectories);
                        (all, next)
                    },
                );
            survey.merge(found);
            level = subdirectories;
        }
        survey
    }

    fn directory(directory: &Directory, risk: Risk<'_>) -> (Self, Vec<Directory>) {
        let mut survey = Self::default();
        let mut subdirectories = Vec::new();
        for entry in fs::read_dir(&directory.path).into_iter().flatten().flatten() {
            let path = entry.path();
            let Ok(found) = entry.metadata() else { continue };
            if directory.ignores(&path, found.is_dir()) {
                continue;
            }

            survey.add(&path, &found, risk);
            if found.is_dir() {
                subdirectories.push(directory.child(path));
            }
        }
        (survey, subdirectories)
    }

    /// Counts an entry that the backup includes.
    pub(crate) fn add(&mut self, path: &Path, found: &Metadata, risk: Risk<'_>) {
        // The owner of a symlink or a socket does not affect access to the data.
        if found.is_dir() || found.is_file() {
            self.owners.add(found.uid(), found.gid(), found.is_dir());
        }

        self.surveyed.add(path, found);
        risk.inspect(path, found, &mut self.changes);
        if found.is_file() {
            self.candidates.add(path, found);
            self.paged_files.add(path, found);
            self.bytes = self.bytes.saturating_add(found.len());
            self.savings += Savings::of(path, found);
        }
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.savings += other.savings;
        for (owner, count) in other.owners.0 {
            *self.owners.0.entry(owner).or_default() += count;
        }
        self.candidates.merge(other.candidates);
        self.changes.merge(other.changes);
        self.paged_files.merge(other.paged_files);
        self.surveyed.merge(other.surveyed);
    }
}

/// The end of the escaped path relative to `root`.
#[must_use]
pub fn display(root: &Path, path: &Path) -> String {
    let relative = path.strip_prefix(root).unwrap_or(path).as_os_str();
    let text = holdfast_protocol::text::escape(relative.as_encoded_bytes());
    if text.is_empty() {
        return "the root directory".to_owned();
    }

    end_of(text)
}

/// Shortens a path to its last `PATH_LIMIT` bytes.
pub(crate) fn end_of(text: String) -> String {
    match text.len().saturating_sub(PATH_LIMIT) {
        0 => text,
        excess => format!("…{}", &text[text.ceil_char_boundary(excess)..]),
    }
}
