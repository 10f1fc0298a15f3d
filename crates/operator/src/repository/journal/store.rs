//! Stores the records of retained snapshots (the journal) in ConfigMaps in the operator's namespace.
//!
//! Each repository has 16 shards, chosen by a hash of the snapshot ID; an entry takes about 250 bytes. A full ConfigMap
//! overflows into another one, and entries are never evicted to make room.

use super::entry::{Entries, Entry, Expiry, SnapshotSet, data_key, expiry};
use crate::cache::naming::short_hash;
use crate::context::{Context, Error};
use holdfast_api::names;
use holdfast_runtime::tasks::run_all;
use holdfast_runtime::write::WriteError;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{ListParams, Patch};
use serde_json::json;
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
    pub unique_id: String,
    /// The snapshot's ID in the repository.
    pub snapshot_id: String,
    /// The settings to save.
    pub entry: Entry,
}

/// The result of [`record`].
#[derive(Debug, Default)]
pub struct WriteReport {
    /// UIDs of the Snapshots whose entries the API server rejected.
    pub rejected: BTreeSet<String>,
    /// UIDs of the Snapshots whose entries failed with a transient error.
    pub failed: BTreeSet<String>,
    /// Names of the ConfigMaps that hold the other entries, by the repository's unique ID.
    pub config_maps: BTreeMap<String, Vec<String>>,
}

#[derive(Default)]
struct Shard {
    unique_id: String,
    entries: BTreeMap<String, Entry>,
    uids: Vec<String>,
}

fn shard_name(unique_id: &str, key: &str) -> String {
    let shard = Sha256::digest(key).first().map_or(0, |byte| byte >> 4);
    format!(
        "{}{}-{shard:x}",
        names::RETAINED_JOURNAL_PREFIX,
        short_hash(unique_id)
    )
}

/// Reads the entries of this repository and of snapshots whose repository is unknown.
pub async fn load(ctx: &Context, unique_id: &str) -> Result<Entries, Error> {
    let (api, mut maps) = (ctx.api::<ConfigMap>(&ctx.settings.namespace), Vec::new());
    for id in [unique_id, ""] {
        let selector = format!("{}={}", names::RETAINED_JOURNAL_LABEL, short_hash(id));
        // Fails on an undecodable ConfigMap, because skipping it would lose the records of retained snapshots.
        maps.extend(api.list(&ListParams::default().labels(&selector)).await?);
    }
    Ok(Entries::parse(maps, unique_id))
}

/// Writes the entries. Fails only if leadership is lost; other errors are in the report.
pub async fn record(ctx: &Context, entries: Vec<NewEntry>) -> Result<WriteReport, Error> {
    let mut shards: BTreeMap<String, Shard> = BTreeMap::new();
    for new in entries {
        let key = data_key(&new.snapshot_id);
        let shard = shards.entry(shard_name(&new.unique_id, &key)).or_default();
        shard.unique_id = new.unique_id;
        shard.uids.push(new.entry.snapshot_uid.clone());
        new.entry.merge_into(&mut shard.entries, &key);
    }
    let write = |(name, shard): (String, Shard)| async move {
        let mut retries = 0..RETRIES;
        loop {
            match write_shard(ctx, &name, &shard).await {
                Err(error @ (Error::Conflict | Error::Api(_)))
                    if !error.is_rejection() && retries.next().is_some() => {}
                result => return (shard.unique_id, shard.uids, result),
            }
        }
    };
    let mut report = WriteReport::default();
    for (unique_id, uids, result) in run_all(shards.into_iter().map(write).collect()).await {
        if let Err(error) = &result {
            tracing::warn!(snapshots = uids.len(), %error, "cannot record retained snapshots");
        }
        match result {
            Ok(names) => report.config_maps.entry(unique_id).or_default().extend(names),
            Err(Error::NotLeader) => return Err(Error::NotLeader),
            Err(error) if error.is_rejection() => report.rejected.extend(uids),
            Err(_) => report.failed.extend(uids),
        }
    }
    Ok(report)
}

