//! Backs up directories to a Restic repository.

use super::amend::{Amended, Includes};
use super::backup_index::BackupIndex;
use super::convert::{self, failed};
use super::index::LoadedIndex;
use super::source_errors::WatchedSource;
use super::tree::Indexed;
use super::writer::Writer;
use super::{Connection, hex, node};
use crate::backup::live::{self, Findings, Patch, Walk};
use crate::backup::stale::Risk;
use crate::backup::survey::{Prepare, Survey};
use crate::backup::system_entries::SystemEntries;
use crate::backup::{Prepared, read_error, request};
use crate::{
    BackupOptions, BackupRequest, EngineError, ErrorClass, ProgressCounter, Repository as _, SnapshotInfo,
    SourceId,
};
use holdfast_protocol::work::EngineKind;
use jiff::Timestamp;
use rustic_core::repofile::{Node, SnapshotFile};
use rustic_core::{
    Excludes, LocalSource, LocalSourceFilterOptions, LocalSourceSaveOptions, ParentOptions, ReadSource,
};
use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub(super) const CONTEXT: &str = "the backup failed";

/// The result of [`Connection::survey_source`].
struct Scan {
    prepared: Prepared,
    parents: ParentOptions,
}

/// The snapshots among which restic chooses a parent.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ParentGroup {
    hostname: String,
    path: String,
}

impl ParentGroup {
    fn of(source: &SourceId) -> Self {
        Self {
            hostname: source.hostname.clone(),
            path: source.path.clone(),
        }
    }
}

/// The newest snapshot of each group.
fn newest_snapshots(snapshots: &[SnapshotInfo]) -> BTreeMap<ParentGroup, SnapshotInfo> {
    let mut oldest_first: Vec<&SnapshotInfo> = snapshots.iter().collect();
    oldest_first.sort_by(|a, b| a.start.cmp(&b.start).then_with(|| a.id.cmp(&b.id)));

    let mut newest = BTreeMap::new();
    for snapshot in oldest_first {
        newest.insert(ParentGroup::of(&snapshot.source), snapshot.clone());
    }
    newest
}

impl Connection {
    /// Implements [`crate::Repository::survey_and_back_up`]. As in restic, the parent of a snapshot is the newest one with
    /// the same hostname and path.
    pub(super) fn back_up_all(
        &self,
        writer: &Arc<Writer>,
        requests: &[BackupRequest],
        prepare: Prepare<'_>,
        taken: &mut dyn FnMut(usize, &SnapshotInfo),
    ) -> Result<(), EngineError> {
        let mut snapshots = self.list_except(&self.skipped)?.snapshots;
        let mut parents = newest_snapshots(&snapshots);
        let mut index = BackupIndex::new(self, writer);

        for (number, request) in requests.iter().enumerate() {
            let group = ParentGroup::of(&request.source);
            let mut request = request.clone();
            let mut done = if crate::block::is_device(&request.read_from) {
                prepare(&mut request, Survey::default(), None);
                // A device needs an index with another chunker, and two indexes would double the memory.
                index.unload();
                let file = writer.without_commit(|| self.back_up_device(writer, &request))?;
                if !index.has_all(&file)? {
                    return Err(incomplete());
                }
                let file = index.commit(file)?;
                convert::info(hex(file.id), &file)
            } else {
                let scan = self.survey_source(&mut request, parents.get(&group), prepare)?;
                self.back_up_with_index(writer, &request, &scan, &mut index)?
            };

            let previous = snapshots
                .iter()
                .filter(|known| known.source == done.source)
                .max_by_key(|known| known.start);
            let added = done
                .sizes
                .and_then(|sizes| sizes.bytes_new)
                .or_else(|| self.measure_added(previous, &done));
            if let Some(sizes) = &mut done.sizes {
                sizes.bytes_new = added;
            }

            parents.insert(group, done.clone());
            taken(number, &done);
            snapshots.push(done);
        }
        Ok(())
    }

