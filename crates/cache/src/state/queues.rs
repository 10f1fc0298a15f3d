//! Finds the physical repository of a Snapshot, and the objects that belong to a physical repository
//! (`docs/design/deletion.md#deletion-queues`).

use super::{Kind, State, is_excluded};
use crate::keys::{self, ObjectKey, QueueKey, RepositoryKey};
use crate::store::Term;
use crate::views::{RepositoryView, SnapshotView};
use crate::{Pending, ResolvedTo};
use holdfast_api::SnapshotPolicy;
use holdfast_protocol::ids::SnapshotId;
use std::sync::Arc;

impl State {
    pub(crate) fn queue_of(&self, repository: &RepositoryKey) -> QueueKey {
        match self.repositories.get(repository) {
            Some(view) => match view.unique_id() {
                Some(id) => QueueKey::Physical(id.to_owned()),
                None => QueueKey::Unconnected(repository.clone()),
            },
            None => QueueKey::Unresolved,
        }
    }

    pub(super) fn queue_of_snapshot(&self, view: &SnapshotView) -> QueueKey {
        match self.resolve(view) {
            ResolvedTo::Repository(key) => self.queue_of(&key),
            ResolvedTo::Gone | ResolvedTo::Unknown => QueueKey::Unresolved,
        }
    }

    pub(crate) fn repositories_of(&self, queue: &QueueKey) -> Vec<Arc<RepositoryView>> {
        match queue {
            QueueKey::Physical(id) => {
                let keys = self.by_unique_id.get(id).into_iter().flatten();
                keys.filter_map(|k| self.repositories.get(k).cloned()).collect()
            }
            // After connecting, the object belongs to its physical repository's queue only.
            QueueKey::Unconnected(key) => self
                .repositories
                .get(key)
                .filter(|r| r.unique_id().is_none())
                .cloned()
                .into_iter()
                .collect(),
            QueueKey::Unresolved => Vec::new(),
        }
    }

    /// Returns true if the repository denies access to `namespace`. Returns false if access is allowed or cannot be
    /// determined from the cache.
    pub(crate) fn excludes(&self, repository: &RepositoryKey, namespace: &str) -> bool {
        let Some(allowed) = self.repositories.get(repository).and_then(|r| r.allowed.as_ref()) else {
            return repository
                .namespace()
                .is_some_and(|repository_namespace| repository_namespace != namespace);
        };
        is_excluded(allowed, namespace, self.namespaces.get(namespace))
    }

    pub(crate) fn is_outsider(&self, queue: &QueueKey, namespace: &str) -> bool {
        let repositories = self.repositories_of(queue);
        !repositories.is_empty() && repositories.iter().all(|r| self.excludes(&r.key, namespace))
    }

    pub(crate) fn policies_of(&self, queue: &QueueKey) -> Vec<Arc<SnapshotPolicy>> {
        let mut policies = Vec::new();
        for repository in self.repositories_of(queue) {
            let keys = self
                .policies_by_repository
                .get(&repository.key)
                .into_iter()
                .flatten();
            let allowed = keys.filter(|key| !self.excludes(&repository.key, &key.namespace));
            policies.extend(allowed.filter_map(|key| self.policies.get(key).cloned()));
        }
        policies
    }

    pub(crate) fn unfinished_of(&self, queue: &QueueKey) -> Vec<Arc<SnapshotView>> {
        let repositories = self.repositories_of(queue);
        let policies = repositories
            .iter()
            .filter_map(|r| self.policies_by_repository.get(&r.key))
            .flatten();

        policies
            .filter_map(|policy| self.unfinished.get(policy))
            .flatten()
            .filter_map(|key| self.snapshots.get(key))
            .filter(|view| view.metadata.deletion_timestamp.is_none())
            .filter(|view| self.could_belong_to(view, queue))
            .collect()
    }

    fn pending_deletion(&self, key: &ObjectKey) -> Option<Pending> {
        let snapshot = self.snapshots.get(key)?;
        let first_seen = *self.first_seen.get(snapshot.uid())?;
        Some(Pending { snapshot, first_seen })
    }

