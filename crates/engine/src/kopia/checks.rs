//! The listings that precede and follow a backup.
//!
//! Every kopia process spends a third of a second on starting and deriving the key. The checks therefore share their
//! listings, and independent processes run at the same time. A [routine backup](super::routine) needs none of them.

use super::late_tags::is_recorded_copy;
use super::metadata::{self, Stored};
use super::parents::Parents;
use super::routine::KnownPolicy;
use super::{Connection, is_unambiguous, memory, policy};
use crate::{EngineError, ErrorClass, Listing, SnapshotInfo, SourceId};

/// Results that one step of a backup passes to the next step, which consumes them.
#[derive(Default)]
pub(super) struct BackupReads {
    /// The source's snapshots after the latest successful step.
    pub(super) listing: Option<Listing>,
    /// The policy of the source that is backed up first.
    pub(super) policy: Option<(SourceId, KnownPolicy)>,
    /// The parents of that source.
    pub(super) parents: Option<(SourceId, Parents)>,
}

impl Connection {
    /// Implements [`crate::Repository::list_before_backup`].
    pub(super) fn list_and_read_policy(&mut self, source: &SourceId) -> Result<Listing, EngineError> {
        self.require_repository()?;

        self.shares_cache = !self.settings.central;
        let (listed, mut known) = self.recall_policy(source);

        let manifests = if let Some(manifests) = listed {
            self.check_unique_id("cannot list backups")?;
            manifests
        } else {
            let session = &self.session;
            let (manifests, current) = memory::join(
                || self.source_manifests(source),
                || is_unambiguous(source).then(|| policy::read(session, source)),
            );
            // After an error, the backup reads the policy again and reports the cause.
            known.current = current.and_then(Result::ok);
            manifests?
        };

        self.backup_reads = BackupReads {
            listing: Some(manifests.listing.clone()),
            parents: Some((source.clone(), Parents::of(source, &manifests))),
            policy: Some((source.clone(), known)),
        };
        Ok(manifests.listing)
    }

    /// Adds the [`pins`](super::late_tags) to a new snapshot, and reads the snapshot back from the storage. Returns
    /// it with its final ID and the bytes added since its predecessor, and the snapshots of its source. `before` is a
    /// listing from before the backup.
    pub(super) fn read_back(
        &self,
        created: &SnapshotInfo,
        pins: &[String],
        before: Option<&Listing>,
    ) -> Result<(SnapshotInfo, Listing), EngineError> {
        if !pins.is_empty() {
            self.add_late_tags(created, pins)?;
        }

        let id = &created.id;
        let is_created = |found: &SnapshotInfo| match pins {
            [] => found.id == *id,
            _ => is_recorded_copy(found, created),
        };
        if let Some(read) =
            before.and_then(|before| self.read_back_directly(&created.source, before, is_created))
        {
            return Ok(read);
        }

        let source = created.source.to_string();
        let context = format!("cannot read the new backup {id} back");
        let list = || self.list_snapshots(&context, &[source.as_str()]);
        let measure =
            |limit: &str| self.list_snapshots(&context, &[source.as_str(), "--storage-stats", limit]);

        // Measuring the added bytes walks every listed snapshot.
        let (after, measured) = if before.is_some_and(|before| is_unchanged(created, before)) {
            (list(), Ok(Listing::default()))
        } else if before.is_some_and(|before| before.snapshots.is_empty()) {
            // Only simultaneous first backups can have added other snapshots, so one process lists and measures all.
            (measure("--max-results=0"), Ok(Listing::default()))
        } else {
            memory::join(list, || measure("--max-results=2"))
        };
        let after = after?;
        let measured = measured?;

        // The snapshot is not among the latest two if another client wrote the same source, or if clocks differ.
        let mut listed = measured.snapshots.iter().chain(&after.snapshots);
        let Some(mut info) = listed.find(|found| is_created(found)).cloned() else {
            let why = "kopia created it, but the repository does not list it";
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
}

/// Whether the previous snapshot of the same source has the same files.
pub(super) fn is_unchanged(snapshot: &SnapshotInfo, listing: &Listing) -> bool {
    previous(snapshot, listing)
        .is_some_and(|previous| previous.root.is_some() && previous.root == snapshot.root)
}

/// The bytes of the snapshot's metadata, unless the previous snapshot has the same.
pub(super) fn added_metadata(snapshot: &SnapshotInfo, listing: &Listing) -> u64 {
    if previous(snapshot, listing).is_some_and(|previous| metadata::is_shared(previous, snapshot)) {
        return 0;
    }
    Stored::of(snapshot).map_or(0, |stored| stored.bytes)
}

pub(super) fn previous<'a>(snapshot: &SnapshotInfo, listing: &'a Listing) -> Option<&'a SnapshotInfo> {
    let all = listing.snapshots.iter();
    all.filter(|other| other.source == snapshot.source && other.start < snapshot.start)
        .max_by_key(|other| other.start)
}
