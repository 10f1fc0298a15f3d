//! Records the repository's unique ID in Snapshots that Kopiur created, once a listing shows their data there.
//!
//! Kopiur records no unique ID. Without it, retention would treat these Snapshots as a separate history that new
//! backups never displace, and a scan could not report their data as missing.

use super::plan::{Scan, is_discovered};
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::context::{Context, Error};
use crate::repository_state::snapshot_status;
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::work::SourceId;
use std::collections::HashMap;

/// Returns the Snapshots of this repository object that have no unique ID and whose data is listed.
pub fn listed<'a>(scan: &Scan<'a>) -> Vec<&'a SnapshotView> {
    let sources: HashMap<&SnapshotId, &SourceId> =
        scan.listing.iter().map(|l| (&l.snapshot_id, &l.source)).collect();

    let mut views: Vec<&SnapshotView> = scan.snapshots.iter().map(|view| &**view).collect();
    views.retain(|view| {
        let listed = view.snapshot_id().and_then(|id| sources.get(id));
        view.recorded_unique_id().is_none()
            && view.metadata.deletion_timestamp.is_none()
            && !is_discovered(view)
            && view.recorded_repository().as_ref() == Some(&scan.repository.key)
            && listed.is_some_and(|source| view.source().as_ref() == Some(*source))
    });
    views
}

/// Writes the unique ID to the status. Fails with a conflict if the object has changed.
pub async fn record(ctx: &Context, view: &SnapshotView, repository: &RepositoryView) -> Result<(), Error> {
    snapshot_status::update(ctx, view, |status| {
        let resolved = status.resolved.get_or_insert_default();
        resolved.unique_id.clone_from(&repository.status.unique_id);
        resolved.storage.clone_from(&repository.status.storage);
    })
    .await
}
