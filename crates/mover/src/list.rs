//! The list operation: posts all snapshots in the repository to the operator
//! (`docs/design/backups.md#mover-protocol`).
//!
//! An unreadable snapshot fails the operation, because omitting it would make it look deleted.

use crate::backup::restore_needs_root;
use crate::failure::{Failed, failure};
use crate::log::log;
use crate::post::ResultsClient;
use crate::resolve::{describe, records_owners};
use crate::settings::Settings;
use holdfast_core::catalog::PROTECTION_LIMIT;
use holdfast_engine::{Repository, SnapshotInfo};
use holdfast_protocol::chunks::{self, ListedMetadata, ListedSnapshot};
use holdfast_protocol::metadata::{BackupMetadata, PROTECTION_TAG};
use holdfast_protocol::outcome::{FailureClass, OperationResult};
use holdfast_protocol::work::{MeasureBy, ResultsEndpoint};
use std::collections::{HashMap, HashSet};
use std::time::Duration;

/// A third of the Job's deadline, so that a slow measurement does not fail the scan.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(500);

/// How many snapshots of a source are listed with their details. The newest may be in the recycle bin.
const WITH_DETAILS: usize = 5;

/// The IDs of the snapshots that are listed with their policy's settings. The newest of 1,024 sources fit at any size.
fn with_protection(snapshots: &[SnapshotInfo]) -> HashSet<String> {
    newest_within(snapshots, chunks::SCAN_LIMIT / 6, |snapshot| {
        let size = snapshot.tags.get(PROTECTION_TAG).map(String::len);
        size.filter(|size| *size <= PROTECTION_LIMIT)
    })
}

/// The IDs of the snapshots that are listed with what a lookup would find, so that their restores need only one Job.
fn with_owners(snapshots: &[SnapshotInfo]) -> HashSet<String> {
    newest_within(snapshots, chunks::SCAN_LIMIT / 16, |snapshot| {
        records_owners(snapshot).then(|| serde_json::json!(describe(snapshot)).to_string().len())
    })
}

/// The IDs of the newest snapshots of each source whose details, of `size` bytes, fit in `limit` bytes together. Older and
/// larger details are left out first, so that no tenant can make the listing exceed its limit.
fn newest_within(
    snapshots: &[SnapshotInfo],
    limit: usize,
    size: impl Fn(&SnapshotInfo) -> Option<usize>,
) -> HashSet<String> {
    let mut candidates = Vec::new();
    for group in groups(snapshots, MeasureBy::Source) {
        for (rank, snapshot) in group.into_iter().take(WITH_DETAILS).enumerate() {
            candidates.extend(size(snapshot).map(|size| (rank, size, &snapshot.id)));
        }
    }
    candidates.sort_unstable();
    let mut total = 0;
    let fitting = candidates.into_iter().take_while(|(rank, size, _)| {
        total += size;
        total <= if *rank == 0 { limit } else { limit / 2 }
    });
    fitting.map(|(_, _, id)| id.clone()).collect()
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

pub(crate) fn run(
    repository: &dyn Repository,
    measure: Option<MeasureBy>,
    size: bool,
    endpoint: Option<&ResultsEndpoint>,
    settings: &Settings,
) -> Result<OperationResult, Failed> {
    let operation_failed = |message: String| failure(FailureClass::OperationFailed, message);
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
    let stored = measure.map(|by| repository.measure(&groups(&listing.snapshots, by), MEASURE_TIMEOUT));
    if let Some(stored) = &stored {
        log(&format!(
            "measured the stored bytes of {} of {} backups",
            stored.len(),
            listing.snapshots.len()
        ));
    }
    let with_protection = with_protection(&listing.snapshots);
    let with_owners = with_owners(&listing.snapshots);
    let row = |mut snapshot: SnapshotInfo| {
        if !with_protection.contains(&snapshot.id) {
            snapshot.tags.remove(PROTECTION_TAG);
        }
        row(
            stored.as_ref().and_then(|all| all.get(&snapshot.id).copied()),
            with_owners.contains(&snapshot.id),
            snapshot,
        )
    };
    let rows: Vec<ListedSnapshot> = listing.snapshots.into_iter().map(row).collect();
    let bodies = chunks::split(&rows, chunks::CHUNK_LIMIT)
        .map_err(|e| operation_failed(format!("cannot encode the backup list: {e}")))?;
    log(&format!(
        "posting {} backups in {} chunks to {}",
        rows.len(),
        bodies.len(),
        endpoint.address
    ));
    let client = ResultsClient::new(endpoint, settings).map_err(operation_failed)?;
    let mut sent = 0;
    for body in &bodies {
        client.post(sent, body).map_err(operation_failed)?;
        sent += 1;
    }
    Ok(OperationResult::Listed {
        snapshots: rows.len() as u64,
        chunks: sent,
        digest: chunks::digest(bodies.iter().map(Vec::as_slice)),
        // The listing is valid even if the size is unreadable.
        stored_bytes: if size {
            repository.stored_bytes().ok()
        } else {
            None
        },
    })
}

fn row(stored_bytes: Option<u64>, with_owners: bool, mut snapshot: SnapshotInfo) -> ListedSnapshot {
    let tag = BackupMetadata::from_tags(&snapshot.tags);
    let metadata = ListedMetadata {
        restore_needs_root: tag.clone().is_some_and(restore_needs_root),
        resolved: with_owners.then(|| Box::new(describe(&snapshot))),
        protection: snapshot.tags.remove(PROTECTION_TAG),
        ..tag.map(Into::into).unwrap_or_default()
    };
    ListedSnapshot {
        snapshot_id: snapshot.id,
        source: snapshot.source,
        start_time: snapshot.start,
        size_bytes: snapshot.sizes.map(|s| s.size_bytes),
        stored_bytes,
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
        assert_eq!(with_protection(&all).len(), 1024);
    }
}
