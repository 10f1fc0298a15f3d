//! Scans a source before a Kopia backup for its [`Records`] and its [`Survey`], and for files that kopia would omit.
//!
//! Omissions are summarized for the Snapshot's status. Read errors are left for kopia to report.
//!
//! The scan predicts which entries kopia includes, so security must not depend on it: see [`super::source_check`].

use super::metadata::{self, Record, Records};
use super::policy::Files;
use super::source_check::SourceCheck;
use crate::backup::exclusions::{Directory, IGNORE_FILE, file_rules, is_cache};
use crate::backup::stale::Risk;
use crate::backup::survey::{Survey, display};
use crate::{BackupOptions, EngineError, ErrorClass, is_in_system_directory};
use holdfast_protocol::metadata::{BackupMetadata, VolumeRead};
use rayon::prelude::*;
use std::collections::{BTreeMap, HashSet};
use std::ffi::OsString;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Keeps the names small enough for a termination message.
const IGNORE_FILES_LIMIT: usize = 3;
/// The entries of one directory that are held in memory together.
const BATCH_ENTRIES: usize = 1_024;

/// Whether an application may change the source while kopia reads it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SourceUse {
    Live,
    /// No application writes to the volume: it is a CSI snapshot or clone, or a rollback has stopped the application.
    Idle,
}

impl SourceUse {
    pub(super) fn of(tag: Option<&BackupMetadata>) -> Self {
        if tag.is_some_and(|tag| tag.safety || matches!(tag.read, Some(VolumeRead::CopiedAfter(_)))) {
            Self::Idle
        } else {
            Self::Live
        }
    }
}

/// Whether kopia's policy may exclude files from the backup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Exclusions {
    Allowed,
    /// A safety backup must contain every file.
    Forbidden,
}

/// The result of a [`scan`].
pub(super) struct Scanned {
    pub(super) survey: Survey,
    /// A summary of the omissions that the backup's options did not request, if there are any.
    pub(super) omitted: Option<String>,
    pub(super) records: Records,
}

/// Walks the directories that the effective `policy` includes.
///
/// # Errors
/// [`ErrorClass::Failed`] if `check` rejects an entry, or if
/// `exclusions` are forbidden but kopia's policy would exclude a file.
pub(super) fn scan(
    check: &SourceCheck<'_>,
    policy: &Files,
    options: &BackupOptions,
    exclusions: Exclusions,
    risk: Risk<'_>,
) -> Result<Scanned, EngineError> {
    if check.central {
        check.run()?;
    }

    let root = check.root;
    let scan = Scan {
        root,
        device: root.metadata().map_or(0, |found| found.dev()),
        check,
        policy,
        risk,
    };

    let mut found = Findings::default();
    let requested = options.ignore.as_deref().unwrap_or_default();
    let is_requested = |rule: &str| requested.iter().any(|other| other.trim_start() == rule);
    let rules = policy.ignore.iter().map(|rule| rule.trim_start());
    for rule in rules.filter(|rule| !is_requested(rule)) {
        found.note(
            "matches of the repository's own ignore rules",
            root,
            Path::new(rule),
        );
    }

    let file = root.join(IGNORE_FILE);
    match file_rules(root) {
        Some(rules) if rules.is_empty() || exclusions == Exclusions::Forbidden => {}
        Some(_) => found.note("matches of ignore files", root, &file),
        None => found
            .ignore_files
            .extend(file.is_file().then(|| display(root, &file))),
    }

    // One level at a time, because recursion could overflow the stack.
    let mut level = vec![Directory::root(root, &policy.ignore)];
    while !level.is_empty() {
        // Merging at once keeps the limits on the collected files, however many directories the level has.
        let scanned = level
            .into_par_iter()
            .map(|directory| scan.inspect_directory(&directory))
            .try_reduce(Findings::default, |mut all, findings| {
                all.merge(findings);
                Ok(all)
            })?;
        found.merge(scanned);
        level = std::mem::take(&mut found.subdirectories);
    }

    if exclusions == Exclusions::Forbidden
        && let Some(path) = &found.excluded
    {
        return Err(EngineError::explained(
            ErrorClass::Failed,
            format!("the rollback could delete {path}, but a safety backup would not contain it"),
            "the repository's own kopia policy (see `kopia policy list`) excludes it",
            "Remove that rule",
        ));
    }

    found.ignore_files.truncate(IGNORE_FILES_LIMIT);
    found.survey.unapplied_ignore_files =
        (!found.ignore_files.is_empty()).then(|| found.ignore_files.join(", "));

    let parts: Vec<String> = found
        .omitted
        .iter()
        .map(|(kind, Omission { count, example })| format!("{kind} ({count}, such as {example})"))
        .collect();
    Ok(Scanned {
        survey: found.survey,
        records: found.records,
        omitted: (!parts.is_empty()).then(|| parts.join("; ")),
    })
}

/// The present records of a live source. `None` if a backup of it would now fail.
pub(super) fn records(check: &SourceCheck<'_>, policy: &Files, options: &BackupOptions) -> Option<Records> {
    let scanned = scan(check, policy, options, Exclusions::Allowed, Risk::NoFile);
    Some(scanned.ok()?.records)
}

/// How often one kind of data is omitted.
struct Omission {
    count: usize,
    /// The first path.
    example: String,
}

#[derive(Default)]
struct Findings {
    survey: Survey,
    /// By a description of the kind.
    omitted: BTreeMap<&'static str, Omission>,
    /// The first entry that a rule or the size limit excludes, other than a system directory.
    excluded: Option<String>,
    records: Records,
    /// The ignore files whose rules do not apply.
    ignore_files: Vec<String>,
    /// The directories to scan next.
    subdirectories: Vec<Directory>,
}

