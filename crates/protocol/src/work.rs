//! The job spec: the JSON document that tells a Job which repository to open and which operation to run.
//!
//! Decoding rejects unknown versions, operations and fields. All paths are container paths.

use crate::backend::BackendAccess;
use crate::ids::{RepositoryId, SnapshotId};
use crate::metadata::BackupMetadata;
use crate::restore::{RestoreItem, SnapshotQuery};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;

/// The spec of one mover Job, serialized into the annotation [`crate::JOB_SPEC_ANNOTATION`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct MoverJobSpec {
    /// Must equal [`crate::VERSION`].
    pub version: u32,
    /// Cluster id: the UID of the `kube-system` namespace (`docs/design/retention.md#other-clusters`).
    pub cluster: String,
    /// IDs of former clusters whose snapshots this cluster may delete and pin.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced_clusters: Vec<String>,
    /// Whether the repository uses central movers. Its tenants then control the source and read the result, but must
    /// not obtain the keys (`docs/design/central-movers.md`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub central: bool,
    /// How to reach the repository.
    pub repository: RepositoryAccess,
    /// The operation to run after connecting.
    pub operation: Operation,
    /// Where to post listings and progress, if the operation has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub results: Option<ResultsEndpoint>,
}

/// How to reach a repository. The password is the file [`crate::SECRET_DIR`]`/<password_key>`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RepositoryAccess {
    /// The repository format.
    pub engine: EngineKind,
    /// Where the repository is stored.
    pub backend: BackendAccess,
    /// Key of the mounted Secret that holds the password.
    pub password_key: String,
    /// The unique id recorded when the repository was first connected. Absent only for a bootstrap that may
    /// still learn it; every other operation fails with `RepositoryReplaced` on a different id.
    pub unique_id: Option<RepositoryId>,
    /// The UID that owns the repository's files. A mover that started as root switches to it and keeps its capabilities,
    /// unless its NFS volume needs root (`docs/design/restores.md#file-servers`).
    pub user: Option<u32>,
    /// Limits of kopia's cache in [`crate::CACHE_DIR`]. If absent, default limits and a temporary directory
    /// are used.
    pub cache: Option<CacheSizes>,
    /// Kopia format and parameters. Only set for a bootstrap.
    pub kopia: Option<KopiaFormat>,
    /// Bandwidth limits. Kopia only.
    pub throttle: Option<Throttle>,
}

/// kopia cache sizes in MiB, as `[soft limit, hard limit]`. kopia periodically sweeps a cache down to the soft limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CacheSizes {
    /// Contents of files.
    pub contents: [u32; 2],
    /// Directory listings and indexes.
    pub metadata: [u32; 2],
}

impl CacheSizes {
    /// Share of its volume that the cache may fill. The rest is for kopia's temporary files.
    pub const USABLE_PERCENT: u64 = 90;
    /// The room for the repository's indexes, to which kopia's cache limits do not apply. A million files take about 35 MB.
    const INDEX_MIB: u64 = 2048;

    /// The size of a volume for caches with these soft limits in MiB, as a Kubernetes quantity. `None` is the default limit.
    #[must_use]
    pub fn volume_size(contents: Option<u32>, metadata: Option<u32>) -> String {
        let default = Self::default();
        let [default_contents, _] = default.contents;
        let [default_metadata, _] = default.metadata;
        let soft_limits =
            u64::from(contents.unwrap_or(default_contents)) + u64::from(metadata.unwrap_or(default_metadata));

        let hard_limits = 2 * soft_limits;
        let mebibytes = (hard_limits * 100).div_ceil(Self::USABLE_PERCENT) + Self::INDEX_MIB;
        format!("{mebibytes}Mi")
    }
}

/// Small enough for a pod without a cache volume.
impl Default for CacheSizes {
    fn default() -> Self {
        Self {
            contents: [128, 256],
            metadata: [512, 1024],
        }
    }
}

