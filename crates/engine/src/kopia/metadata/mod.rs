//! Stores what kopia omits in a second snapshot, which the backup names (`docs/design/engines.md#metadata`): extended
//! attributes, ACLs, hard links, special files, and [`names`] that it cannot keep.
//!
//! This second snapshot has one file: the records of each directory, encoded with postcard and compressed with zstd.
//! It has a reserved tag, which no tenant can set, so that it is not listed as a backup. The file's size is counted as
//! part of its backup's. A check of the backup's data reads the file, and a verification also checks that the second
//! snapshot exists.

pub(super) mod names;
mod records;

use super::Connection;
use super::output::Manifests;
use crate::files::{Entry, FileKind, Reader};
use crate::{Damage, EngineError, ErrorClass, SnapshotInfo, SourceId, TAG_METADATA};
use holdfast_kopia_format::ObjectId;
use holdfast_protocol::ids::SnapshotId;
pub(super) use records::{Directory, Record, Records, passes_on_acl};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;

const CONTEXT: &str = "cannot store the volume's attributes, ACLs and hard links";

/// The value of [`TAG_METADATA`] if the volume had no metadata.
pub(super) const NONE: &str = "none";
/// The tag and the pin of a metadata snapshot, with the [`SourceId::digest`] of its backups. The pin keeps it from kopia's
/// retention.
pub(super) const TAG_OWNER: &str = "holdfast-metadata-of";
/// The most bytes of uncompressed [`Records`]. An entry with an ACL takes about 130.
const MAX_BYTES: u64 = 2 << 30;

/// The value of [`TAG_METADATA`], as JSON.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Stored {
    /// The object ID of the metadata snapshot's file.
    pub(super) object: String,
    pub(super) bytes: u64,
    digest: String,
    /// Whether a listing needs the records. Otherwise only a restore downloads them.
    pub(super) changes_listings: bool,
}

impl Stored {
    pub(super) fn of(snapshot: &SnapshotInfo) -> Option<Self> {
        serde_json::from_str(snapshot.tags.get(TAG_METADATA)?).ok()
    }

    pub(super) fn entry(&self) -> Entry {
        let mut entry = Entry::root(&self.object);
        (entry.size, entry.info.kind) = (self.bytes, FileKind::File(self.bytes));
        entry
    }

    /// Downloads and decodes the records.
    pub(super) fn read(&self, reader: &dyn Reader) -> Result<Records, EngineError> {
        let mut compressed = Vec::new();
        if self.bytes <= MAX_BYTES {
            reader.contents(&[&self.entry()], &mut compressed)?;
        }

        let mut encoded = Vec::new();
        zstd::Decoder::new(&compressed[..])
            .and_then(|decoder| decoder.take(MAX_BYTES).read_to_end(&mut encoded))
            .map_err(EngineError::invalid)?;
        postcard::from_bytes(&encoded).map_err(EngineError::invalid)
    }
}

/// The source of the metadata snapshots of `source`. Under its own source, kopia would take one for the previous backup.
pub(super) fn source_of(source: &SourceId) -> SourceId {
    SourceId {
        username: "holdfast-metadata".to_owned(),
        ..source.clone()
    }
}

/// Whether two backups have the same metadata.
pub(super) fn is_shared(one: &SnapshotInfo, other: &SnapshotInfo) -> bool {
    named_by([one]) == named_by([other])
}

/// The kopia object IDs of the metadata files that the tags of these `backups` refer to.
pub(super) fn named_by<'a>(backups: impl IntoIterator<Item = &'a SnapshotInfo>) -> BTreeSet<String> {
    backups
        .into_iter()
        .filter_map(Stored::of)
        .map(|stored| stored.object)
        .collect()
}

/// Whether a newer version may have named metadata in a way that [`named_by`] misses: with another syntax, with another
/// field, or in another tag whose name starts with [`TAG_METADATA`].
fn has_unreadable_tag(backup: &SnapshotInfo) -> bool {
    let understood = Stored::of(backup).map(|stored| serde_json::json!(stored));
    let is_understood = |value: &str| {
        value == NONE
            || serde_json::from_str::<serde_json::Value>(value).is_ok_and(|json| understood == Some(json))
    };
    let mut tags = backup
        .tags
        .iter()
        .filter(|(key, _)| key.starts_with(TAG_METADATA));
    tags.any(|(key, value)| key != TAG_METADATA || !is_understood(value))
}

