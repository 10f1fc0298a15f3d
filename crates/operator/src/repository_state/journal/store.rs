//! Stores the records of retained snapshots (the journal) in ConfigMaps in the operator's namespace.
//!
//! Each repository has 16 shards, chosen by a hash of the snapshot ID; an entry takes about 300 bytes. A full ConfigMap
//! overflows into another one, and entries are never evicted to make room.

use super::entry::{Entries, Entry, Expiry, Shard, SnapshotSet, entry_key, expiry};
use crate::context::{Context, Error};
use holdfast_protocol::ids::{RepositoryId, SnapshotId};
use holdfast_runtime::store::{Key, Stored};
use holdfast_runtime::tasks::run_all;
use jiff::Timestamp;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};

/// Data per ConfigMap. Leaves room below 1 MiB for metadata and for adding `missingSince` to every entry.
const MAX_BYTES: usize = 800 << 10;
const MAX_MAPS_PER_SHARD: usize = 64;
/// Immediate retries after a conflict or a transient error. An uninstall removes the finalizers without waiting for
/// a later reconcile, so a single failed request must not lose the entries.
const RETRIES: usize = 2;

/// An entry to write.
pub struct NewEntry {
    /// The repository's unique ID; empty if unknown.
    pub unique_id: RepositoryId,
    /// The snapshot's ID in the repository.
    pub snapshot_id: SnapshotId,
    /// The settings to save.
    pub entry: Entry,
}

impl NewEntry {
    /// An [amendment](Entry::is_amendment) that is written now.
    #[must_use]
    pub fn amendment(
        ctx: &Context,
        unique_id: &RepositoryId,
        snapshot_id: &SnapshotId,
        entry: Entry,
    ) -> Self {
        Self {
            unique_id: unique_id.clone(),
            snapshot_id: snapshot_id.clone(),
            entry: Entry {
                at: Some(ctx.clock.now()),
                ..entry
            },
        }
    }
}

/// The result of [`record`].
#[derive(Debug, Default)]
pub struct WriteReport {
    /// UIDs of the Snapshots whose entries cannot be written until an administrator acts.
    pub rejected: BTreeSet<String>,
    /// UIDs of the Snapshots whose entries failed with a transient error.
    pub failed: BTreeSet<String>,
    /// Names of the ConfigMaps that hold the other entries, by the repository's unique ID.
    pub config_maps: BTreeMap<RepositoryId, Vec<String>>,
}

/// Identifies one shard of a repository's journal.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ShardId {
    unique_id: RepositoryId,
    number: u8,
}

/// The result of writing to one shard.
struct ShardWrite {
    unique_id: RepositoryId,
    uids: Vec<String>,
    /// The names of the ConfigMaps that hold the entries.
    result: Result<Vec<String>, Error>,
}

/// The entries to write to one shard.
#[derive(Default)]
struct Pending {
    entries: BTreeMap<String, Entry>,
    uids: Vec<String>,
}

/// The first hexadecimal digit of the key's hash.
fn shard_number(key: &str) -> u8 {
    Sha256::digest(key).first().map_or(0, |byte| byte >> 4)
}

/// Reads the entries of this repository and of snapshots whose repository is unknown. Fails on a corrupt ConfigMap,
/// because skipping it would lose the records of retained snapshots.
pub async fn load(ctx: &Context, unique_id: &RepositoryId) -> Result<Entries, Error> {
    let store = ctx.store();
    Ok(Entries::new(store.list(unique_id).await?, store.list("").await?))
}

/// Writes the entries. Fails only if leadership is lost; other errors are in the report.
pub async fn record(ctx: &Context, entries: Vec<NewEntry>) -> Result<WriteReport, Error> {
    let mut shards: BTreeMap<ShardId, Pending> = BTreeMap::new();
    for new in entries {
        let key = entry_key(&new.snapshot_id);
        let shard = ShardId {
            unique_id: new.unique_id,
            number: shard_number(&key),
        };
        let pending = shards.entry(shard).or_default();
        pending.uids.push(new.entry.snapshot_uid.clone());
        new.entry.merge_into(&mut pending.entries, &key);
    }
    let writes = shards
        .into_iter()
        .map(|(shard, pending)| write_with_retries(ctx, shard, pending))
        .collect();

    let mut report = WriteReport::default();
    for ShardWrite {
        unique_id,
        uids,
        result,
    } in run_all(writes).await
    {
        if let Err(error) = &result {
            tracing::warn!(snapshots = uids.len(), %error, "cannot record retained backups");
        }
        match result {
            Ok(names) => report.config_maps.entry(unique_id).or_default().extend(names),
            Err(Error::NotLeader) => return Err(Error::NotLeader),
            Err(error) if error.is_permanent() => report.rejected.extend(uids),
            Err(_) => report.failed.extend(uids),
        }
    }
    Ok(report)
}

