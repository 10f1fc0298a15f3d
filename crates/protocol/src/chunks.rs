//! Transfers a snapshot listing from a Job to the operator in numbered JSON chunks
//! (`docs/design/movers.md#mover-protocol`).
//!
//! [`Assembly`] returns the listing only if every chunk arrived and the digest matches the Job's termination
//! message. An identical duplicate chunk is harmless; a differing one invalidates the scan.

use crate::ids::SnapshotId;
use crate::metadata::{BackupMetadata, PROVENANCE_LIMIT, has_label_syntax, is_label_value};
use crate::work::SourceId;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// Largest body of one chunk in bytes.
pub const CHUNK_LIMIT: usize = 512 * 1024;

/// Maximum bytes that the operator buffers per scan.
pub const SCAN_LIMIT: usize = 96 * 1024 * 1024;

/// Kubernetes' limit for the name of a PVC or a StorageClass, in bytes.
const NAME_LIMIT: usize = 253;
/// Maximum bytes of a listed capacity.
const QUANTITY_LIMIT: usize = 32;
/// Maximum bytes of all listed access modes together.
const MODES_LIMIT: usize = 64;

/// One snapshot of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedSnapshot {
    /// Full snapshot id.
    pub snapshot_id: SnapshotId,
    /// Identity of the source.
    #[serde(deserialize_with = "crate::work::LenientSourceId::deserialize")]
    pub source: SourceId,
    /// Start of the backup.
    pub start_time: Timestamp,
    /// End of the backup, when the repository records it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end_time: Option<Timestamp>,
    /// Logical size in bytes, when the repository records it.
    pub size_bytes: Option<u64>,
    /// Stored bytes that no newer snapshot of the same [`crate::work::MeasureBy`] group has, if they were measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stored_bytes: Option<u64>,
    /// Tag `holdfast-cluster`.
    pub cluster: Option<String>,
    /// Tag `holdfast-snapshot`: UID of the Snapshot object.
    pub snapshot_uid: Option<String>,
    /// Whether any client pinned the snapshot in the repository.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pinned: bool,
    /// Whether Holdfast's pin is set.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pin_is_ours: bool,
    /// Whether unreadable entries were omitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
    /// Empty for a snapshot that another tool took.
    #[serde(default)]
    pub metadata: ListedMetadata,
}

/// The part of a snapshot's [`BackupMetadata`] that is needed to choose a backup and to start its restore.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ListedMetadata {
    /// Name of the source PVC.
    pub pvc: Option<String>,
    /// Requested size of the source PVC, as a Kubernetes quantity.
    pub capacity: Option<String>,
    /// StorageClass of the source PVC.
    pub class: Option<String>,
    /// Access modes of the source PVC, unless it had only ReadWriteOnce.
    pub modes: Option<Vec<String>>,
    /// The source was a block volume.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub block: bool,
    /// The source volume was provisioned dynamically.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub provisioned: bool,
    /// Name of the Restore that the source PVC had as its data source.
    pub populator: Option<String>,
    /// Name of the Snapshot that took the backup.
    pub name: Option<String>,
    /// ID of the run, which is a valid label value.
    pub run: Option<String>,
    /// The backup was taken before a rollback.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[serde(deserialize_with = "crate::lenient::mark")]
    pub safety: bool,
    /// The safety backup is of a volume whose restore was unfinished.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[serde(deserialize_with = "crate::lenient::mark")]
    pub incomplete: bool,
    /// The application restarted between the hooks.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[serde(deserialize_with = "crate::lenient::mark")]
    pub inconsistent: bool,
    /// See [`BackupMetadata::changed_database`].
    pub changed_database: Option<String>,
    /// See [`BackupMetadata::doubtful_databases`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub doubtful_databases: crate::doubts::Doubts,
    /// See [`BackupMetadata::database`].
    pub database: Option<crate::metadata::DatabaseKind>,
    /// See [`BackupMetadata::data_time()`].
    pub data_time: Option<Timestamp>,
    /// See [`BackupMetadata::provenance`].
    pub provenance: Option<String>,
    /// Only root can restore the files so that the application keeps its access to them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub restore_needs_root: bool,
    /// The value of [`crate::metadata::PROTECTION_TAG`]. Only for the newest snapshots of each source.
    pub protection: Option<String>,
    /// What a lookup Job would find. Only for the newest snapshots of each source, and only if they record their owners.
    pub resolved: Option<Box<crate::restore::ResolvedSnapshot>>,
}

