//! Rules for the snapshots that a scan finds in a repository.

pub mod adopt;

use crate::hash::hex_digest;
use crate::ids::SnapshotId;

/// Maximum size of the policy settings that a backup records, in bytes of JSON.
pub const PROTECTION_LIMIT: usize = 16 * 1024;
/// How much of the repository's name and of the snapshot ID fit a 63-character name.
const REPOSITORY_PREFIX_CHARS: usize = 40;
const ID_PREFIX_CHARS: usize = 8;
const HASH_BYTES: usize = 6;

/// The name of the discovered Snapshot for the snapshot `id`: `<repository>-<ID prefix>-<hash>`.
#[must_use]
pub fn discovered_name(repository: &str, repository_uid: &str, id: &SnapshotId) -> String {
    let prefix: String = repository.chars().take(REPOSITORY_PREFIX_CHARS).collect();
    let prefix = prefix.trim_end_matches(['-', '.']);
    let id_prefix: String = id
        .chars()
        .filter(|c| c.is_ascii_lowercase() || c.is_ascii_digit())
        .take(ID_PREFIX_CHARS)
        .collect();

    let hash = hex_digest(format!("{repository_uid}/{id}"), HASH_BYTES);
    format!("{prefix}-{id_prefix}-{hash}")
}

/// The last part of the name of the adopted Snapshot for the snapshot `id`.
#[must_use]
pub fn adopted_suffix(repository_uid: &str, id: &SnapshotId) -> String {
    hex_digest(format!("{repository_uid}/adopted/{id}"), HASH_BYTES)
}
