//! The resolve operation: selects the snapshot that a Restore asks for, without writing anything.

use crate::failure::{Failed, failure};
use crate::log::log;
use crate::tree;
use holdfast_core::history::Provenance;
use holdfast_core::restore::{Candidate, Choice, FileAccess, before_move, other_names, search};
use holdfast_engine::backup::survey::Owners;
use holdfast_engine::files::{self, Entry, FileKind};
use holdfast_engine::{
    EngineError, Listing, Repository, SnapshotInfo, SourceId, TAG_OMITTED, is_in_system_directory,
};
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::metadata::{BackupMetadata, BackupUser};
use holdfast_protocol::outcome::{FailureClass, OperationResult};
use holdfast_protocol::restore::{Lookup, NAMES_LIMIT, ResolvedSnapshot, RestoreResult, SnapshotQuery};
use holdfast_protocol::work::short_id;
use std::path::PathBuf;

/// Maximum paths reported for an ambiguous query.
const MAX_PATHS: usize = 10;
/// Maximum bytes of the summary of omissions, so that the result fits a termination message.
const OMITTED_LENGTH: usize = 400;

pub(crate) fn run(
    repository: &dyn Repository,
    cluster: &str,
    wanted: &SnapshotQuery,
) -> Result<OperationResult, Failed> {
    let mut listing = list(repository, wanted)?;
    let mut lookup = resolve_in(&listing, cluster, wanted)?;

    // Without a snapshot, the Restore may leave its volume empty. Only a complete listing shows whether the PVC has
    // backups under another name.
    if wanted.path.is_some() && lookup.found.is_none() {
        listing = repository.list()?;
        lookup = resolve_in(&listing, cluster, wanted)?;
    }

    if let Some(found) = &mut lookup.found
        && let Some(snapshot) = listing.find(&found.snapshot_id)
        && let Some(owners) = read_owners(repository, snapshot, &wanted.selection)
    {
        found.owners = owners;
    }
    Ok(OperationResult::Restore(RestoreResult::Resolved(lookup)))
}

/// Lists at least the snapshots that can match the query.
pub(crate) fn list(repository: &dyn Repository, wanted: &SnapshotQuery) -> Result<Listing, EngineError> {
    match source_of(wanted) {
        Some(source) => repository.list_source(&source),
        None => repository.list(),
    }
}

/// `None` if the query has no path.
pub(crate) fn source_of(wanted: &SnapshotQuery) -> Option<SourceId> {
    Some(SourceId {
        username: wanted.username.clone(),
        hostname: wanted.hostname.clone(),
        path: wanted.path.clone()?,
    })
}

/// Finds a snapshot that is probably of `source`. Reads the repository only if the snapshot is not among the `listed` ones.
pub(crate) fn find_by_id(
    repository: &dyn Repository,
    listed: &Listing,
    source: &SourceId,
    id: &SnapshotId,
) -> Result<Option<SnapshotInfo>, EngineError> {
    if let Some(snapshot) = listed.find(id) {
        return Ok(Some(snapshot.clone()));
    }
    if let Some(snapshot) = repository.list_including(source, &[id])?.find(id) {
        return Ok(Some(snapshot.clone()));
    }

    // A renamed policy has another source.
    Ok(repository.list()?.find(id).cloned())
}

/// Whether the snapshot's tag has the owners of its files. Only Holdfast scans a source for them.
pub(crate) fn records_owners(snapshot: &SnapshotInfo) -> bool {
    BackupMetadata::from_tags(&snapshot.tags).is_some_and(|tag| tag.unallocated.is_some())
}

/// The owners of the selection, unless the snapshot's tag already has them or they are unknown.
fn read_owners(
    repository: &dyn Repository,
    snapshot: &SnapshotInfo,
    selection: &[String],
) -> Option<Vec<BackupUser>> {
    let selection: Vec<_> = selection.iter().map(|path| tree::relative(path)).collect();
    let was_scanned = records_owners(snapshot);
    if selection.is_empty() || (was_scanned && selection.contains(&PathBuf::new())) {
        return None;
    }

    // The restore reports an unreadable directory, or skips it if asked to.
    let owners = count_owners(repository, snapshot, &selection).ok()?.most_common();
    // Other tools record root for data that has no owner, such as a database dump from a pipe.
    (was_scanned || owners.iter().any(|owner| owner.uid != Some(0))).then_some(owners)
}

