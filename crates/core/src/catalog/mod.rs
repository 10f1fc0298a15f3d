//! Rules for the snapshots that a scan finds in a repository.

pub mod adopt;

use crate::hash::hex_digest;

/// Maximum size of the policy settings that a backup records, in bytes of JSON.
pub const PROTECTION_LIMIT: usize = 16 * 1024;

/// The name of the discovered Snapshot for the snapshot `id`: `<repository>-<ID prefix>-<hash>`.
#[must_use]
pub fn discovered_name(repository: &str, repository_uid: &str, id: &str) -> String {
    let hash = hex_digest(format!("{repository_uid}/{id}"), 6);
    let prefix: String = repository.chars().take(40).collect();
    let id_prefix: String = id
        .chars()
        .filter(|c| c.is_ascii_lowercase() || c.is_ascii_digit())
        .take(8)
        .collect();
    let prefix = prefix.trim_end_matches(['-', '.']);
    format!("{prefix}-{id_prefix}-{hash}")
}