/// Bandwidth limits of a repository connection. `None` is unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Throttle {
    /// Bytes per second written to the repository.
    pub upload: Option<u64>,
    /// Bytes per second read from the repository.
    pub download: Option<u64>,
}

/// Concurrency and error limits of a Kopia verification. `None` selects the default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct VerifyTuning {
    /// Number of directories checked at the same time.
    pub parallel: Option<u32>,
    /// Number of files read at the same time.
    pub file_parallelism: Option<u32>,
    /// Number of files that may wait to be read.
    pub file_queue_length: Option<u32>,
    /// Number of errors after which the check stops. 0 selects the default of 10000.
    pub max_errors: Option<u32>,
    /// Number of files restored at the same time.
    pub restore_parallel: Option<u32>,
}

/// Format and parameters of a Kopia repository. Absent fields keep kopia's default or the current value.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct KopiaFormat {
    /// Encryption algorithm of a new repository.
    pub encryption: Option<String>,
    /// Splitter of a new repository.
    pub splitter: Option<String>,
    /// Hash algorithm of a new repository.
    pub hash: Option<String>,
    /// Error correction algorithm of a new repository, and its overhead in percent.
    pub ecc: Option<(String, u32)>,
    /// Minimum epoch duration in seconds.
    pub epoch_min_seconds: Option<u64>,
    /// Number of index blobs that ends an epoch after its minimum duration.
    pub advance_on_count: Option<u32>,
    /// Index size in MiB that ends an epoch after its minimum duration.
    pub advance_on_size_mib: Option<u32>,
    /// Number of epochs between full index checkpoints.
    pub checkpoint_frequency: Option<u32>,
    /// Number of old index blobs deleted at the same time.
    pub delete_parallelism: Option<u32>,
    /// Object lock mode (`GOVERNANCE`, `COMPLIANCE` or `none`) and period in seconds.
    pub blob_retention: Option<(String, u64)>,
    /// Also lock all existing data for a full period from now, spending at most this many seconds.
    pub extend_locks_seconds: Option<u32>,
}

/// The supported backup engines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EngineKind {
    /// The kopia CLI, shipped in the mover image.
    Kopia,
    /// rustic_core, in process, restic's repository format.
    Restic,
}

/// The snapshots whose common data is counted once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum MeasureBy {
    /// Snapshots with the same hostname, which names their namespace.
    Hostname,
    /// Snapshots of the same source. For repositories in which namespaces can share a hostname.
    Source,
}