fn count_owners(
    repository: &dyn Repository,
    snapshot: &SnapshotInfo,
    selection: &[PathBuf],
) -> Result<Owners, EngineError> {
    let reader = repository.reader()?;
    let selection = selection
        .iter()
        .map(|path| files::real_path(&*reader, snapshot, path));
    let selection = selection.collect::<Result<Vec<_>, _>>()?;

    let mut owners = Owners::default();
    files::walk(&*reader, snapshot, &mut |path, Entry { info, .. }| {
        // A system directory counts only if the selection names a path in it.
        let is_selected = selection.iter().any(|selected| {
            path.starts_with(selected) && (is_in_system_directory(selected) || !is_in_system_directory(path))
        });
        if is_selected && matches!(info.kind, FileKind::File(_) | FileKind::Directory) {
            owners.add(info.access.uid, info.access.gid, info.kind == FileKind::Directory);
        }
        is_selected || selection.iter().any(|selected| selected.starts_with(path))
    })?;
    Ok(owners)
}

/// What the backup did not store. The tag is untrusted, and the plugin prints the result.
fn omitted(info: &SnapshotInfo) -> Option<String> {
    let failed = info
        .sizes
        .map(|sizes| sizes.files_failed)
        .filter(|count| *count > 0);
    let unreadable = failed.map(|count| format!("unreadable files and directories ({count})"));
    let parts: Vec<_> = unreadable
        .into_iter()
        .chain(info.tags.get(TAG_OMITTED).cloned())
        .collect();

    let mut text = holdfast_protocol::text::printable(&parts.join("; "));
    text.truncate(text.ceil_char_boundary(OMITTED_LENGTH));
    (!text.is_empty()).then_some(text)
}

/// See [`BackupMetadata::data_time()`].
pub(crate) fn data_time(info: &SnapshotInfo) -> Option<jiff::Timestamp> {
    BackupMetadata::from_tags(&info.tags)?.data_time(info.start)
}

/// What the snapshot itself records, regardless of the other snapshots and of the cluster that reads it.
pub(crate) fn describe(info: &SnapshotInfo) -> ResolvedSnapshot {
    let metadata = BackupMetadata::from_tags(&info.tags);

    ResolvedSnapshot {
        snapshot_id: info.id.clone(),
        source: info.source.clone(),
        start_time: info.start,
        data_time: data_time(info),
        backup_user: metadata.as_ref().map(|tag| tag.user.clone().into()),
        application_user: metadata
            .as_ref()
            .and_then(|tag| tag.application.clone().map(Box::new)),
        volume: metadata.as_ref().and_then(|tag| tag.volume.clone().map(Box::new)),
        size_bytes: info.sizes.map(|s| s.size_bytes),
        application_access: metadata
            .as_ref()
            .and_then(|tag| tag.access.clone())
            .filter(|name| FileAccess::parse(name).is_some()),
        omitted: omitted(info),
        changed_database: metadata.as_ref().and_then(|tag| tag.changed_database.clone()),
        owners: metadata.iter().flat_map(|tag| tag.owners.clone()).collect(),
        provenance: metadata
            .as_ref()
            .and_then(provenance)
            .map(|record| record.lineage_only().to_string()),
        earlier_data_time: None,
    }
}

/// Evaluates the query against a listing. Fails if an unreadable snapshot could be the requested one.
pub(crate) fn resolve_in(listing: &Listing, cluster: &str, query: &SnapshotQuery) -> Result<Lookup, Failed> {
    let lookup = match &query.snapshot_id {
        Some(id) => select_by_id(listing, query, id)?,
        None => select_by_time(listing, cluster, query)?,
    };

    match &lookup.found {
        Some(found) => log(&format!("resolved to backup {}", found.snapshot_id)),
        None => log("no backup matches"),
    }
    Ok(lookup)
}

