//! The snapshot tag that records a backup's source PVC, the mover's user and the application's user.
//!
//! The format is Kopiur's, with additional keys. Any client of the repository can write the tag, so its values are
//! untrusted.

pub use crate::doubts::DoubtCause;

use crate::doubts::{self, Doubts};
use crate::lenient;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use serde_with::skip_serializing_none;
use std::collections::BTreeMap;

const TAG: &str = "kopiur-meta";
/// The tag with the settings of the backup's policy. A mover does not read it.
pub const PROTECTION_TAG: &str = "kopiur-protection";
const SCHEMA: u32 = 1;
/// Maximum size of a [`SourceVolume`] in bytes of JSON, so that a Job's result fits in the pod's termination message.
const VOLUME_LIMIT: usize = 1_300;
/// Maximum length of [`BackupMetadata::provenance`] in a listing.
pub(crate) const PROVENANCE_LIMIT: usize = 3_200;
/// Maximum number of supplemental groups per user, so that a Job's result fits in the pod's termination message.
pub const GROUPS_LIMIT: usize = 16;
/// Maximum number of recorded owners. Three users show that root is needed, and the other entries add groups.
pub const OWNERS_LIMIT: usize = 6;
/// Maximum bytes of [`BackupMetadata::changed_database`], so that a Job's result fits in the pod's termination message.
const PATH_LIMIT: usize = 120;
/// Kubernetes' limit for the value of a label, in bytes.
const LABEL_VALUE_LIMIT: usize = 63;
/// The number of access modes that Kubernetes defines.
const ACCESS_MODES: usize = 4;

/// A run captures the kinds in this order (`docs/design/backups.md#order`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DatabaseKind {
    /// PostgreSQL, MariaDB, MySQL or MongoDB.
    Server,
    /// SQLite, LevelDB, RocksDB or Redis's AOF. A kind from a newer release is read as this one.
    #[serde(other)]
    Embedded,
}

/// Whether `text` is a valid, non-empty value of a Kubernetes label.
#[must_use]
pub fn is_label_value(text: &str) -> bool {
    text.len() <= LABEL_VALUE_LIMIT && has_label_syntax(text)
}

/// Whether `text` has the syntax of a non-empty label value, whatever its length.
pub(crate) fn has_label_syntax(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.ends_with(|c: char| c.is_ascii_alphanumeric())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

/// The user and groups that a backup or an application ran with.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupUser {
    /// The container's `runAsUser`.
    pub uid: Option<i32>,
    /// The container's `runAsGroup`.
    pub gid: Option<i32>,
    /// The pod's `fsGroup`, if configured.
    pub fs_group: Option<i32>,
    /// The pod's `supplementalGroups`, at most [`GROUPS_LIMIT`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub supplemental_groups: Vec<i32>,
}

impl BackupUser {
    fn is_valid(&self) -> bool {
        let ids = [&self.uid, &self.gid, &self.fs_group].into_iter().flatten();
        ids.chain(&self.supplemental_groups).all(|id| *id >= 0)
            && self.supplemental_groups.len() <= GROUPS_LIMIT
    }
}

/// The settings of the PVC that a backup read.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SourceVolume {
    /// `spec.storageClassName`.
    pub storage_class_name: Option<String>,
    /// The requested size, as a Kubernetes quantity.
    pub capacity: Option<String>,
    /// `spec.accessModes`.
    pub access_modes: Vec<String>,
    /// `spec.volumeMode`.
    pub volume_mode: Option<String>,
    /// The volume was provisioned dynamically.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub provisioned: bool,
    /// The name of the PVC.
    pub name: Option<String>,
    /// The node that the volume was provisioned for, if its StorageClass uses `WaitForFirstConsumer`.
    pub node: Option<String>,
    /// The name of the Helm release that owns the PVC.
    pub helm_release: Option<String>,
    /// Name of the Restore that `spec.dataSourceRef` referred to.
    pub populator: Option<String>,
    /// The PVC had the selector `holdfast: none`, which makes every provisioner wait for the populator.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub populator_selector: bool,
    /// The annotations of the PVC that choose a kind of volume.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    /// The labels of the PVC, as far as they fit.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

impl SourceVolume {
    /// Whether the PVC has `volumeMode: Block`.
    #[must_use]
    pub fn is_block(&self) -> bool {
        self.volume_mode.as_deref() == Some("Block")
    }

    /// Removes labels until these settings fit in the pod's termination message. The longest labels are removed first,
    /// because selectors and Helm use short ones.
    #[must_use]
    pub fn truncated(mut self) -> Self {
        let mut labels: Vec<_> = std::mem::take(&mut self.labels).into_iter().collect();
        labels.sort_by_key(|(key, value)| key.len() + value.len());

        for (key, value) in labels {
            self.labels.insert(key.clone(), value);
            if !self.is_valid() {
                self.labels.remove(&key);
                break;
            }
        }
        self
    }

