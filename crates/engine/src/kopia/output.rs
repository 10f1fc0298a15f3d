//! Parses the JSON output of the kopia CLI.
//!
//! A listed snapshot that cannot be parsed counts as present. Incomplete snapshots (checkpoints, interrupted
//! runs) are not part of a listing; see [`super::incomplete`]. Nor are those that hold a backup's [`metadata`].

use super::{late_tags, metadata};
use crate::{
    EngineError, ErrorClass, Listing, PIN, Sizes, SnapshotInfo, SourceId, TAG_CLUSTER, TAG_SNAPSHOT,
};
use holdfast_protocol::ids::SnapshotId;
use jiff::Timestamp;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};

/// Prefix of a user's tag in a manifest's labels.
pub(super) const TAG_LABEL: &str = "tag:";

/// Tag with the size in bytes of the block volume that a snapshot must contain.
pub(super) const TAG_DEVICE_SIZE: &str = "holdfast-device-size";

/// Digits of a manifest's id.
const ID_LENGTH: usize = 32;

/// Whether `text` is a manifest id. kopia treats other strings as object ids.
pub(super) fn is_manifest_id(text: &str) -> bool {
    text.len() == ID_LENGTH && is_hex(text)
}

/// Directory object ids start with `k`, after the markers for indirection and compression.
pub(super) fn is_directory_id(id: &str) -> bool {
    id.trim_start_matches(['I', 'Z']).starts_with('k')
}