/// Whether the snapshot has the query's user name and host name, and its path if the query has one.
pub(crate) fn has_identity(info: &SnapshotInfo, query: &SnapshotQuery) -> bool {
    info.source.username == query.username
        && info.source.hostname == query.hostname
        && query.path.as_ref().is_none_or(|path| *path == info.source.path)
}

fn select_by_id(listing: &Listing, query: &SnapshotQuery, id: &SnapshotId) -> Result<Lookup, Failed> {
    let of_identity: Vec<_> = listing
        .snapshots
        .iter()
        .filter(|info| has_identity(info, query))
        .collect();
    let found = of_identity.iter().find(|info| info.id == *id);
    if found.is_none() {
        ensure_all_readable(listing)?;
    }

    Ok(Lookup {
        found: found.map(|info| Box::new(describe(info))),
        of_identity: of_identity.len() as u64,
        ..Lookup::default()
    })
}

fn select_by_time(listing: &Listing, cluster: &str, query: &SnapshotQuery) -> Result<Lookup, Failed> {
    ensure_all_readable(listing)?;

    let (excluded, eligible): (Vec<_>, Vec<_>) = listing.snapshots.iter().partition(|info| {
        has_identity(info, query) && (is_among(info, &query.binned) || has_failed(info, query))
    });
    let candidates: Vec<_> = eligible.into_iter().filter_map(candidate).collect();

    let mut lookup = Lookup::default();
    match search(&candidates, query, cluster) {
        Choice::Found {
            snapshot,
            earlier,
            later,
        } => {
            let found = listing.find(&snapshot.id).map(|info| ResolvedSnapshot {
                earlier_data_time: earlier,
                ..describe(info)
            });
            lookup.found = found.map(Box::new);
            lookup.of_identity = 1;
            lookup.passed_over = later;
        }
        Choice::Nothing { of_identity, oldest } => {
            let others = other_names(&candidates, query, cluster);
            lookup.of_identity = (of_identity + excluded.len()) as u64;
            lookup.oldest = oldest;
            lookup.others = others.into_iter().take(NAMES_LIMIT).collect();
            lookup.passed_over = before_move(&candidates, query, cluster);
        }
        Choice::Ambiguous(paths) => {
            lookup.of_identity = paths.len() as u64;
            lookup.paths = paths.into_iter().take(MAX_PATHS).collect();
        }
    }
    Ok(lookup)
}

fn is_among(info: &SnapshotInfo, short_ids: &[String]) -> bool {
    short_ids.iter().any(|id| id == short_id(&info.id))
}

/// Whether the backup failed although it stored this snapshot.
fn has_failed(info: &SnapshotInfo, query: &SnapshotQuery) -> bool {
    is_among(info, &query.failed) || BackupMetadata::from_tags(&info.tags).is_some_and(|tag| tag.inconsistent)
}

/// Fails if any snapshot is unreadable, because it could be the requested one.
pub(crate) fn ensure_all_readable(listing: &Listing) -> Result<(), Failed> {
    match listing.unreadable.as_slice() {
        [] => Ok(()),
        [first, ..] => {
            let message = format!(
                "cannot select a backup: {} backups are unreadable (first: {first}). Repair the \
                 repository, or specify a readable backup by id",
                listing.unreadable.len()
            );
            Err(failure(FailureClass::BackendUnreachable, message).into())
        }
    }
}

fn provenance(tag: &BackupMetadata) -> Option<Provenance> {
    Provenance::parse(tag.provenance.as_ref()?)
}

/// `None` for the safety backup of a rollback, which holds the data that a user discarded.
fn candidate(info: &SnapshotInfo) -> Option<Candidate> {
    let metadata = BackupMetadata::from_tags(&info.tags);
    if metadata.as_ref().is_some_and(|tag| tag.safety) {
        return None;
    }

    Some(Candidate {
        id: info.id.clone(),
        username: info.source.username.clone(),
        hostname: info.source.hostname.clone(),
        path: info.source.path.clone(),
        start: info.start,
        data_time: metadata.as_ref().and_then(|tag| tag.data_time(info.start)),
        size_bytes: info.sizes.map(|sizes| sizes.size_bytes),
        provenance: metadata.as_ref().and_then(provenance),
        pvc: metadata.and_then(|tag| tag.pvc),
        cluster: info.cluster.clone(),
    })
}
