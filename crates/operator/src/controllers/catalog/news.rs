//! What a listing says of the snapshots that live objects record: whether their records in the repository keep them, and by
//! which id they are known now.
//!
//! **Promises.** A pin of another program reaches the object's status, and retention with it. A snapshot whose record was
//! written anew, as pinning does, is known again by the rule of [`holdfast_core::pins::resolve_id`] and by nothing less; its
//! object records the new id then. What a pin Job recorded after the listing had begun is newer than the listing.
//!
//! **Assumes.** The listing is whole. Objects that are being deleted are the lane's: the mover finds their snapshots by the
//! same rule.

use super::plan::{Scan, is_row};
use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::controllers::deletion::listed_again;
use crate::controllers::snapshot::{pins, write_status};
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_core::pins::{Found, Recorded, Seen, resolve_id};
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::work::Source;
use jiff::Timestamp;
use std::cell::OnceCell;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// The live Snapshots of the physical repository of which the listing says something that they do not.
#[must_use]
pub fn of<'a>(scan: &Scan<'a>) -> Vec<(Arc<SnapshotView>, &'a ListedSnapshot)> {
    let by_id: HashMap<&str, &'a ListedSnapshot> = scan
        .listing
        .iter()
        .map(|row| (row.snapshot_id.as_str(), row))
        .collect();
    // Needed where an id is not listed, which is seldom.
    let by_source = OnceCell::new();
    let by_source = || {
        by_source.get_or_init(|| {
            let mut by_source: HashMap<&Source, Vec<&ListedSnapshot>> = HashMap::new();
            for row in scan.listing {
                by_source.entry(&row.source).or_default().push(row);
            }
            by_source
        })
    };
    let objects = || scan.snapshots.iter().filter(|view| !is_row(view));
    let recorded: HashSet<&str> = objects().filter_map(|view| view.snapshot_id()).collect();
    let uids: HashSet<&str> = objects().map(|view| view.uid()).collect();
    objects()
        .filter(|view| may_be_told(view, scan))
        .filter_map(|view| {
            let id = view.snapshot_id()?;
            let listed = match by_id.get(id) {
                Some(listed) => *listed,
                None => {
                    let known = Recorded {
                        uid: view.uid(),
                        id,
                        start: view.status.as_ref()?.timing.as_ref()?.start_time,
                        cluster: scan.adoption.cluster,
                    };
                    let same = by_source().get(&view.source()?)?.iter().map(|row| Found {
                        id: &row.snapshot_id,
                        start: row.start_time,
                        cluster: row.cluster.as_deref(),
                        of: row.snapshot_uid.as_deref().map(|uid| (uid, uids.contains(uid))),
                        recorded: recorded.contains(row.snapshot_id.as_str()),
                    });
                    by_id.get(resolve_id(&known, same)?)?
                }
            };
            is_news(view, listed).then(|| (Arc::clone(view), listed))
        })
        .collect()
}

/// Whether it is certain that the listing is of its repository, and not older than what it records of its pin.
fn may_be_told(view: &SnapshotView, scan: &Scan<'_>) -> bool {
    view.metadata.deletion_timestamp.is_none()
        && view.phase() == Some(SnapshotPhase::Succeeded)
        && view.pinned_unique_id() == Some(scan.unique_id)
        && pins::is_older_than(view, scan.began)
}

fn is_news(view: &SnapshotView, listed: &ListedSnapshot) -> bool {
    view.snapshot_id() != Some(listed.snapshot_id.as_str())
        || pins::seen(view) != told(listed)
        || pins::lost_at(view).is_some()
}

fn told(listed: &ListedSnapshot) -> Seen {
    Seen {
        pinned: listed.pinned,
        ours: listed.pin_is_ours,
    }
}

/// Records it.
///
/// # Errors
/// [`Error`]; a conflict when the object was changed or went in between.
pub async fn record(
    ctx: &Context,
    view: &SnapshotView,
    listed: &ListedSnapshot,
    began: Timestamp,
) -> Result<(), Error> {
    let now = ctx.clock.now();
    let generation = view.metadata.generation;
    if view.snapshot_id() != Some(listed.snapshot_id.as_str()) {
        tracing::info!(
            snapshot = %view.key(), recorded = view.snapshot_id().unwrap_or_default(), now = listed.snapshot_id,
            "the snapshot has another id in the repository, which is recorded now"
        );
    }
    write_status(ctx, view, |status| {
        let id = &listed.snapshot_id;
        pins::take(status, id, told(listed), began, generation, now);
        listed_again(status, generation, now);
    })
    .await
}

/// Takes `Vanished` back where there is no other news: the snapshot is listed, so it counts again.
///
/// # Errors
/// As [`record`].
pub async fn take_back(ctx: &Context, view: &SnapshotView) -> Result<(), Error> {
    let now = ctx.clock.now();
    write_status(ctx, view, |status| {
        listed_again(status, view.metadata.generation, now);
    })
    .await
}