    fn is_valid(&self) -> bool {
        let json = serde_json::json!(self).to_string();
        json.len() <= VOLUME_LIMIT
            && json.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\')
            && self.access_modes.len() <= ACCESS_MODES
    }
}

/// What a backup read (`docs/design/engines.md#stale-contents-in-a-copy`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum VolumeRead {
    /// The volume itself.
    Live,
    /// A CSI snapshot or clone that was taken at this time or later.
    CopiedAfter(Timestamp),
}

/// The value of the tag.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupMetadata {
    schema: u32,
    /// The origin of `user`, which only Kopiur reads.
    #[serde(default)]
    src: String,
    /// The user and groups of the backup Job.
    #[serde(flatten)]
    pub user: BackupUser,
    /// Name of the source PVC.
    pub pvc: Option<String>,
    /// The user and groups of the pod that used the source PVC.
    pub application: Option<BackupUser>,
    /// How the application gets access to the files: `OneUser`, `Root` or `ByOwner`.
    pub access: Option<String>,
    /// The bytes of the files that need no room if they are restored as sparse files. Set by the mover.
    pub unallocated: Option<u64>,
    /// The bytes that the source's filesystem saved by compressing the files. Set by the mover.
    pub compressed: Option<u64>,
    /// The first few `.kopiaignore` files whose rules the backup did not apply, comma-separated. Set by the mover.
    #[serde(rename = "unappliedIgnoreFiles")]
    pub unapplied_ignore_files: Option<String>,
    /// The owners and groups of the files, the most common first. Set by the mover.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub owners: Vec<BackupUser>,
    /// The settings of the source PVC.
    pub volume: Option<SourceVolume>,
    /// Whether the backup read the PVC or a copy. `None` if that is unknown, as in Kopiur's backups.
    pub read: Option<VolumeRead>,
    /// The driver made the copy file by file while the application ran, so it is no point in time.
    #[serde(default, rename = "fileByFile", skip_serializing_if = "std::ops::Not::not")]
    pub file_by_file: bool,
    /// Name of the Snapshot that took the backup.
    pub name: Option<String>,
    /// The `creationTime` of the VolumeSnapshot that the backup read. Read it with [`Self::data_time`].
    #[serde(rename = "dataTime")]
    pub data_time: Option<Timestamp>,
    /// ID of the run of the policy, which the backups of its other PVCs share.
    pub run: Option<String>,
    /// The backup was taken before a rollback, so only its ID selects it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(deserialize_with = "crate::lenient::mark")]
    pub safety: bool,
    /// The safety backup is of a volume whose restore was unfinished. Set by the mover.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(deserialize_with = "crate::lenient::mark")]
    pub incomplete: bool,
    /// The application restarted between the hooks, so only the ID selects the backup. A restart while the Job runs
    /// is known too late for this tag.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(deserialize_with = "crate::lenient::mark")]
    pub inconsistent: bool,
    /// The first database whose copy may be inconsistent. The path is relative to the volume's root. Set with
    /// [`Self::record_doubt`]. [`Self::from_tags`] makes it short and printable.
    #[serde(rename = "changedDatabase")]
    pub changed_database: Option<String>,
    /// All such databases. If it lacks [`Self::changed_database`], as in format 2, the others are unknown.
    #[serde(
        default,
        rename = "doubtfulDatabases",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    pub doubtful_databases: Doubts,
    /// The foremost kind of database that the mover has recognized on the volume.
    pub database: Option<DatabaseKind>,
    /// Which data the backup holds (`docs/design/history.md#what-is-recorded`).
    pub provenance: Option<String>,
}

impl BackupMetadata {
    /// Metadata of a backup of the live volume, without the other optional fields.
    #[must_use]
    pub fn new(pvc: &str, user: BackupUser) -> Self {
        Self {
            schema: SCHEMA,
            src: "explicit".to_owned(),
            user,
            pvc: Some(pvc.to_owned()),
            application: None,
            access: None,
            unallocated: None,
            compressed: None,
            unapplied_ignore_files: None,
            owners: Vec::new(),
            volume: None,
            read: Some(VolumeRead::Live),
            file_by_file: false,
            name: None,
            data_time: None,
            run: None,
            safety: false,
            incomplete: false,
            inconsistent: false,
            changed_database: None,
            doubtful_databases: Doubts::new(),
            database: None,
            provenance: None,
        }
    }

    /// Records that the copy of a database may be inconsistent. Only the first few are listed by name.
    pub fn record_doubt(&mut self, name: &str, cause: DoubtCause) {
        let name = printable_path(name);
        self.changed_database.get_or_insert_with(|| name.clone());
        doubts::add(&mut self.doubtful_databases, name, Some(cause));
    }

