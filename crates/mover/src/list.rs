//! The list operation: posts all snapshots in the repository to the operator
//! (`docs/design/movers.md#mover-protocol`).
//!
//! An unreadable snapshot fails the operation, because omitting it would make it look deleted.

use crate::backup::restore_needs_root;
use crate::failure::{Failed, failure, operation_failed};
use crate::job::post::ResultsClient;
use crate::job::settings::Settings;
use crate::log::log;
use crate::resolve::{describe, records_owners};
use holdfast_core::catalog::PROTECTION_LIMIT;
use holdfast_engine::{Repository, SnapshotInfo};
use holdfast_protocol::chunks::{self, ListedMetadata, ListedSnapshot};
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::metadata::{BackupMetadata, PROTECTION_TAG};
use holdfast_protocol::outcome::{FailureClass, OperationResult};
use holdfast_protocol::work::{MeasureBy, ResultsEndpoint};
use std::collections::{HashMap, HashSet};
use std::time::Duration;

/// A third of the Job's deadline, so that a slow measurement does not fail the scan.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(500);

/// How many snapshots of a source are listed with their details. The newest may be in the recycle bin.
const DETAILED_PER_SOURCE: usize = 5;

/// The bytes of a listing that the policies' settings may take.
const PROTECTION_BUDGET: usize = chunks::SCAN_LIMIT / 6;
/// The bytes of a listing that the results of lookups may take.
const OWNERS_BUDGET: usize = chunks::SCAN_LIMIT / 16;

/// The sizes that a scan measures.
#[derive(Clone, Copy)]
pub(crate) struct Measurements {
    /// The stored bytes of each snapshot, counting shared data once in each of these groups.
    pub(crate) snapshots: Option<MeasureBy>,
    /// The stored bytes of the whole repository.
    pub(crate) repository: bool,
}

/// A snapshot whose details may be listed. The order of the fields is the order of preference.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate<'a> {
    /// The number of newer snapshots of the same source.
    rank: usize,
    size: usize,
    id: &'a SnapshotId,
}

/// The IDs of the snapshots that are listed with their policy's settings. The newest of 1,024 sources fit at any size.
fn ids_with_protection(snapshots: &[SnapshotInfo]) -> HashSet<SnapshotId> {
    newest_within(snapshots, PROTECTION_BUDGET, |snapshot| {
        let size = snapshot.tags.get(PROTECTION_TAG).map(String::len);
        size.filter(|size| *size <= PROTECTION_LIMIT)
    })
}

/// The IDs of the snapshots that are listed with what a lookup would find, so that their restores need only one Job.
fn ids_with_owners(snapshots: &[SnapshotInfo]) -> HashSet<SnapshotId> {
    newest_within(snapshots, OWNERS_BUDGET, |snapshot| {
        records_owners(snapshot).then(|| serde_json::json!(describe(snapshot)).to_string().len())
    })
}

/// The IDs of the newest snapshots of each source whose details, of `size` bytes, fit in `limit` bytes together. Older and
/// larger details are left out first, so that no tenant can make the listing exceed its limit.
fn newest_within(
    snapshots: &[SnapshotInfo],
    limit: usize,
    size: impl Fn(&SnapshotInfo) -> Option<usize>,
) -> HashSet<SnapshotId> {
    let mut candidates = Vec::new();
    for group in groups(snapshots, MeasureBy::Source) {
        for (rank, snapshot) in group.into_iter().take(DETAILED_PER_SOURCE).enumerate() {
            if let Some(size) = size(snapshot) {
                candidates.push(Candidate {
                    rank,
                    size,
                    id: &snapshot.id,
                });
            }
        }
    }
    candidates.sort_unstable();

    let mut ids = HashSet::new();
    let mut total = 0;
    for candidate in candidates {
        total += candidate.size;
        // Older snapshots are added only while less than half of the limit is used.
        let allowed = if candidate.rank == 0 { limit } else { limit / 2 };
        if total > allowed {
            break;
        }
        ids.insert(candidate.id.to_owned());
    }
    ids
}

/// The snapshots of each group, newest first. The groups are in random order, so that measurements that run out of
/// time do not always omit the same ones.
fn groups(snapshots: &[SnapshotInfo], by: MeasureBy) -> Vec<Vec<&SnapshotInfo>> {
    let mut newest_first: Vec<_> = snapshots.iter().collect();
    newest_first.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.start));

    let mut groups: HashMap<_, Vec<_>> = HashMap::new();
    for snapshot in newest_first {
        let source = (by == MeasureBy::Source).then_some(&snapshot.source);
        groups
            .entry((&snapshot.source.hostname, source))
            .or_default()
            .push(snapshot);
    }
    groups.into_values().collect()
}

