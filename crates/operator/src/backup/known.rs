//! Tells a Restic backup which snapshots its source has, so that the Job does not download those of every other PVC
//! (`docs/design/engines.md#performance`).

use crate::cache::Term;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::context::Context;
use holdfast_core::history::Place;
use holdfast_protocol::work::{KnownSnapshots, SourceId};
use jiff::SignedDuration;
use std::cmp::Reverse;

/// Bounds the size of the job spec and the number of downloads.
const MAX_IDS: usize = 100;

/// How far the storage's clock may be behind the API server's. With more skew, a retry can save a second snapshot.
const CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(1);

/// The newest snapshots of `source` before the backup `view`. `None` if no Snapshot records one.
pub(super) fn snapshots(
    ctx: &Context,
    repository: &RepositoryView,
    view: &SnapshotView,
    source: &SourceId,
) -> Option<KnownSnapshots> {
    let namespace = view.key().namespace;
    let term = Term::Source([&namespace, &source.username, &source.hostname, &source.path]);
    let mut earlier = ctx.cache.snapshots_with([term]);
    earlier.retain(|snapshot| {
        snapshot.recorded_unique_id() == repository.unique_id()
            && snapshot.metadata.deletion_timestamp.is_none()
            && snapshot.place() != Place::Vanished
    });
    earlier.sort_by_key(|snapshot| Reverse(snapshot.started_at()));

    let ids: Vec<_> = earlier
        .iter()
        .filter_map(|snapshot| snapshot.snapshot_id())
        .take(MAX_IDS)
        .cloned()
        .collect();
    let attempted_since = view.metadata.creation_timestamp.as_ref()?.0 - CLOCK_SKEW;
    (!ids.is_empty()).then_some(KnownSnapshots { ids, attempted_since })
}
