//! Stores what kopia omits in a second snapshot, which the backup names (`docs/design/engines.md#metadata`): extended
//! attributes, ACLs, hard links, special files, and names that are not UTF-8.
//!
//! This second snapshot has one file: the records of each directory, encoded with postcard and compressed with zstd.
//! It has a reserved tag, which no tenant can set, so that it is not listed as a backup. The file's size is counted as
//! part of its backup's. A check of the backup's data reads the file, and a verification also checks that the second
//! snapshot exists.

mod amend;
mod records;

use super::command::{Access, Call};
use super::output::{self, Manifest, Manifests};
use super::{Connection, backup};
use crate::files::{Entry, FileKind, Reader};
use crate::{BackupRequest, Damage, EngineError, ErrorClass, SnapshotInfo, SourceId, TAG_METADATA};
use holdfast_protocol::ids::SnapshotId;
pub(super) use records::{Directory, Record, Records, passes_on_acl, stored_name};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io::{self, Read as _};
use std::path::Path;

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

    fn has_metadata(&self, stored: &Stored) -> bool {
        self.metadata().any(|(_, object)| *object == stored.object)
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
        let found = self.metadata().filter(|(_, object)| !needed.contains(*object));
        found.collect()
    }

    /// The metadata snapshots that only the `deleted` backups need.
    pub(super) fn metadata_only_of(&self, deleted: &BTreeSet<&SnapshotId>) -> Vec<SnapshotId> {
        let all = self.listing.snapshots.iter();
        let named = named_by(all.filter(|backup| deleted.contains(&backup.id)));

        let unneeded = self.unneeded_metadata(deleted).into_iter();
        unneeded
            .filter(|(_, object)| named.contains(*object))
            .map(|(info, _)| info.id.clone())
            .collect()
    }
}

impl Connection {
    /// Stores the `records` unless the `parent` has the same ones, and returns the value of [`TAG_METADATA`].
    pub(super) fn store_metadata(
        &self,
        request: &BackupRequest,
        records: &Records,
        parent: Option<&SnapshotInfo>,
    ) -> Result<String, EngineError> {
        if records.0.is_empty() {
            return Ok(NONE.to_owned());
        }
        let failed =
            |why: &dyn std::fmt::Display, advice| EngineError::new(ErrorClass::Failed, CONTEXT, why, advice);
        let encoded = postcard::to_allocvec(records)
            .ok()
            .filter(|all| all.len() as u64 <= MAX_BYTES);
        let encoded = encoded.ok_or_else(|| failed(&"they exceed 2 GiB", "Use a Restic repository"))?;
        let digest = crate::fingerprint(std::slice::from_ref(&encoded));

        // Only this cluster's lock keeps the parent from being deleted meanwhile. A repair has to upload everything.
        let parent = parent.filter(|parent| parent.cluster.as_ref() == Some(&request.cluster));
        if let Some(stored) = parent.and_then(Stored::of)
            && stored.digest == digest
            && request.options.force_hash_percent != Some(100)
            && self.is_stored(&request.source, &stored)?
        {
            return Ok(serde_json::json!(stored).to_string());
        }

        let (_directory, file) = write_file(&encoded, &request.cluster)
            .map_err(|cause| failed(&cause, "Give the Job more ephemeral storage"))?;
        let mut arguments = backup::base_arguments(&file, &source_of(&request.source));
        let owner = format!("{TAG_OWNER}:{}", request.source.digest());
        arguments.extend([format!("--tags={owner}").into(), format!("--pin={owner}").into()]);

        let result = self
            .session
            .run_checked(&Call::new(CONTEXT, Access::ReadWrite, arguments).throttled());
        let result = result.map_err(|error| self.session.explain_write(CONTEXT, error))?;
        let created: Manifest = output::parse(CONTEXT, &result.stdout)?;
        let stored = Stored {
            bytes: created.size_bytes().unwrap_or(0),
            object: created.info().root.unwrap_or_default(),
            digest,
            changes_listings: !records.of_listings().0.is_empty(),
        };
        if !self.is_stored(&request.source, &stored)? {
            return Err(failed(
                &"kopia reported success, but the repository does not list them",
                "The backup is retried",
            ));
        }
        Ok(serde_json::json!(stored).to_string())
    }

    fn is_stored(&self, source: &SourceId, stored: &Stored) -> Result<bool, EngineError> {
        let source = source_of(source);
        Ok(self
            .snapshots_without_kopia(&source)
            .is_some_and(|found| found.has_metadata(stored))
            || self
                .list_manifests(CONTEXT, &[&source.to_string()])?
                .has_metadata(stored))
    }

    /// Stores other metadata for the backup `created`, if kopia has read other entries than the scan `before` it. Returns
    /// the pin that names that metadata.
    pub(super) fn amend_metadata(
        &self,
        request: &BackupRequest,
        created: &SnapshotInfo,
        parent: Option<&SnapshotInfo>,
        before: &Records,
        scan: impl FnOnce() -> Option<Records>,
    ) -> Result<Option<String>, EngineError> {
        let is_like = |parent: &SnapshotInfo| parent.root == created.root && is_shared(parent, created);
        if before.0.is_empty() || parent.is_some_and(is_like) {
            return Ok(None);
        }
        let Some(after) = scan().filter(|after| after != before) else {
            return Ok(None);
        };

        let amended = amend::amend(&self.open_reader()?, created, &request.read_from, before, &after)?;
        if amended == *before {
            return Ok(None);
        }
        Ok(Some(format!(
            "{TAG_METADATA}:{}",
            self.store_metadata(request, &amended, None)?
        )))
    }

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

/// Writes the compressed records to a temporary file, whose name tells maintenance which `cluster` wrote it.
fn write_file(encoded: &[u8], cluster: &str) -> io::Result<(tempfile::TempDir, std::path::PathBuf)> {
    let directory = tempfile::tempdir()?;
    let name = holdfast_protocol::source_dir(cluster);
    let file = directory
        .path()
        .join(Path::new(&name).file_name().unwrap_or_default());

    // The time makes the file unique. A kopia policy can have kopia skip a snapshot that equals the previous one.
    let time = jiff::Timestamp::now().to_string();
    std::fs::write(&file, zstd::encode_all(encoded.chain(time.as_bytes()), 0)?)?;
    Ok((directory, file))
}