/// Lists the repository, posts the listing, and returns the counts and the digest with which the operator checks it.
pub(crate) fn run(
    repository: &dyn Repository,
    measurements: Measurements,
    endpoint: Option<&ResultsEndpoint>,
    settings: &Settings,
) -> Result<OperationResult, Failed> {
    let endpoint = endpoint.ok_or_else(|| {
        let message = "the job spec requests a listing but has no `results` endpoint";
        failure(FailureClass::InvalidWork, message)
    })?;

    let listing = repository.list()?;
    if let Some(id) = listing.unreadable.first() {
        let count = listing.unreadable.len();
        return Err(operation_failed(format!(
            "cannot list the repository: {count} backups are unreadable (first: {id}). Restore \
             their metadata files from a copy, or remove them manually"
        ))
        .into());
    }

    let stored = measurements
        .snapshots
        .map(|by| repository.measure(&groups(&listing.snapshots, by), MEASURE_TIMEOUT));
    if let Some(stored) = &stored {
        log(&format!(
            "measured the stored bytes of {} of {} backups",
            stored.len(),
            listing.snapshots.len()
        ));
    }

    let mut rows = rows(listing.snapshots);
    if let Some(stored) = &stored {
        for row in &mut rows {
            row.stored_bytes = stored.get(&row.snapshot_id).copied();
        }
    }

    let bodies = chunks::split(&rows, chunks::CHUNK_LIMIT)
        .map_err(|e| operation_failed(format!("cannot encode the backup list: {e}")))?;
    log(&format!(
        "posting {} backups in {} chunks to {}",
        rows.len(),
        bodies.len(),
        endpoint.address
    ));

    let client = ResultsClient::new(endpoint, settings)?;
    let mut sent = 0;
    for body in &bodies {
        client.post_chunk(sent, body)?;
        sent += 1;
    }

    Ok(OperationResult::Listed {
        snapshots: rows.len() as u64,
        chunks: sent,
        digest: chunks::digest(bodies.iter().map(Vec::as_slice)),
        // The listing is valid even if the size is unreadable.
        stored_bytes: if measurements.repository {
            repository.stored_bytes().ok()
        } else {
            None
        },
    })
}

fn rows(snapshots: Vec<SnapshotInfo>) -> Vec<ListedSnapshot> {
    let with_protection = ids_with_protection(&snapshots);
    let with_owners = ids_with_owners(&snapshots);

    let mut rows = Vec::with_capacity(snapshots.len());
    for mut snapshot in snapshots {
        let tag = BackupMetadata::from_tags(&snapshot.tags);
        let mut metadata = tag.clone().map(ListedMetadata::from).unwrap_or_default();
        metadata.data_time = tag.as_ref().and_then(|tag| tag.data_time(snapshot.start));
        metadata.restore_needs_root = tag.is_some_and(restore_needs_root);

        if with_owners.contains(&snapshot.id) {
            metadata.resolved = Some(Box::new(describe(&snapshot)));
        }
        if with_protection.contains(&snapshot.id) {
            metadata.protection = snapshot.tags.remove(PROTECTION_TAG);
        }
        rows.push(row(snapshot, metadata));
    }
    rows
}

fn row(snapshot: SnapshotInfo, metadata: ListedMetadata) -> ListedSnapshot {
    ListedSnapshot {
        snapshot_id: snapshot.id,
        source: snapshot.source,
        start_time: snapshot.start,
        end_time: snapshot.end,
        size_bytes: snapshot.sizes.map(|s| s.size_bytes),
        stored_bytes: None,
        cluster: snapshot.cluster,
        snapshot_uid: snapshot.snapshot_uid,
        pinned: snapshot.pinned,
        pin_is_ours: snapshot.pin_is_ours,
        partial: snapshot.sizes.is_some_and(|s| s.files_failed > 0),
        metadata,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support;

    #[test]
    fn largest_settings_of_a_thousand_sources_are_listed_and_more_are_bounded() {
        let snapshot = |n: usize| SnapshotInfo {
            tags: [(PROTECTION_TAG.to_owned(), " ".repeat(PROTECTION_LIMIT))].into(),
            ..test_support::snapshot(&n.to_string(), &format!("/{n}"))
        };
        let all: Vec<_> = (0..1100).map(snapshot).collect();
        assert_eq!(ids_with_protection(&all).len(), 1024);
    }
}
