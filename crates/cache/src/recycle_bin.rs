//! Indexes the bin's entries by repository and source, and tracks which sources have changed.
//!
//! Many entries are compressed like Snapshots, and decoded after releasing the cache lock.

use crate::history::pvc_of_deleted;
use crate::keys::ObjectKey;
use crate::state::{link, unlink};
use crate::store::{COMPRESS_FROM, Stored};
use crate::views::SnapshotView;
use crate::{Cache, Kind};
use holdfast_api::DeletedSnapshot;
use holdfast_api::shared::Identity;
use holdfast_protocol::ids::RepositoryId;
use holdfast_protocol::work::SourceId;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// A source of backups in one namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourceKey {
    pub namespace: String,
    pub source: SourceId,
}

impl SourceKey {
    #[must_use]
    pub fn of(entry: &DeletedSnapshot) -> Self {
        let Identity {
            username,
            hostname,
            source_path: path,
        } = entry.spec.snapshot.identity.clone();
        Self {
            namespace: entry.spec.snapshot.namespace.clone(),
            source: SourceId {
                username,
                hostname,
                path,
            },
        }
    }
}

/// The SnapshotPolicy of the deleted Snapshot.
#[must_use]
pub fn policy_key(entry: &DeletedSnapshot) -> Option<ObjectKey> {
    let snapshot = &entry.spec.snapshot;
    Some(ObjectKey::new(&snapshot.namespace, snapshot.policy.as_ref()?))
}

/// The PVC of a backup that a user has deleted. Only such a backup counts for the PVC's losses.
pub(crate) fn deleted_from(entry: &DeletedSnapshot) -> Option<ObjectKey> {
    let name = pvc_of_deleted(entry).filter(|_| !entry.was_pruned())?;
    Some(ObjectKey::new(&entry.spec.snapshot.namespace, name))
}

#[derive(Default)]
struct SourceEntries {
    /// Changes whenever an entry or a Snapshot of the source does.
    version: u64,
    keys: BTreeSet<Arc<ObjectKey>>,
}

/// Whether the end of this entry leaves its backup in the repository, without an object.
pub(crate) fn keeps_data(entry: &DeletedSnapshot) -> bool {
    let deletion = entry.status.as_ref().and_then(|status| status.deletion.as_ref());
    !entry.is_undelete_requested() && deletion.is_none_or(|deletion| deletion.job.is_none())
}

/// All cached entries.
#[derive(Default)]
pub(crate) struct Index {
    entries: BTreeMap<Arc<ObjectKey>, Stored<DeletedSnapshot>>,
    by_unique_id: HashMap<RepositoryId, BTreeMap<Arc<SourceKey>, SourceEntries>>,
    by_policy: HashMap<Option<ObjectKey>, BTreeSet<Arc<ObjectKey>>>,
    by_pvc: HashMap<ObjectKey, BTreeSet<Arc<ObjectKey>>>,
    /// See [`Cache::take_lost_bin_entries`].
    lost: BTreeMap<ObjectKey, Arc<DeletedSnapshot>>,
    version: u64,
}

impl Index {
    /// Adds an entry whose key is not in the index.
    pub(crate) fn insert(&mut self, entry: Arc<DeletedSnapshot>) {
        let key = Arc::new(ObjectKey::of(&*entry));
        let sources = self.by_unique_id.entry(entry.spec.snapshot.unique_id.clone());
        let source = sources.or_default().entry(Arc::new(SourceKey::of(&entry)));
        source.or_default().keys.insert(Arc::clone(&key));
        self.touch(&entry.spec.snapshot.unique_id, &SourceKey::of(&entry));
        link(&mut self.by_policy, policy_key(&entry), Arc::clone(&key));
        if let Some(pvc) = deleted_from(&entry) {
            link(&mut self.by_pvc, pvc, Arc::clone(&key));
        }
        // An update removes the entry first.
        self.lost.remove(&*key);

        let stored = if self.entries.len() >= COMPRESS_FROM {
            Stored::compact(entry)
        } else {
            Stored::Decoded(entry)
        };
        self.entries.insert(key, stored);
    }

