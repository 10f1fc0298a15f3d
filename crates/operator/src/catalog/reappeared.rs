//! Protects snapshots that a scan lists although their deletion was confirmed
//! (`docs/design/deletion.md#reappeared-backups`).
//!
//! A replica and a restored bucket have the unique ID of the original, so the operator cannot tell a lost deletion from
//! a recovery. A reappeared snapshot is therefore recorded in the journal as retained. Like any retained snapshot, it
//! becomes a discovered Snapshot, and a policy that adopts it later cannot delete its data.

use super::adopt::AdoptingPolicy;
use super::plan::is_discovered;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::context::{Context, Error};
use crate::repository_state::batch_log::{ConfirmedDeletion, LogEntry};
use crate::repository_state::journal::{self, Entries, Entry, NewEntry};
use crate::repository_state::lease::DeletionLease;
use holdfast_api::DeletedSnapshot;
use holdfast_api::shared::DeletionPolicy;
use holdfast_core::reasons::Reason;
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::ids::SnapshotId;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// A listed snapshot, and the record of its deletion.
pub struct Reappeared<'a> {
    listed: &'a ListedSnapshot,
    deletion: &'a LogEntry,
}

/// Returns the `deleted` snapshots that are listed, unless an object manages them again or an earlier scan has
/// already recorded them in the journal.
#[must_use]
pub fn find<'a>(
    listing: &'a [ListedSnapshot],
    deleted: &HashMap<&SnapshotId, ConfirmedDeletion<'a>>,
    snapshots: &[Arc<SnapshotView>],
    binned: &[Arc<DeletedSnapshot>],
    journal: &Entries,
) -> Vec<Reappeared<'a>> {
    let managed = snapshots.iter().filter(|view| !is_discovered(view));
    let binned = binned.iter().map(|entry| &entry.spec.snapshot.id);
    let managed: HashSet<&SnapshotId> = managed
        .filter_map(|view| view.snapshot_id())
        .chain(binned)
        .collect();

    listing
        .iter()
        .filter_map(|listed| {
            let id = &listed.snapshot_id;
            let deletion = deleted.get(id)?;
            let is_new = journal
                .get(listed)
                .is_none_or(|entry| entry.is_older(deletion.confirmed_at));
            (is_new && !managed.contains(id)).then_some(Reappeared {
                listed,
                deletion: deletion.entry,
            })
        })
        .collect()
}

/// Reports the snapshots and records them as retained. If the journal cannot be written, pauses adoption instead, so
/// that the scan can still make the snapshots available for a restore.
pub async fn retain(
    ctx: &Context,
    view: &RepositoryView,
    reappeared: &[Reappeared<'_>],
    adopters: &[AdoptingPolicy],
) -> Result<(), Error> {
    let unique_id = view.unique_id().unwrap_or_default();
    let now = ctx.clock.now();

    // Before the journal write, so that a crash repeats the warning instead of losing it.
    let note = format!(
        "Deleted backups are in the repository again: {}. This is expected after switching to a replica or \
         restoring the storage. Holdfast keeps their data and lists them as Snapshots with origin: discovered. \
         If the storage was not changed on purpose, check whether it serves stale data.",
        reappeared.len()
    );
    ctx.events
        .warn(view, Reason::DeletedSnapshotsReappeared, &note, "CheckRepository")
        .await;
    ctx.metrics.reappeared(&view.key, reappeared.len() as u64);

    let policies: HashMap<_, _> = adopters.iter().map(|a| (&a.source, &a.policy)).collect();
    let entries = reappeared
        .iter()
        .map(|Reappeared { listed, deletion }| NewEntry {
            unique_id: unique_id.to_owned(),
            snapshot_id: listed.snapshot_id.clone(),
            entry: Entry {
                policy: DeletionPolicy::Retain,
                // The current policy must not adopt the snapshot, which could displace other backups in its retention.
                policy_uid: policies.get(&listed.source).and_then(|p| p.metadata.uid.clone()),
                snapshot_uid: deletion.uid.clone(),
                at: Some(now),
                fingerprint: Some(journal::fingerprint(&listed.source, listed.start_time)),
                ..Entry::default()
            },
        })
        .collect();

    let report = journal::record(ctx, entries).await?;
    if !report.rejected.is_empty() || !report.failed.is_empty() {
        let mut lease = DeletionLease::read(ctx, unique_id).await?;
        lease.set_journal_gap(ctx, Some(now)).await?;
    }
    Ok(())
}