impl Findings {
    fn note(&mut self, kind: &'static str, root: &Path, path: &Path) {
        let omission = self.omitted.entry(kind).or_insert_with(|| Omission {
            count: 0,
            example: display(root, path),
        });
        omission.count += 1;
    }

    fn merge(&mut self, other: Self) {
        for (kind, Omission { count, example }) in other.omitted {
            self.omitted
                .entry(kind)
                .or_insert(Omission { count: 0, example })
                .count += count;
        }
        self.survey.merge(other.survey);
        self.excluded = self.excluded.take().or(other.excluded);
        self.records.merge(other.records);
        self.ignore_files.extend(other.ignore_files);
        self.subdirectories.extend(other.subdirectories);
    }
}

struct Scan<'a> {
    root: &'a Path,
    /// The device of the root.
    device: u64,
    check: &'a SourceCheck<'a>,
    policy: &'a Files,
    risk: Risk<'a>,
}

impl Scan<'_> {
    /// Inspects a directory and those of its entries that the policy's rules include.
    fn inspect_directory(&self, directory: &Directory) -> Result<Findings, EngineError> {
        let root = self.root;
        let path = directory.path.as_path();
        let mut found = Findings::default();

        let is_in_system = self.is_system(path);
        if !is_in_system {
            self.check.check_ignore_file(path)?;
        }
        if self.policy.skips_caches() && is_cache(path) {
            return Ok(found);
        }

        let is_root = path == root;

        let mut records = metadata::Directory::new();
        if let Ok(metadata) = path.metadata()
            && let record = Record::read(&path.join(""), &metadata, self.device)
            && record.is_needed("".as_ref())
        {
            records.insert(OsString::new(), record);
        }
        let passes_on_acl = metadata::passes_on_acl(&records);
        if !is_root && !passes_on_acl {
            records.clear();
        }
        let mut altered_names = HashSet::new();
        let mut entries = 0;
        for Listed {
            path,
            is_dir,
            is_ignored,
            details,
        } in self.list(directory)
        {
            entries += 1;
            // Comparing every path with the system directories would take a tenth of the scan's time.
            let is_system = is_in_system || (is_root && self.is_system(&path));
            if !is_system {
                self.check.check_name(&path)?;
            }

            if is_ignored {
                if !is_system {
                    found.excluded.get_or_insert_with(|| display(root, &path));
                }
                continue;
            }

            self.check.check_unique(&path, &mut altered_names)?;
            if !is_root && !is_dir && !is_system && path.ends_with(IGNORE_FILE) {
                found.ignore_files.push(display(root, &path));
            }
            if let Some((metadata, record)) = details {
                let name = path.file_name().unwrap_or_default();
                if passes_on_acl || record.is_needed(name) {
                    records.insert(name.to_owned(), record);
                }
                if !is_system && !self.is_too_large(&metadata) {
                    found.survey.add(&path, &metadata, self.risk);
                }
                if self.is_too_large(&metadata) {
                    found.note("files over the repository's size limit", root, &path);
                    found.excluded.get_or_insert_with(|| display(root, &path));
                }
            }
            if is_dir {
                found.subdirectories.push(directory.child(path));
            }
        }

        let relative = directory.path.strip_prefix(root).unwrap_or(&directory.path);
        found.records.insert(relative, &records);
        if entries > 0 && !is_in_system {
            self.inspect_own_policy(&directory.path, &mut found);
        }
        Ok(found)
    }

    /// Whether `path` is a system directory or inside one. These can hold many copies of the volume.
    fn is_system(&self, path: &Path) -> bool {
        let relative = path.strip_prefix(self.root).unwrap_or(path);
        is_in_system_directory(relative)
    }

    /// Whether the policy's size limit excludes an entry.
    fn is_too_large(&self, entry: &Metadata) -> bool {
        !entry.is_dir() && self.policy.max_file_size > 0 && entry.len() > self.policy.max_file_size
    }

    /// The scan does not know the rules of a directory that has its own kopia policy, so they may exclude anything in it.
    fn inspect_own_policy(&self, directory: &Path, found: &mut Findings) {
        let mut with_rules = self.policy.directories_with_rules.iter();
        if with_rules.any(|path| self.root.join(path) == directory) {
            found.note(
                "matches of the repository's own rules for a directory",
                self.root,
                directory,
            );
            let matches = format!(
                "whatever the kopia policy for {} matches",
                display(self.root, directory)
            );
            found.excluded.get_or_insert(matches);
        }
    }

    /// The entries of a directory. They are read in parallel, because one directory can hold most of a volume.
    fn list(&self, directory: &Directory) -> impl Iterator<Item = Listed> {
        let read = |entry: fs::DirEntry| {
            let path = entry.path();
            let is_dir = entry.file_type().is_ok_and(|kind| kind.is_dir());
            let is_ignored = directory.ignores(&path, is_dir);
            let metadata = (!is_ignored).then(|| entry.metadata().ok()).flatten();
            let record = metadata
                .as_ref()
                .map(|found| Record::read(&path, found, self.device));
            Listed {
                path,
                is_dir,
                is_ignored,
                details: metadata.zip(record),
            }
        };

        let mut entries = fs::read_dir(&directory.path).into_iter().flatten().flatten();
        let batches = std::iter::from_fn(move || {
            let batch: Vec<_> = entries.by_ref().take(BATCH_ENTRIES).collect();
            (!batch.is_empty()).then(|| batch.into_par_iter().map(read).collect::<Vec<_>>())
        });
        batches.flatten()
    }
}

/// An entry of a directory.
struct Listed {
    path: PathBuf,
    is_dir: bool,
    /// Whether one of the policy's rules excludes it.
    is_ignored: bool,
    /// `None` if it is ignored or unreadable.
    details: Option<(Metadata, Record)>,
}
