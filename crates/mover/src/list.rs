//! The list operation: posts all snapshots in the repository to the operator
//! (`docs/design/backups.md#mover-protocol`).
//!
//! An unreadable snapshot fails the operation, because omitting it would make it look deleted.

use crate::post::ResultsClient;
use crate::run::{Failed, failure, log};
use crate::settings::Settings;
use holdfast_engine::{Repository, SnapshotInfo};
use holdfast_protocol::chunks::{self, ListedSnapshot};
use holdfast_protocol::metadata::BackupMetadata;
use holdfast_protocol::outcome::{FailureClass, OperationResult};
use holdfast_protocol::work::{MeasureBy, ResultsEndpoint};
use std::collections::HashMap;
use std::time::Duration;

/// A third of the Job's deadline, so that a slow measurement does not fail the scan.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(500);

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
            "cannot list the repository: {count} snapshots are unreadable (first: {id}). Restore \
             their snapshot files from a copy, or remove them manually"
        ))
        .into());
    }
    let stored = measure.map(|by| repository.measure(&groups(&listing.snapshots, by), MEASURE_TIMEOUT));
    if let Some(stored) = &stored {
        log(&format!(
            "measured the stored bytes of {} of {} snapshots",
            stored.len(),
            listing.snapshots.len()
        ));
    }
    let row = |snapshot: SnapshotInfo| {
        row(
            stored.as_ref().and_then(|all| all.get(&snapshot.id).copied()),
            snapshot,
        )
    };
    let rows: Vec<ListedSnapshot> = listing.snapshots.into_iter().map(row).collect();
    let bodies = chunks::split(&rows, chunks::CHUNK_LIMIT)
        .map_err(|e| operation_failed(format!("cannot encode the snapshot list: {e}")))?;
    log(&format!(
        "posting {} snapshots in {} chunks to {}",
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
    })
}

fn row(stored_bytes: Option<u64>, snapshot: SnapshotInfo) -> ListedSnapshot {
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
        metadata: BackupMetadata::from_tags(&snapshot.tags)
            .map(Into::into)
            .unwrap_or_default(),
    }
}