    /// The stored bytes of `new` that `previous` does not have. `None` after an error or a timeout.
    fn measure_added(&self, previous: Option<&SnapshotInfo>, new: &SnapshotInfo) -> Option<u64> {
        const TIMEOUT: Duration = Duration::from_secs(120);

        if previous.is_some_and(|previous| previous.root == new.root) {
            return Some(0);
        }
        let both = previous.into_iter().chain([new]).collect();
        self.measure(&[both], TIMEOUT).remove(&new.id)
    }

    /// Completes the request for a directory, and decides whether it may reuse the files of `parent`.
    fn survey_source(
        &self,
        request: &mut BackupRequest,
        parent: Option<&SnapshotInfo>,
        prepare: Prepare<'_>,
    ) -> Result<Scan, EngineError> {
        let survey = |request: &mut BackupRequest, risk: Risk<'_>| {
            let mut survey =
                Survey::with_risk(&request.read_from, &request.options, EngineKind::Restic, risk);
            // rustic reads a file with a new ctime by itself, unless that is postponed.
            survey.changes.touched.paths.clear();
            Ok(survey)
        };
        let prepared = crate::backup::prepare(self, request, parent, survey, prepare)?;

        // Without a parent every file is read. rustic cannot do that for only some of the files.
        let percent = u64::from(request.options.force_hash_percent.unwrap_or(0));
        let reads_every_file = RandomState::new().hash_one(&request.snapshot_uid) % 100 < percent;
        let parent = if reads_every_file { None } else { parent };

        // Pass the parent snapshot explicitly, so that rustic does not read every snapshot to find it.
        let parents = parent_options(parent.map(|parent| parent.id.to_string()))
            .ignore_ctime(prepared.stale.is_postponed);
        Ok(Scan { prepared, parents })
    }

    /// Backs up a directory.
    fn back_up_with_index(
        &self,
        writer: &Arc<Writer>,
        request: &BackupRequest,
        scan: &Scan,
        index: &mut BackupIndex<'_>,
    ) -> Result<SnapshotInfo, EngineError> {
        let mut was_empty = index.current()?.files.is_empty();
        let progress = &self.backup_progress;
        let mut read = read_volume(writer, request, &scan.prepared, &scan.parents, index, progress)?;
        if read.is_none() {
            // rustic skips a blob if the same run has stored its ID with the other type, or if the parent names it.
            eprintln!("reading every file again, because the index lacks data of the backup");
            was_empty = false;
            read = read_volume(
                writer,
                request,
                &scan.prepared,
                &parent_options(None),
                index,
                progress,
            )?;
        }
        let (mut file, findings, is_amended) = read.ok_or_else(incomplete)?;
        let mut completed = request.clone();
        findings.record(&mut completed);
        file.tags = convert::snapshot_file(&completed, file.time.timestamp())?.tags;
        let file = index.commit(file)?;

        // rustic deduplicates across sources, so its figure is right only if the repository had no data.
        let mut info = convert::info(hex(file.id), &file);
        if was_empty
            && !is_amended
            && let Some(sizes) = &mut info.sizes
        {
            sizes.bytes_new = file.summary.map(|summary| summary.data_added_packed);
        }
        Ok(info)
    }
}

/// Makes rustic take unchanged files from the snapshot with the ID `parent`, or else read every file.
fn parent_options(parent: Option<String>) -> ParentOptions {
    // A driver that copies files gives each clone new inodes, and so do some network file systems at each mount.
    ParentOptions::default()
        .ignore_inode(true)
        .force(parent.is_none())
        .parents(parent.into_iter().collect::<Vec<_>>())
}

