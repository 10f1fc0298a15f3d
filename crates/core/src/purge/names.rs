//! Deterministic names for delete Jobs, repository lock Leases and repository label values.
//!
//! Every name is a DNS label of at most 63 characters and is stable across processes and releases.

use crate::deletion::RepositoryKey;
use crate::hash::hex_digest_of;
use crate::ids::RepositoryId;

/// Maximum length of a label value, and therefore of a Job name.
pub const MAX_NAME: usize = 63;

/// A Job name was requested for an empty batch, which is a programming error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("cannot name a delete Job that has no Snapshots; this is a bug in Holdfast")]
pub struct EmptyBatch;

/// `snapdel-<repository>-<hash of the sorted UIDs>` (`docs/design/deletion.md#delete-jobs`).
///
/// # Errors
///
/// [`EmptyBatch`] when there are no members.
pub fn job_name<S: AsRef<str>>(repository: &RepositoryKey, members: &[S]) -> Result<String, EmptyBatch> {
    if members.is_empty() {
        return Err(EmptyBatch);
    }

    let mut uids: Vec<&str> = members.iter().map(AsRef::as_ref).collect();
    uids.sort_unstable();
    uids.dedup();
    let hash = hex_digest_of(uids.iter().copied(), 8);

    let max_len = MAX_NAME - "snapdel-".len() - 1 - hash.len();
    Ok(format!(
        "snapdel-{}-{hash}",
        label_part(repository.name(), max_len)
    ))
}

/// Label value that identifies a repository object: up to 40 characters of its name and an 8-digit hex hash
/// of its key.
#[must_use]
pub fn repository_label(repository: &RepositoryKey) -> String {
    let parts = [
        repository.kind(),
        repository.namespace().unwrap_or_default(),
        repository.name(),
    ];
    format!(
        "{}-{}",
        label_part(repository.name(), 40),
        hex_digest_of(parts.into_iter(), 4)
    )
}

/// `holdfast-deletion-queue-<hash>`: the Lease that locks one physical repository
/// (`docs/design/deletion.md#delete-jobs`).
#[must_use]
pub fn queue_lease_name(unique_id: &RepositoryId) -> String {
    format!(
        "holdfast-deletion-queue-{}",
        hex_digest_of([unique_id.as_str()], 16)
    )
}

/// Converts `name` to a DNS label of at most `max_len` characters.
#[must_use]
pub fn label_part(name: &str, max_len: usize) -> String {
    let clean: String = name
        .chars()
        .map(|c| {
            if c.is_ascii_alphanumeric() {
                c.to_ascii_lowercase()
            } else {
                '-'
            }
        })
        .take(max_len)
        .collect();

    let trimmed = clean.trim_matches('-');
    if trimmed.is_empty() {
        "x".to_owned()
    } else {
        trimmed.to_owned()
    }
}