    pub(crate) fn remove(&mut self, key: &ObjectKey) -> Option<Arc<DeletedSnapshot>> {
        let (shared_key, stored) = self.entries.remove_entry(key)?;
        let entry = stored.view();
        unlink(&mut self.by_policy, &policy_key(&entry), &shared_key);
        if let Some(pvc) = deleted_from(&entry) {
            unlink(&mut self.by_pvc, &pvc, &shared_key);
        }
        if keeps_data(&entry) {
            self.lost.insert(key.clone(), Arc::clone(&entry));
        }

        let unique_id = &entry.spec.snapshot.unique_id;
        let source = SourceKey::of(&entry);
        self.touch(unique_id, &source);

        let sources = self.by_unique_id.get_mut(unique_id)?;
        let keys = &mut sources.get_mut(&source)?.keys;
        keys.remove(key);
        if keys.is_empty() {
            sources.remove(&source);
        }
        if sources.is_empty() {
            self.by_unique_id.remove(unique_id);
        }

        Some(entry)
    }

    /// Marks a source as changed. Returns whether it has entries.
    fn touch(&mut self, unique_id: &RepositoryId, source: &SourceKey) -> bool {
        self.version += 1;
        let sources = self.by_unique_id.get_mut(unique_id);
        let Some(entries) = sources.and_then(|sources| sources.get_mut(source)) else {
            return false;
        };

        entries.version = self.version;
        true
    }

    /// Marks the source of a Snapshot in repository `unique_id` as changed. Returns whether it has entries.
    pub(crate) fn touch_source_of(&mut self, unique_id: &RepositoryId, view: &SnapshotView) -> bool {
        if !self.has(unique_id) {
            return false;
        }
        let Some(source) = view.source() else {
            return false;
        };

        let namespace = view.key().namespace;
        self.touch(unique_id, &SourceKey { namespace, source })
    }

    /// Makes the next review of the bin read the sources of `entries` again, by giving each a new version. Returns the
    /// unique IDs of their repositories, whose bins the caller must requeue.
    pub(crate) fn touch_all(&mut self, entries: Vec<Stored<DeletedSnapshot>>) -> BTreeSet<RepositoryId> {
        let mut unique_ids = BTreeSet::new();
        for stored in entries {
            let entry = stored.view();
            self.touch(&entry.spec.snapshot.unique_id, &SourceKey::of(&entry));
            unique_ids.insert(entry.spec.snapshot.unique_id.clone());
        }
        unique_ids
    }

    fn get(&self, key: &ObjectKey) -> Option<Arc<DeletedSnapshot>> {
        self.entries.get(key).map(Stored::view)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &ObjectKey> {
        self.entries.keys().map(|key| &**key)
    }

    fn has(&self, unique_id: &RepositoryId) -> bool {
        self.by_unique_id.contains_key(unique_id)
    }

    pub(crate) fn unique_ids(&self) -> impl Iterator<Item = &RepositoryId> {
        self.by_unique_id.keys()
    }

    /// The entries in a namespace whose name starts with `prefix`.
    pub(crate) fn with_prefix(&self, namespace: &str, prefix: &str) -> Vec<Stored<DeletedSnapshot>> {
        let from = self
            .entries
            .range::<ObjectKey, _>(ObjectKey::new(namespace, prefix)..);
        let matching = from.take_while(|(key, _)| key.namespace == namespace && key.name.starts_with(prefix));
        matching.map(|(_, entry)| entry.clone()).collect()
    }

    /// The sources of a repository that have entries, each with its version.
    fn sources(&self, unique_id: &RepositoryId) -> Vec<(Arc<SourceKey>, u64)> {
        let sources = self.by_unique_id.get(unique_id).into_iter().flatten();
        sources
            .map(|(key, entries)| (Arc::clone(key), entries.version))
            .collect()
    }

    fn of_source(&self, unique_id: &RepositoryId, source: &SourceKey) -> Vec<Stored<DeletedSnapshot>> {
        let found = self.by_unique_id.get(unique_id).and_then(|all| all.get(source));
        let keys = found.into_iter().flat_map(|entries| &entries.keys);
        keys.filter_map(|key| self.entries.get(key).cloned()).collect()
    }

    fn of_policy(&self, policy: &ObjectKey) -> Vec<Stored<DeletedSnapshot>> {
        let keys = self.by_policy.get(&Some(policy.clone())).into_iter().flatten();
        keys.filter_map(|key| self.entries.get(key).cloned()).collect()
    }

    pub(crate) fn deleted_from(&self, pvc: &ObjectKey) -> Vec<Stored<DeletedSnapshot>> {
        let keys = self.by_pvc.get(pvc).into_iter().flatten();
        keys.filter_map(|key| self.entries.get(key).cloned()).collect()
    }

    fn of_repository(&self, unique_id: &RepositoryId) -> Vec<Stored<DeletedSnapshot>> {
        let sources = self.by_unique_id.get(unique_id).into_iter().flatten();
        let keys = sources.flat_map(|(_, entries)| &entries.keys);
        keys.filter_map(|key| self.entries.get(key).cloned()).collect()
    }
}

impl Cache {
    /// An entry of a recycle bin.
    #[must_use]
    pub fn bin_entry(&self, key: &ObjectKey) -> Option<Arc<DeletedSnapshot>> {
        self.read().bin.get(key)
    }

