//! Notices the events after which a namespace may lack Snapshots, and works out which namespaces must be told of a
//! change (`docs/design/history.md#complete-lists`).

use super::{Kind, State, link, unlink};
use crate::keys::{QueueKey, RepositoryKey};
use crate::recycle_bin::policy_key;
use crate::views::{RepositoryView, SnapshotView};
use crate::{Cache, Dirty, Term};
use holdfast_api::DeletedSnapshot;
use holdfast_api::catalog::ALL_NAMESPACES;
use holdfast_api::listing::{Listing, awaiting_scan, can_scan};
use holdfast_protocol::ids::RepositoryId;
use std::collections::BTreeSet;
use std::sync::Arc;

impl State {
    /// See [`Cache::usable_repositories`]. The cost does not depend on the Repositories of other namespaces.
    fn usable_repositories(&self, namespace: &str) -> Vec<Arc<RepositoryView>> {
        let first_local = RepositoryKey::Repository {
            namespace: namespace.to_owned(),
            name: String::new(),
        };
        let first_shared = RepositoryKey::ClusterRepository { name: String::new() };

        let local = self
            .repositories
            .range(first_local..)
            .take_while(|(key, _)| key.namespace() == Some(namespace));
        let shared = self
            .repositories
            .range(first_shared..)
            .filter(|(key, _)| !self.excludes(key, namespace));
        local.chain(shared).map(|(_, view)| Arc::clone(view)).collect()
    }

    /// Requeues every namespace only for a change that every namespace can see.
    pub(super) fn listings_changed(
        &self,
        key: &RepositoryKey,
        old: Option<&RepositoryView>,
        dirty: &mut BTreeSet<Dirty>,
    ) {
        if let Some(namespace) = key.namespace() {
            if old.is_none() {
                dirty.insert(Dirty::Namespace(namespace.to_owned()));
            }
            return;
        }

        match old.zip(self.repositories.get(key)) {
            Some((old, new)) if seen_by_all_namespaces(old) == seen_by_all_namespaces(new) => {
                let before = awaiting_scan(&old.status);
                let after = awaiting_scan(&new.status);
                let affects_all = can_scan(&old.status) != can_scan(&new.status);
                let names = before.keys().chain(after.keys());
                let changed = names.filter(|name| affects_all || before.get(*name) != after.get(*name));
                dirty.extend(changed.map(|name| Dirty::Namespace((*name).to_owned())));
            }
            Some(_) | None => dirty.extend(self.namespaces.keys().cloned().map(Dirty::Namespace)),
        }
    }

    /// A namespace was created, or its labels may allow other ClusterRepositories.
    pub(super) fn access_changed(&mut self, namespace: &str, dirty: &mut BTreeSet<Dirty>) {
        dirty.insert(Dirty::Namespace(namespace.to_owned()));
        self.requeue_snapshots(&Term::Namespace(namespace), dirty);

        for repository in self.usable_repositories(namespace) {
            // The status has no room to say whether this namespace has backups.
            if repository
                .status
                .catalog
                .iter()
                .any(|catalog| catalog.unplaced_omitted.is_some())
            {
                link(&mut self.unlisted, repository.key.clone(), namespace.to_owned());
            }
        }
    }

    /// Covers the removals that no finalizer reports to a repository: those of a discovered Snapshot, and of a Snapshot
    /// whose repository object is gone.
    pub(super) fn snapshot_removed(&mut self, view: &SnapshotView, dirty: &mut BTreeSet<Dirty>) {
        let is_expected = self.expected_removals.remove(view.uid());
        let Some(id) = view.snapshot_id() else { return };
        let Some(unique_id) = view.recorded_unique_id() else {
            return;
        };

        // A discovered Snapshot in another namespace may now be the backup's only one.
        self.requeue_snapshots(&Term::SnapshotId(id), dirty);

        let queue = QueueKey::Physical(unique_id.to_owned());
        let was_reported = !view.is_discovered() && self.queue_of_snapshot(view) == queue;
        if is_expected || was_reported || self.other_reference(&queue, id, None).is_some() {
            return;
        }

        self.mark_unlisted(&view.key().namespace, unique_id, dirty);
    }

    /// A Snapshot that is undeleted without its policy lacks the recorded settings until a scan adds them.
    pub(super) fn bin_entry_removed(&mut self, entry: &DeletedSnapshot, dirty: &mut BTreeSet<Dirty>) {
        let snapshot = &entry.spec.snapshot;
        let has_policy = policy_key(entry).is_some_and(|key| self.policies.contains_key(&key));

        // A Restore must learn that a user deleted this backup before it searches the repository.
        let is_lost = !entry.was_pruned() && crate::recycle_bin::keeps_data(entry);

        if is_lost || (entry.is_undelete_requested() && !has_policy) {
            self.mark_unlisted(&snapshot.namespace, &snapshot.unique_id, dirty);
        }
    }

    fn mark_unlisted(&mut self, namespace: &str, unique_id: &RepositoryId, dirty: &mut BTreeSet<Dirty>) {
        for repository in self.usable_repositories(namespace) {
            if repository.unique_id() == Some(unique_id) {
                link(&mut self.unlisted, repository.key.clone(), namespace.to_owned());
                dirty.insert(Dirty::Health(repository.key.clone()));
            }
        }
    }

    /// Discovered Snapshots may have been deleted while no operator was watching.
    pub(super) fn suspect_missed_removals(&mut self) {
        if self.synced.len() == Kind::ALL.len() {
            for key in self.repositories.keys() {
                link(&mut self.unlisted, key.clone(), ALL_NAMESPACES.to_owned());
            }
        }
    }
}

/// The fields of a ClusterRepository that the ConfigMap of every namespace depends on.
fn seen_by_all_namespaces(view: &RepositoryView) -> impl PartialEq + use<> {
    (
        view.metadata.uid.clone(),
        view.metadata.generation,
        Listing::of(&view.status, ALL_NAMESPACES),
    )
}

impl Cache {
    /// The Repositories in a namespace and the ClusterRepositories that allow it, sorted by key.
    #[must_use]
    pub fn usable_repositories(&self, namespace: &str) -> Vec<Arc<RepositoryView>> {
        self.read().usable_repositories(namespace)
    }

    /// The namespaces that may lack Snapshots although the repository's status does not say so yet. After the initial
    /// lists, the result has [`ALL_NAMESPACES`].
    #[must_use]
    pub fn unlisted_namespaces(&self, repository: &RepositoryKey) -> BTreeSet<String> {
        self.read().unlisted.get(repository).cloned().unwrap_or_default()
    }

    /// Removes namespaces from [`Self::unlisted_namespaces`].
    pub fn forget_unlisted(&self, repository: &RepositoryKey, namespaces: &BTreeSet<String>) {
        for namespace in namespaces {
            unlink(&mut self.state.write().unlisted, repository, namespace);
        }
    }

    /// Announces that the operator deletes a discovered Snapshot which no scan would create again.
    pub fn expect_removal(&self, view: &SnapshotView) {
        self.state.write().expected_removals.insert(view.uid().to_owned());
    }
}
