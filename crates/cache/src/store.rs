//! Stores the cached Snapshots compactly and indexes them (`docs/design/runtime.md#cache`).
//!
//! A decoded Snapshot occupies several kilobytes, and almost all Snapshots are finished backups that are rarely read. In a
//! large cluster these are kept as zstd-compressed JSON of a few hundred bytes, and decoded on each read.

use crate::keys::ObjectKey;
use crate::state::is_finished;
use crate::views::SnapshotView;
use holdfast_api::names;
use holdfast_protocol::ids::{RepositoryId, SnapshotId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use zstd::bulk::{Compressor, Decompressor};

/// Below this number of Snapshots, the memory saved is not worth the decoding.
pub(crate) const COMPRESS_FROM: usize = 1_000;
/// The number of variants of [`Term`].
const TERMS: usize = 9;
/// Stands for a term that a Snapshot lacks. No term has this hash.
const NO_HASH: u64 = 0;
/// zstd's default level.
const LEVEL: i32 = 3;
/// The compression dictionary. Its contents affect only the compression ratio.
const TYPICAL: &str = include_str!("store/typical.json");
/// The part of the dictionary for the entries of a recycle bin.
const TYPICAL_ENTRY: &str = concat!(
    r#"{"apiVersion":"kopiur.home-operations.com/v1alpha1","kind":"DeletedSnapshot","metadata":{"#,
    r#""spec":{"cause":"Routine","expiresAt":"2026-01-01T03:00:00Z","snapshot":{"name":"","namespace":"","uid":"","#,
    r#""deletedAt":"","policy":"","pvc":"","repository":{},"uniqueId":"","storage":"","id":"","identity":{"#,
);

static DICTIONARY: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let view = serde_json::from_str::<SnapshotView>(TYPICAL);
    let snapshot = view.and_then(|view| serde_json::to_vec(&view));
    [TYPICAL_ENTRY.as_bytes(), snapshot.unwrap_or_default().as_slice()].concat()
});

thread_local! {
    static COMPRESSOR: RefCell<Option<Compressor<'static>>> = RefCell::new(Compressor::with_dictionary(LEVEL, &DICTIONARY).ok());
    static DECOMPRESSOR: RefCell<Option<Decompressor<'static>>> = RefCell::new(Decompressor::with_dictionary(&DICTIONARY).ok());
}