/// Writes [amendments](Entry::is_amendment). Returns false if the API server rejects them.
///
/// # Errors
/// [`Error::Conflict`] if a write has failed and is worth repeating, or [`Error::NotLeader`].
pub async fn amend(ctx: &Context, amendments: Vec<NewEntry>) -> Result<bool, Error> {
    let report = record(ctx, amendments).await?;
    if !report.failed.is_empty() {
        return Err(Error::Conflict);
    }
    Ok(report.rejected.is_empty())
}

async fn write_with_retries(ctx: &Context, shard: ShardId, pending: Pending) -> ShardWrite {
    let mut retries = 0;
    loop {
        let result = write_shard(ctx, &shard.unique_id, shard.number, pending.entries.clone()).await;
        if retries == RETRIES || !result.as_ref().is_err_and(is_transient) {
            return ShardWrite {
                unique_id: shard.unique_id,
                uids: pending.uids,
                result,
            };
        }
        retries += 1;
    }
}

fn is_transient(error: &Error) -> bool {
    matches!(error, Error::Conflict | Error::Api(_)) && !error.is_rejection()
}

/// Returns the names of the ConfigMaps that now hold the entries.
async fn write_shard(
    ctx: &Context,
    unique_id: &RepositoryId,
    number: u8,
    mut remaining: BTreeMap<String, Entry>,
) -> Result<Vec<String>, Error> {
    let store = ctx.store::<Shard>();
    let mut used = Vec::new();
    for part in 0..MAX_MAPS_PER_SHARD {
        let key = Key::new(unique_id, format!("{number:x}-{part}"));
        let existing = store.get(&key).await?;
        let count = remaining.len();

        let mut shard = existing.as_ref().map(|e| e.value.clone()).unwrap_or_default();
        remaining = insert(&mut shard, remaining)?;
        if existing.as_ref().is_none_or(|e| e.value != shard) {
            store.put(&key, existing.as_ref(), &shard).await?;
        }

        if remaining.len() < count {
            used.push(key.config_map::<Shard>());
        }
        if remaining.is_empty() {
            return Ok(used);
        }
    }

    let full = kube::core::Status::failure("all ConfigMaps for retained backups are full", "TooLarge");
    Err(kube::Error::Api(full.with_code(413).boxed()).into())
}

/// Applies [`expiry`] to every entry. A ConfigMap modified since it was read is left for the next scan.
pub async fn expire(
    ctx: &Context,
    shards: &[Stored<Shard>],
    listed: &SnapshotSet,
    recorded: &SnapshotSet,
    started: Timestamp,
) -> Result<(), Error> {
    for stored in shards {
        let mut shard = stored.value.clone();
        shard
            .0
            .retain(|key, entry| match expiry(key, entry, listed, recorded, started) {
                Expiry::Keep => true,
                Expiry::Remove => false,
                Expiry::Update(updated) => {
                    *entry = *updated;
                    true
                }
            });

        if shard != stored.value {
            match ctx.store().put(&stored.key, Some(stored), &shard).await {
                Err(Error::Conflict) => {}
                result => result?,
            }
        }
    }
    Ok(())
}

/// The number of bytes that an entry takes in a ConfigMap.
fn entry_size(key: &str, entry: &Entry) -> serde_json::Result<usize> {
    Ok(serde_json::to_vec(&(key, entry))?.len())
}

