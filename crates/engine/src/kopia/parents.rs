//! Predicts the snapshots from which kopia takes a source's unchanged files. kopia has no option to choose them, and does
//! not report them. The rule is that of its `FindPreviousManifests`.

use super::output::Manifests;
use crate::backup::stale::{self, Risk};
use crate::{Listing, SnapshotInfo, SourceId};

/// Tag that identifies the parent whose files the backup has checked.
const TAG_PARENT: &str = "holdfast-parent";

/// What the next backup of a source reuses.
#[derive(Default)]
pub(super) struct Parents {
    /// The complete snapshot that started last.
    pub(super) complete: Option<SnapshotInfo>,
    /// Whether an incomplete snapshot started after it.
    has_checkpoint: bool,
}

impl Parents {
    pub(super) fn of(source: &SourceId, manifests: &Manifests) -> Self {
        let complete = newest(source, manifests.listing.snapshots.iter());
        let checkpoint = newest(source, manifests.incomplete.iter());

        Self {
            complete: complete.cloned(),
            has_checkpoint: checkpoint
                .is_some_and(|checkpoint| complete.is_none_or(|complete| checkpoint.start > complete.start)),
        }
    }

    pub(super) fn risk(&self) -> Risk<'_> {
        // A checkpoint has no tags.
        if self.has_checkpoint {
            return Risk::AnyFile;
        }
        Risk::of(self.complete.as_ref())
    }
}

/// The tag that records the predicted `parent` in the new snapshot.
pub(super) fn tag(parent: &SnapshotInfo) -> (String, String) {
    (TAG_PARENT.to_owned(), tag_value(parent))
}

/// Identifies a snapshot by its start, because a pin changes its ID.
fn tag_value(parent: &SnapshotInfo) -> String {
    parent.start.as_nanosecond().to_string()
}

/// Whether kopia may have taken files of `created` from a parent that was not checked for stale contents. That happens if
/// a snapshot is saved or deleted between the check and kopia's start. `after` is a listing from after the backup.
pub(super) fn reused_unchecked(created: &SnapshotInfo, after: &Listing) -> bool {
    let read_every_file = created.sizes.is_some_and(|sizes| sizes.files_unchanged == 0);
    if read_every_file || !stale::applies(&created.tags) {
        return false;
    }

    let is_checked = |other: &SnapshotInfo| created.tags.get(TAG_PARENT) == Some(&tag_value(other));
    let earlier = after
        .snapshots
        .iter()
        .filter(|other| other.id != created.id)
        .filter(|other| is_checked(other) || other.end.is_none_or(|end| end <= created.start));

    let parent = newest(&created.source, earlier);
    parent.is_some_and(|parent| !is_checked(parent))
}

fn newest<'a>(
    source: &SourceId,
    snapshots: impl Iterator<Item = &'a SnapshotInfo>,
) -> Option<&'a SnapshotInfo> {
    snapshots
        .filter(|snapshot| snapshot.source == *source)
        .max_by_key(|snapshot| snapshot.start)
}
