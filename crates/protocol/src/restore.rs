//! Requests and results of restore Jobs.
//!
//! One Job resolves which snapshot to restore and a second Job restores it, so a retry never selects a
//! different snapshot.

use crate::ids::SnapshotId;
use crate::work::SourceId;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// Maximum number of example paths in a result, to fit [`crate::MESSAGE_LIMIT`].
pub const EXAMPLES_LIMIT: usize = 10;

/// Maximum number of files to delete that a dry run names.
pub const DELETED_EXAMPLES_LIMIT: usize = 5;

/// Maximum number of other identities in a result.
pub const NAMES_LIMIT: usize = 4;

/// Maximum characters per example.
pub const EXAMPLE_LENGTH: usize = 120;

/// Selects the snapshot to restore.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SnapshotQuery {
    /// User name.
    pub username: String,
    /// Host name.
    pub hostname: String,
    /// Source path. Optional if the identity has only one.
    pub path: Option<String>,
    /// Selects this exact snapshot of the identity.
    pub snapshot_id: Option<SnapshotId>,
    /// Number of snapshots to go back from the newest.
    #[serde(default)]
    pub offset: u32,
    /// Considers only snapshots whose data is from this time or earlier.
    pub as_of: Option<Timestamp>,
    /// The time by the requester's clock. Only its ID selects a snapshot that is dated in the future.
    pub now: Option<Timestamp>,
    /// Where to look for other identities with this path if the identity has no snapshots. Absent disables
    /// the search.
    pub others: Option<IdentityScope>,
    /// IDs, shortened by [`crate::work::short_id`], of snapshots in the recycle bin. These are not selected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub binned: Vec<String>,
    /// Shortened IDs of snapshots that are misdated, or whose backup failed after storing them. These are not selected either.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed: Vec<String>,
    /// The paths whose owners the result has, or `/` for the whole snapshot. If empty, only the tag is read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub selection: Vec<String>,
}

/// Limits which other identities a result may reveal.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct IdentityScope {
    /// Only identities of this namespace, apart from those of `moved_policy`.
    pub namespace: Option<String>,
    /// `spec.identityDefaults.cluster` of the repository.
    pub cluster: Option<String>,
    /// Name of the PVC that the policy backs up.
    pub pvc: Option<String>,
    /// Also search other namespaces, for the backups that a policy with this name took of the PVC.
    pub moved_policy: Option<String>,
    /// IDs of the clusters whose backups count as this cluster's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced_clusters: Vec<String>,
}

/// One snapshot to restore.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RestoreItem {
    /// Identifies the restore across retries: the Restore's UID, or the PVC's with a populator.
    pub uid: String,
    /// Full snapshot id.
    pub snapshot_id: SnapshotId,
    /// The source that the snapshot must have.
    pub source: SourceId,
    /// Start time, used to find a snapshot whose id has changed.
    pub start_time: Option<Timestamp>,
    /// Directory or block device inside the container to write to.
    pub to: String,
    /// Paths to restore, relative to the snapshot's root. Empty restores everything.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<String>,
    /// How files are written.
    pub options: WriteOptions,
    /// Require every file of a repository on a volume to be readable.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub check_repository: bool,
    /// The GID of a repository on a volume, if it is only a supplemental group of the Job. See
    /// [`RestoreResult::NeedsGroup`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repository_group: Option<u32>,
    /// The application's `fsGroup`, if the Job lacks it and requires an empty target. See [`RestoreResult::NeedsFsGroup`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fs_group: Option<u32>,
    /// The UIDs that must keep access to their files, the most important first. If the storage cannot provide that, the
    /// result is [`Rejection::TargetDenied`]. For a non-root Job, the only possible entry is 0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub users: Vec<u32>,
    /// Stop before the first write. The result is [`RestoreResult::Checked`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// Whether the restore is a rollback or its dry run, which changes nothing in the volume's system directories.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rollback: bool,
    /// In a dry run, also check that a safety backup of the target would hold every file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub check_safety_backup: bool,
    /// In a dry run, check only the snapshot, because the target is not mounted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_target: bool,
    /// Replaces the default check of the snapshot's data, which reads a sample before a target with data is changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_check: Option<DataCheck>,
    /// Only attempts of this restore have written to the target since the first one started, and the previous attempt has
    /// ended. The mover then continues where that attempt stopped, and reports a failure after the first write with its
    /// own class instead of [`RestoreResult::Incomplete`]. All attempts must have the same `uid`, snapshot and options.
    /// A dry run has the value of the restore that it stands for.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exclusive: bool,
    /// The target was provisioned for this restore, so any files without its marker are someone else's. See
    /// [`crate::outcome::OperationResult::ForeignFiles`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub new_volume: bool,
    /// The ID of the snapshot that a rollback has just taken of the target. The mover checks whether it still describes the
    /// target (`docs/design/writer.md#unchanged-files`).
    pub safety_backup: Option<SnapshotId>,
}

