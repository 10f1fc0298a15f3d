//! Finds the snapshots in a repository's recycle bin, for scans, restores and quota accounting (`docs/design/bin.md`).

use crate::cache::Cache;
use crate::cache::keys::ObjectKey;
use crate::cache::recycle_bin::SourceKey;
use crate::cache::views::{RepositoryView, SnapshotView};
use holdfast_api::DeletedSnapshot;
use holdfast_core::hash::hex_digest;
use holdfast_protocol::work::SourceId;
use std::sync::Arc;

/// Leaves room for the hash in a name of at most 253 characters.
const MAX_PREFIX_CHARS: usize = 240;
const NAME_HASH_BYTES: usize = 4;
const STORAGE_ID_BYTES: usize = 8;

/// The name of a Snapshot's entry. Includes a hash of the UID, because Snapshot names can be reused.
#[must_use]
pub fn entry_name(view: &SnapshotView) -> String {
    name_prefix(&view.key().name) + &hex_digest(view.uid(), NAME_HASH_BYTES)
}

fn name_prefix(name: &str) -> String {
    let prefix: String = name.chars().take(MAX_PREFIX_CHARS).collect();
    format!("{}-", prefix.trim_end_matches(['-', '.']))
}

/// Identifies where a repository object stores its data. A new location counts only once it has connected, because it may
/// be mistyped.
#[must_use]
pub fn storage_id(repository: &RepositoryView) -> String {
    let connected = repository.status.storage.clone();
    connected.unwrap_or_else(|| configured_storage_id(repository))
}

/// Identifies the location in the spec, which Jobs use. Credentials and options have no effect on the result.
#[must_use]
pub fn configured_storage_id(repository: &RepositoryView) -> String {
    let storage = repository.storage();
    let location = storage.location().map(|at| at.to_string()).unwrap_or_default();
    let namespace = storage.pvc_name().and(repository.key.namespace());
    hex_digest(
        serde_json::json!([location, storage.address_details(), namespace]).to_string(),
        STORAGE_ID_BYTES,
    )
}

/// The cached entry of a Snapshot, in its own namespace or the operator's.
#[must_use]
pub fn entry_of(
    cache: &Cache,
    operator_namespace: &str,
    view: &SnapshotView,
) -> Option<Arc<DeletedSnapshot>> {
    let snapshot_namespace = view.key().namespace;
    let name = entry_name(view);
    [snapshot_namespace.as_str(), operator_namespace]
        .into_iter()
        .filter_map(|namespace| cache.bin_entry(&ObjectKey::new(namespace, &name)))
        .find(|entry| entry.spec.snapshot.uid == view.uid())
}

/// The entries in a namespace whose Snapshot had this name.
#[must_use]
pub fn entries_named(cache: &Cache, namespace: &str, name: &str) -> Vec<Arc<DeletedSnapshot>> {
    let mut entries = cache.bin_entries_with_prefix(namespace, &name_prefix(name));
    entries.retain(|entry| entry.spec.snapshot.name == name);
    entries
}

/// A source's entries in the bin of this repository object, newest first.
#[must_use]
pub fn entries_of_source(
    cache: &Cache,
    repository: &RepositoryView,
    namespace: &str,
    source: SourceId,
) -> Vec<Arc<DeletedSnapshot>> {
    let unique_id = repository.unique_id().unwrap_or_default();
    let storage = storage_id(repository);
    let namespace = namespace.to_owned();
    let mut entries = cache.bin_entries_of_source(unique_id, &SourceKey { namespace, source });
    entries.retain(|entry| entry.spec.snapshot.storage == storage);
    entries.sort_by_key(|entry| std::cmp::Reverse(entry.ended_at()));
    entries
}

/// The entries whose data is in the storage of this repository object. A replica has the same unique ID, but the bin
/// never deletes from it.
#[must_use]
pub fn entries(cache: &Cache, repository: &RepositoryView) -> Vec<Arc<DeletedSnapshot>> {
    let storage = storage_id(repository);
    let mut entries = cache.bin_entries_of(repository.unique_id().unwrap_or_default());
    entries.retain(|entry| entry.spec.snapshot.storage == storage);
    entries
}