    /// The bin entries that are stored in a namespace, sorted by name.
    #[must_use]
    pub fn bin_entries_in(&self, namespace: &str) -> Vec<Arc<DeletedSnapshot>> {
        self.bin_entries_with_prefix(namespace, "")
    }

    /// The bin entries of the Snapshots that named a policy.
    #[must_use]
    pub fn bin_entries_of_policy(&self, policy: &ObjectKey) -> Vec<Arc<DeletedSnapshot>> {
        let stored = self.read().bin.of_policy(policy);
        decode(&stored)
    }

    /// The bin entries of a PVC's backups that retention did not prune.
    #[must_use]
    pub fn bin_entries_deleted_from(&self, pvc: &ObjectKey) -> Vec<Arc<DeletedSnapshot>> {
        let stored = self.read().bin.deleted_from(pvc);
        decode(&stored)
    }

    /// The entries that have disappeared since the last call, for example with their namespace, although they were
    /// neither undeleted nor assigned to a delete Job.
    #[must_use]
    pub fn take_lost_bin_entries(&self) -> Vec<Arc<DeletedSnapshot>> {
        let lost = std::mem::take(&mut self.state.write().bin.lost);
        lost.into_values().collect()
    }

    /// Whether the bin of the repository with this unique ID has entries.
    #[must_use]
    pub fn has_bin_entries(&self, unique_id: &RepositoryId) -> bool {
        self.read().bin.has(unique_id)
    }

    /// The bin entries that are stored in a namespace and whose name starts with `prefix`, sorted by name.
    #[must_use]
    pub fn bin_entries_with_prefix(&self, namespace: &str, prefix: &str) -> Vec<Arc<DeletedSnapshot>> {
        let stored = self.read().bin.with_prefix(namespace, prefix);
        decode(&stored)
    }

    /// All entries in the bin of the repository with this unique ID. Do not call this for every event.
    #[must_use]
    pub fn bin_entries_of(&self, unique_id: &RepositoryId) -> Vec<Arc<DeletedSnapshot>> {
        let stored = self.read().bin.of_repository(unique_id);
        decode(&stored)
    }

    #[must_use]
    pub fn bin_entries_of_source(
        &self,
        unique_id: &RepositoryId,
        source: &SourceKey,
    ) -> Vec<Arc<DeletedSnapshot>> {
        let stored = self.read().bin.of_source(unique_id, source);
        decode(&stored)
    }

    /// The sources of a repository that have bin entries. Each has a version that changes whenever one of its entries
    /// or Snapshots does.
    #[must_use]
    pub fn bin_sources(&self, unique_id: &RepositoryId) -> Vec<(Arc<SourceKey>, u64)> {
        self.read().bin.sources(unique_id)
    }

    /// The unique IDs of the repositories whose bin has entries.
    #[must_use]
    pub fn bin_repositories(&self) -> Vec<RepositoryId> {
        self.read().bin.unique_ids().cloned().collect()
    }

    /// Like [`Cache::has_caught_up_with`] for bin entries.
    #[must_use]
    pub fn has_caught_up_with_entry(&self, written: &DeletedSnapshot) -> bool {
        let state = self.read();
        let cached = state.bin.get(&ObjectKey::of(written));
        !state.listing.contains_key(&Kind::DeletedSnapshot)
            && cached
                .is_some_and(|entry| entry.metadata.resource_version == written.metadata.resource_version)
    }
}

fn decode(stored: &[Stored<DeletedSnapshot>]) -> Vec<Arc<DeletedSnapshot>> {
    stored.iter().map(Stored::view).collect()
}
