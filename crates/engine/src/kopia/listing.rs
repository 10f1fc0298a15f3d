//! Lists one source before and after its backup (`docs/design/engines.md#reading-kopia-repositories`).
//!
//! Every kopia process spends a third of a second on starting and deriving the key, so Holdfast's reader is asked first. In any
//! doubt it gives no answer, so that only kopia reports that a backup is missing.

use super::metadata::{self, Stored};
use super::policy::{self, Defined, Policies};
use super::{Connection, is_unambiguous, memory, output};
use crate::{EngineError, ErrorClass, Listing, SnapshotInfo, SourceId};
use holdfast_kopia_format::{Labels, Manifest};
use std::collections::BTreeSet;
use std::time::Duration;

/// After this time, kopia measures the added bytes instead.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_mins(30);

/// The manifests that concern one source.
pub(super) struct SourceState {
    pub(super) source: SourceId,
    /// May also have snapshots of other sources.
    pub(super) listing: Listing,
    pub(super) policies: Policies,
}

impl SourceState {
    /// The backup from which the next one takes its unchanged files.
    pub(super) fn parent(&self) -> Option<&SnapshotInfo> {
        let own = self
            .listing
            .snapshots
            .iter()
            .filter(|snapshot| snapshot.source == self.source);
        own.max_by_key(|snapshot| snapshot.start)
    }
}

impl Connection {
    pub(super) fn source_state(&self, source: &SourceId) -> Result<SourceState, EngineError> {
        self.require_repository()?;
        if let Some(state) = self.source_state_without_kopia(source) {
            self.check_unique_id("cannot list backups")?;
            return Ok(state);
        }

        let (manifests, defined) =
            memory::join(|| self.source_manifests(source), || policy::list(&self.session));
        Ok(SourceState {
            source: source.clone(),
            listing: manifests?.listing,
            policies: Policies::of(source, defined?),
        })
    }

    pub(super) fn policies(&self, source: &SourceId) -> Result<Policies, EngineError> {
        match self.source_state_without_kopia(source) {
            Some(state) => Ok(state.policies),
            None => Ok(Policies::of(source, policy::list(&self.session)?)),
        }
    }

    /// `None` unless the reader can read every manifest.
    pub(super) fn source_state_without_kopia(&self, source: &SourceId) -> Option<SourceState> {
        if !is_unambiguous(source) {
            return None;
        }

        let is_wanted = |_: &str, labels: &Labels| match labels.kind.as_str() {
            "snapshot" => is_snapshot_of(source, labels),
            "policy" => labels
                .hostname
                .as_ref()
                .is_none_or(|host| *host == source.hostname),
            _ => false,
        };
        let mut found = self.reload_directly()?.manifests(is_wanted).ok()?;
        // Every repository has a global policy. One that has lost its indexes looks empty, which only kopia may report.
        if found.is_empty() {
            return None;
        }
        // Of two policies for one target, kopia prefers the older.
        found.sort_by_key(|manifest| manifest.modified);
        let (snapshots, policies): (Vec<_>, Vec<_>) = found.into_iter().partition(Manifest::is_snapshot);

        let rows: Option<_> = snapshots.into_iter().map(Manifest::into_snapshot).collect();
        let listing = output::from_rows("cannot list backups", rows?, "").ok()?.listing;
        listing.unreadable.is_empty().then(|| SourceState {
            source: source.clone(),
            listing,
            policies: Policies::of(
                source,
                policies.into_iter().filter_map(Defined::from_manifest).collect(),
            ),
        })
    }