/// Returns the unsaved snapshot, and whether it differs from that of the walk. `None` if the index lacks some of its data.
fn read_volume(
    writer: &Writer,
    request: &BackupRequest,
    prepared: &Prepared,
    parents: &ParentOptions,
    index: &mut BackupIndex<'_>,
    progress: &ProgressCounter,
) -> Result<Option<(SnapshotFile, Findings, bool)>, EngineError> {
    let includes = includes(request)?;
    let engine = live::Engine {
        includes: &*includes,
        upload: None,
    };

    let (mut last, mut is_amended) = (None, false);
    let findings = live::read(request, prepared, engine, &mut |patch| {
        // rustic's walk cannot be told to read particular files, so they are the first patch.
        let mut stale = HashSet::new();
        if patch.is_none() {
            last = Some(back_up_directory(
                writer,
                request,
                &index.current()?.repository,
                parents,
            )?);
            stale.clone_from(&prepared.stale.files);
        }
        if patch.is_some() || !stale.is_empty() {
            is_amended = true;
            last = match last.take() {
                Some(earlier) if index.has_all(&earlier)? => {
                    let changes = (patch.unwrap_or_default(), stale);
                    let index = index.current()?;
                    // rustic counts every file again when it stores a patch.
                    Some(progress.uncounted(|| amend(writer, request, index, &includes, earlier, changes))?)
                }
                Some(_) | None => None,
            };
        }
        let summary = last.as_ref().and_then(|file| file.summary.as_ref());
        Ok(Walk {
            bytes: summary.map_or(0, |summary| summary.total_bytes_processed),
            has_gaps: writer.source_errors.has_skipped.swap(false, Ordering::SeqCst),
        })
    })?;
    match last {
        Some(file) if index.has_all(&file)? => Ok(Some((file, findings, is_amended))),
        Some(_) | None => Ok(None),
    }
}

/// The `earlier` snapshot with the `patch`, and with the present contents of the `stale` files.
fn amend(
    writer: &Writer,
    request: &BackupRequest,
    index: &Arc<LoadedIndex>,
    includes: &Includes,
    earlier: SnapshotFile,
    (patch, stale): (Patch, HashSet<PathBuf>),
) -> Result<SnapshotFile, EngineError> {
    let root = index
        .repository
        .node_from_path(earlier.tree, Path::new(&request.source.path));
    let mut source = Amended {
        index: Arc::clone(index),
        includes: Arc::clone(includes),
        source_errors: Arc::clone(&writer.source_errors),
        root_dir: root_dir(request)?,
        pending: Vec::new(),
        stale,
    };
    source.enter(
        &request.read_from,
        root.map_err(|e| failed(CONTEXT, &e))?.subtree,
        patch,
    );
    let parents = parent_options(Some(hex(earlier.id).to_string()));
    let amended = archive(writer, request, &index.repository, &source, &parents)?;

    // The numbers of new and unchanged files are those of the walk. The added blobs decide whether the index is loaded again.
    let mut file = SnapshotFile {
        id: amended.id,
        tree: amended.tree,
        ..earlier
    };
    if let (Some(all), Some(last)) = (&mut file.summary, amended.summary) {
        all.total_files_processed = last.total_files_processed;
        all.total_bytes_processed = last.total_bytes_processed;
        all.data_blobs += last.data_blobs;
        all.tree_blobs += last.tree_blobs;
        all.backup_end = last.backup_end;
    }
    Ok(file)
}

fn incomplete() -> EngineError {
    let why = "the repository's index lacks data that the backup needs";
    let advice = "No backup was saved. If this happens again, run `restic check`";
    EngineError::explained(ErrorClass::Failed, CONTEXT, why, advice)
}

fn unreadable(why: String) -> EngineError {
    let advice =
        "No backup was saved. Check that the source volume is mounted and readable by the Job's user";
    EngineError::new(ErrorClass::SourceUnreadable, CONTEXT, why, advice)
}

fn back_up_directory(
    writer: &Writer,
    request: &BackupRequest,
    index: &Indexed,
    parents: &ParentOptions,
) -> Result<SnapshotFile, EngineError> {
    let displayed = request.read_from.display();
    fs::read_dir(&request.read_from).map_err(|cause| unreadable(format!("{displayed}: {cause}")))?;

    let (excludes, filter) = exclusions(request)?;
    let save = LocalSourceSaveOptions::default();
    let source = LocalSource::new(save, &excludes, &filter, &[&request.read_from])
        .map_err(|e| unreadable(convert::reason(&e)))?;
    let source = WatchedSource {
        root_dir: root_dir(request)?,
        inner: source,
        source_errors: Arc::clone(&writer.source_errors),
    };
    archive(writer, request, index, &source, parents)
}

fn root_dir(request: &BackupRequest) -> Result<Option<(PathBuf, Node)>, EngineError> {
    let root = node::of_root(request)
        .map_err(|cause| unreadable(format!("{}: {cause}", request.read_from.display())))?;
    Ok(root.map(|node| (request.read_from.clone(), node)))
}