/// The single operation that a Job performs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum Operation {
    /// Connect, creating the repository if it is absent and creation is allowed. Reports the unique id.
    Bootstrap {
        /// Whether an absent repository may be created. Never true once a unique id was recorded.
        create: bool,
    },
    /// Read the repository's fingerprint without opening it (`docs/design/engines.md#health-probes`).
    Probe,
    /// Take snapshots, in this order, in one process.
    Backup {
        /// The sources to back up. A Snapshot's backup Job has exactly one.
        items: Vec<BackupItem>,
    },
    /// Delete snapshots and confirm that they are gone (`docs/design/deletion.md#results`).
    DeleteBatch {
        /// The deletions, in the order of the result codes.
        members: Vec<BatchMember>,
        /// Groups of short ids ([`short_id`]) that retention kept. Prunes refer to a group by index to keep the
        /// spec small (`docs/design/retention.md#prune-justification`).
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        kept: Vec<Vec<String>>,
        /// Ids that belong to other Snapshots and must not be mistaken for a rewritten id of a deleted one.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        others: Vec<SnapshotId>,
    },
    /// Add or remove Holdfast's pin in the repository and confirm the change.
    Pin {
        /// The snapshot and its desired pin state.
        item: PinItem,
    },
    /// List every snapshot and post it in chunks (`docs/design/movers.md#mover-protocol`).
    List {
        /// Also measure the stored bytes of each snapshot, which reads all of their directories.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        measure: Option<MeasureBy>,
        /// Also measure the whole repository, which lists all of its objects.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        size: bool,
    },
    /// Find the snapshot to restore. Read-only.
    Resolve {
        /// The selection criteria.
        wanted: SnapshotQuery,
    },
    /// Serve the files of a source's snapshots on loopback until the session is idle. Read-only.
    Browse {
        /// The source. Each client selects its own snapshot.
        wanted: SnapshotQuery,
        /// How to serve.
        session: crate::browse::Session,
    },
    /// Write the content of a snapshot into a mounted volume. The repository is only read.
    Restore {
        /// The snapshot and the target.
        item: RestoreItem,
    },
    /// Check that the snapshots of a source are intact. The repository is only read.
    #[serde(rename_all = "camelCase")]
    Verify {
        /// The source whose snapshots are checked.
        source: SourceId,
        /// Percentage of the backup data to download and verify, from 0 to 100.
        read_percent: u8,
        /// Also restore the newest snapshot into this empty directory.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        restore_to: Option<String>,
        /// Ignored by the Restic engine.
        #[serde(default)]
        tuning: VerifyTuning,
    },
    /// Copy the repository to a second location. The repository is only read.
    Replicate(Box<crate::replication::Replication>),
    /// Run kopia's web UI until the container is stopped.
    #[serde(rename_all = "camelCase")]
    Serve {
        /// The address to listen on.
        address: SocketAddr,
        /// Open the repository read-only.
        read_only: bool,
        /// Directory with the files `username` and `password`. If absent, no login is required.
        login: Option<String>,
    },
    /// Run maintenance to free unreferenced data.
    Maintain {
        /// Quick or full maintenance.
        effort: Effort,
        /// The owner to run as.
        ownership: Ownership,
        /// The incomplete snapshots that full maintenance deletes first. If absent, it deletes none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        abandoned: Option<Abandoned>,
    },
}

impl Operation {
    /// Whether the operation looks for damage in the repository. It uses no cache volume, because an intact copy there would
    /// hide the damage.
    #[must_use]
    pub fn checks_data(&self) -> bool {
        if let Self::Backup { items } = self {
            return items.iter().any(BackupItem::is_checked);
        }
        matches!(self, Self::Verify { .. } | Self::Replicate(_))
    }
}

/// Selects the incomplete snapshots of this cluster that no backup writes or resumes from. Only Kopia has any.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Abandoned {
    /// An incomplete snapshot that was saved at this time or later is kept.
    pub saved_before: Timestamp,
    /// The [`SourceId::digest`] of each source that has an unfinished backup Job. Its incomplete snapshots are kept.
    pub active_sources: BTreeSet<String>,
}

/// The kind of maintenance to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Effort {
    /// Restic marks and deletes wholly unused packs, without repacking. Kopia collects no garbage.
    Quick,
    /// Garbage collection and repacking.
    Full,
}

/// The desired maintenance owner. Only Kopia records one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Ownership {
    /// The owner name to record.
    pub owner: String,
    /// Whether to replace a different owner.
    pub take_over: bool,
    /// Owners that are replaced even without `take_over`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub predecessors: Vec<String>,
}

/// One snapshot to take.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BackupItem {
    /// UID of the Snapshot object; written as tag `holdfast-snapshot`.
    pub uid: String,
    /// Directory or block device inside the container to read.
    pub read_from: String,
    /// The identity to record.
    pub source: SourceId,
    /// User-defined tags.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// Free-form description stored with the snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// For a safety backup: the ID of the snapshot that the rollback restores. The data that this snapshot lacks is read back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback_to: Option<SnapshotId>,
    /// How the source is read and stored.
    #[serde(default)]
    pub options: BackupOptions,
    /// The user that the operator would run the Job as without an application. If set, the mover reports
    /// [`crate::outcome::OperationResult::NeedsUser`] when another user may succeed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_user: Option<u32>,
    /// Set while the repository is known to be damaged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<BackupCheck>,
    /// Set if the operator knows earlier snapshots of the source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known: Option<KnownSnapshots>,
    /// Whether to fail if `read_from` was mounted without replaying its file system's journal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub check_journal_replay: bool,
    /// Whether the policy has hooks, which may make separate copies of a database and its log agree.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_hooks: bool,
    /// Whether a hook or a rollback keeps the application waiting until the Job ends.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_paused: bool,
}