/// Adds the entries that fit to the shard, and returns the others.
fn insert(shard: &mut Shard, entries: BTreeMap<String, Entry>) -> Result<BTreeMap<String, Entry>, Error> {
    let mut size = serde_json::to_vec(shard)?.len();
    let mut overflow = BTreeMap::new();
    for (key, entry) in entries {
        let known = shard.0.get(&key);
        // The stored entry may include another object's settings for the same snapshot, even if this object wrote
        // the entry, so a write never relaxes an entry.
        let merged = known.map_or_else(|| entry.clone(), |known| known.clone().merge(entry.clone()));
        if known.is_some_and(|known| known.has_same_settings(&merged)) {
            continue;
        }

        let replaced = known.map_or(Ok(0), |known| entry_size(&key, known))?;
        let new_size = (size + entry_size(&key, &merged)?).saturating_sub(replaced);
        if new_size <= MAX_BYTES {
            size = new_size;
            shard.0.insert(key, merged);
        } else {
            overflow.insert(key, entry);
        }
    }
    Ok(overflow)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::shared::DeletionPolicy;

    fn entry(snapshot_uid: &str, at: i64) -> Entry {
        Entry {
            policy: DeletionPolicy::Retain,
            policy_uid: Some("p".repeat(36)),
            snapshot_uid: snapshot_uid.to_owned(),
            at: jiff::Timestamp::from_second(at).ok(),
            fingerprint: Some("t".repeat(16)),
            ..Entry::default()
        }
    }

    fn entries(range: std::ops::Range<usize>) -> BTreeMap<String, Entry> {
        range.map(|n| (format!("{n:064x}"), entry("o", 1))).collect()
    }

    #[test]
    fn full_configmap_overflows_without_losing_entries() {
        let mut left = entries(0..10_000);
        let mut seen = BTreeMap::new();
        for _ in 0..4 {
            let mut shard = Shard::default();
            left = insert(&mut shard, left).unwrap();
            assert!(serde_json::to_vec(&shard).unwrap().len() <= MAX_BYTES);
            seen.extend(shard.0.clone());
            // A full ConfigMap evicts nothing to make room.
            let before = shard.clone();
            let later = insert(&mut shard, entries(20_000..20_100)).unwrap();
            assert!(before.0.keys().all(|key| shard.0.contains_key(key)));
            assert!(left.is_empty() || later.len() > 50);
        }
        assert!(left.is_empty());
        assert_eq!(seen.len(), 10_000);
    }

    #[test]
    fn only_changed_entries_are_written() {
        let mut full = Shard::default();
        insert(&mut full, entries(0..10_000)).unwrap();
        let write = |snapshot_uid: &str| {
            let mut shard = full.clone();
            let new = [(format!("{:064x}", 1), entry(snapshot_uid, 99))];
            let overflow = insert(&mut shard, new.into()).unwrap();
            (shard != full, overflow.len())
        };
        assert_eq!(write("o"), (false, 0), "only the time differs");
        assert_eq!(
            write(&"another".repeat(999)),
            (false, 1),
            "the entry overflows to the next ConfigMap"
        );
        assert_eq!(write("x"), (true, 0));
    }

    #[test]
    fn entry_of_another_object_is_merged() {
        let key = "x".to_owned();
        let loose = Entry {
            policy: DeletionPolicy::Delete,
            pinned: false,
            ..entry("second", 2)
        };
        let strict = Entry {
            pinned: true,
            ..entry("first", 1)
        };
        let mut shard = Shard([(key.clone(), strict)].into());
        // Repeating the write, as after a lost response, keeps the first object's settings.
        for _ in 0..2 {
            insert(&mut shard, [(key.clone(), loose.clone())].into()).unwrap();
            let both = &shard.0[&key];
            assert_eq!(
                (both.policy, both.pinned, both.snapshot_uid.as_str()),
                (DeletionPolicy::Retain, true, "second")
            );
        }
    }

    #[test]
    fn every_id_has_a_short_key_in_one_of_sixteen_shards() {
        assert_eq!(entry_key(&"0a1b".into()), "0a1b");
        assert_eq!(entry_key(&"x".repeat(300).into()).len(), 64);
        let shards: BTreeSet<u8> = (0..500).map(|n| shard_number(&format!("{n:064x}"))).collect();
        assert_eq!(shards.len(), 16);
    }
}