    /// Records that the Job's user was copied from a workload.
    pub fn mark_user_as_inherited(&mut self) {
        "inherited".clone_into(&mut self.src);
    }

    /// When the backup's VolumeSnapshot was taken, limited to the span between the creation of the Snapshot and the
    /// engine's `start`, because the storage has its own clock (`docs/design/history.md#the-time-of-a-backup`). `None` if
    /// the backup read no VolumeSnapshot.
    #[must_use]
    pub fn data_time(&self, start: Timestamp) -> Option<Timestamp> {
        let VolumeRead::CopiedAfter(created) = self.read? else {
            return None;
        };
        // The API server rejects a status with a negative year.
        let earliest = created.max(Timestamp::UNIX_EPOCH);
        Some(self.data_time?.max(earliest).min(start))
    }

    /// Returns the tag's key and value.
    #[must_use]
    pub fn tag(&self) -> (String, String) {
        (TAG.to_owned(), serde_json::json!(self).to_string())
    }

    /// Reads the tag, without the fields that have unknown values. `None` if it is absent or malformed.
    #[must_use]
    pub fn from_tags(tags: &BTreeMap<String, String>) -> Option<Self> {
        let text = tags.get(TAG)?;
        let Some((mut tag, lost)) = lenient::read(text, &["schema"], Self::is_valid) else {
            return Self::marks_only(text);
        };

        // The other settings say whether the backup is of a block volume.
        if let Some(volume) = lost.get("volume") {
            let volume = lenient::read(&volume.to_string(), &[], SourceVolume::is_valid);
            tag.volume = volume
                .map(|(volume, _)| volume.truncated())
                .filter(SourceVolume::is_valid);
        }
        for (name, cause) in std::mem::take(&mut tag.doubtful_databases) {
            let cause = DoubtCause::parse(&cause);
            doubts::add(&mut tag.doubtful_databases, printable_path(&name), cause);
        }
        let unknown = lost.get("changedDatabase").or(lost.get("doubtfulDatabases"));
        tag.changed_database = tag
            .changed_database
            .or(unknown.map(Value::to_string))
            .or(tag.doubtful_databases.keys().next().cloned())
            .as_deref()
            .map(printable_path);
        Some(tag)
    }

    /// Reads a tag with another schema, in which any field may have another meaning. Only its marks are safe to follow.
    fn marks_only(text: &str) -> Option<Self> {
        let mut fields: Map<String, Value> = serde_json::from_str(text).ok()?;
        fields.retain(|key, _| ["safety", "incomplete", "inconsistent"].contains(&key.as_str()));
        fields.insert("schema".to_owned(), SCHEMA.into());
        Self::deserialize(fields)
            .ok()
            .filter(|tag| tag.safety || tag.incomplete || tag.inconsistent)
    }

    fn is_valid(&self) -> bool {
        let has_valid_owners = self.owners.len() <= OWNERS_LIMIT
            && self
                .owners
                .iter()
                .all(|owner| owner.is_valid() && owner.supplemental_groups.is_empty());

        self.schema == SCHEMA
            && has_valid_owners
            && self.user.is_valid()
            && self.application.iter().all(BackupUser::is_valid)
            && self.volume.iter().all(SourceVolume::is_valid)
    }
}

/// Replaces control characters, and keeps the end of a long path, because that names the file.
fn printable_path(path: &str) -> String {
    let mut path = path.replace(crate::text::is_control, "?");
    if path.len() > PATH_LIMIT {
        let start = path.ceil_char_boundary(path.len() - PATH_LIMIT + '…'.len_utf8());
        path.replace_range(..start, "…");
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_values_are_read() {
        let user = BackupUser {
            uid: Some(568),
            gid: None,
            fs_group: Some(5),
            supplemental_groups: Vec::new(),
        };
        for (value, expected) in [
            (
                BackupMetadata::new("data", user.clone()).tag().1.as_str(),
                Some(user.clone()),
            ),
            (r#"{"schema":1,"uid":568,"fsGroup":5,"new":[]}"#, Some(user)),
            (r#"{"schema":2,"uid":568}"#, None),
            ("568", None),
        ] {
            let read = BackupMetadata::from_tags(&[(TAG.to_owned(), value.to_owned())].into());
            assert_eq!(read.map(|metadata| metadata.user), expected, "{value}");
        }

        for field in [
            r#""uid":-1"#,
            r#""uid":4294967296"#,
            r#""application":{"supplementalGroups":[-1]}"#,
            r#""volume":{"accessModes":["a","b","c","d","e"]}"#,
        ] {
            let tags = [(TAG.to_owned(), format!(r#"{{"schema":1,{field}}}"#))].into();
            let read = BackupMetadata::from_tags(&tags).expect("a tag");
            assert!(read.is_valid() && read.user.uid.is_none(), "{field}");
        }
    }
}