/// An exception to the check of a snapshot's data (`docs/design/engines.md#data-check`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataCheck {
    /// The target is a new block volume, whose bytes are not data.
    Skip,
    /// A dry run has read the sample, so the data only has to exist.
    Exists,
    /// A verification found the snapshot damaged, and a sample could miss that damage.
    ReadAll,
}

/// How files are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct WriteOptions {
    /// How to treat existing files.
    pub existing: Existing,
    /// Delete files that are not in the snapshot.
    pub delete_extra: bool,
    /// Restore owners and groups.
    pub owners: bool,
    /// Write blocks of zeros as holes.
    pub sparse: bool,
    /// Fail if any metadata cannot be restored.
    pub strict_metadata: bool,
    /// Restore the readable files of a damaged snapshot and report the others.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ignore_errors: bool,
    /// Number of downloads, and of files written, at the same time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parallel: Option<u32>,
    /// Do not restore modification times.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_times: bool,
    /// Do not restore modes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_permissions: bool,
    /// Write every file under a temporary name and rename it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub atomic: bool,
}

/// How to treat files that already exist in the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Existing {
    /// Require an empty target.
    Reject,
    /// Overwrite existing files.
    Replace,
    /// Keep existing files.
    Keep,
}

/// Result of a resolve or restore operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RestoreResult {
    /// The snapshot query was evaluated.
    Resolved(Lookup),
    /// All files were restored.
    Restored {
        /// Id of the snapshot.
        snapshot_id: SnapshotId,
        /// Number of files.
        files: u64,
        /// Logical size of the files in bytes.
        bytes: u64,
        /// Metadata that was not restored.
        #[serde(default)]
        not_set: Unrestored,
    },
    /// The target may be partly written and the restore must not be repeated automatically. The outcome's error
    /// says why.
    Incomplete,
    /// The volume of an [exclusive](RestoreItem::exclusive) restore has refused a write, usually because it is full.
    TargetUnwritable,
    /// A dry run passed all checks.
    Checked {
        /// Set if the restore replaces all files of a volume that the dry run has mounted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        changes: Option<Box<ExpectedChanges>>,
    },
    /// Nothing was written, because the repository's file server ignores the Job's supplemental groups.
    NeedsGroup {
        /// [`RestoreItem::repository_group`], which the next Job needs as its primary group.
        gid: u32,
    },
    /// Nothing was written. The target is empty, so the next Job can have an `fsGroup` without changing any file.
    NeedsFsGroup {
        /// [`RestoreItem::fs_group`].
        gid: u32,
    },
    /// Nothing was written.
    Rejected {
        /// The reason for the rejection.
        why: Rejection,
    },
}

/// The answer to a [`SnapshotQuery`].
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Lookup {
    /// The matching snapshot, if any.
    pub found: Option<Box<ResolvedSnapshot>>,
    /// Number of snapshots of the identity, regardless of time. If none matches, this includes the binned and the failed ones.
    pub of_identity: u64,
    /// If no snapshot matches: the data time of the oldest one that another time or offset would select.
    pub oldest: Option<Timestamp>,
    /// Up to ten candidate paths, if the query was ambiguous.
    pub paths: Vec<String>,
    /// If the identity has no snapshots: other identities with this path (`user@host`) and possible
    /// former paths (`user@host:path`). At most [`NAMES_LIMIT`], each truncated to [`EXAMPLE_LENGTH`].
    pub others: Vec<String>,
    /// The newest snapshot that another cluster took after the one that was `found`. If none was found, the newest
    /// that [`IdentityScope::moved_policy`] took in another namespace.
    pub passed_over: Option<Box<OtherSnapshot>>,
}

