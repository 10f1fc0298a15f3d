//! Backs up directories to a Restic repository.

use super::convert::{self, failed};
use super::source_errors::WatchedSource;
use super::writer::Writer;
use super::{Connection, hex, root_dir};
use crate::{BackupOptions, BackupRequest, EngineError, ErrorClass, SnapshotInfo, request};
use jiff::Timestamp;
use rustic_core::repofile::{IndexId, SnapshotFile};
use rustic_core::{
    Excludes, IndexedIdsStatus, LocalSource, LocalSourceFilterOptions, LocalSourceSaveOptions, ParentOptions,
};
use std::collections::BTreeMap;
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;
use std::sync::Arc;

pub(super) const CONTEXT: &str = "the backup failed";

/// A repository whose index omits the locations of data blobs, which a backup does not need.
pub(super) type BackupIndex = rustic_core::Repository<IndexedIdsStatus>;

impl Connection {
    /// Implements [`crate::Repository::back_up`]. As in restic, the parent of a snapshot is the newest one with the same
    /// hostname and path.
    pub(super) fn back_up_all(
        &self,
        writer: &Arc<Writer>,
        requests: &[BackupRequest],
        taken: &mut dyn FnMut(usize, &SnapshotInfo),
    ) -> Result<(), EngineError> {
        let mut newest: BTreeMap<(String, String), (Timestamp, String)> = BTreeMap::new();
        let mut snapshots = self.list_except(&self.skipped)?.snapshots;
        for known in &snapshots {
            let key = (known.source.hostname.clone(), known.source.path.clone());
            let entry = (known.start, known.id.clone());
            if newest.get(&key).is_none_or(|latest| *latest < entry) {
                newest.insert(key, entry);
            }
        }
        let mut index: Option<BackupIndex> = None;
        for (number, request) in requests.iter().enumerate() {
            let key = (request.source.hostname.clone(), request.source.path.clone());
            let (mut done, packed) = if crate::block::is_device(&request.read_from) {
                index = None;
                let file = self.back_up_device(writer, request)?;
                (convert::info(hex(file.id), &file), None)
            } else {
                let was_empty = self
                    .opened
                    .list::<IndexId>()
                    .is_ok_and(|mut all| all.next().is_none());
                let ready = match index.take() {
                    Some(ready) => ready,
                    None => self
                        .reopen(writer.clone())
                        .and_then(|opened| opened.to_indexed_ids())
                        .map_err(|e| convert::index_failed(CONTEXT, &e))?,
                };
                let file = back_up_directory(writer, request, &ready, newest.get(&key).map(|(_, id)| id))?;
                // The in-memory index omits newly added blobs, so reuse it only if there are none.
                let added = file
                    .summary
                    .as_ref()
                    .is_none_or(|s| s.data_blobs + s.tree_blobs > 0);
                if !added {
                    index = Some(ready);
                }
                // rustic deduplicates across sources, so its figure is right only if the repository had no data.
                let summary = if was_empty { file.summary.as_ref() } else { None };
                (
                    convert::info(hex(file.id), &file),
                    summary.map(|s| s.data_added_packed),
                )
            };
            let earlier = snapshots.iter().filter(|known| known.source == done.source);
            let added = packed.or_else(|| self.measure_added(earlier.max_by_key(|known| known.start), &done));
            if let Some(sizes) = &mut done.sizes {
                sizes.bytes_new = added;
            }
            newest.insert(key, (done.start, done.id.clone()));
            taken(number, &done);
            snapshots.push(done);
        }
        Ok(())
    }
}

fn back_up_directory(
    writer: &Writer,
    request: &BackupRequest,
    index: &BackupIndex,
    parent: Option<&String>,
) -> Result<SnapshotFile, EngineError> {
    let uid = &request.snapshot_uid;
    let unreadable = |why: String| {
        EngineError::new(
            ErrorClass::SourceUnreadable,
            CONTEXT,
            why,
            "No backup was saved. Check that the source volume is mounted and readable by the Job's \
                 user",
        )
    };
    let displayed = request.read_from.display();
    fs::read_dir(&request.read_from).map_err(|cause| unreadable(format!("{displayed}: {cause}")))?;
    let snapshot = convert::snapshot_file(request, Timestamp::now())?;
    let (excludes, filter) = exclusions(request)?;
    let save = LocalSourceSaveOptions::default();
    let source = LocalSource::new(save, &excludes, &filter, &[&request.read_from])
        .map_err(|e| unreadable(convert::reason(&e)))?;
    let root_dir = root_dir::read(request).map_err(|cause| unreadable(format!("{displayed}: {cause}")))?;
    let source = WatchedSource {
        root_dir: root_dir.map(|node| (request.read_from.clone(), node)),
        inner: source,
        source_errors: Arc::clone(&writer.source_errors),
    };
    // Without a parent every file is read. rustic cannot do that for only some of the files.
    let percent = u64::from(request.options.force_hash_percent.unwrap_or(0));
    let reads_every_file = RandomState::new().hash_one(uid) % 100 < percent;
    let parent = if reads_every_file { None } else { parent };
    // Pass the parent snapshot explicitly, so that rustic does not read every snapshot to find it.
    let parents = ParentOptions::default()
        .force(parent.is_none())
        .parents(parent.cloned().into_iter().collect::<Vec<_>>());
    let options = rustic_core::BackupOptions::default()
        .as_path(Some(PathBuf::from(&request.source.path)))
        .no_scan(true)
        .parent_opts(parents);
    let done = index.archive(
        &options,
        &source,
        snapshot,
        std::slice::from_ref(&request.read_from),
    );
    if let Some(fault) = writer.source_errors.summary() {
        return Err(unreadable(fault));
    }
    done.map_err(|e| failed(CONTEXT, &e))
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
    } = &request.options;
    let other = compressor.as_deref().is_some_and(|name| name != "zstd") || !never_compress.is_empty();
    if *ignore_file_errors || *ignore_dir_errors || ignore_unknown_types.is_some() || other {
        let why = "the Restic engine cannot skip unreadable files and always compresses with zstd";
        let advice =
            "Remove spec.errorHandling and spec.compression from the policy, or use a Kopia repository";
        return Err(EngineError::explained(ErrorClass::Failed, CONTEXT, why, advice));
    }
    let root = escape_glob(&request.read_from.to_string_lossy());
    let rules = ignore
        .iter()
        .flatten()
        .map(|rule| exclude_glob(&root, &request::escape_braces(rule)));
    let excludes = Excludes::default().globs(rules.collect::<Vec<_>>());
    let markers = if *ignore_cache_dirs == Some(true) {
        vec!["CACHEDIR.TAG"]
    } else {
        Vec::new()
    };
    let markers: Vec<String> = markers.into_iter().map(str::to_owned).collect();
    Ok((
        excludes,
        LocalSourceFilterOptions::default().exclude_if_present(markers),
    ))
}

/// Converts a `.gitignore` rule to a rustic glob. rustic matches absolute paths, so anchored rules get `root`
/// as a prefix.
fn exclude_glob(root: &str, rule: &str) -> String {
    match rule.trim_end_matches('/').contains('/') {
        true => format!("!{root}/{}", rule.trim_start_matches('/')),
        false => format!("!{rule}"),
    }
}

fn escape_glob(path: &str) -> String {
    let special = |c: char| matches!(c, '*' | '?' | '[' | ']' | '{' | '}' | '\\' | '!' | '#');
    let escaped = path
        .chars()
        .flat_map(|c| special(c).then_some('\\').into_iter().chain([c]));
    escaped.collect()
}