impl BackupItem {
    /// Whether the mover checks the data of the backup. A safety backup is about to become the only copy of its files.
    #[must_use]
    pub fn is_checked(&self) -> bool {
        self.check.is_some() || BackupMetadata::from_tags(&self.tags).is_some_and(|tag| tag.safety)
    }
}

/// Lets a Restic backup skip the snapshot files of other sources (`docs/design/engines.md#performance`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct KnownSnapshots {
    /// Full IDs of the source's newest snapshots.
    pub ids: Vec<SnapshotId>,
    /// No earlier attempt of this backup saved a snapshot before this time.
    pub attempted_since: jiff::Timestamp,
}

/// Makes a backup prove that its snapshot can be restored (`docs/design/engines.md#known-damage`).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BackupCheck {
    /// ID of a snapshot that passed this check after the damage was found. Its data must exist, but is not read again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub intact: Option<SnapshotId>,
}

/// Backup options from the SnapshotPolicy. Absent fields follow the engine and the repository's policies.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BackupOptions {
    /// Exclusions in `.gitignore` syntax, without negations. They add to the repository's global rules.
    pub ignore: Option<Vec<String>>,
    /// Skip directories with a `CACHEDIR.TAG`. If absent, they are stored, whatever kopia's own policy says.
    pub ignore_cache_dirs: Option<bool>,
    /// Skip and count unreadable files. Kopia only.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ignore_file_errors: bool,
    /// Skip and count unreadable directories. Kopia only.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ignore_dir_errors: bool,
    /// Whether sockets, pipes and devices are skipped or fail the backup. Kopia only: Restic stores them.
    pub ignore_unknown_types: Option<bool>,
    /// Kopia compression algorithm for new data. Restic always uses zstd.
    pub compressor: Option<String>,
    /// File extensions, such as `.jpg`, to store uncompressed in addition to the repository's list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub never_compress: Vec<String>,
    /// Chance, from 0 to 100, that a file with unchanged metadata is read again. Kopia draws per file, Restic once
    /// per backup.
    pub force_hash_percent: Option<u8>,
    /// Number of files read at the same time. Kopia only.
    pub parallel_reads: Option<u32>,
    /// Only for a safety backup in a Kopia repository.
    pub first_reading: Option<FirstReading>,
}

/// The reading of a volume before its application stops for a rollback (`docs/design/rollback.md#the-first-reading`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum FirstReading {
    /// The Job is that reading, and saves no backup.
    Take,
    /// The Job need not read the files that the reading with this ID proves unchanged.
    Taken(String),
}

/// Identity of a snapshot's source inside a repository.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SourceId {
    /// Default: the SnapshotPolicy's name.
    pub username: String,
    /// Default: the namespace.
    pub hostname: String,
    /// Default: `/pvc/<PVC name>`.
    pub path: String,
}

/// Reads a [`SourceId`] in a result or a stored record, where unknown keys are ignored.
#[derive(Debug, Deserialize)]
#[serde(remote = "SourceId")]
pub struct LenientSourceId {
    username: String,
    hostname: String,
    path: String,
}

impl SourceId {
    /// A hash of [`KEPT_ID_LENGTH`] characters, so that tenants' long paths cannot fill a job spec.
    #[must_use]
    pub fn digest(&self) -> String {
        short_id(&crate::browse::digest(self.to_string().as_bytes())).to_owned()
    }
}

/// kopia's notation, `user@host:path`.
impl fmt::Display for SourceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}:{}", self.username, self.hostname, self.path)
    }
}