/// Returns the names of the ConfigMaps that now hold the entries.
async fn write_shard(ctx: &Context, base_name: &str, shard: &Shard) -> Result<Vec<String>, Error> {
    let api = ctx.api::<ConfigMap>(&ctx.settings.namespace);
    // Patches set the labels too, because a ConfigMap without them is not loaded.
    let labels = json!({
        names::MANAGED_BY_LABEL: names::MANAGED_BY,
        names::RETAINED_JOURNAL_LABEL: short_hash(&shard.unique_id),
    });
    let (mut remaining, mut used) = (shard.entries.clone(), Vec::new());
    for n in 0..MAX_MAPS_PER_SHARD {
        let name = match n {
            0 => base_name.to_owned(),
            n => format!("{base_name}-{n}"),
        };
        let (existing, count) = (api.get_opt(&name).await?, remaining.len());
        let (data, overflow) = split(existing.as_ref(), remaining)?;
        if !data.is_empty() {
            let metadata = json!({ "name": name, "namespace": ctx.settings.namespace, "labels": labels });
            let object = json!({ "metadata": metadata, "data": data });
            match existing {
                Some(_) => {
                    ctx.writer
                        .patch_unversioned(&api, &name, &Patch::Merge(object))
                        .await?
                }
                None => ctx.writer.create(&api, &serde_json::from_value(object)?).await?,
            };
        }
        used.extend((overflow.len() < count).then_some(name));
        if overflow.is_empty() {
            return Ok(used);
        }
        remaining = overflow;
    }
    let full = kube::core::Status::failure("all ConfigMaps for retained snapshots are full", "TooLarge");
    Err(kube::Error::Api(full.with_code(413).boxed()).into())
}