    /// The pending deletions that record this repository, or that record none.
    fn pending_in<'a>(
        &'a self,
        repository: &Option<RepositoryKey>,
    ) -> impl Iterator<Item = Pending> + use<'a> {
        let keys = self.pending.get(repository).into_iter().flatten();
        keys.filter_map(|key| self.pending_deletion(key))
    }

    pub(crate) fn pending(&self, queue: &QueueKey) -> Vec<Pending> {
        let repositories: Vec<Option<RepositoryKey>> = match queue {
            QueueKey::Physical(_) | QueueKey::Unconnected(_) => self
                .repositories_of(queue)
                .iter()
                .map(|r| Some(r.key.clone()))
                .collect(),
            // Repository objects that no longer exist.
            QueueKey::Unresolved => self
                .pending
                .keys()
                .filter(|p| p.as_ref().is_some_and(|k| !self.repositories.contains_key(k)))
                .cloned()
                .collect(),
        };

        let recorded = repositories
            .iter()
            .flat_map(|repository| self.pending_in(repository));
        let through_policy = self
            .pending_in(&None)
            .filter(|pending| self.queue_of_snapshot(&pending.snapshot) == *queue);
        recorded.chain(through_policy).collect()
    }

    pub(crate) fn without_repository(&self, queue: &QueueKey) -> Vec<Pending> {
        self.pending_in(&None)
            .filter(|pending| self.queue_of_snapshot(&pending.snapshot) != *queue)
            .filter(|pending| !self.is_outsider(queue, &pending.snapshot.key().namespace))
            .collect()
    }

    pub(crate) fn resolve(&self, snapshot: &SnapshotView) -> ResolvedTo {
        if let Some(status) = &snapshot.status
            && let Some(reference) = status.resolved.as_ref().and_then(|r| r.repository.as_ref())
        {
            return match keys::resolve(reference, &snapshot.key().namespace) {
                Some(key) => self.resolve_key(key),
                None => ResolvedTo::Unknown,
            };
        }

        let Some(policy) = snapshot.policy() else {
            return ResolvedTo::Gone;
        };
        match self.policies.get(&policy) {
            Some(found) => self.resolve_through(found),
            None if self.synced.contains(&Kind::Policy) => ResolvedTo::Gone,
            None => ResolvedTo::Unknown,
        }
    }

    pub(crate) fn resolve_through(&self, policy: &SnapshotPolicy) -> ResolvedTo {
        let namespace = policy.metadata.namespace.as_deref().unwrap_or_default();
        let Some(reference) = &policy.spec.repository else {
            return ResolvedTo::Gone;
        };

        match keys::resolve(reference, namespace) {
            Some(key) if self.excludes(&key, namespace) => ResolvedTo::Gone,
            Some(key) => self.resolve_key(key),
            None => ResolvedTo::Unknown,
        }
    }

    fn resolve_key(&self, key: RepositoryKey) -> ResolvedTo {
        let synced =
            self.synced.contains(&Kind::Repository) && self.synced.contains(&Kind::ClusterRepository);
        if self.repositories.contains_key(&key) {
            ResolvedTo::Repository(key)
        } else if synced {
            ResolvedTo::Gone
        } else {
            ResolvedTo::Unknown
        }
    }

    pub(crate) fn other_reference(
        &self,
        queue: &QueueKey,
        id: &SnapshotId,
        except: Option<&ObjectKey>,
    ) -> Option<ObjectKey> {
        self.references(queue, id)
            .map(|s| s.key())
            .find(|key| Some(key) != except)
    }

    pub(crate) fn references<'a>(
        &'a self,
        queue: &'a QueueKey,
        id: &'a SnapshotId,
    ) -> impl Iterator<Item = Arc<SnapshotView>> {
        let candidates = self.snapshots.candidates(&Term::SnapshotId(id));
        candidates.map(|(_, stored)| stored.view()).filter(move |s| {
            s.snapshot_id() == Some(id)
                && s.metadata.deletion_timestamp.is_none()
                && !s.is_discovered()
                && self.could_belong_to(s, queue)
        })
    }

    /// Prefers the recorded unique ID, because the repository object may have been deleted or repointed.
    pub(crate) fn could_belong_to(&self, view: &SnapshotView, queue: &QueueKey) -> bool {
        let resolved = view.status.as_ref().and_then(|s| s.resolved.as_ref());
        match (resolved.and_then(|r| r.unique_id.as_ref()), queue) {
            (Some(recorded), QueueKey::Physical(id)) => recorded == id,
            (Some(_) | None, _) => match self.queue_of_snapshot(view) {
                QueueKey::Unresolved | QueueKey::Unconnected(_) => {
                    view.has_recorded_repository() || !self.is_outsider(queue, &view.key().namespace)
                }
                physical @ QueueKey::Physical(_) => physical == *queue,
            },
        }
    }
}
