//! In-memory, indexed cache of the Kubernetes objects involved in backups, similar to a client-go informer
//! cache.
//!
//! The operator fills the cache from watches. The kubectl plugin uses only the [`views`] and their conversions. This
//! crate performs no I/O, and the cache can always be rebuilt from the API server
//! (`docs/design/runtime.md#cache`).

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod events;
pub mod foreign_writes;
pub mod health;
pub mod history;
pub mod keys;
pub mod moves;
pub mod recycle_bin;
pub mod retention;
mod selection;
pub mod standing;
mod state;
pub mod stopped;
mod store;
#[cfg(test)]
mod tests;
pub mod unmanaged;
pub mod views;
pub mod volumes;

use holdfast_api::shared::LabelSelector;
use holdfast_api::{Maintenance, RepositoryReplication, Restore, SnapshotPolicy, SnapshotSchedule, names};
use holdfast_protocol::ids::SnapshotId;
use jiff::Timestamp;
use keys::{ObjectKey, QueueKey, RepositoryKey};
use kube::ResourceExt as _;
use parking_lot::{RecursiveRwLock, RecursiveRwLockReadGuard};
use state::State;
pub use state::{Change, Kind, NamespaceView, Observed, PvcView, is_excluded};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
pub use store::Term;
use views::{JobView, RepositoryView, SnapshotView};

/// A key that needs to be reconciled.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Dirty {
    Repository(RepositoryKey),
    /// The health of the PVCs and namespaces that a repository has backups of.
    Health(RepositoryKey),
    /// The ConfigMap that names the ClusterRepositories of a namespace.
    Namespace(String),
    /// The record of a PVC's scheduled backups.
    Pvc(ObjectKey),
    Policy(ObjectKey),
    Schedule(ObjectKey),
    /// A Snapshot that is not being deleted.
    Snapshot(ObjectKey),
    /// All compressed Snapshots, in a resync. They are finished, so they wait for the others.
    CompressedSnapshots(Vec<Arc<ObjectKey>>),
    Restore(ObjectKey),
    Maintenance(ObjectKey),
    Replication(ObjectKey),
    /// The pending Snapshot deletions of one repository.
    DeletionQueue(QueueKey),
}

/// A PVC that matches a `pvcSelector` of a policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SelectedPvc {
    pub name: String,
    /// The index of the matching entry in `spec.sources`.
    pub source_index: usize,
}

/// The cached objects and their indexes. Readers hold the lock briefly and receive `Arc`s.
#[derive(Default)]
pub struct Cache {
    /// Recursive, because a reader can take the lock again while a writer waits.
    state: RecursiveRwLock<State>,
    /// See [`Self::reads`].
    policy_reads: AtomicUsize,
}

/// The state of a namespace according to the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CachedNamespace {
    /// Exists.
    Live,
    /// Is being deleted.
    Terminating,
    /// Does not exist, or has not been listed yet.
    Absent,
}

impl CachedNamespace {
    #[must_use]
    pub fn of(view: Option<&NamespaceView>) -> Self {
        match view {
            Some(view) if view.deleted_at.is_some() => Self::Terminating,
            Some(_) => Self::Live,
            None => Self::Absent,
        }
    }
}

impl Cache {
    /// Creates an empty cache that is not synced.
    #[must_use]
    pub fn new() -> Arc<Self> {
        Arc::new(Self::default())
    }

