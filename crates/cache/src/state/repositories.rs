//! Stores repositories and Maintenance objects, and requeues the objects that depend on them.

use super::{State, link, unlink};
use crate::Dirty;
use crate::keys::{self, ObjectKey, QueueKey, RepositoryKey};
use crate::store::Term;
use crate::views::RepositoryView;
use holdfast_api::Maintenance;
use holdfast_api::conditions::{self, HasConditions as _};
use std::collections::BTreeSet;
use std::sync::Arc;

impl State {
    pub(super) fn set_repository(&mut self, new: Arc<RepositoryView>, dirty: &mut BTreeSet<Dirty>) {
        let key = new.key.clone();
        let old = self.repositories.insert(key.clone(), Arc::clone(&new));
        if let Some(old) = &old {
            self.unlink_repository(old);
        }
        if let Some(id) = new.unique_id() {
            link(&mut self.by_unique_id, id.to_owned(), key.clone());
        }

        self.repository_changed(&key, old.as_deref(), dirty);
    }

    pub(super) fn unlink_repository(&mut self, old: &RepositoryView) {
        if let Some(id) = old.unique_id() {
            unlink(&mut self.by_unique_id, id, &old.key);
        }
    }

    pub(super) fn repository_changed(
        &self,
        key: &RepositoryKey,
        old: Option<&RepositoryView>,
        dirty: &mut BTreeSet<Dirty>,
    ) {
        let new = self.repositories.get(key).map(Arc::as_ref);
        dirty.insert(Dirty::Repository(key.clone()));
        dirty.insert(Dirty::Health(key.clone()));
        self.listings_changed(key, old, dirty);
        self.storage_changed(old, new, dirty);
        self.acceptances_changed(old, new, dirty);

        let old_id = old.and_then(RepositoryView::unique_id);
        let old_queue = match old_id {
            Some(id) => QueueKey::Physical(id.to_owned()),
            None => QueueKey::Unconnected(key.clone()),
        };
        dirty.extend([old_queue, self.queue_of(key), QueueKey::Unresolved].map(Dirty::DeletionQueue));

        if old.map(seen_by_maintenance) != new.map(seen_by_maintenance) {
            self.requeue_maintenances(&self.queue_of(key), dirty);
        }

        // Objects that share a physical repository list each other in their status.
        let new_id = new.and_then(RepositoryView::unique_id);
        if new_id != old_id {
            let ids = new_id.into_iter().chain(old_id);
            let others = ids.filter_map(|id| self.by_unique_id.get(id)).flatten();
            dirty.extend(others.cloned().map(Dirty::Repository));
        }

        if old.map(seen_by_policies) != new.map(seen_by_policies) {
            for policy in self.policies_by_repository.get(key).into_iter().flatten() {
                self.requeue_policy(policy, dirty);
            }
        }
    }

    /// Requeues the Snapshots whose backups a repository object has begun or ceased to reach.
    fn storage_changed(
        &self,
        old: Option<&RepositoryView>,
        new: Option<&RepositoryView>,
        dirty: &mut BTreeSet<Dirty>,
    ) {
        if old.map(seen_by_snapshots) != new.map(seen_by_snapshots) {
            for id in old.into_iter().chain(new).filter_map(RepositoryView::unique_id) {
                self.requeue_snapshots(&Term::UniqueId(Some(id)), dirty);
            }
        }
    }

    /// Maintenance objects have no index, because there is about one per repository.
    pub(super) fn set_maintenance(&mut self, new: Arc<Maintenance>, dirty: &mut BTreeSet<Dirty>) {
        let key = ObjectKey::of(new.as_ref());
        let old = self.maintenances.insert(key.clone(), Arc::clone(&new));
        if old.is_none_or(|old| seen_by_repository(&old) != seen_by_repository(&new)) {
            self.maintenance_changed(&key, &new, dirty);
        }
        dirty.insert(Dirty::Maintenance(key));
    }

    /// Requeues the repository and all its Maintenance objects, only one of which may run.
    pub(super) fn maintenance_changed(
        &self,
        key: &ObjectKey,
        changed: &Maintenance,
        dirty: &mut BTreeSet<Dirty>,
    ) {
        if let Some(repository) = keys::resolve(&changed.spec.repository, &key.namespace) {
            let queue = self.queue_of(&repository);
            self.requeue_maintenances(&queue, dirty);
            let objects = self.repositories_of(&queue);
            dirty.extend(objects.iter().map(|r| Dirty::Repository(r.key.clone())));
            dirty.insert(Dirty::Repository(repository));
        }
    }

    pub(super) fn requeue_maintenances(&self, queue: &QueueKey, dirty: &mut BTreeSet<Dirty>) {
        let matching = self.maintenances.iter().filter(|(key, view)| {
            keys::resolve(&view.spec.repository, &key.namespace)
                .is_some_and(|repository| self.queue_of(&repository) == *queue)
        });
        dirty.extend(matching.map(|(key, _)| Dirty::Maintenance(key.clone())));
    }
}

/// The fields of a repository that its Maintenance objects depend on.
fn seen_by_maintenance(view: &RepositoryView) -> impl PartialEq + use<> {
    (view.status.clone(), view.metadata.generation)
}

/// The fields of a repository that can unblock a policy. The first scan tells it whether there are snapshots to adopt.
fn seen_by_policies(view: &RepositoryView) -> impl PartialEq + use<> {
    let is_reachable = conditions::is_true(&view.status.conditions, conditions::BACKEND_REACHABLE);
    let catalog = view.status.catalog.as_ref();
    let is_scanned = catalog.is_some_and(|catalog| catalog.last_refresh_at.is_some());

    (
        view.status.phase,
        view.spec.suspend,
        view.metadata.generation,
        is_reachable,
        is_scanned,
    )
}

/// The fields of a repository that determine which backups it can read and write, and which a policy can adopt.
fn seen_by_snapshots(view: &RepositoryView) -> impl PartialEq + use<> {
    (
        view.status.unique_id.clone(),
        view.status.storage.clone(),
        view.has_lost_storage(),
        view.is_read_only(),
        view.allowed.clone(),
        view.replaced_clusters(),
        view.spec.identity_defaults.clone(),
        view.spec.catalog.as_ref().and_then(|catalog| catalog.adoption),
    )
}

/// The fields of a Maintenance from which the repository reports whether maintenance is active.
fn seen_by_repository(maintenance: &Maintenance) -> impl PartialEq + use<> {
    let owned = conditions::get(maintenance.conditions(), conditions::LEASE_OWNED);
    (
        maintenance.metadata.generation,
        owned.map(|condition| condition.status.clone()),
    )
}