/// Applies [`expiry`] to every entry. A ConfigMap modified since it was read is left for the next scan.
pub async fn expire(
    ctx: &Context,
    maps: &[ConfigMap],
    listed: &SnapshotSet,
    recorded: &SnapshotSet,
    started: Timestamp,
) -> Result<(), Error> {
    for map in maps {
        let mut changes = BTreeMap::new();
        for (key, text) in map.data.iter().flatten() {
            match expiry(key, &Entry::parse(text), listed, recorded, started) {
                Expiry::Keep => continue,
                Expiry::Remove => changes.insert(key, None),
                Expiry::Update(entry) => changes.insert(key, Some(serde_json::to_string(&entry)?)),
            };
        }
        if !changes.is_empty() {
            match ctx.writer.update(map, json!({ "data": changes })).await {
                Ok(_) | Err(WriteError::Conflict | WriteError::Gone) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(())
}

type Split = (BTreeMap<String, String>, BTreeMap<String, Entry>);

/// Splits entries into the data to write to this ConfigMap and the overflow for the next.
fn split(map: Option<&ConfigMap>, entries: BTreeMap<String, Entry>) -> Result<Split, Error> {
    let data = map.and_then(|map| map.data.as_ref());
    let existing = |key: &str| data.and_then(|data| data.get(key));
    let mut size: usize = data.into_iter().flatten().map(|(k, v)| k.len() + v.len()).sum();
    let (mut writes, mut rest) = (BTreeMap::new(), BTreeMap::new());
    for (key, entry) in entries {
        let before = existing(&key);
        let known = before.map(|text| Entry::parse(text));
        // The stored entry may include another object's settings for the same snapshot, even if this object wrote
        // the entry, so a write never relaxes an entry.
        let merged = match &known {
            Some(known) => known.clone().merge(entry.clone()),
            None => entry.clone(),
        };
        if known.is_some_and(|known| known.has_same_settings(&merged)) {
            continue;
        }
        let text = serde_json::to_string(&merged)?;
        let old_size = before.map_or(0, |text| key.len() + text.len());
        let added = key.len() + text.len();
        if size - old_size + added <= MAX_BYTES {
            size = size - old_size + added;
            writes.insert(key, text);
        } else {
            rest.insert(key, entry);
        }
    }
    Ok((writes, rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::shared::DeletionPolicy;

    fn entry(snapshot_uid: &str, at: i64) -> Entry {
        Entry {
            policy: DeletionPolicy::Retain,
            pinned: false,
            policy_uid: Some("p".repeat(36)),
            snapshot_uid: snapshot_uid.to_owned(),
            at: jiff::Timestamp::from_second(at).ok(),
            fingerprint: Some("t".repeat(16)),
            missing_since: None,
        }
    }

    fn entries(range: std::ops::Range<usize>) -> BTreeMap<String, Entry> {
        range.map(|n| (format!("{n:064x}"), entry("o", 1))).collect()
    }

    fn map(data: BTreeMap<String, String>) -> ConfigMap {
        ConfigMap {
            data: Some(data),
            ..ConfigMap::default()
        }
    }

    #[test]
    fn full_configmap_overflows_without_losing_entries() {
        let all = entries(0..10_000);
        let mut left = all.clone();
        let mut seen = BTreeMap::new();
        for _ in 0..4 {
            let (writes, rest) = split(None, left).unwrap();
            let bytes: usize = writes.iter().map(|(k, v)| k.len() + v.len()).sum();
            assert!(bytes <= MAX_BYTES, "{bytes}");
            // A full ConfigMap accepts nothing more and evicts nothing.
            let full = map(writes.clone());
            let (added, later) = split(Some(&full), entries(20_000..20_100)).unwrap();
            assert!(rest.is_empty() || (added.is_empty() && later.len() == 100));
            seen.extend(writes);
            left = rest;
        }
        assert!(left.is_empty());
        assert_eq!(seen.len(), all.len());
    }

    #[test]
    fn only_changed_entries_are_written() {
        let (writes, _) = split(None, entries(0..10_000)).unwrap();
        let full = map(writes);
        let same = BTreeMap::from([(format!("{:064x}", 1), entry("o", 99))]);
        let (rewritten, rest) = split(Some(&full), same).unwrap();
        assert!(rewritten.is_empty() && rest.is_empty(), "only the time differs");
        let longer = BTreeMap::from([(format!("{:064x}", 1), entry(&"another".repeat(99), 99))]);
        let (rewritten, rest) = split(Some(&full), longer).unwrap();
        assert_eq!(
            (rewritten.len(), rest.len()),
            (0, 1),
            "the entry overflows to the next ConfigMap"
        );
        let shorter = BTreeMap::from([(format!("{:064x}", 1), entry("", 99))]);
        let (rewritten, rest) = split(Some(&full), shorter).unwrap();
        assert_eq!((rewritten.len(), rest.len()), (1, 0));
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
        let existing = map([(key.clone(), serde_json::to_string(&strict).unwrap())].into());
        let (writes, _) = split(Some(&existing), [(key.clone(), loose.clone())].into()).unwrap();
        let both = Entry::parse(&writes[&key]);
        assert_eq!(
            (both.policy, both.pinned, both.snapshot_uid.as_str()),
            (DeletionPolicy::Retain, true, "second")
        );
        // Repeating the write, as after a lost response, keeps the first object's settings.
        let repeated = split(Some(&map(writes)), [(key, loose)].into()).unwrap();
        assert_eq!(repeated, Split::default());
    }

    #[test]
    fn every_id_has_a_valid_key_in_one_of_sixteen_shards() {
        assert_eq!(data_key("0a1b"), "0a1b");
        for odd in ["", "a/b", "ä", &"x".repeat(300)] {
            let key = data_key(odd);
            assert_eq!(key.len(), 64, "{odd}");
            assert!(key.chars().all(|c| c.is_ascii_hexdigit()));
        }
        let names: BTreeSet<String> = (0..500).map(|n| shard_name("id", &format!("{n:064x}"))).collect();
        assert_eq!(names.len(), 16);
    }
}
