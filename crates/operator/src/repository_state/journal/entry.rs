//! The record kept for a snapshot whose Snapshot object was deleted while its data was retained, and the
//! rules for merging and expiring such records.
//!
//! If two entries describe one snapshot, the stricter wins.
//! An entry expires only when a Snapshot object records the snapshot again, or two scans a day apart do not
//! list it.

use crate::cache::views::SnapshotView;
use holdfast_api::bin::Cause;
use holdfast_api::policy::SourceSizes;
use holdfast_api::shared::DeletionPolicy;
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::work::SourceId;
use holdfast_runtime::store::{Record, Stored};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, HashSet};

/// How long a snapshot must be unlisted before its entry expires.
const MISSING_FOR: SignedDuration = SignedDuration::from_hours(24);
/// Tolerated skew between the operator's clock (entries) and the API server's (scan start).
const CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(10);
/// The length of the engines' longest snapshot IDs.
const MAX_ID_LENGTH: usize = 64;
const FINGERPRINT_BYTES: usize = 8;

/// The settings of a deleted Snapshot object whose data was retained.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Entry {
    /// The deletion policy; Retain if cleanup was skipped or the prune was cancelled.
    pub policy: DeletionPolicy,
    /// `spec.pin`.
    #[serde(default)]
    pub pinned: bool,
    /// UID of the SnapshotPolicy at the time of deletion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy_uid: Option<String>,
    /// Only the deletion of a schedule removed the object, so no user chose to keep the data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cascade: bool,
    /// UID of the Snapshot object. Empty for an [amendment](Self::is_amendment).
    pub snapshot_uid: String,
    /// The snapshot was in the recycle bin for this cause, and its DeletedSnapshot was lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub binned: Option<Cause>,
    /// Whether a user deleted the snapshot. An undelete stores `false`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted: Option<bool>,
    /// The backup failed, because a pod restarted between its hooks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failed: bool,
    /// The recent sizes and the exemptions of the snapshot's lineage, from the status of its deleted policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sizes: Option<Box<SourceSizes>>,
    /// Makes an amendment remove the pin from the stored entry.
    #[serde(skip)]
    pub unpins: bool,
    /// When the entry was written. Earlier scans cannot expire it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<Timestamp>,
    /// Identifies the snapshot if its ID changes; see [`fingerprint`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
    /// Start of the first scan that did not list the snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_since: Option<Timestamp>,
}

impl Entry {
    /// Whether the entry records no removal of an object, and only adds facts to any entry that does.
    #[must_use]
    pub fn is_amendment(&self) -> bool {
        self.snapshot_uid.is_empty()
    }

    /// Whether a user deleted the snapshot, and has not undeleted it.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.deleted.unwrap_or(self.binned == Some(Cause::External))
    }

    /// Whether both entries have the same object and settings, ignoring timestamps.
    pub fn has_same_settings(&self, other: &Self) -> bool {
        self.policy == other.policy
            && self.pinned == other.pinned
            && self.cascade == other.cascade
            && self.policy_uid == other.policy_uid
            && self.snapshot_uid == other.snapshot_uid
            && self.binned == other.binned
            && self.deleted == other.deleted
            && self.failed == other.failed
            && self.sizes == other.sizes
    }

    /// Merges two entries for one snapshot, keeping the stricter settings and the newer UIDs.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        let (older, newer) = if self.at <= other.at {
            (self, other)
        } else {
            (other, self)
        };
        let last_removal = if newer.is_amendment() { &older } else { &newer };
        Self {
            policy: stricter(older.policy, newer.policy),
            pinned: newer.pinned || (older.pinned && !newer.unpins),
            cascade: last_removal.cascade && (older.cascade || older.is_amendment()),
            snapshot_uid: last_removal.snapshot_uid.clone(),
            binned: last_removal.binned,
            deleted: newer.deleted.or(older.deleted),
            failed: newer.failed || older.failed,
            policy_uid: newer.policy_uid.or(older.policy_uid),
            sizes: newer.sizes.or(older.sizes),
            unpins: false,
            // If either age is unknown, so is the result's.
            at: older.at.and(newer.at),
            fingerprint: newer.fingerprint.or(older.fingerprint),
            missing_since: None,
        }
    }

    pub(super) fn merge_into(self, entries: &mut BTreeMap<String, Self>, key: &str) {
        let merged = match entries.remove(key) {
            Some(other) => other.merge(self),
            None => self,
        };
        entries.insert(key.to_owned(), merged);
    }

    /// Whether the entry is known to predate `than`.
    #[must_use]
    pub fn is_older(&self, than: Timestamp) -> bool {
        self.at.is_some_and(|at| at < than)
    }
}