    fn read(&self) -> RecursiveRwLockReadGuard<'_, State> {
        self.state.read()
    }

    /// Applies a watch event and returns the keys to reconcile.
    pub fn apply(&self, change: Change, now: Timestamp) -> BTreeSet<Dirty> {
        self.state.write().apply(change, now)
    }

    /// The PVCs that have a deletion timestamp.
    #[must_use]
    pub fn terminating_pvcs(&self) -> BTreeSet<ObjectKey> {
        self.read().terminating_pvcs.keys().cloned().collect()
    }

    /// The name of the PVC's volume, if the PVC is bound and has a deletion timestamp.
    #[must_use]
    pub fn terminating_volume(&self, pvc: &ObjectKey) -> Option<String> {
        self.read().terminating_pvcs.get(pvc)?.clone()
    }

    /// The number of temporary PVCs of Restores and restore tests that were deleted since the operator started.
    #[must_use]
    pub fn deleted_temporary_pvcs(&self) -> u64 {
        self.read().deleted_temporary_pvcs
    }

    /// Whether the initial list of every kind has completed.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        Kind::ALL.iter().all(|k| self.read().synced.contains(k))
    }

    /// Whether the cache has exactly this version of the Snapshot, and therefore every earlier change to any Snapshot.
    /// False during a relist, which delivers objects in the order of their names.
    #[must_use]
    pub fn has_caught_up_with(&self, written: &SnapshotView) -> bool {
        let state = self.read();
        let cached = state.snapshots.get(&written.key());
        !state.listing.contains_key(&Kind::Snapshot)
            && cached.is_some_and(|view| view.metadata.resource_version == written.metadata.resource_version)
    }

    /// Whether the cache shows this Snapshot, decodable or not, as terminating with Holdfast's finalizer.
    #[must_use]
    pub fn has_pending_deletion(&self, key: &ObjectKey, uid: &str) -> bool {
        let state = self.read();
        let undecodable = state
            .undecodable_deletions
            .get(key)
            .map(|p| Arc::clone(&p.snapshot));
        undecodable
            .or_else(|| state.snapshots.get(key))
            .is_some_and(|known| known.is_pending_deletion() && known.uid() == uid)
    }

    /// Returns every key, for a full resync.
    #[must_use]
    pub fn everything(&self) -> BTreeSet<Dirty> {
        self.read().everything()
    }

    #[must_use]
    pub fn repository(&self, key: &RepositoryKey) -> Option<Arc<RepositoryView>> {
        self.read().repositories.get(key).cloned()
    }

    /// Whether a repository object that [`Self::repository`] lacks exists, but cannot be decoded.
    #[must_use]
    pub fn is_undecodable(&self, key: &RepositoryKey) -> bool {
        self.read().undecodable_repositories.contains(key)
    }

    /// The repository objects that match a predicate, sorted by key.
    #[must_use]
    pub fn repositories_matching(
        &self,
        wanted: impl Fn(&RepositoryView) -> bool,
    ) -> Vec<Arc<RepositoryView>> {
        let state = self.read();
        let matching = state.repositories.values().filter(|view| wanted(view));
        matching.cloned().collect()
    }

    /// The metadata of the Holdfast object that a work queue key names. `None` if the key names no single such object, as for a namespace.
    #[must_use]
    pub fn metadata(&self, key: &Dirty) -> Option<kube::core::ObjectMeta> {
        let state = self.read();
        let metadata = match key {
            Dirty::Repository(key) | Dirty::Health(key) => &state.repositories.get(key)?.metadata,
            Dirty::Policy(key) => &state.policies.get(key)?.metadata,
            Dirty::Schedule(key) => &state.schedules.get(key)?.metadata,
            Dirty::Snapshot(key) => return Some(state.snapshots.get(key)?.metadata.clone()),
            Dirty::Restore(key) => &state.restores.get(key)?.metadata,
            Dirty::Maintenance(key) => &state.maintenances.get(key)?.metadata,
            Dirty::Replication(key) => &state.replications.get(key)?.metadata,
            Dirty::DeletionQueue(_) | Dirty::Namespace(_) | Dirty::Pvc(_) | Dirty::CompressedSnapshots(_) => {
                return None;
            }
        };
        Some(metadata.clone())
    }

    #[must_use]
    pub fn policy(&self, key: &ObjectKey) -> Option<Arc<SnapshotPolicy>> {
        self.read().policies.get(key).cloned()
    }

    /// The policies that reference this physical repository and whose namespace may use it.
    #[must_use]
    pub fn policies_of(&self, queue: &QueueKey) -> Vec<Arc<SnapshotPolicy>> {
        self.count_reads(self.read().policies_of(queue))
    }

    /// Adds the result of a lookup to [`Self::reads`].
    fn count_reads(&self, policies: Vec<Arc<SnapshotPolicy>>) -> Vec<Arc<SnapshotPolicy>> {
        self.policy_reads.fetch_add(policies.len(), Ordering::Relaxed);
        policies
    }

    /// The policies in a namespace that match a label selector, sorted by name.
    #[must_use]
    pub fn policies_selected(&self, namespace: &str, selector: &LabelSelector) -> Vec<Arc<SnapshotPolicy>> {
        let state = self.read();
        state
            .policies
            .range(ObjectKey::new(namespace, "")..)
            .take_while(|(key, _)| key.namespace == namespace)
            .filter(|(_, policy)| selector.selects(policy.labels()))
            .map(|(_, policy)| Arc::clone(policy))
            .collect()
    }

    /// The policies that reference a repository object, sorted by key.
    #[must_use]
    pub fn policies_naming(&self, repository: &RepositoryKey) -> Vec<Arc<SnapshotPolicy>> {
        let state = self.read();
        let keys = state.policies_by_repository.get(repository).into_iter().flatten();
        keys.filter_map(|key| state.policies.get(key).cloned()).collect()
    }

    #[must_use]
    pub fn schedule(&self, key: &ObjectKey) -> Option<Arc<SnapshotSchedule>> {
        self.read().schedules.get(key).cloned()
    }

    /// The schedules that name or select a policy and are not terminating.
    #[must_use]
    pub fn schedules_of(&self, policy: &SnapshotPolicy) -> Vec<Arc<SnapshotSchedule>> {
        let state = self.read();
        let keys = state.schedule_keys_of(&ObjectKey::of(policy));
        let schedules = keys.filter_map(|key| state.schedules.get(key));
        let running = schedules.filter(|schedule| {
            let selector = schedule.spec.policy_selector.as_ref();
            schedule.metadata.deletion_timestamp.is_none()
                && selector.is_none_or(|selector| selector.selects(policy.labels()))
        });
        running.cloned().collect()
    }

    #[must_use]
    pub fn snapshot(&self, key: &ObjectKey) -> Option<Arc<SnapshotView>> {
        self.read().snapshots.get(key)
    }

    #[must_use]
    pub fn restore(&self, key: &ObjectKey) -> Option<Arc<Restore>> {
        self.read().restores.get(key).cloned()
    }

    /// Whether the PVC exists and is [`holdfast_api::workload::selectable`].
    #[must_use]
    pub fn has_pvc(&self, key: &ObjectKey) -> bool {
        self.read().selection.has_pvc(key)
    }

    /// The PVC, if it exists and is not being deleted.
    #[must_use]
    pub fn pvc(&self, key: &ObjectKey) -> Option<Arc<health::PvcState>> {
        self.read().pvcs.get(key).cloned()
    }

    /// The policies that name or select a PVC and are not being deleted.
    #[must_use]
    pub fn policies_of_pvc(&self, pvc: &ObjectKey) -> BTreeSet<ObjectKey> {
        self.read().policies_of_pvc(pvc).cloned().collect()
    }

    /// Returns the PVCs whose health may have changed since the last call for this repository. The first call returns
    /// every PVC that has Snapshots.
    #[must_use]
    pub fn take_changed_pvcs(&self, repository: &RepositoryKey) -> BTreeSet<ObjectKey> {
        self.state
            .write()
            .changed_pvcs
            .remove(repository)
            .unwrap_or_default()
    }

    /// Whether a `pvcSelector` of the policy matches the PVC.
    #[must_use]
    pub fn is_selected(&self, policy: &SnapshotPolicy, pvc: &str) -> bool {
        self.read().selection.selector_of(policy, pvc).is_some()
    }

    /// The first `limit` PVCs, by name, that the policy selects.
    #[must_use]
    pub fn selected_pvcs(&self, policy: &SnapshotPolicy, limit: usize) -> Vec<SelectedPvc> {
        let state = self.read();
        let names = state.selection.matching(&ObjectKey::of(policy));
        names
            .filter_map(|pvc| {
                Some(SelectedPvc {
                    name: pvc.clone(),
                    source_index: state.selection.selector_of(policy, pvc)?,
                })
            })
            .take(limit)
            .collect()
    }

    /// The index of the policy's source whose selector matches the PVC.
    #[must_use]
    pub fn selector_of(&self, policy: &SnapshotPolicy, pvc: &str) -> Option<usize> {
        self.read().selection.selector_of(policy, pvc)
    }

    /// The Restores that name the PVC as their target, or that populate it.
    #[must_use]
    pub fn restores_into(&self, pvc: &ObjectKey) -> Vec<Arc<Restore>> {
        let state = self.read();
        let keys = state.restores_by_pvc.get(pvc).into_iter().flatten();
        keys.filter_map(|key| state.restores.get(key).cloned()).collect()
    }

    /// The restore tests of a policy.
    #[must_use]
    pub fn restore_tests_of(&self, policy: &ObjectKey) -> Vec<Arc<Restore>> {
        let state = self.read();
        let keys = state.tests_by_policy.get(policy).into_iter().flatten();
        keys.filter_map(|key| state.restores.get(key).cloned()).collect()
    }

    #[must_use]
    pub fn restores_in(&self, namespace: &str) -> Vec<Arc<Restore>> {
        let state = self.read();
        let from = state.restores.range(ObjectKey::new(namespace, "")..);
        from.take_while(|(key, _)| key.namespace == namespace)
            .map(|(_, restore)| Arc::clone(restore))
            .collect()
    }

    #[must_use]
    pub fn maintenance(&self, key: &ObjectKey) -> Option<Arc<Maintenance>> {
        self.read().maintenances.get(key).cloned()
    }

    #[must_use]
    pub fn replication(&self, key: &ObjectKey) -> Option<Arc<RepositoryReplication>> {
        self.read().replications.get(key).cloned()
    }

    /// The Maintenances that satisfy a predicate, in no order.
    #[must_use]
    pub fn maintenances(&self, wanted: impl Fn(&ObjectKey, &Maintenance) -> bool) -> Vec<Arc<Maintenance>> {
        let state = self.read();
        let matching = state.maintenances.iter().filter(|(key, view)| wanted(key, view));
        matching.map(|(_, view)| Arc::clone(view)).collect()
    }

    /// The state of a namespace.
    #[must_use]
    pub fn namespace(&self, name: &str) -> CachedNamespace {
        CachedNamespace::of(self.read().namespaces.get(name))
    }

    /// Labels of a namespace, for `allowedNamespaces.selector`.
    #[must_use]
    pub fn namespace_view(&self, name: &str) -> Option<NamespaceView> {
        self.read().namespaces.get(name).cloned()
    }

    /// The names of the namespaces that match a predicate.
    #[must_use]
    pub fn namespace_names(&self, wanted: impl Fn(&str, &NamespaceView) -> bool) -> Vec<String> {
        let state = self.read();
        let matching = state.namespaces.iter().filter(|(name, view)| wanted(name, view));
        matching.map(|(name, _)| name.clone()).collect()
    }

    /// A Job managed by Holdfast.
    #[must_use]
    pub fn job(&self, key: &ObjectKey) -> Option<Arc<JobView>> {
        self.read().jobs.get(key).cloned()
    }

    /// The objects to reconcile when this Job changes.
    #[must_use]
    pub fn affected_by(&self, job: &JobView) -> BTreeSet<Dirty> {
        let mut dirty = BTreeSet::new();
        self.read().job_changed(job, &mut dirty);
        dirty
    }

    /// Jobs that carry the owner label with this UID.
    #[must_use]
    pub fn jobs_of(&self, owner_uid: &str) -> Vec<Arc<JobView>> {
        let state = self.read();
        lookup(state.jobs_by_owner.get(owner_uid), &state.jobs)
    }

    /// The Jobs that a Snapshot controls, and its Jobs in the central namespace that its status names. A matching label
    /// is not enough, because any tenant can set labels.
    #[must_use]
    pub fn jobs_of_snapshot(&self, view: &SnapshotView) -> Vec<Arc<JobView>> {
        let mut jobs = self.jobs_of(view.uid());
        let recorded = view.status.as_ref().and_then(|status| status.job.as_ref());
        let central = recorded.and_then(|job| job.namespace.as_deref());
        jobs.retain(|job| {
            job.is_of(names::SNAPSHOT_KIND, &view.key(), view.uid())
                || central.is_some_and(|namespace| job.tenant(namespace).is_some())
        });
        jobs
    }

    /// The Jobs that match a predicate. Scans all Jobs, so do not call it for every event.
    #[must_use]
    pub fn jobs(&self, wanted: impl Fn(&JobView) -> bool) -> Vec<Arc<JobView>> {
        self.read()
            .jobs
            .values()
            .filter(|job| wanted(job))
            .cloned()
            .collect()
    }

    /// The Jobs that have neither succeeded nor failed.
    #[must_use]
    pub fn unfinished_jobs(&self) -> Vec<Arc<JobView>> {
        let state = self.read();
        lookup(Some(&state.unfinished_jobs), &state.jobs)
    }

    /// The pending and running backups to this physical repository, excluding terminating Snapshots.
    #[must_use]
    pub fn unfinished_of(&self, queue: &QueueKey) -> Vec<Arc<SnapshotView>> {
        self.read().unfinished_of(queue)
    }

    /// A running Snapshot of this target that is not being deleted.
    #[must_use]
    pub fn running_backup(&self, target: &keys::TargetKey) -> Option<ObjectKey> {
        self.read().running.get(target)?.first().cloned()
    }

    /// The first `wanted` Job that [uploads to](JobView::uploads_to) the repository object with this UID.
    #[must_use]
    pub fn uploading_job(&self, uid: &str, wanted: impl Fn(&JobView) -> bool) -> Option<ObjectKey> {
        let state = self.read();
        let keys = state.uploading_jobs.get(uid)?;
        let mut jobs = keys.iter().filter_map(|key| state.jobs.get(key));
        jobs.find(|job| wanted(job)).map(|job| job.key())
    }

    /// The number of unfinished delete Jobs in the cluster.
    #[must_use]
    pub fn live_batches(&self) -> usize {
        let state = self.read();
        state
            .batch_jobs
            .iter()
            .filter(|k| state.jobs.get(k).is_some_and(|j| !j.is_terminal()))
            .count()
    }

    /// All delete Jobs in the cluster, including finished ones.
    #[must_use]
    pub fn batch_jobs(&self) -> Vec<Arc<JobView>> {
        let state = self.read();
        lookup(Some(&state.batch_jobs), &state.jobs)
    }

    #[must_use]
    pub fn snapshots_of_policy(&self, policy: &ObjectKey) -> Vec<Arc<SnapshotView>> {
        self.snapshots_with([Term::Policy(policy.clone())])
    }

    /// A Snapshot other than `except` that still references this snapshot ID
    /// (`docs/design/deletion.md#deletion-rules`).
    #[must_use]
    pub fn other_reference(
        &self,
        queue: &QueueKey,
        snapshot_id: &SnapshotId,
        except: Option<&ObjectKey>,
    ) -> Option<ObjectKey> {
        self.read().other_reference(queue, snapshot_id, except)
    }

    /// Whether a Snapshot's data may be in this physical repository. True unless it is known to be elsewhere.
    #[must_use]
    pub fn could_belong_to(&self, view: &SnapshotView, queue: &QueueKey) -> bool {
        self.read().could_belong_to(view, queue)
    }

    /// The Snapshots that reference this snapshot ID, excluding terminating and discovered ones.
    #[must_use]
    pub fn references(&self, queue: &QueueKey, snapshot_id: &SnapshotId) -> Vec<Arc<SnapshotView>> {
        self.read().references(queue, snapshot_id).collect()
    }

    /// Returns true if the repository denies access to `namespace`. Returns false if access is allowed or cannot be
    /// determined from the cache.
    #[must_use]
    pub fn excludes(&self, repository: &RepositoryKey, namespace: &str) -> bool {
        self.read().excludes(repository, namespace)
    }

    /// Whether no object of this physical repository allows the namespace. An outsider's objects must not affect it.
    #[must_use]
    pub fn is_outsider(&self, queue: &QueueKey, namespace: &str) -> bool {
        self.read().is_outsider(queue, namespace)
    }

    /// The deletion queue of a repository object.
    #[must_use]
    pub fn queue_of(&self, repository: &RepositoryKey) -> QueueKey {
        self.read().queue_of(repository)
    }

    /// The repository objects that share a deletion queue.
    #[must_use]
    pub fn repositories_of(&self, queue: &QueueKey) -> Vec<Arc<RepositoryView>> {
        self.read().repositories_of(queue)
    }

    /// The pending deletions in a queue.
    #[must_use]
    pub fn pending(&self, queue: &QueueKey) -> Vec<Pending> {
        self.read().pending(queue)
    }

    /// Pending deletions in other queues that record no repository and could still resolve to this queue.
    #[must_use]
    pub fn without_repository(&self, queue: &QueueKey) -> Vec<Pending> {
        self.read().without_repository(queue)
    }

    /// The terminating Snapshots that cannot be decoded and whose namespace may use the repository. Only their
    /// metadata is filled in.
    #[must_use]
    pub fn undecodable_deletions(&self, queue: &QueueKey) -> Vec<Pending> {
        let state = self.read();
        let all = state.undecodable_deletions.iter();
        all.filter(|(key, _)| !state.is_outsider(queue, &key.namespace))
            .map(|(_, pending)| pending.clone())
            .collect()
    }

    /// The repository recorded in a Snapshot's status, or else the one that its policy references.
    #[must_use]
    pub fn resolve(&self, snapshot: &SnapshotView) -> ResolvedTo {
        self.read().resolve(snapshot)
    }

    /// The repository that a policy references.
    #[must_use]
    pub fn resolve_through(&self, policy: &SnapshotPolicy) -> ResolvedTo {
        self.read().resolve_through(policy)
    }

    /// The Snapshots that have any of these field values, sorted by key.
    #[must_use]
    pub fn snapshots_with<'a>(&self, terms: impl IntoIterator<Item = Term<'a>>) -> Vec<Arc<SnapshotView>> {
        self.iter_snapshots(terms.into_iter().collect()).collect()
    }

    /// Like [`Self::snapshots_with`], but decodes each Snapshot only when the iterator reaches it. Holds no lock.
    pub fn iter_snapshots<'a>(
        &self,
        terms: HashSet<Term<'a>>,
    ) -> impl Iterator<Item = Arc<SnapshotView>> + use<'a> {
        let candidates: Vec<store::Stored> = {
            let state = self.read();
            let by_key: BTreeMap<_, _> = terms
                .iter()
                .flat_map(|term| state.snapshots.candidates(term))
                .collect();
            by_key.into_values().cloned().collect()
        };

        let views = candidates.into_iter().map(|stored| stored.view());
        views.filter(move |view| store::has_term(view, |term| terms.contains(term)))
    }

    /// The Snapshots of a PVC. Of the `skipped` policies, decodes only those that accept a loss, because an acceptance
    /// applies to every policy of the PVC.
    #[must_use]
    pub fn snapshots_of_pvc(&self, pvc: &ObjectKey, skipped: &BTreeSet<ObjectKey>) -> Vec<Arc<SnapshotView>> {
        let candidates = self.read().snapshots.of_pvc_except(pvc, skipped);
        let views = candidates.iter().map(store::Stored::view);
        views
            .filter(|view| store::has_term(view, |term| *term == Term::Pvc(&pvc.namespace, &pvc.name)))
            .collect()
    }

    /// The Snapshots of one namespace.
    #[must_use]
    pub fn snapshots_in(&self, namespace: &str) -> Vec<Arc<SnapshotView>> {
        self.snapshots_with([Term::Namespace(namespace)])
    }

    /// How many Snapshots all lookups have visited, and how many policies [`Self::policies_of`] and
    /// [`Self::policies_with_identity`] have returned. Tests compare these numbers between clusters of different sizes.
    #[must_use]
    pub fn reads(&self) -> (usize, usize) {
        let snapshots = self.read().snapshots.reads.load(Ordering::Relaxed);
        (snapshots, self.policy_reads.load(Ordering::Relaxed))
    }

    /// How many Snapshots there are.
    #[must_use]
    pub fn snapshot_count(&self) -> usize {
        self.read().snapshots.len()
    }
}

/// A terminating Snapshot that still has Holdfast's finalizer.
#[derive(Debug, Clone)]
pub struct Pending {
    pub snapshot: Arc<SnapshotView>,
    /// When this process first saw the deletion, by the local clock.
    pub first_seen: Timestamp,
}

/// The result of resolving a Snapshot's repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ResolvedTo {
    /// An existing repository object.
    Repository(RepositoryKey),
    /// The repository object or the policy does not exist.
    Gone,
    /// The repository kind is unknown, or the cache is not synced.
    Unknown,
}

fn lookup<T>(keys: Option<&BTreeSet<ObjectKey>>, objects: &HashMap<ObjectKey, Arc<T>>) -> Vec<Arc<T>> {
    let keys = keys.into_iter().flatten();
    keys.filter_map(|key| objects.get(key).cloned()).collect()
}