/// A field value by which Snapshots can be looked up.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Term<'a> {
    Namespace(&'a str),
    Uid(&'a str),
    Policy(ObjectKey),
    /// The namespace and [`SnapshotView::pvc`].
    Pvc(&'a str, &'a str),
    /// The UID of the owning SnapshotSchedule.
    Schedule(&'a str),
    /// The recorded snapshot ID.
    SnapshotId(&'a SnapshotId),
    /// The backup's start, in whole seconds since the epoch.
    StartSecond(i64),
    /// The recorded unique ID of the repository. `None` matches the Snapshots that record none.
    UniqueId(Option<&'a RepositoryId>),
    /// The namespace, and the username, hostname and path of the recorded snapshot.
    Source([&'a str; 4]),
}

fn terms(view: &SnapshotView) -> [Option<Term<'_>>; TERMS] {
    let start = view.status.as_ref().and_then(|s| s.timing.as_ref()?.start_time);
    let identity = view
        .status
        .as_ref()
        .and_then(|s| s.snapshot.as_ref()?.identity.as_ref());
    let namespace = view.metadata.namespace.as_deref().unwrap_or_default();

    [
        view.metadata.namespace.as_deref().map(Term::Namespace),
        Some(Term::Uid(view.uid())),
        view.policy().map(Term::Policy),
        view.pvc().map(|pvc| Term::Pvc(namespace, pvc)),
        view.schedule_owner().map(|owner| Term::Schedule(&owner.uid)),
        view.snapshot_id().map(Term::SnapshotId),
        start.map(|at| Term::StartSecond(at.as_second())),
        Some(Term::UniqueId(view.recorded_unique_id())),
        identity.map(|i| {
            Term::Source([
                namespace,
                i.username.as_str(),
                i.hostname.as_str(),
                i.source_path.as_str(),
            ])
        }),
    ]
}

/// Whether the Snapshot has a field value that satisfies `wanted`.
pub(crate) fn has_term<'a>(view: &'a SnapshotView, wanted: impl Fn(&Term<'a>) -> bool) -> bool {
    terms(view).iter().flatten().any(wanted)
}

/// A stored Snapshot or bin entry. Cheap to clone, so that it can be decoded after the cache lock is released.
#[derive(Clone)]
pub(crate) enum Stored<T = SnapshotView> {
    Decoded(Arc<T>),
    /// A bin entry or a finished Snapshot that is not terminating, and the length of its JSON.
    Compressed(Arc<[u8]>, usize),
}

impl<T: Serialize + DeserializeOwned> Stored<T> {
    /// Stores the object compressed if that is possible, and otherwise decoded.
    pub(crate) fn compact(view: Arc<T>) -> Self {
        Self::compress(&view).unwrap_or(Self::Decoded(view))
    }

    fn compress(view: &T) -> Option<Self> {
        let json = serde_json::to_vec(view).ok()?;
        // A tenant can write values, such as extreme timestamps, that do not survive serialization.
        serde_json::from_slice::<T>(&json).ok()?;
        let bytes = COMPRESSOR.with_borrow_mut(|zstd| zstd.as_mut()?.compress(&json).ok())?;
        Some(Self::Compressed(bytes.into(), json.len()))
    }

    pub(crate) fn view(&self) -> Arc<T> {
        match self {
            Self::Decoded(view) => Arc::clone(view),
            Self::Compressed(bytes, length) => {
                let json =
                    DECOMPRESSOR.with_borrow_mut(|zstd| zstd.as_mut()?.decompress(bytes, *length).ok());
                let view = json.and_then(|json| serde_json::from_slice::<T>(&json).ok());
                Arc::new(view.expect("the JSON was decoded before it was compressed"))
            }
        }
    }
}

struct Entry {
    stored: Stored,
    /// The hash of each term, or [`NO_HASH`] if the Snapshot lacks the field.
    hashes: [u64; TERMS],
    /// The hash of the UID and resourceVersion.
    version: u64,
    /// The Snapshot has [`names::LOSS_ACCEPTED`].
    has_acceptance: bool,
}

/// All cached Snapshots.
#[derive(Default)]
pub(crate) struct Store {
    entries: HashMap<Arc<ObjectKey>, Entry>,
    /// Holds hashes because the values would be larger than the compressed Snapshots.
    index: BTreeSet<(u64, Arc<ObjectKey>)>,
    hasher: RandomState,
    /// See [`crate::Cache::reads`].
    pub(crate) reads: AtomicUsize,
}

impl Store {
    /// Stores a Snapshot. Returns the previous version, unless that was compressed and no indexed field has changed.
    pub(crate) fn insert(&mut self, view: &Arc<SnapshotView>) -> Option<Arc<SnapshotView>> {
        // A resync takes compressed Snapshots last, and hooks may have paused an application.
        let is_idle =
            is_finished(view) && view.metadata.deletion_timestamp.is_none() && !view.has_hooks_finalizer();
        let stored = if is_idle && self.len() >= COMPRESS_FROM {
            Stored::compact(Arc::clone(view))
        } else {
            Stored::Decoded(Arc::clone(view))
        };
        let entry = Entry {
            stored,
            hashes: terms(view).map(|term| term.map_or(NO_HASH, |term| self.hash(&term))),
            version: self.version(view),
            has_acceptance: view.annotation(names::LOSS_ACCEPTED).is_some(),
        };

        let key = Arc::new(view.key());
        if let Some(old) = self
            .entries
            .get_mut(&key)
            .filter(|old| old.hashes == entry.hashes)
        {
            return match std::mem::replace(old, entry).stored {
                Stored::Decoded(old) => Some(old),
                Stored::Compressed(..) => None,
            };
        }

        let old = self.remove(&key);
        let hashes = entry.hashes.into_iter().filter(|hash| *hash != NO_HASH);
        self.index.extend(hashes.map(|hash| (hash, Arc::clone(&key))));
        self.entries.insert(key, entry);
        old
    }

    pub(crate) fn remove(&mut self, key: &ObjectKey) -> Option<Arc<SnapshotView>> {
        let (key, entry) = self.entries.remove_entry(key)?;
        for hash in entry.hashes {
            self.index.remove(&(hash, Arc::clone(&key)));
        }
        Some(entry.stored.view())
    }

    /// Whether this version of the Snapshot is already stored in compressed form.
    pub(crate) fn has_compressed(&self, view: &SnapshotView) -> bool {
        let Some(entry) = self.entries.get(&view.key()) else {
            return false;
        };
        view.metadata.resource_version.is_some()
            && matches!(entry.stored, Stored::Compressed(..))
            && entry.version == self.version(view)
    }

    pub(crate) fn get(&self, key: &ObjectKey) -> Option<Arc<SnapshotView>> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        Some(self.entries.get(key)?.stored.view())
    }

    /// The Snapshots with the term's hash, sorted by key. Check them with [`has_term`], because hashes can collide.
    pub(crate) fn candidates<'a>(
        &'a self,
        term: &Term<'_>,
    ) -> impl Iterator<Item = (&'a ObjectKey, &'a Stored)> + use<'a> {
        let hash = self.hash(term);
        self.index
            .range((hash, Arc::new(ObjectKey::new("", "")))..)
            .take_while(move |(other, _)| *other == hash)
            .filter_map(|(_, key)| {
                self.reads.fetch_add(1, Ordering::Relaxed);
                Some((&**key, &self.entries.get(key)?.stored))
            })
    }

    /// The [candidates](Self::candidates) for a PVC, without the Snapshots of `policies` that accept no loss.
    pub(crate) fn of_pvc_except(&self, pvc: &ObjectKey, policies: &BTreeSet<ObjectKey>) -> Vec<Stored> {
        let skipped: BTreeSet<u64> = policies
            .iter()
            .map(|key| self.hash(&Term::Policy(key.clone())))
            .collect();

        self.candidates(&Term::Pvc(&pvc.namespace, &pvc.name))
            .filter_map(|(key, _)| self.entries.get(key))
            .filter(|entry| entry.has_acceptance || !entry.hashes.iter().any(|hash| skipped.contains(hash)))
            .map(|entry| entry.stored.clone())
            .collect()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Arc<ObjectKey>, &Stored)> {
        self.entries.iter().map(|(key, entry)| (key, &entry.stored))
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    fn hash(&self, term: &Term<'_>) -> u64 {
        // Zero is reserved for `NO_HASH`.
        self.hasher.hash_one(term).max(1)
    }

    fn version(&self, view: &SnapshotView) -> u64 {
        self.hasher
            .hash_one((view.uid(), &view.metadata.resource_version))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::QueueKey;
    use crate::{Cache, Change, Dirty, Kind, Observed};
    use jiff::Timestamp;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    /// Shares no name, ID or time with the dictionary.
    fn snapshot(n: usize) -> SnapshotView {
        let mut json = TYPICAL
            .replace("example", &format!("postgres-{n}"))
            .replace("default", "tenant-a")
            .replace("01-01T03:00", "11-23T17:42");
        for (field, length) in [
            ("SCHEDULE_UID", 36),
            ("OBJECT_UID", 36),
            ("SNAPSHOT_ID", 64),
            ("UNIQUE_ID", 64),
            ("RUN_HASH", 8),
            ("DIGEST", 16),
            ("PVC_UID", 36),
            ("VOLUME_UID", 36),
        ] {
            let hex = holdfast_core::hash::hex_digest(format!("{field}{n}"), 32);
            json = json.replace(field, &hex[..length]);
        }
        serde_json::from_str(&json).unwrap()
    }

    fn set(cache: &Cache, view: &SnapshotView) -> BTreeSet<Dirty> {
        cache.apply(
            Change::Set(Observed::Snapshot(Box::new(view.clone()))),
            Timestamp::UNIX_EPOCH,
        )
    }

    /// Returns a large cache and its only compressed Snapshot.
    fn large_cache() -> (Arc<Cache>, SnapshotView) {
        let cache = Cache::new();
        let mut filler = snapshot(0);
        let view = snapshot(1);
        for n in 0..COMPRESS_FROM {
            filler.metadata.name = Some(n.to_string());
            set(&cache, &filler);
        }
        set(&cache, &view);
        assert!(cache.read().snapshots.has_compressed(&view));
        (cache, view)
    }

    #[test]
    fn compression_is_lossless_and_needs_under_500_bytes() {
        let view = snapshot(1);
        let stored = Stored::<SnapshotView>::compress(&view).unwrap();
        assert_eq!(format!("{:?}", stored.view()), format!("{view:?}"));
        let Stored::Compressed(bytes, length) = stored else {
            panic!("not compressed")
        };
        println!("{length} bytes of JSON compress to {}", bytes.len());
        assert!(bytes.len() < 500);
    }

    #[test]
    fn compressed_snapshot_is_indexed_through_updates_and_deletion() {
        let (cache, mut view) = large_cache();
        for term in terms(&view) {
            assert!(
                cache
                    .snapshots_with([term.unwrap()])
                    .iter()
                    .any(|found| found.uid() == view.uid())
            );
        }
        let queue = QueueKey::Physical(view.recorded_unique_id().unwrap().to_owned());
        let recorded = view.status.as_mut().unwrap().snapshot.as_mut().unwrap();
        let old_id = std::mem::replace(&mut recorded.kopia_snapshot_id, "pinned".into());
        set(&cache, &view);
        assert!(cache.references(&queue, &old_id).is_empty());
        assert_eq!(cache.references(&queue, &"pinned".into()).len(), 1);

        view.metadata.deletion_timestamp = Some(Time(Timestamp::UNIX_EPOCH));
        set(&cache, &view);
        assert_eq!(cache.pending(&QueueKey::Unresolved).len(), 1);
        cache.apply(
            Change::Gone(Observed::Snapshot(Box::new(view))),
            Timestamp::UNIX_EPOCH,
        );
        assert_eq!(cache.read().snapshots.index.len(), COMPRESS_FROM * TERMS);
    }

    #[test]
    fn snapshot_of_a_skipped_policy_is_read_only_for_its_acceptance() {
        let cache = Cache::new();
        let mut view = snapshot(1);
        let pvc = ObjectKey::new(view.key().namespace, view.pvc().unwrap());
        let skipped = BTreeSet::from([view.policy().unwrap()]);
        set(&cache, &view);
        assert_eq!(cache.snapshots_of_pvc(&pvc, &BTreeSet::new()).len(), 1);
        assert!(cache.snapshots_of_pvc(&pvc, &skipped).is_empty());

        let acceptance = (names::LOSS_ACCEPTED.to_owned(), Timestamp::UNIX_EPOCH.to_string());
        view.metadata.annotations = Some([acceptance].into());
        set(&cache, &view);
        assert_eq!(cache.snapshots_of_pvc(&pvc, &skipped).len(), 1);
    }

    #[test]
    fn newest_snapshots_of_a_pvc_are_read_again_only_if_they_change() {
        let cache = Cache::new();
        let backup = |hour: i64| {
            let mut view = snapshot(1);
            view.metadata.name = Some(hour.to_string());
            let timing = view.status.as_mut().unwrap().timing.as_mut().unwrap();
            timing.start_time = Timestamp::from_second(hour * 3600).ok();
            view
        };
        let pvc = ObjectKey::new("tenant-a", "data");
        let newest = || cache.newest_and_accepting(&pvc)[0].key().name;
        set(&cache, &backup(2));
        assert_eq!(newest(), "2");

        set(&cache, &backup(1));
        let reads = cache.reads();
        assert_eq!((newest(), cache.reads()), ("2".to_owned(), reads));

        set(&cache, &backup(3));
        assert_eq!(newest(), "3");
        let gone = Change::Gone(Observed::Snapshot(Box::new(backup(3))));
        cache.apply(gone, Timestamp::UNIX_EPOCH);
        assert_eq!(newest(), "2");
    }

    #[test]
    fn relist_requeues_a_compressed_snapshot_only_if_it_changed() {
        let (cache, mut view) = large_cache();
        cache.apply(Change::ListBegins(Kind::Snapshot), Timestamp::UNIX_EPOCH);
        assert!(set(&cache, &view).is_empty());
        cache.apply(Change::ListEnds(Kind::Snapshot), Timestamp::UNIX_EPOCH);
        assert_eq!(cache.snapshot_count(), 1);
        cache.apply(Change::ListBegins(Kind::Snapshot), Timestamp::UNIX_EPOCH);
        view.metadata.resource_version = Some("2".to_owned());
        assert!(set(&cache, &view).contains(&Dirty::Snapshot(view.key())));
    }
}