/// Returns the deletion policy that protects data more.
#[must_use]
pub fn stricter(first: DeletionPolicy, other: DeletionPolicy) -> DeletionPolicy {
    if strictness(first) >= strictness(other) {
        first
    } else {
        other
    }
}

fn strictness(policy: DeletionPolicy) -> u8 {
    match policy {
        DeletionPolicy::Delete => 0,
        DeletionPolicy::Orphan => 1,
        DeletionPolicy::Retain => 2,
        DeletionPolicy::Unknown => 3,
    }
}

/// The entries in one ConfigMap, by [`entry_key`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard(pub BTreeMap<String, Entry>);

impl Record for Shard {
    const KIND: &'static str = "journal";
    const VERSION: u32 = 1;
}

/// All journal entries that apply to one repository.
#[derive(Debug, Default)]
pub struct Entries {
    /// This repository's shards.
    pub(super) shards: Vec<Stored<Shard>>,
    /// The shards for snapshots whose repository is unknown.
    pub(super) unknown: Vec<Stored<Shard>>,
    entries: BTreeMap<String, Entry>,
    /// Entries by fingerprint.
    fingerprints: BTreeMap<String, Entry>,
}

impl Entries {
    /// Indexes a repository's `shards` and the shards for snapshots whose repository is `unknown`.
    #[must_use]
    pub fn new(shards: Vec<Stored<Shard>>, unknown: Vec<Stored<Shard>>) -> Self {
        let mut entries = BTreeMap::new();
        let mut fingerprints = BTreeMap::new();
        for (key, entry) in shards.iter().chain(&unknown).flat_map(|shard| &shard.value.0) {
            entry.clone().merge_into(&mut entries, key);
        }

        for entry in entries.values() {
            if let Some(fingerprint) = &entry.fingerprint {
                entry.clone().merge_into(&mut fingerprints, fingerprint);
            }
        }

        Self {
            shards,
            unknown,
            entries,
            fingerprints,
        }
    }

    /// Returns the sorted names of this repository's ConfigMaps.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let mut names: Vec<String> = self.shards.iter().map(|s| s.key.config_map::<Shard>()).collect();
        names.sort();
        names
    }

    /// Looks up a snapshot by ID and by fingerprint.
    #[must_use]
    pub fn get(&self, listed: &ListedSnapshot) -> Option<Entry> {
        let by_id = self.entries.get(entry_key(&listed.snapshot_id).as_str());
        let same = self
            .fingerprints
            .get(&fingerprint(&listed.source, listed.start_time));
        match (by_id, same) {
            (Some(by_id), Some(same)) => Some(by_id.clone().merge(same.clone())),
            (first, other) => first.or(other).cloned(),
        }
    }
}

/// The key of a snapshot's entry: its ID, or a hash if the ID is longer than those of the engines. Tenants can make a
/// Snapshot record any ID.
#[must_use]
pub fn entry_key(id: &SnapshotId) -> String {
    if id.len() <= MAX_ID_LENGTH {
        id.to_string()
    } else {
        const_hex::encode(Sha256::digest(id.as_str()))
    }
}

/// Hashes a snapshot's source and start time. Uses whole seconds because other operators record no fractions.
#[must_use]
pub fn fingerprint(source: &SourceId, start: Timestamp) -> String {
    let SourceId {
        username,
        hostname,
        path,
    } = source;
    let text = format!("{username}\0{hostname}\0{path}\0{}", start.as_second());
    const_hex::encode(&Sha256::digest(text)[..FINGERPRINT_BYTES])
}

/// The [`fingerprint`] of an object's snapshot.
#[must_use]
pub fn fingerprint_of(view: &SnapshotView) -> Option<String> {
    let start = view.status.as_ref()?.timing.as_ref()?.start_time?;
    Some(fingerprint(&view.source()?, start))
}

/// A set of snapshots, by [`entry_key`] and by fingerprint.
#[derive(Debug, Default)]
pub struct SnapshotSet {
    ids: HashSet<String>,
    fingerprints: HashSet<String>,
}