    /// Reads a new snapshot back from the storage. Returns it with the bytes added since its predecessor, and the snapshots of
    /// its source. `before` is a listing from before the backup.
    pub(super) fn read_back(
        &self,
        created: &SnapshotInfo,
        before: &Listing,
    ) -> Result<(SnapshotInfo, Listing), EngineError> {
        if let Some(read) = self.read_back_directly(created, before) {
            return Ok(read);
        }

        let id = &created.id;
        let source = created.source.to_string();
        let context = format!("cannot read the new backup {id} back");
        let list = || self.list_snapshots(&context, &[source.as_str()]);
        let measure =
            |limit: &str| self.list_snapshots(&context, &[source.as_str(), "--storage-stats", limit]);

        // Measuring the added bytes walks every listed snapshot.
        let (after, measured) = if is_unchanged(created, before) {
            (list(), Ok(Listing::default()))
        } else if before.snapshots.is_empty() {
            // Only simultaneous first backups can have added other snapshots, so one process lists and measures all.
            (measure("--max-results=0"), Ok(Listing::default()))
        } else {
            memory::join(list, || measure("--max-results=2"))
        };
        let after = after?;
        let measured = measured?;

        // The snapshot is not among the latest two if another client wrote the same source, or if clocks differ.
        let mut listed = measured.snapshots.iter().chain(&after.snapshots);
        let Some(mut info) = listed.find(|found| found.id == *id).cloned() else {
            let why = "it was written, but the repository does not list it";
            let advice =
                "The backup is retried. Check whether another client deletes backups in this repository";
            return Err(EngineError::new(ErrorClass::Failed, &context, why, advice));
        };

        let metadata_bytes = added_metadata(&info, &after);
        if let Some(sizes) = &mut info.sizes {
            let bytes = if is_unchanged(created, &after) {
                Some(0)
            } else {
                sizes.bytes_new
            };
            sizes.bytes_new = bytes.map(|bytes| bytes + metadata_bytes);
        }
        Ok((info, after))
    }

    /// Implements [`Self::read_back`] without kopia. Returns `None`, so that the caller asks kopia, in two cases:
    ///
    /// - Another snapshot of the source was added or deleted after `before` was listed.
    /// - Files have changed, and the repository's index lacks data of the new or the previous snapshot.
    fn read_back_directly(
        &self,
        created: &SnapshotInfo,
        before: &Listing,
    ) -> Option<(SnapshotInfo, Listing)> {
        let source = &created.source;
        let earlier = before.snapshots.iter().filter(|other| other.source == *source);
        let earlier: BTreeSet<_> = earlier.map(|other| &other.id).collect();

        let after = self.source_state_without_kopia(source)?.listing;
        let mut created = after.find(&created.id)?.clone();
        let others = after.snapshots.iter().filter(|other| other.id != created.id);
        if others.map(|other| &other.id).collect::<BTreeSet<_>>() != earlier {
            return None;
        }

        let added = if is_unchanged(&created, &after) {
            added_metadata(&created, &after)
        } else {
            let previous = previous(&created, &after);
            crate::check::added_bytes(&self.open_reader().ok()?, previous, &created, MEASUREMENT_TIMEOUT)?
        };
        created.sizes.as_mut()?.bytes_new = Some(added);
        Some((created, after))
    }
}

fn is_snapshot_of(source: &SourceId, labels: &Labels) -> bool {
    labels.hostname.as_ref() == Some(&source.hostname)
        && labels.username.as_ref() == Some(&source.username)
        && labels.path.as_ref() == Some(&source.path)
}

/// Whether the previous snapshot of the same source has the same files.
fn is_unchanged(snapshot: &SnapshotInfo, listing: &Listing) -> bool {
    previous(snapshot, listing)
        .is_some_and(|previous| previous.root.is_some() && previous.root == snapshot.root)
}

/// The bytes of the snapshot's metadata, unless the previous snapshot has the same.
fn added_metadata(snapshot: &SnapshotInfo, listing: &Listing) -> u64 {
    if previous(snapshot, listing).is_some_and(|previous| metadata::is_shared(previous, snapshot)) {
        return 0;
    }
    Stored::of(snapshot).map_or(0, |stored| stored.bytes)
}

fn previous<'a>(snapshot: &SnapshotInfo, listing: &'a Listing) -> Option<&'a SnapshotInfo> {
    let all = listing.snapshots.iter();
    all.filter(|other| other.source == snapshot.source && other.start < snapshot.start)
        .max_by_key(|other| other.start)
}