impl From<BackupMetadata> for ListedMetadata {
    /// Drops malformed names, for which the API server would reject the snapshot's object.
    fn from(tag: BackupMetadata) -> Self {
        let volume = tag.volume.unwrap_or_default();
        let is_name = |name: &String| name.len() <= NAME_LIMIT && has_label_syntax(name);

        Self {
            pvc: tag.pvc.filter(is_name),
            block: volume.is_block(),
            provisioned: volume.provisioned,
            capacity: volume.capacity.filter(|size| size.len() <= QUANTITY_LIMIT),
            class: volume.storage_class_name.filter(|name| name.len() <= NAME_LIMIT),
            modes: listed_modes(volume.access_modes),
            populator: volume.populator.filter(|name| name.len() <= NAME_LIMIT),
            name: tag.name.filter(is_name),
            run: tag.run.filter(|id| is_label_value(id)),
            safety: tag.safety,
            incomplete: tag.incomplete,
            inconsistent: tag.inconsistent,
            changed_database: tag.changed_database,
            doubtful_databases: tag.doubtful_databases,
            database: tag.database,
            provenance: tag.provenance.filter(|text| text.len() <= PROVENANCE_LIMIT),
            data_time: None,
            restore_needs_root: false,
            protection: None,
            resolved: None,
        }
    }
}

/// The value of [`ListedMetadata::modes`].
fn listed_modes(modes: Vec<String>) -> Option<Vec<String>> {
    let is_default = modes == ["ReadWriteOnce"];
    let has_valid_length = (1..=MODES_LIMIT).contains(&modes.concat().len());
    (has_valid_length && !is_default).then_some(modes)
}

/// Path of one chunk on the operator's HTTPS port.
#[must_use]
pub fn path(scan: &str, number: u32) -> String {
    format!("/v1/results/{scan}/chunks/{number}")
}

/// Splits a listing into JSON arrays of at most `limit` bytes. An oversized row gets its own array.
///
/// # Errors
/// If a row cannot be serialized.
pub fn split(rows: &[ListedSnapshot], limit: usize) -> Result<Vec<Vec<u8>>, serde_json::Error> {
    let mut bodies = Vec::new();
    let mut body: Vec<u8> = vec![b'['];

    for row in rows {
        let text = serde_json::to_vec(row)?;
        if body != b"[" && body.len() + text.len() + ",]".len() > limit {
            body.push(b']');
            bodies.push(std::mem::replace(&mut body, vec![b'[']));
        }

        if body != b"[" {
            body.push(b',');
        }
        body.extend_from_slice(&text);
    }

    body.push(b']');
    bodies.push(body);
    Ok(bodies)
}

/// SHA-256 of all bodies in order, lower-case hex.
#[must_use]
pub fn digest<'a>(bodies: impl IntoIterator<Item = &'a [u8]>) -> String {
    let mut hasher = Sha256::new();
    for body in bodies {
        hasher.update(body);
    }
    const_hex::encode(hasher.finalize())
}

/// Why a scan's listing was discarded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidScan {
    /// A chunk is missing.
    #[error("chunk {0} of {1} of the backup list never arrived; the scan will be repeated")]
    Missing(u32, u32),
    /// The digest disagrees.
    #[error("the digest of the received backup list differs from the digest that the Job reported")]
    Digest,
    /// A chunk came twice with different bytes.
    #[error("chunk {0} of the backup list arrived twice with different content")]
    Conflict(u32),
    /// The listing exceeds [`SCAN_LIMIT`].
    #[error("the backup list is larger than {SCAN_LIMIT} bytes")]
    TooLarge,
    /// A body is not a list of snapshots.
    #[error("cannot parse chunk {0} of the backup list: {1}")]
    Malformed(u32, String),
    /// The number of snapshots received differs from the number reported.
    #[error("received {0} backups, but the Job reported {1}")]
    Count(u64, u64),
}

/// Chunks of one scan as they arrive, in any order.
#[derive(Debug, Default, Clone)]
pub struct Assembly {
    bodies: BTreeMap<u32, Vec<u8>>,
    bytes: usize,
    error: Option<InvalidScan>,
}

impl Assembly {
    /// Adds a chunk.
    ///
    /// # Errors
    /// If the chunk differs from an earlier one with its number, or the listing exceeds [`SCAN_LIMIT`]. Every later call
    /// then fails with the same error.
    pub fn push(&mut self, number: u32, body: Vec<u8>) -> Result<(), InvalidScan> {
        if let Some(error) = &self.error {
            return Err(error.clone());
        }

        let outcome = match self.bodies.get(&number) {
            Some(known) if *known == body => Ok(()),
            Some(_) => Err(InvalidScan::Conflict(number)),
            None if self.bytes + body.len() > SCAN_LIMIT => Err(InvalidScan::TooLarge),
            None => {
                self.bytes += body.len();
                self.bodies.insert(number, body);
                Ok(())
            }
        };

        if let Err(error) = &outcome {
            self.error = Some(error.clone());
            self.bodies.clear();
        }
        outcome
    }