/// Stores the entries of `source`, but not the snapshot that it returns.
fn archive(
    writer: &Writer,
    request: &BackupRequest,
    index: &Indexed,
    source: &(impl ReadSource<Open: Send, Iter: Send> + 'static),
    parents: &ParentOptions,
) -> Result<SnapshotFile, EngineError> {
    let snapshot = convert::snapshot_file(request, Timestamp::now())?;
    let options = rustic_core::BackupOptions::default()
        .as_path(Some(PathBuf::from(&request.source.path)))
        .no_scan(true)
        .parent_opts(parents.clone());

    let paths = std::slice::from_ref(&request.read_from);
    let done = writer.without_commit(|| index.archive(&options, source, snapshot, paths));
    if let Some(fault) = writer.source_errors.summary() {
        let explained = read_error::unreadable_for_all(&fault, &request.read_from, EngineKind::Restic);
        return Err(explained.unwrap_or_else(|| unreadable(fault)));
    }
    done.map_err(|e| failed(CONTEXT, &e))
}

/// Applies the [`exclusions`] as rustic's walk does.
fn includes(request: &BackupRequest) -> Result<Includes, EngineError> {
    let (excludes, filter) = exclusions(request)?;
    let rules = excludes
        .as_override()
        .map_err(|e| unreadable(convert::reason(&e)))?;
    let root = request.read_from.clone();
    Ok(Arc::new(move |path, found| {
        let is_unread = || {
            path.strip_prefix(&root).is_ok_and(crate::is_in_system_directory)
                || filter
                    .exclude_if_present
                    .iter()
                    .any(|marker| path.join(marker).exists())
        };
        path == root || !(rules.matched(path, found.is_dir()).is_ignore() || (found.is_dir() && is_unread()))
    }))
}

/// Translates the backup options to rustic's filters, rejecting options that Restic does not support.
fn exclusions(request: &BackupRequest) -> Result<(Excludes, LocalSourceFilterOptions), EngineError> {
    let BackupOptions {
        ignore,
        ignore_cache_dirs,
        ignore_file_errors,
        ignore_dir_errors,
        ignore_unknown_types,
        compressor,
        never_compress,
        force_hash_percent: _,
        parallel_reads: _,
        first_reading: _,
    } = &request.options;

    let changes_compression =
        compressor.as_deref().is_some_and(|name| name != "zstd") || !never_compress.is_empty();
    if *ignore_file_errors || *ignore_dir_errors || ignore_unknown_types.is_some() || changes_compression {
        let why = "the Restic engine cannot skip unreadable files and always compresses with zstd";
        let advice =
            "Remove spec.errorHandling and spec.compression from the policy, or use a Kopia repository";
        return Err(EngineError::explained(ErrorClass::Failed, CONTEXT, why, advice));
    }

    let root = escape_glob(&request.read_from.to_string_lossy());
    let system = SystemEntries::of(&request.read_from).rules();
    let rules = ignore
        .iter()
        .flatten()
        .chain(&system)
        .map(|rule| exclude_glob(&root, &request::escape_braces(rule)));
    let excludes = Excludes::default().globs(rules.collect::<Vec<_>>());

    let markers = if *ignore_cache_dirs == Some(true) {
        vec!["CACHEDIR.TAG".to_owned()]
    } else {
        Vec::new()
    };
    Ok((
        excludes,
        LocalSourceFilterOptions::default().exclude_if_present(markers),
    ))
}

/// Converts a `.gitignore` rule to a rustic glob. rustic matches absolute paths, so anchored rules get `root`
/// as a prefix.
fn exclude_glob(root: &str, rule: &str) -> String {
    if rule.trim_end_matches('/').contains('/') {
        format!("!{root}/{}", rule.trim_start_matches('/'))
    } else {
        format!("!{rule}")
    }
}

fn escape_glob(path: &str) -> String {
    let mut escaped = String::new();
    for character in path.chars() {
        if matches!(character, '*' | '?' | '[' | ']' | '{' | '}' | '\\' | '!' | '#') {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}