impl Manifests {
    /// The metadata snapshots, each with its object ID.
    fn metadata(&self) -> impl Iterator<Item = (&SnapshotInfo, &String)> {
        let marked = self
            .incomplete
            .iter()
            .filter(|info| info.tags.contains_key(TAG_OWNER));
        marked.filter_map(|info| Some((info, info.root.as_ref()?)))
    }

    /// The metadata snapshots that no backup needs once the `deleted` ones are gone, each with its object ID. No others may
    /// be deleted. An unreadable backup or tag may need any.
    pub(super) fn unneeded_metadata(&self, deleted: &BTreeSet<&SnapshotId>) -> Vec<(&SnapshotInfo, &String)> {
        let all = self.listing.snapshots.iter();
        let kept = all.filter(|backup| !deleted.contains(&backup.id));
        if !self.listing.unreadable.is_empty() || kept.clone().any(has_unreadable_tag) {
            return Vec::new();
        }

        let needed = named_by(kept);
        // Each backup commits a snapshot of its own, which no deletion that began earlier can have listed. One is enough.
        let mut all: Vec<_> = self.metadata().collect();
        all.sort_by_key(|(info, _)| (info.start, &info.id));
        let newest: BTreeMap<_, _> = all.iter().map(|(info, object)| (*object, &info.id)).collect();
        all.retain(|(info, object)| !needed.contains(*object) || *newest[object] != info.id);
        all
    }

    /// The metadata snapshots that only the `deleted` backups need.
    pub(super) fn metadata_only_of(&self, deleted: &BTreeSet<&SnapshotId>) -> Vec<SnapshotId> {
        let all = self.listing.snapshots.iter();
        let gone = all.filter(|backup| deleted.contains(&backup.id));
        let named = named_by(gone.clone());
        // A later one may belong to a backup that is being committed. Maintenance deletes it if not.
        let latest = gone.filter_map(|backup| backup.end).max();

        let unneeded = self.unneeded_metadata(deleted).into_iter();
        unneeded
            .filter(|(info, object)| named.contains(*object) && Some(info.start) <= latest)
            .map(|(info, _)| info.id.clone())
            .collect()
    }
}

/// Passes the file with the `records` to `write`, unless there are none. Returns the value of [`TAG_METADATA`].
pub(super) fn store(
    records: &Records,
    write: impl FnOnce(&[u8]) -> Result<ObjectId, EngineError>,
) -> Result<String, EngineError> {
    if records.0.is_empty() {
        return Ok(NONE.to_owned());
    }

    let failed = |why: &dyn std::fmt::Display| {
        EngineError::new(ErrorClass::Failed, CONTEXT, why, "Use a Restic repository")
    };
    let encoded = postcard::to_vec(records)
        .ok()
        .filter(|all| all.len() as u64 <= MAX_BYTES);
    let encoded = encoded.ok_or_else(|| failed(&"they exceed 2 GiB"))?;
    let file = zstd::encode_all(&encoded[..], 0).map_err(|cause| failed(&cause))?;

    let stored = Stored {
        object: write(&file)?.to_string(),
        bytes: file.len() as u64,
        digest: crate::fingerprint(&[encoded]),
        changes_listings: !records.of_listings().0.is_empty(),
    };
    Ok(serde_json::json!(stored).to_string())
}

impl Connection {
    /// The `snapshots` whose metadata snapshot was deleted. Their data stays readable only until maintenance frees it.
    pub(super) fn find_deleted_metadata(
        &self,
        snapshots: &[SnapshotInfo],
    ) -> Result<Vec<Damage>, EngineError> {
        if named_by(snapshots).is_empty() {
            return Ok(Vec::new());
        }

        let all = self.checked_manifests("--all")?;
        let objects: BTreeSet<_> = all.metadata().map(|(_, object)| object).collect();
        let lacks = |backup: &&SnapshotInfo| {
            Stored::of(backup).is_some_and(|stored| !objects.contains(&stored.object))
        };
        let damage = snapshots.iter().filter(lacks).map(|backup| Damage {
            id: backup.id.clone(),
            reason: "the kopia snapshot with its attributes, ACLs and hard links was deleted".to_owned(),
        });
        Ok(damage.collect())
    }
}
