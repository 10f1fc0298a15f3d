//! Copies pins and changed snapshot IDs from a repository listing to the status of Snapshot objects, so that
//! retention respects pins set with other tools.
//!
//! Pinning changes a snapshot's ID; [`holdfast_core::pins::resolve_id`] finds the new one. The result of a pin
//! Job that finished after the scan started takes precedence. Terminating objects are skipped because the
//! delete Job resolves their IDs by the same rule.

use super::plan::{Scan, is_discovered};
use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::repository_state::snapshot_status::{
    self, listed_again, observed_pin, pin_is_older_than, pin_result_lost_at, record_pin,
};
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_core::pins::{Found, Recorded, Seen, TaggedObject, resolve_id};
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::work::SourceId;
use jiff::Timestamp;
use std::cell::LazyCell;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// Returns the Snapshots whose pin or ID differs from the listing.
#[must_use]
pub fn changes<'a>(scan: &Scan<'a>) -> Vec<(Arc<SnapshotView>, &'a ListedSnapshot)> {
    let by_id: HashMap<&SnapshotId, &'a ListedSnapshot> = scan
        .listing
        .iter()
        .map(|entry| (&entry.snapshot_id, entry))
        .collect();
    // Built lazily: an unlisted ID is rare.
    let resolver = LazyCell::new(|| IdResolver::new(scan));

    scan.snapshots
        .iter()
        .filter(|view| !is_discovered(view) && listing_applies(view, scan))
        .filter_map(|view| {
            let listed = match by_id.get(view.snapshot_id()?) {
                Some(listed) => *listed,
                None => *by_id.get(&resolver.new_id(view)?)?,
            };
            differs(view, listed).then(|| (Arc::clone(view), listed))
        })
        .collect()
}

/// Finds the listed snapshot of an object whose recorded ID is not listed.
struct IdResolver<'a> {
    cluster: &'a str,
    by_source: HashMap<&'a SourceId, Vec<&'a ListedSnapshot>>,
    /// The IDs of managed Snapshots and bin entries.
    recorded: HashSet<&'a SnapshotId>,
    /// The UIDs of managed Snapshots.
    uids: HashSet<&'a str>,
}

impl<'a> IdResolver<'a> {
    fn new(scan: &Scan<'a>) -> Self {
        let mut by_source: HashMap<&SourceId, Vec<&ListedSnapshot>> = HashMap::new();
        for entry in scan.listing {
            by_source.entry(&entry.source).or_default().push(entry);
        }

        let managed = scan.snapshots.iter().filter(|view| !is_discovered(view));
        let binned = scan.binned.iter().map(|entry| &entry.spec.snapshot.id);
        Self {
            cluster: scan.adoption.cluster,
            by_source,
            recorded: managed
                .clone()
                .filter_map(|view| view.snapshot_id())
                .chain(binned)
                .collect(),
            uids: managed.map(|view| view.uid()).collect(),
        }
    }

    fn new_id(&self, view: &SnapshotView) -> Option<SnapshotId> {
        let identity = Recorded {
            uid: view.uid(),
            id: view.snapshot_id()?,
            start: view.status.as_ref()?.timing.as_ref()?.start_time,
            cluster: self.cluster,
        };

        let source = view.source()?;
        let candidates = self.by_source.get(&source)?.iter().map(|entry| Found {
            id: &entry.snapshot_id,
            start: entry.start_time,
            cluster: entry.cluster.as_deref(),
            object: entry.snapshot_uid.as_deref().map(|uid| TaggedObject {
                uid,
                exists: self.uids.contains(uid),
            }),
            recorded: self.recorded.contains(&entry.snapshot_id),
        });
        resolve_id(&identity, candidates).cloned()
    }
}

/// Whether the listing is of the object's repository and newer than its pin status.
fn listing_applies(view: &SnapshotView, scan: &Scan<'_>) -> bool {
    view.metadata.deletion_timestamp.is_none()
        && view.phase() == Some(SnapshotPhase::Succeeded)
        && view.recorded_unique_id() == Some(scan.unique_id)
        && pin_is_older_than(view, scan.started)
}

fn differs(view: &SnapshotView, listed: &ListedSnapshot) -> bool {
    view.snapshot_id() != Some(&listed.snapshot_id)
        || observed_pin(view) != listed_pin(listed)
        || pin_result_lost_at(view).is_some()
}

fn listed_pin(listed: &ListedSnapshot) -> Seen {
    Seen {
        pinned: listed.pinned,
        set_by_operator: listed.pin_is_ours,
    }
}

/// Writes the listed ID and pin to the status. Fails with a conflict if the object has changed.
pub async fn record(
    ctx: &Context,
    view: &SnapshotView,
    listed: &ListedSnapshot,
    started: Timestamp,
) -> Result<(), Error> {
    let now = ctx.clock.now();
    let generation = view.metadata.generation;
    if view.snapshot_id() != Some(&listed.snapshot_id) {
        tracing::info!(
            snapshot = %view.key(), recorded = view.snapshot_id().unwrap_or_default().as_str(), now = listed.snapshot_id.as_str(),
            "recording the snapshot's new ID"
        );
    }

    snapshot_status::update(ctx, view, |status| {
        let id = &listed.snapshot_id;
        record_pin(status, id, listed_pin(listed), started, generation, now);
        listed_again(status, generation, now);
    })
    .await
}

/// Clears the Vanished condition. Fails with a conflict if the object has changed.
pub async fn clear_vanished(ctx: &Context, view: &SnapshotView) -> Result<(), Error> {
    let now = ctx.clock.now();
    snapshot_status::update(ctx, view, |status| {
        listed_again(status, view.metadata.generation, now);
    })
    .await
}