impl SnapshotSet {
    /// The snapshots in a listing.
    #[must_use]
    pub fn listed(listing: &[ListedSnapshot]) -> Self {
        let fingerprints = listing
            .iter()
            .map(|item| fingerprint(&item.source, item.start_time));
        Self {
            ids: listing.iter().map(|item| entry_key(&item.snapshot_id)).collect(),
            fingerprints: fingerprints.collect(),
        }
    }

    /// The snapshots recorded by these objects.
    #[must_use]
    pub fn recorded<'a>(objects: impl Iterator<Item = &'a SnapshotView> + Clone) -> Self {
        Self {
            ids: objects
                .clone()
                .filter_map(|item| item.snapshot_id().map(entry_key))
                .collect(),
            fingerprints: objects.filter_map(fingerprint_of).collect(),
        }
    }

    /// Every snapshot in the shards.
    #[must_use]
    pub fn all_keys(shards: &[Stored<Shard>]) -> Self {
        Self {
            ids: shards
                .iter()
                .flat_map(|shard| shard.value.0.keys())
                .cloned()
                .collect(),
            fingerprints: HashSet::new(),
        }
    }

    fn has_fingerprint(&self, entry: &Entry) -> bool {
        entry
            .fingerprint
            .as_ref()
            .is_some_and(|fingerprint| self.fingerprints.contains(fingerprint))
    }
}

/// The change to an entry after a scan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expiry {
    Keep,
    Remove,
    Update(Box<Entry>),
}