    /// Returns the listing, given the chunk count, snapshot count and digest that the Job reported.
    ///
    /// # Errors
    /// If [`Self::push`] has failed, a chunk is missing or malformed, or the listing differs from the report.
    pub fn finish(
        &self,
        chunks: u32,
        snapshots: u64,
        announced: &str,
    ) -> Result<Vec<ListedSnapshot>, InvalidScan> {
        if let Some(error) = &self.error {
            return Err(error.clone());
        }
        if let Some(missing) = (0..chunks).find(|n| !self.bodies.contains_key(n)) {
            return Err(InvalidScan::Missing(missing, chunks));
        }

        let bodies = self.bodies.range(..chunks);
        if digest(bodies.clone().map(|(_, b)| b.as_slice())) != announced {
            return Err(InvalidScan::Digest);
        }

        let mut rows = Vec::new();
        for (number, body) in bodies {
            let part: Vec<ListedSnapshot> =
                serde_json::from_slice(body).map_err(|e| InvalidScan::Malformed(*number, e.to_string()))?;
            rows.extend(part);
        }

        if rows.len() as u64 != snapshots {
            return Err(InvalidScan::Count(rows.len() as u64, snapshots));
        }
        Ok(rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(n: usize) -> Vec<ListedSnapshot> {
        (0..n)
            .map(|i| ListedSnapshot {
                snapshot_id: format!("{i:064x}").into(),
                source: SourceId {
                    username: "p".into(),
                    hostname: "ns".into(),
                    path: "/pvc/data".into(),
                },
                start_time: Timestamp::UNIX_EPOCH,
                end_time: None,
                size_bytes: Some(i as u64),
                stored_bytes: None,
                cluster: None,
                snapshot_uid: None,
                pinned: false,
                pin_is_ours: false,
                partial: false,
                metadata: Default::default(),
            })
            .collect()
    }

    #[test]
    fn chunks_assemble_in_any_order() {
        let all = rows(10_000);
        let bodies = split(&all, CHUNK_LIMIT).expect("json");
        assert!(bodies.len() > 3 && bodies.iter().all(|b| b.len() <= CHUNK_LIMIT));
        let sum = digest(bodies.iter().map(Vec::as_slice));
        let mut assembly = Assembly::default();
        for (n, body) in bodies.iter().enumerate().rev() {
            assembly.push(n as u32, body.clone()).expect("taken");
            assembly.push(n as u32, body.clone()).expect("twice is harmless");
        }
        assert_eq!(assembly.finish(bodies.len() as u32, 10_000, &sum), Ok(all));
    }

    #[test]
    fn missing_chunk_invalidates_scan() {
        let bodies = split(&rows(10_000), CHUNK_LIMIT).expect("json");
        let sum = digest(bodies.iter().map(Vec::as_slice));
        for gap in 0..bodies.len() {
            let mut assembly = Assembly::default();
            for (n, body) in bodies.iter().enumerate().filter(|(n, _)| *n != gap) {
                assembly.push(n as u32, body.clone()).expect("taken");
            }
            let total = bodies.len() as u32;
            assert_eq!(
                assembly.finish(total, 10_000, &sum),
                Err(InvalidScan::Missing(gap as u32, total))
            );
        }
    }

    #[test]
    fn conflicting_chunk_invalidates_scan_permanently() {
        let mut assembly = Assembly::default();
        assembly.push(0, b"[]".to_vec()).expect("taken");
        assert_eq!(assembly.push(0, b"[ ]".to_vec()), Err(InvalidScan::Conflict(0)));
        assert_eq!(assembly.push(1, b"[]".to_vec()), Err(InvalidScan::Conflict(0)));
        assert_eq!(assembly.finish(0, 0, ""), Err(InvalidScan::Conflict(0)));
    }

    #[test]
    fn malformed_names_are_not_listed() {
        for (name, is_listed) in [("data-0", true), ("a/b", false), ("-a", false), ("", false)] {
            let mut tag = BackupMetadata::new(name, Default::default());
            tag.run = Some(name.to_owned());
            tag.safety = true;
            let listed = ListedMetadata::from(tag);
            assert_eq!(
                [listed.pvc.is_some(), listed.run.is_some()],
                [is_listed; 2],
                "{name}"
            );
            assert!(listed.safety);
        }
    }

    #[test]
    fn empty_listing_is_one_empty_chunk() {
        let bodies = split(&[], CHUNK_LIMIT).expect("json");
        assert_eq!(bodies, vec![b"[]".to_vec()]);
    }
}
