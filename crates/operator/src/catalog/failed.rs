//! Recognizes the snapshots of backups whose application restarted between the hooks
//! (`docs/design/history.md#deleted-and-failed-backups`).
//!
//! A backup of a live volume is stored before the restart is known, so it has no tag that says so.

use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::repository_state::journal::{self, Entries, Entry, NewEntry};
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::ids::RepositoryId;
use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::Arc;

/// Returns the listing as if those snapshots had the tag. Saves the failure of a Snapshot that has recorded no ID, because
/// its removal cannot.
pub async fn mark<'a>(
    ctx: &Context,
    unique_id: &RepositoryId,
    listing: &'a [ListedSnapshot],
    snapshots: &[Arc<SnapshotView>],
    journal: &Entries,
) -> Result<Cow<'a, [ListedSnapshot]>, Error> {
    let without_id = snapshots.iter().filter(|view| {
        view.phase() == Some(SnapshotPhase::Failed)
            && view.restarted_pod().is_some()
            && view.snapshot_id().is_none()
    });
    let uids: HashSet<_> = without_id.map(|view| Some(view.uid())).collect();

    let mut marked = Cow::Borrowed(listing);
    let mut amendments = Vec::new();
    for (index, listed) in listing.iter().enumerate() {
        let is_saved = journal.get(listed).is_some_and(|entry| entry.failed);
        let is_new = !is_saved && uids.contains(&listed.snapshot_uid.as_deref());
        if is_new {
            let entry = Entry {
                failed: true,
                ..Entry::default()
            };
            amendments.push(NewEntry::amendment(ctx, unique_id, &listed.snapshot_id, entry));
        }
        if is_saved || is_new {
            marked.to_mut()[index].metadata.inconsistent = true;
        }
    }

    journal::amend(ctx, amendments).await?;
    Ok(marked)
}
