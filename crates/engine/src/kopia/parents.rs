//! Predicts the snapshots from which kopia takes a source's unchanged files. kopia has no option to choose them, and does
//! not report them. The rule is that of its `FindPreviousManifests`.

use super::output::Manifests;
use crate::stale::Risk;
use crate::{Listing, SnapshotInfo, SourceId};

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

    /// Whether `created` may have stale files of another parent than the predicted one, because a snapshot was saved or
    /// deleted before kopia started. `after` is a listing from after the backup.
    pub(super) fn reused_unchecked(&self, created: &SnapshotInfo, after: &Listing) -> bool {
        if created.sizes.is_some_and(|sizes| sizes.files_unchanged == 0) {
            return false;
        }

        // A pin changes the ID, but not the root.
        let is_checked = |other: &SnapshotInfo| {
            self.complete
                .as_ref()
                .is_some_and(|checked| checked.root == other.root)
        };
        let earlier = after
            .snapshots
            .iter()
            .filter(|other| other.id != created.id)
            .filter(|other| is_checked(other) || other.end.is_none_or(|end| end <= created.start));

        let parent = newest(&created.source, earlier);
        !parent.is_some_and(is_checked) && !matches!(Risk::of(parent), Risk::NoFile)
    }
}

fn newest<'a>(
    source: &SourceId,
    snapshots: impl Iterator<Item = &'a SnapshotInfo>,
) -> Option<&'a SnapshotInfo> {
    snapshots
        .filter(|snapshot| snapshot.source == *source)
        .max_by_key(|snapshot| snapshot.start)
}
