//! Input and result of the Job that copies a kopia repository to a second location.

use crate::backend::BackendAccess;
use crate::ids::SnapshotId;
use crate::work::SourceId;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;

/// Mount path of the destination's volume, or of its credentials and CA bundle.
pub const DESTINATION_DIR: &str = "/destination";

/// Maximum size of [`DeleteExtra::deleted`], to fit [`crate::WORK_LIMIT`].
pub const DELETED_LIMIT: usize = 8_000;

/// One replication run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Replication {
    /// The storage of the copy, which has the same password as the source.
    pub destination: BackendAccess,
    /// Directory with the destination's volume or credentials, normally [`DESTINATION_DIR`].
    pub mount: String,
    /// Number of blobs copied at the same time.
    pub parallel: u32,
    /// Copies modification times, if the destination supports them.
    #[serde(default)]
    pub times: bool,
    /// Fails instead of starting a new copy if the destination is empty.
    #[serde(default)]
    pub must_exist: bool,
    /// Set if the destination follows the source's deletions.
    pub delete_extra: Option<DeleteExtra>,
    /// An earlier run ended with [`Replicated::Missing`], and none has copied since.
    #[serde(default)]
    pub stopped: bool,
    /// The token of a [`Replicated::Missing`] result that a user approved.
    pub approved: Option<String>,
}

/// The deletions that may reach the destination.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct DeleteExtra {
    /// Delete no blob in this run.
    pub withheld: bool,
    /// The snapshots that Holdfast deleted, each as its [`snapshot_key`] or the [`digest`] of its ID.
    pub deleted: BTreeSet<String>,
}

/// The result of a replication run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Replicated {
    /// The destination has every intact snapshot of the source.
    Copied {
        /// Blobs added to the destination.
        blobs: u64,
        /// Their size in bytes.
        bytes: u64,
        /// Blobs removed from the destination.
        deleted: u64,
        /// Snapshots that are damaged in the source. If there are any, no blob was removed.
        damaged: u64,
    },
    /// The destination was not changed, because the source lost snapshots whose removal needs approval.
    Missing {
        /// Number of such snapshots.
        count: u64,
        /// ID of the first.
        first: SnapshotId,
        /// Identifies exactly this set of snapshots.
        token: String,
    },
}

/// Identifies a snapshot even after pinning has changed its ID.
#[must_use]
pub fn snapshot_key(source: &SourceId, start: Timestamp) -> String {
    let SourceId {
        username,
        hostname,
        path,
    } = source;
    digest(&format!("{username}\0{hostname}\0{path}\0{}", start.as_second()))
}

/// The first 12 hex digits of the SHA-256 of `text`.
#[must_use]
pub fn digest(text: &str) -> String {
    const_hex::encode(&Sha256::digest(text)[..6])
}