impl Lookup {
    /// The `user@host` of each of [`Self::others`]. Neither a username nor a hostname can have a colon.
    pub fn other_identities(&self) -> impl Iterator<Item = &str> {
        self.others.iter().flat_map(|source| source.split(':').next())
    }
}

/// A snapshot that a query does not select. Its texts are untrusted, and have at most [`EXAMPLE_LENGTH`] printable
/// ASCII characters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OtherSnapshot {
    /// `user@host`.
    pub identity: String,
    /// The ID of the cluster that took it, unless that is this cluster or one that it replaces.
    pub other_cluster: Option<String>,
    /// Start of the backup.
    pub start_time: Timestamp,
}

/// What a restore would do to the files that its target has now.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ExpectedChanges {
    /// Logical size of the target's files in bytes, counting each hard link. A safety backup reads this much.
    pub current_bytes: u64,
    /// Number of entries to delete, other than directories.
    pub deleted_files: u64,
    /// Logical size of those files in bytes.
    pub deleted_bytes: u64,
    /// The paths of the first [`DELETED_EXAMPLES_LIMIT`] of those entries, escaped and shortened.
    pub deleted_examples: Vec<String>,
    /// Number of files whose type, size or time differs from the backup. Other files may differ too.
    pub replaced_files: u64,
    /// The volume is so full that a rollback to its current files would be refused.
    pub undo_needs_room: bool,
}

/// Why nothing was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rejection {
    /// There is no such snapshot.
    SnapshotNotFound,
    /// The target holds files that the options do not allow to replace or to keep.
    TargetNotEmpty,
    /// The target holds a repository.
    TargetIsRepository,
    /// The target cannot be used as requested, and no more specific variant applies. The operator uses the specific ones to
    /// suggest a command, which the mover cannot do because it does not know the Snapshot's name or namespace.
    TargetUnsuitable,
    /// The target has too few free bytes or inodes.
    TargetTooSmall,
    /// The target cannot store a path of the backup.
    PathTooLong,
    /// The backup is of a block volume, and the target is a file system.
    BackupIsImage,
    /// The Job's user may not write to the target.
    TargetDenied,
    /// The snapshot cannot be read, or cannot be restored as requested.
    SourceUnusable,
    /// Written by a newer mover.
    #[serde(other)]
    Unknown,
}

/// The snapshot that a query selected.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ResolvedSnapshot {
    /// Full snapshot id.
    pub snapshot_id: SnapshotId,
    /// Identity of the source.
    #[serde(deserialize_with = "crate::work::LenientSourceId::deserialize")]
    pub source: SourceId,
    /// Start of the backup.
    pub start_time: Timestamp,
    /// See [`crate::metadata::BackupMetadata::data_time()`].
    pub data_time: Option<Timestamp>,
    /// Logical size in bytes, when the repository records it.
    pub size_bytes: Option<u64>,
    /// The user and groups that the backup ran with, if recorded.
    pub backup_user: Option<Box<crate::metadata::BackupUser>>,
    /// The user and groups of the pod that used the source PVC, if recorded.
    pub application_user: Option<Box<crate::metadata::BackupUser>>,
    /// [`crate::metadata::BackupMetadata::access`], if recorded.
    pub application_access: Option<String>,
    /// What the backup did not store although the policy did not exclude it.
    pub omitted: Option<String>,
    /// See [`crate::metadata::BackupMetadata::changed_database`].
    pub changed_database: Option<String>,
    /// The most common owners and groups of the files, if they are known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub owners: Vec<crate::metadata::BackupUser>,
    /// The settings of the source PVC, if recorded.
    pub volume: Option<Box<crate::metadata::SourceVolume>>,
    /// The PVC and lineage of [`crate::metadata::BackupMetadata::provenance`], if recorded.
    pub provenance: Option<String>,
    /// Unless the query has an ID: the data time of an earlier snapshot whose data this one lacks.
    pub earlier_data_time: Option<Timestamp>,
}