/// Decides whether an entry expires. One absence is not enough: a rolled-back bucket or a lagging replica can
/// miss a snapshot temporarily.
#[must_use]
pub fn expiry(
    key: &str,
    entry: &Entry,
    listed: &SnapshotSet,
    recorded: &SnapshotSet,
    started: Timestamp,
) -> Expiry {
    let is_listed = listed.ids.contains(key);
    if started
        .checked_sub(CLOCK_SKEW)
        .is_ok_and(|started| !entry.is_older(started))
    {
        return Expiry::Keep;
    }
    if recorded.ids.contains(key) || (!is_listed && recorded.has_fingerprint(entry)) {
        return Expiry::Remove;
    }

    let is_present = is_listed || listed.has_fingerprint(entry);
    let missing_since = if is_present {
        None
    } else {
        entry.missing_since.or(Some(started))
    };
    if missing_since.is_some_and(|since| started.duration_since(since) >= MISSING_FOR) {
        return Expiry::Remove;
    }

    if missing_since == entry.missing_since {
        return Expiry::Keep;
    }
    Expiry::Update(Box::new(Entry {
        missing_since,
        ..entry.clone()
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn listed(id: &str, start: i64) -> ListedSnapshot {
        ListedSnapshot {
            snapshot_id: id.into(),
            source: SourceId {
                username: "u".into(),
                hostname: "h".into(),
                path: "/p".into(),
            },
            start_time: Timestamp::from_second(start).unwrap(),
            end_time: None,
            size_bytes: None,
            stored_bytes: None,
            cluster: None,
            snapshot_uid: None,
            pinned: false,
            pin_is_ours: false,
            partial: false,
            metadata: Default::default(),
        }
    }

    fn retained() -> Entry {
        serde_json::from_value(json!({ "policy": "Retain", "snapshotUid": "s" })).unwrap()
    }

    #[test]
    fn stored_field_names_are_stable() {
        let stored = json!({ "policy": "Delete", "pinned": false, "policyUid": "p", "snapshotUid": "s", "fingerprint": "t" });
        assert_eq!(
            json!(serde_json::from_value::<Entry>(stored.clone()).unwrap()),
            stored
        );
    }

    #[test]
    fn entry_from_a_newer_version_keeps_its_data_and_pin() {
        let stored =
            json!({ "policy": "Archive", "binned": "Audit", "pinned": true, "snapshotUid": "s", "new": 1 });
        let entry = serde_json::from_value::<Entry>(stored)
            .unwrap()
            .merge(Entry::default());
        assert_eq!((entry.policy, entry.pinned), (DeletionPolicy::Unknown, true));
    }

    #[test]
    fn stricter_entry_wins() {
        let entry = |policy, pinned, policy_uid: &str, at: i64| Entry {
            policy,
            pinned,
            policy_uid: Some(policy_uid.to_owned()),
            snapshot_uid: policy_uid.to_owned(),
            at: Timestamp::from_second(at).ok(),
            ..Entry::default()
        };
        let strict = entry(DeletionPolicy::Retain, true, "old", 1);
        let loose = entry(DeletionPolicy::Delete, false, "new", 2);
        for maps in [[&strict, &loose], [&loose, &strict]] {
            let shards = maps.map(|entry| Stored {
                key: Default::default(),
                value: Shard([("x".to_owned(), entry.clone())].into()),
                metadata: Default::default(),
            });
            let both = Entries::new(shards.to_vec(), Vec::new())
                .get(&listed("x", 1))
                .unwrap();
            assert_eq!((both.policy, both.pinned), (DeletionPolicy::Retain, true));
            assert_eq!(both.policy_uid.as_deref(), Some("new"));
        }
        let all = [
            DeletionPolicy::Delete,
            DeletionPolicy::Orphan,
            DeletionPolicy::Retain,
            DeletionPolicy::Unknown,
        ];
        for (n, first) in all.iter().enumerate() {
            for (m, other) in all.iter().enumerate() {
                assert_eq!(stricter(*first, *other), all[n.max(m)]);
            }
        }
    }

    #[test]
    fn entry_of_unknown_age_is_never_older() {
        let at = |second: i64| Timestamp::from_second(second).unwrap();
        let mut entry = retained();
        assert!(!entry.is_older(at(1)));
        entry.at = Some(at(5));
        assert!(entry.is_older(at(6)) && !entry.is_older(at(5)) && !entry.is_older(at(4)));
    }

    #[test]
    fn entry_expires_when_recorded_again_or_unlisted_for_a_day() {
        let day = 86_400;
        let at = |second: i64| Timestamp::from_second(second).unwrap();
        let of = |listing: &[ListedSnapshot]| SnapshotSet::listed(listing);
        let entry = |missing: Option<i64>| Entry {
            fingerprint: Some(fingerprint(&listed("x", 1).source, at(1))),
            at: Some(at(10 - 600)),
            missing_since: missing.map(at),
            ..retained()
        };
        let updated = |missing| Expiry::Update(Box::new(entry(missing)));
        let none = SnapshotSet::default();
        let decide = |missing, listed: &SnapshotSet, recorded: &SnapshotSet, started: i64| {
            expiry("x", &entry(missing), listed, recorded, at(started))
        };
        let same = of(&[listed("x", 1)]);
        let renamed = of(&[listed("y", 1)]);
        let both = of(&[listed("x", 1), listed("y", 1)]);
        assert_eq!(
            decide(None, &none, &none, 10),
            Expiry::Keep,
            "the scan predates the entry"
        );
        assert_eq!(decide(None, &same, &same, 20), Expiry::Remove);
        assert_eq!(
            decide(None, &renamed, &renamed, 20),
            Expiry::Remove,
            "under its new id"
        );
        assert_eq!(
            decide(None, &both, &renamed, 20),
            Expiry::Keep,
            "a different snapshot from the same second"
        );
        for seen in [&same, &renamed] {
            assert_eq!(decide(None, seen, &none, 20), Expiry::Keep);
            assert_eq!(decide(Some(15), seen, &none, 20), updated(None));
        }
        assert_eq!(decide(None, &none, &none, 20), updated(Some(20)));
        assert_eq!(decide(Some(20), &none, &none, 20 + day - 1), Expiry::Keep);
        assert_eq!(decide(Some(20), &none, &none, 20 + day), Expiry::Remove);
    }

    #[test]
    fn fingerprint_depends_on_source_and_start_second() {
        let first = listed("x", 7);
        let later = ListedSnapshot {
            start_time: Timestamp::from_millisecond(7_999).unwrap(),
            ..first.clone()
        };
        assert_eq!(
            fingerprint(&first.source, first.start_time),
            fingerprint(&later.source, later.start_time)
        );
        let next = Timestamp::from_second(8).unwrap();
        assert_ne!(
            fingerprint(&first.source, first.start_time),
            fingerprint(&first.source, next)
        );
        let mut other = first.source.clone();
        other.path = "/q".into();
        assert_ne!(
            fingerprint(&first.source, first.start_time),
            fingerprint(&other, first.start_time)
        );
    }
}