/// One deletion in a batch.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BatchMember {
    /// UID of the Snapshot object.
    pub uid: String,
    /// Full snapshot id.
    pub snapshot_id: SnapshotId,
    /// The expected source. A snapshot with a different source is not deleted.
    pub source: SourceId,
    /// The expected start time, compared to the second. If absent, only the source is compared.
    pub start_time: Option<Timestamp>,
    /// For a retention prune, the index of the `kept` group whose snapshots must all exist.
    pub justified_by: Option<u32>,
    /// Whether the Snapshot recorded this repository's unique id. Only then does an absent id prove that the
    /// data is gone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub seen_here: bool,
}

/// One snapshot to pin or unpin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PinItem {
    /// UID of the Snapshot object.
    pub uid: String,
    /// The id in the Snapshot's status, which may be stale.
    pub snapshot_id: SnapshotId,
    /// The expected source. A snapshot with a different source is not changed.
    pub source: SourceId,
    /// The expected start time. If absent, only the exact id matches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_time: Option<Timestamp>,
    /// True adds Holdfast's pin, false removes it.
    pub on: bool,
}

/// Length of a short id: 64 bits, enough to be unique in a repository.
pub const KEPT_ID_LENGTH: usize = 16;

/// The first [`KEPT_ID_LENGTH`] characters of a snapshot id.
#[must_use]
pub fn short_id(id: &str) -> &str {
    id.char_indices()
        .nth(KEPT_ID_LENGTH)
        .map_or(id, |(end, _)| &id[..end])
}

/// The operator's HTTPS endpoint for listings and progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ResultsEndpoint {
    /// The address of the operator's Service.
    pub address: SocketAddr,
    /// Name that the serving certificate carries, e.g. `holdfast.holdfast-system.svc`.
    pub server_name: String,
    /// The operator's own CA, PEM.
    pub ca: String,
    /// Identifies the run in the URL path: the owning object's UID or a random id.
    pub scan: String,
}

/// Why a job spec was rejected.
#[derive(Debug, thiserror::Error)]
pub enum SpecError {
    /// Not JSON of the expected shape; the field is in the text.
    #[error(
        "cannot parse the job spec: {0}; set the Helm values image.operator and image.mover to the \
        same release"
    )]
    Malformed(#[from] serde_json::Error),
    /// Unsupported protocol version.
    #[error(
        "the job spec has version {found} but the Job's image supports {}; set the Helm values \
         image.operator and image.mover to the same release",
        crate::VERSION
    )]
    Version {
        /// The version found.
        found: u32,
    },
}

impl MoverJobSpec {
    /// Decodes a job spec.
    ///
    /// # Errors
    /// [`SpecError::Version`] for another version, whatever its shape. Otherwise [`SpecError::Malformed`].
    pub fn parse(text: &str) -> Result<Self, SpecError> {
        #[derive(Deserialize)]
        struct Head {
            version: u32,
        }

        let head: Head = serde_json::from_str(text)?;
        if head.version != crate::VERSION {
            return Err(SpecError::Version { found: head.version });
        }
        Ok(serde_json::from_str(text)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_without_kept_groups_round_trips() {
        let source = r#"{"username":"p","hostname":"h","path":"/d"}"#;
        let member = format!(r#"{{"uid":"u","snapshotId":"s","source":{source}}}"#);
        let text = format!(r#"{{"deleteBatch":{{"members":[{member}]}}}}"#);
        let Operation::DeleteBatch {
            members,
            kept,
            others,
        } = serde_json::from_str(&text).expect("decodes")
        else {
            panic!("a batch");
        };
        assert_eq!((members[0].justified_by, kept.len(), others.len()), (None, 0, 0));
        let operation = Operation::DeleteBatch {
            members,
            kept,
            others,
        };
        assert_eq!(serde_json::to_string(&operation).expect("json"), text);
    }

    #[test]
    fn short_id_truncates_only_long_ids() {
        assert_eq!(short_id(&"a".repeat(64)), "a".repeat(16));
        assert_eq!(short_id("id-1"), "id-1");
        assert_eq!(short_id(&"ä".repeat(20)), "ä".repeat(16));
    }
}