/// Numbers of files whose metadata was not restored, by attribute.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Unrestored {
    /// Owner or group.
    pub owners: u64,
    /// Mode.
    pub modes: u64,
    /// Modification time.
    pub times: u64,
    /// Extended attributes.
    pub xattrs: u64,
    /// Devices, sockets, pipes and symlinks that could not be created.
    pub special_files: u64,
    /// Hard links that were written as copies.
    #[serde(default)]
    pub hard_links: u64,
    /// Existing files that [`Existing::Keep`] left as they were.
    #[serde(default)]
    pub kept_files: u64,
    /// Files and directories that kept their extended attributes or ACLs, which the backup could not store.
    #[serde(default)]
    pub kept_attributes: u64,
    /// Up to [`EXAMPLES_LIMIT`] entries of the form `path: attribute`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub examples: Vec<String>,
}

impl Unrestored {
    /// Whether all metadata was restored, except what the restore kept on purpose.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let Self {
            owners,
            modes,
            times,
            xattrs,
            special_files,
            hard_links,
            kept_files: _,
            kept_attributes: _,
            examples: _,
        } = self;
        owners + modes + times + xattrs + special_files + hard_links == 0
    }
}

/// Formats `path: attribute` in about [`EXAMPLE_LENGTH`] bytes at most.
#[must_use]
pub fn example(path: &str, attribute: &str) -> String {
    let available = EXAMPLE_LENGTH.saturating_sub(attribute.len() + ": ".len());
    if path.len() <= available {
        return format!("{path}: {attribute}");
    }

    // The end of a path is the most informative part.
    let end = &path[path.ceil_char_boundary(path.len() + 1 - available)..];
    format!("…{end}: {attribute}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::{OperationResult, Outcome};

    #[test]
    fn largest_restore_result_fits() {
        let long = "文".repeat(5_000);
        let answer = RestoreResult::Restored {
            snapshot_id: "f".repeat(64).into(),
            files: u64::MAX,
            bytes: u64::MAX,
            not_set: Unrestored {
                owners: u64::MAX,
                modes: u64::MAX,
                times: u64::MAX,
                xattrs: u64::MAX,
                special_files: u64::MAX,
                hard_links: u64::MAX,
                kept_files: u64::MAX,
                kept_attributes: u64::MAX,
                examples: vec![example(&long, "extended attribute user.a"); EXAMPLES_LIMIT],
            },
        };
        let outcome = Outcome {
            version: crate::VERSION,
            unique_id: Some("u".repeat(64).into()),
            error: None,
            result: OperationResult::Restore(answer),
        };
        let text = outcome.encode();
        assert!(
            text.len() <= 12 * 1024 / 6,
            "a pod with six containers keeps less than {}",
            text.len()
        );
        assert_eq!(Outcome::decode(&text).expect("decodes"), outcome);
    }

    #[test]
    fn largest_resolve_result_fits() {
        let outcome = Outcome {
            version: crate::VERSION,
            unique_id: Some("u".repeat(64).into()),
            error: None,
            result: OperationResult::Restore(RestoreResult::Resolved(Lookup {
                found: None,
                of_identity: 0,
                oldest: None,
                paths: Vec::new(),
                others: vec!["\u{1}".repeat(EXAMPLE_LENGTH); NAMES_LIMIT],
                passed_over: Some(Box::new(OtherSnapshot {
                    identity: "i".repeat(EXAMPLE_LENGTH),
                    other_cluster: Some("c".repeat(EXAMPLE_LENGTH)),
                    start_time: Timestamp::MAX,
                })),
            })),
        };
        let text = outcome.encode();
        assert!(text.len() <= crate::MESSAGE_LIMIT, "{}", text.len());
        assert_eq!(Outcome::decode(&text).expect("decodes"), outcome);
    }

    #[test]
    fn example_keeps_end_of_path() {
        assert_eq!(example("a/b", "owner 0:0"), "a/b: owner 0:0");
        let truncated = example(&format!("{}/end", "x".repeat(500)), "mode");
        assert!(truncated.starts_with('…') && truncated.ends_with("/end: mode"));
        assert_eq!(truncated.chars().count(), EXAMPLE_LENGTH);
    }
}