/// Whether `text` is lowercase hexadecimal.
pub(super) fn is_hex(text: &str) -> bool {
    text.bytes()
        .all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b))
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Manifest {
    pub(super) id: SnapshotId,
    source: ManifestSource,
    start_time: Timestamp,
    end_time: Option<Timestamp>,
    /// Reason why the snapshot is incomplete; empty if complete.
    #[serde(default)]
    incomplete: String,
    root_entry: Option<RootEntry>,
    stats: Option<Stats>,
    storage_stats: Option<StorageStats>,
    pins: Option<Vec<String>>,
    #[serde(default)]
    tags: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ManifestSource {
    host: String,
    user_name: String,
    path: String,
}

#[derive(Debug, Clone, Deserialize)]
struct RootEntry {
    #[serde(default)]
    name: PathBuf,
    obj: Option<String>,
    #[serde(default)]
    size: u64,
    summ: Option<Summary>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Summary {
    #[serde(default)]
    size: u64,
    #[serde(default)]
    num_failed: u64,
    #[serde(default)]
    num_ignored_errors: u64,
    #[serde(default)]
    errors: Vec<EntryError>,
}

#[derive(Debug, Clone, Deserialize)]
struct EntryError {
    path: String,
    error: String,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Stats {
    #[serde(default)]
    cached_files: u64,
    #[serde(default)]
    non_cached_files: u64,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StorageStats {
    new_data: NewData,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct NewData {
    packed_content_bytes: u64,
}

impl Manifest {
    /// Whether the snapshot is a backup. A repository can hold failed backups that `kopia snapshot create` saved as complete
    /// for a mover, and no listing shows those.
    pub(super) fn complete(&self) -> bool {
        let has_failed =
            self.read_errors().is_some() || self.storage_error().is_some() || self.size_mismatch().is_some();
        let is_metadata = self.tag(metadata::TAG_OWNER).is_some();
        self.incomplete.is_empty() && !is_metadata && !(has_failed && self.tag(TAG_SNAPSHOT).is_some())
    }

    fn tag(&self, key: &str) -> Option<&String> {
        self.tags.get(&format!("{TAG_LABEL}{key}"))
    }

    /// The error of a file that kopia could read but not store. kopia counts it as unreadable, and may even ignore it.
    fn storage_error(&self) -> Option<&str> {
        let summary = self.root_entry.as_ref()?.summ.as_ref()?;
        let mut errors = summary.errors.iter().map(|entry| entry.error.as_str());

        errors.find(|error| super::classify::is_failed_upload(error))
    }

    /// Describes an image that does not have the size of its block volume.
    fn size_mismatch(&self) -> Option<String> {
        let expected: u64 = self.tag(TAG_DEVICE_SIZE)?.parse().ok()?;
        let stored = self.size_bytes().unwrap_or(0);
        (stored != expected).then(|| format!("kopia stored {stored} of the volume's {expected} bytes"))
    }

    /// Whether a mover of this cluster wrote the manifest. Unlike the tag, this also identifies checkpoints.
    pub(super) fn is_from(&self, cluster: &str) -> bool {
        let directory = holdfast_protocol::source_dir(cluster);
        let root = self.root_entry.as_ref();
        root.is_some_and(|root| root.name.file_name() == Path::new(&directory).file_name())
    }

    /// The logical size of the snapshot's files.
    pub(super) fn size_bytes(&self) -> Option<u64> {
        let root = self.root_entry.as_ref()?;
        Some(root.summ.as_ref().map_or(root.size, |summary| summary.size))
    }

    /// Describes the unreadable source entries, if any: their number and the first error.
    pub(super) fn read_errors(&self) -> Option<String> {
        let summary = self.root_entry.as_ref()?.summ.as_ref()?;
        if summary.num_failed == 0 {
            return None;
        }

        let first = summary.errors.first();
        let first = first.map_or_else(String::new, |e| format!(", first {}: {}", e.path, e.error));
        Some(format!(
            "cannot read {} files or directories{first}",
            summary.num_failed
        ))
    }

    pub(super) fn info(self) -> SnapshotInfo {
        let size_bytes = self.size_bytes();

        let mut tags = BTreeMap::new();
        let mut cluster = None;
        let mut snapshot_uid = None;
        for (label, value) in self.tags {
            let key = label.strip_prefix(TAG_LABEL).unwrap_or(&label);
            match key {
                TAG_CLUSTER => cluster = Some(value),
                TAG_SNAPSHOT => snapshot_uid = Some(value),
                TAG_DEVICE_SIZE => {}
                other => {
                    tags.insert(other.to_owned(), value);
                }
            }
        }

        let mut pins = self.pins.unwrap_or_default();
        pins.retain(|pin| !late_tags::apply(&mut tags, pin));

        let root = self.root_entry.as_ref().and_then(|root| root.obj.clone());
        let summary = self.root_entry.as_ref().and_then(|root| root.summ.as_ref());
        // Clients that omit `--fail-fast` save snapshots with failed entries as complete.
        let files_failed = summary.map_or(0, |summary| {
            summary.num_failed.saturating_add(summary.num_ignored_errors)
        });
        let sizes = self.stats.zip(size_bytes).map(|(stats, size_bytes)| Sizes {
            size_bytes,
            bytes_new: self.storage_stats.map(|s| s.new_data.packed_content_bytes),
            files_new: stats.non_cached_files,
            files_modified: 0,
            files_unchanged: stats.cached_files,
            files_failed: files_failed.saturating_add(crate::backup::missing_files(&tags)),
        });

        SnapshotInfo {
            id: self.id,
            source: SourceId {
                username: self.source.user_name,
                hostname: self.source.host,
                path: self.source.path,
            },
            start: self.start_time,
            end: self.end_time,
            cluster,
            snapshot_uid,
            root,
            pinned: !pins.is_empty(),
            pin_is_ours: pins.iter().any(|pin| pin == PIN),
            tags,
            sizes,
        }
    }
}

pub(super) fn parse<T: DeserializeOwned>(context: &str, stdout: &[u8]) -> Result<T, EngineError> {
    serde_json::from_slice(stdout)
        .map_err(|cause| unsupported_version(context, format!("cannot parse kopia's output ({cause})")))
}

/// The error for output that the supported version of kopia never prints.
pub(super) fn unsupported_version(context: &str, why: impl Display) -> EngineError {
    let advice = "The Job's kopia version may be unsupported: set the Helm value image.mover to this Holdfast \
        release's image";
    EngineError::new(ErrorClass::Failed, context, why, advice)
}

/// The output of `snapshot list --json`, which always includes incomplete snapshots.
pub(super) struct Manifests {
    pub(super) listing: Listing,
    /// All snapshots that are not [backups](Manifest::complete).
    pub(super) incomplete: Vec<SnapshotInfo>,
}

/// Parses `snapshot list --json --log-level=error`.
///
/// # Errors
/// [`ErrorClass::Failed`] if a row has no id or stderr has an error that names no manifest, because snapshots
/// could then be missing.
pub(super) fn manifests(context: &str, stdout: &[u8], stderr: &str) -> Result<Manifests, EngineError> {
    from_rows(context, parse(context, stdout)?, stderr)
}

/// Like [`manifests`], with the output's rows.
pub(super) fn from_rows(context: &str, rows: Vec<Value>, stderr: &str) -> Result<Manifests, EngineError> {
    let mut incomplete = Vec::new();
    let mut listing = Listing::default();
    let mut pins = BTreeMap::<_, Vec<String>>::new();
    for row in rows {
        let Some(id) = row.get("id").and_then(Value::as_str).map(SnapshotId::from) else {
            return Err(unsupported_version(context, "a listed backup has no id"));
        };
        match serde_json::from_value::<Manifest>(row) {
            Ok(manifest) if manifest.complete() => {
                let own = manifest.pins.clone().unwrap_or_default();
                let info = manifest.info();
                pins.entry((info.start, info.snapshot_uid.clone()))
                    .or_default()
                    .extend(own);
                listing.snapshots.push(info);
            }
            Ok(manifest) => incomplete.push(manifest.info()),
            Err(_) => listing.unreadable.push(id),
        }
    }

    for line in stderr.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let id = line
            .strip_prefix("unable to parse snapshot manifest ")
            .and_then(|rest| rest.split_once(':'))
            .map(|(id, _)| id);
        match id {
            Some(id) => listing.unreadable.push(id.into()),
            None => {
                let why = format!("the list may be incomplete, kopia reported: {line}");
                let advice = "Check the repository with `kopia snapshot verify`";
                return Err(EngineError::new(ErrorClass::Failed, context, why, advice));
            }
        }
    }

    // A concurrent writer can bring a manifest back as it was before its late tags.
    for snapshot in &mut listing.snapshots {
        for pin in &pins[&(snapshot.start, snapshot.snapshot_uid.clone())] {
            late_tags::apply(&mut snapshot.tags, pin);
        }
    }
    listing.snapshots.sort_by(|a, b| a.id.cmp(&b.id));
    listing.unreadable.sort();
    listing.unreadable.dedup();
    Ok(Manifests { listing, incomplete })
}

#[cfg(test)]
pub(super) fn listing(context: &str, stdout: &[u8], stderr: &str) -> Result<Listing, EngineError> {
    Ok(manifests(context, stdout, stderr)?.listing)
}

/// `repository status --json`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Status {
    #[serde(default)]
    pub(super) content_format: ContentFormat,
    #[serde(default)]
    pub(super) blob_retention: BlobRetention,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct BlobRetention {
    pub(super) retention_mode: Option<String>,
    /// Nanoseconds.
    pub(super) retention_period: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ContentFormat {
    #[serde(default)]
    pub(super) epoch_parameters: EpochParameters,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct EpochParameters {
    /// Nanoseconds.
    pub(super) min_epoch_duration: u64,
    pub(super) epoch_advance_on_count_threshold: i64,
    pub(super) epoch_advance_on_total_size_bytes_threshold: i64,
    pub(super) full_checkpoint_frequency: i64,
    pub(super) delete_parallelism: i64,
}

/// One row of `index list --json` or `blob list --json`.
#[derive(Debug, Deserialize)]
pub(super) struct Row {
    pub(super) id: String,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use holdfast_protocol::metadata::BackupMetadata;

    const ROW: &str = r#"{"id":"2538cfac0f51c8f3e9eb2251cabb1bb8","source":{"host":"apps","userName":"wiki","path":"/data"},
        "startTime":"2026-11-30T05:22:11.159073471Z","rootEntry":{"summ":{"size":7}},"stats":{"cachedFiles":1}}"#;

    #[test]
    fn incomplete_snapshot_is_ignored_and_malformed_one_is_present() {
        let other = ROW.replace("2538", "aaaa");
        let incomplete = other.replace("\"startTime\"", "\"incomplete\":\"checkpoint\",\"startTime\"");
        let odd = ROW.replace("2538", "bbbb").replace("2026-", "someday-");
        let text = format!("[{ROW},{incomplete},{odd}]");
        let listing = listing("it failed", text.as_bytes(), "").unwrap();
        assert_eq!(listing.snapshots.len(), 1);
        assert_eq!(listing.snapshots[0].sizes.unwrap().size_bytes, 7);
        assert_eq!(listing.unreadable, ["bbbbcfac0f51c8f3e9eb2251cabb1bb8"]);
    }

    #[test]
    fn manifest_that_came_back_has_the_changed_database_of_its_rewritten_copy() {
        let with = |fields: &str| {
            let tags = r#""tags":{"tag:kopiur-meta":"{\"schema\":1}"}"#;
            ROW.replace("\"stats\"", &format!("{tags},{fields}\"stats\""))
        };
        let rewritten = with(r#""pins":["holdfast-changed-database:a.db"],"#).replace("2538", "aaaa");
        let next_day = with("").replace("2538", "bbbb").replace("-11-30", "-12-01");

        let text = format!("[{},{rewritten},{next_day}]", with(""));
        let snapshots = listing("it failed", text.as_bytes(), "").unwrap().snapshots;
        let names: Vec<_> = snapshots
            .iter()
            .map(|s| BackupMetadata::from_tags(&s.tags)?.changed_database)
            .collect();
        assert_eq!(names, [Some("a.db".to_owned()), Some("a.db".to_owned()), None]);
        assert!(snapshots.iter().all(|snapshot| !snapshot.pinned));
    }

    #[test]
    fn failed_and_ignored_errors_are_both_counted() {
        let counts = r#""summ":{"numFailed":2,"numIgnoredErrors":1,"size":7}"#;
        let text = format!("[{}]", ROW.replace(r#""summ":{"size":7}"#, counts));
        let listing = listing("it failed", text.as_bytes(), "").unwrap();
        assert_eq!(listing.snapshots[0].sizes.unwrap().files_failed, 3);
    }

    #[test]
    fn manifest_kopia_cannot_parse_counts_as_present() {
        let stderr =
            "unable to parse snapshot manifest 0cc49d1e7f5e7d437fbe3d326630bc08: content not found\n";
        let listing = listing("it failed", b"[]", stderr).unwrap();
        assert!(listing.contains(&"0cc49d1e7f5e7d437fbe3d326630bc08".into()));
    }

    #[test]
    fn unknown_error_or_missing_id_fails_listing() {
        assert!(listing("it failed", b"[]", "something else went wrong").is_err());
        assert!(listing("it failed", b"[{}]", "").is_err());
        assert!(listing("it failed", b"", "").is_err());
        assert!(listing("it failed", b"[", "").is_err());
    }

    #[test]
    fn only_full_manifest_ids_are_accepted() {
        assert!(is_manifest_id("2538cfac0f51c8f3e9eb2251cabb1bb8"));
        for invalid in [
            "",
            "latest",
            "2538cfac",
            "k5f3a888bfa685b1232139a37c1dd5896",
            "2538CFAC0F51C8F3E9EB2251CABB1BB8",
            "-538cfac0f51c8f3e9eb2251cabb1bb8",
        ] {
            assert!(!is_manifest_id(invalid), "{invalid}");
        }
    }
}
