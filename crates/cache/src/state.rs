//! Applies watch events to the cached objects and their indexes, and works out which objects to reconcile as
//! a result.

mod health;
mod listing;

use super::health::PvcState;
use super::keys::{self, ObjectKey, QueueKey, RepositoryKey};
use super::store::{Store, Stored, Term};
use super::views::{JobView, RepositoryView, SnapshotView, allows};
use super::{Dirty, Pending, ResolvedTo, recycle_bin, selection};
use holdfast_api::repository::AllowedNamespaces;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{
    DeletedSnapshot, Maintenance, RepositoryReplication, Restore, SnapshotPolicy, SnapshotSchedule,
    conditions, names, workload,
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::core::ObjectMeta;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::Hash;
use std::sync::Arc;

/// The kinds that are watched.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kind {
    Repository,
    ClusterRepository,
    Policy,
    Schedule,
    Snapshot,
    DeletedSnapshot,
    Restore,
    Maintenance,
    Replication,
    /// Jobs labelled as managed by Holdfast.
    Job,
    Namespace,
    Pvc,
}

impl Kind {
    pub const ALL: [Kind; 12] = [
        Kind::Repository,
        Kind::ClusterRepository,
        Kind::Policy,
        Kind::Schedule,
        Kind::Snapshot,
        Kind::DeletedSnapshot,
        Kind::Restore,
        Kind::Maintenance,
        Kind::Replication,
        Kind::Job,
        Kind::Namespace,
        Kind::Pvc,
    ];
}

/// An object received from a list or watch.
#[derive(Debug, Clone)]
pub enum Observed {
    /// Either repository kind.
    Repository(Box<RepositoryView>),
    Policy(Box<SnapshotPolicy>),
    Schedule(Box<SnapshotSchedule>),
    Snapshot(Box<SnapshotView>),
    /// An entry of a recycle bin.
    DeletedSnapshot(Box<DeletedSnapshot>),
    Restore(Box<Restore>),
    Maintenance(Box<Maintenance>),
    Replication(Box<RepositoryReplication>),
    /// A Job managed by Holdfast.
    Job(Box<JobView>),
    /// A namespace by name.
    Namespace(String, NamespaceView),
    /// A PVC that is not being deleted.
    Pvc(ObjectKey, PvcView),
    /// A PVC that has a deletion timestamp.
    TerminatingPvc(ObjectKey),
}

impl Observed {
    /// Reduces a PVC to what the cache uses.
    #[must_use]
    pub fn pvc(key: ObjectKey, pvc: &PersistentVolumeClaim) -> Self {
        if pvc.metadata.deletion_timestamp.is_some() {
            return Self::TerminatingPvc(key);
        }
        let view = PvcView {
            labels: workload::selectable(&pvc.metadata),
            populator: workload::populator(pvc).map(str::to_owned),
            created_by: workload::created_by_restore(pvc).map(str::to_owned),
            state: Arc::new(PvcState::of(pvc)),
        };
        Self::Pvc(key, view)
    }
}

/// The cached fields of a PVC.
#[derive(Debug, Clone)]
pub struct PvcView {
    /// `None` if the PVC is not [`workload::selectable`].
    labels: Option<selection::Labels>,
    /// The Restore that `spec.dataSourceRef` names.
    populator: Option<String>,
    /// The UID of the Restore that created the PVC.
    created_by: Option<String>,
    state: Arc<PvcState>,
}

/// The cached fields of a namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamespaceView {
    /// The namespace has a deletion timestamp.
    pub terminating: bool,
    pub labels: BTreeMap<String, String>,
    /// The namespace has the annotation that allows root movers.
    pub allows_root: bool,
}

impl NamespaceView {
    /// Copies the cached fields from a namespace's metadata.
    #[must_use]
    pub fn of(metadata: &ObjectMeta) -> Self {
        Self {
            terminating: metadata.deletion_timestamp.is_some(),
            labels: metadata.labels.clone().unwrap_or_default(),
            allows_root: metadata
                .annotations
                .iter()
                .flatten()
                .any(|(key, value)| key == names::PRIVILEGED_MOVERS && value == "true"),
        }
    }
}

/// A watch event.
#[derive(Debug, Clone)]
pub enum Change {
    /// Added or changed.
    Set(Observed),
    /// Deleted.
    Gone(Observed),
    /// The object exists but cannot be decoded. The cache keeps its last decodable version, except that of a
    /// terminating Snapshot or a bin entry.
    Unreadable(Kind, Box<ObjectMeta>),
    /// An object that cannot be decoded was deleted.
    GoneUnreadable(Kind, ObjectKey),
    /// A list starts. Objects missing from the list are removed when it ends.
    ListBegins(Kind),
    ListEnds(Kind),
}

/// Identifies a cached object of any kind during a relist.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum AnyKey {
    Repository(RepositoryKey),
    Policy(ObjectKey),
    Schedule(ObjectKey),
    Snapshot(ObjectKey),
    DeletedSnapshot(ObjectKey),
    Restore(ObjectKey),
    Maintenance(ObjectKey),
    Replication(ObjectKey),
    Job(ObjectKey),
    Namespace(String),
    Pvc(ObjectKey),
}

#[derive(Default)]
pub struct State {
    pub(super) synced: HashSet<Kind>,
    pub(super) listing: HashMap<Kind, HashSet<AnyKey>>,
    pub(super) repositories: BTreeMap<RepositoryKey, Arc<RepositoryView>>,
    pub(super) policies: BTreeMap<ObjectKey, Arc<SnapshotPolicy>>,
    pub(super) schedules: HashMap<ObjectKey, Arc<SnapshotSchedule>>,
    pub(super) snapshots: Store,
    pub(super) bin: recycle_bin::Index,
    pub(super) restores: BTreeMap<ObjectKey, Arc<Restore>>,
    restores_by_uid: HashMap<String, ObjectKey>,
    /// The Restores that name a PVC as their target, or that populate it.
    pub(super) restores_by_pvc: HashMap<ObjectKey, BTreeSet<ObjectKey>>,
    /// The restore tests of each policy.
    pub(super) tests_by_policy: HashMap<ObjectKey, BTreeSet<ObjectKey>>,
    pub(super) maintenances: HashMap<ObjectKey, Arc<Maintenance>>,
    pub(super) replications: HashMap<ObjectKey, Arc<RepositoryReplication>>,
    pub(super) namespaces: HashMap<String, NamespaceView>,
    pub(super) selection: selection::Index,
    pub(super) terminating_pvcs: BTreeSet<ObjectKey>,
    pub(super) deleted_temporary_pvcs: u64,
    /// The PVCs that are not being deleted.
    pub(super) pvcs: HashMap<ObjectKey, Arc<PvcState>>,
    /// The PVCs whose health each repository has yet to evaluate again.
    pub(super) changed_pvcs: HashMap<RepositoryKey, BTreeSet<ObjectKey>>,
    /// For each repository, the namespaces that may lack Snapshots although its status does not say so yet.
    unlisted: HashMap<RepositoryKey, BTreeSet<String>>,
    /// The UIDs of the discovered Snapshots that the operator itself is deleting.
    expected_removals: HashSet<String>,
    /// The Restore that each selectable PVC names as its volume populator.
    populators: BTreeMap<ObjectKey, ObjectKey>,
    /// The policies that list each PVC by name.
    policies_by_pvc: HashMap<ObjectKey, BTreeSet<ObjectKey>>,
    pub(super) jobs: HashMap<ObjectKey, Arc<JobView>>,
    pub(super) jobs_by_owner: HashMap<String, BTreeSet<ObjectKey>>,
    pub(super) unfinished_jobs: BTreeSet<ObjectKey>,
    pub(super) batch_jobs: BTreeSet<ObjectKey>,
    /// Pending and running Snapshots by policy. Changes to the policy or its repository requeue them.
    unfinished: HashMap<ObjectKey, BTreeSet<ObjectKey>>,
    by_unique_id: HashMap<String, BTreeSet<RepositoryKey>>,
    pub(super) policies_by_repository: HashMap<RepositoryKey, BTreeSet<ObjectKey>>,
    schedules_by_policy: HashMap<ObjectKey, BTreeSet<ObjectKey>>,
    /// Schedules that select their policies, by namespace.
    selecting_schedules: HashMap<String, BTreeSet<ObjectKey>>,
    /// Pending deletions by the repository recorded in their status, if any.
    pending: HashMap<Option<RepositoryKey>, BTreeSet<ObjectKey>>,
    pending_by_namespace: HashMap<String, BTreeSet<ObjectKey>>,
    pending_by_schedule: HashMap<String, BTreeSet<ObjectKey>>,
    first_seen: HashMap<String, Timestamp>,
    /// These count toward mass-deletion thresholds, but are never reconciled.
    pub(super) undecodable_deletions: HashMap<ObjectKey, Pending>,
}

fn link<K: Eq + Hash, V: Ord>(map: &mut HashMap<K, BTreeSet<V>>, key: K, value: V) {
    map.entry(key).or_default().insert(value);
}

fn unlink<K: Eq + Hash, V: Ord>(map: &mut HashMap<K, BTreeSet<V>>, key: &K, value: &V) {
    if let Some(set) = map.get_mut(key) {
        set.remove(value);
        if set.is_empty() {
            map.remove(key);
        }
    }
}

fn target_pvcs(restore: &Restore) -> impl Iterator<Item = ObjectKey> {
    let namespace = restore.metadata.namespace.as_deref().unwrap_or_default();
    let target = &restore.spec.target;
    let new = target.pvc.iter().map(|pvc| pvc.name.as_str());
    let existing = target.pvc_ref.iter().map(|pvc| pvc.name.as_str());
    new.chain(existing)
        .chain(restore.filled_pvc())
        .map(move |name| ObjectKey::new(namespace, name))
}

fn tested_policy(restore: &Restore) -> Option<ObjectKey> {
    if !restore.is_test() {
        return None;
    }
    let policy = restore.spec.source.from_policy.as_ref()?;
    Some(ObjectKey::new(
        restore.metadata.namespace.as_deref()?,
        &policy.name,
    ))
}

fn bin_queue(unique_id: &str) -> Dirty {
    Dirty::DeletionQueue(QueueKey::Physical(unique_id.to_owned()))
}

impl State {
    pub(super) fn apply(&mut self, change: Change, now: Timestamp) -> BTreeSet<Dirty> {
        let mut dirty = BTreeSet::new();
        match change {
            Change::Set(observed) => {
                let (kind, key) = Self::any_key(&observed);
                if let Some(seen) = self.listing.get_mut(&kind) {
                    seen.insert(key);
                }
                self.set(observed, now, &mut dirty);
            }
            Change::Gone(observed) => self.remove(&Self::any_key(&observed).1, &mut dirty),
            Change::Unreadable(kind, metadata) => self.set_undecodable(kind, *metadata, now, &mut dirty),
            Change::GoneUnreadable(kind, key) => self.remove(&Self::key_of(kind, key), &mut dirty),
            Change::ListBegins(kind) => {
                self.listing.insert(kind, HashSet::new());
            }
            Change::ListEnds(kind) => {
                let seen = self.listing.remove(&kind).unwrap_or_default();
                for key in self.known(kind) {
                    if !seen.contains(&key) {
                        self.remove(&key, &mut dirty);
                    }
                }
                // Decisions made before this kind was synced may be out of date.
                if self.synced.insert(kind) {
                    dirty.extend(self.everything());
                    self.suspect_missed_removals();
                }
            }
        }
        dirty
    }

    fn set_undecodable(
        &mut self,
        kind: Kind,
        metadata: ObjectMeta,
        now: Timestamp,
        dirty: &mut BTreeSet<Dirty>,
    ) {
        let key = ObjectKey::new(
            metadata.namespace.as_deref().unwrap_or_default(),
            metadata.name.as_deref().unwrap_or_default(),
        );
        if let Some(seen) = self.listing.get_mut(&kind) {
            seen.insert(Self::key_of(kind, key.clone()));
        }
        if kind == Kind::DeletedSnapshot {
            self.remove(&AnyKey::DeletedSnapshot(key.clone()), dirty);
        }
        if kind != Kind::Snapshot {
            return;
        }
        self.undecodable_deletions.remove(&key);
        let snapshot = Arc::new(SnapshotView {
            metadata,
            spec: Default::default(),
            status: None,
        });
        if snapshot.is_pending_deletion() {
            // Updates of the stale version would conflict, and block the rest of its batch.
            self.remove(&AnyKey::Snapshot(key.clone()), dirty);
            self.undecodable_deletions.insert(
                key,
                Pending {
                    snapshot,
                    first_seen: now,
                },
            );
        }
    }

    fn any_key(observed: &Observed) -> (Kind, AnyKey) {
        match observed {
            Observed::Repository(r) => {
                let kind = match r.key {
                    RepositoryKey::Repository { .. } => Kind::Repository,
                    RepositoryKey::ClusterRepository { .. } => Kind::ClusterRepository,
                };
                (kind, AnyKey::Repository(r.key.clone()))
            }
            Observed::Policy(p) => (Kind::Policy, AnyKey::Policy(ObjectKey::of(p.as_ref()))),
            Observed::Schedule(s) => (Kind::Schedule, AnyKey::Schedule(ObjectKey::of(s.as_ref()))),
            Observed::Snapshot(s) => (Kind::Snapshot, AnyKey::Snapshot(s.key())),
            Observed::DeletedSnapshot(e) => (
                Kind::DeletedSnapshot,
                AnyKey::DeletedSnapshot(ObjectKey::of(e.as_ref())),
            ),
            Observed::Restore(r) => (Kind::Restore, AnyKey::Restore(ObjectKey::of(r.as_ref()))),
            Observed::Maintenance(m) => (Kind::Maintenance, AnyKey::Maintenance(ObjectKey::of(m.as_ref()))),
            Observed::Replication(r) => (Kind::Replication, AnyKey::Replication(ObjectKey::of(r.as_ref()))),
            Observed::Job(j) => (Kind::Job, AnyKey::Job(j.key())),
            Observed::Namespace(name, _) => (Kind::Namespace, AnyKey::Namespace(name.clone())),
            Observed::Pvc(key, _) | Observed::TerminatingPvc(key) => (Kind::Pvc, AnyKey::Pvc(key.clone())),
        }
    }

    fn key_of(kind: Kind, key: ObjectKey) -> AnyKey {
        let ObjectKey { namespace, name } = key.clone();
        match kind {
            Kind::Repository => AnyKey::Repository(RepositoryKey::Repository { namespace, name }),
            Kind::ClusterRepository => AnyKey::Repository(RepositoryKey::ClusterRepository { name }),
            Kind::Policy => AnyKey::Policy(key),
            Kind::Schedule => AnyKey::Schedule(key),
            Kind::Snapshot => AnyKey::Snapshot(key),
            Kind::DeletedSnapshot => AnyKey::DeletedSnapshot(key),
            Kind::Restore => AnyKey::Restore(key),
            Kind::Maintenance => AnyKey::Maintenance(key),
            Kind::Replication => AnyKey::Replication(key),
            Kind::Job => AnyKey::Job(key),
            Kind::Namespace => AnyKey::Namespace(name),
            Kind::Pvc => AnyKey::Pvc(key),
        }
    }

    fn known(&self, kind: Kind) -> Vec<AnyKey> {
        let repositories = |cluster: bool| {
            let of_kind =
                move |k: &&RepositoryKey| matches!(k, RepositoryKey::ClusterRepository { .. }) == cluster;
            self.repositories
                .keys()
                .filter(of_kind)
                .cloned()
                .map(AnyKey::Repository)
                .collect()
        };
        match kind {
            Kind::Repository => repositories(false),
            Kind::ClusterRepository => repositories(true),
            Kind::Policy => self.policies.keys().cloned().map(AnyKey::Policy).collect(),
            Kind::Schedule => self.schedules.keys().cloned().map(AnyKey::Schedule).collect(),
            Kind::Snapshot => {
                let keys = self
                    .snapshots
                    .iter()
                    .map(|(key, _)| key)
                    .chain(self.undecodable_deletions.keys());
                keys.cloned().map(AnyKey::Snapshot).collect()
            }
            Kind::DeletedSnapshot => self.bin.keys().cloned().map(AnyKey::DeletedSnapshot).collect(),
            Kind::Restore => self.restores.keys().cloned().map(AnyKey::Restore).collect(),
            Kind::Maintenance => self
                .maintenances
                .keys()
                .cloned()
                .map(AnyKey::Maintenance)
                .collect(),
            Kind::Replication => self
                .replications
                .keys()
                .cloned()
                .map(AnyKey::Replication)
                .collect(),
            Kind::Job => self.jobs.keys().cloned().map(AnyKey::Job).collect(),
            Kind::Namespace => self.namespaces.keys().cloned().map(AnyKey::Namespace).collect(),
            Kind::Pvc => self
                .pvcs
                .keys()
                .chain(&self.terminating_pvcs)
                .cloned()
                .map(AnyKey::Pvc)
                .collect(),
        }
    }

    fn set(&mut self, observed: Observed, now: Timestamp, dirty: &mut BTreeSet<Dirty>) {
        match observed {
            Observed::Repository(new) => self.set_repository(Arc::new(*new), dirty),
            Observed::Policy(new) => self.set_policy(Arc::new(*new), dirty),
            Observed::Schedule(new) => self.set_schedule(Arc::new(*new), dirty),
            Observed::Snapshot(new) => self.set_snapshot(Arc::new(*new), now, dirty),
            Observed::DeletedSnapshot(new) => {
                self.remove(&AnyKey::DeletedSnapshot(ObjectKey::of(new.as_ref())), dirty);
                // An entry that a foreign finalizer keeps has left the bin.
                if new.metadata.deletion_timestamp.is_none() {
                    dirty.insert(bin_queue(&new.spec.snapshot.unique_id));
                    self.bin.insert(Arc::new(*new));
                }
            }
            Observed::Restore(new) => {
                let key = ObjectKey::of(new.as_ref());
                self.replace_restore(&key, Some(&new), dirty);
                self.restores_by_uid
                    .extend(new.metadata.uid.clone().map(|uid| (uid, key.clone())));
                // A restore into a PVC that was bound empty resolves the failure of that PVC's populator.
                if let Some(pvc) = &new.spec.target.pvc_ref
                    && let Some(populator) = self.populators.get(&ObjectKey::new(&key.namespace, &pvc.name))
                {
                    dirty.insert(Dirty::Restore(populator.clone()));
                }
                self.restores.insert(key, Arc::new(*new));
            }
            Observed::Maintenance(new) => self.set_maintenance(Arc::new(*new), dirty),
            Observed::Replication(new) => {
                let key = ObjectKey::of(new.as_ref());
                self.replications.insert(key.clone(), Arc::new(*new));
                dirty.insert(Dirty::Replication(key));
            }
            Observed::Pvc(key, view) => {
                let populator = view.populator.map(|name| ObjectKey::new(&key.namespace, &name));
                if view.labels.is_some()
                    && let Some(populator) = &populator
                {
                    self.populators.insert(key.clone(), populator.clone());
                }
                self.set_pvc(&key, view.labels, Some(view.state), dirty);
                let creator = view
                    .created_by
                    .and_then(|uid| self.restores_by_uid.get(&uid).cloned());
                dirty.extend(populator.into_iter().chain(creator).map(Dirty::Restore));
            }
            Observed::TerminatingPvc(key) => {
                self.set_pvc(&key, None, None, dirty);
                self.terminating_pvcs.insert(key);
            }
            Observed::Job(new) => self.set_job(Arc::new(*new), dirty),
            Observed::Namespace(name, view) => {
                let before = self.namespaces.insert(name.clone(), view.clone());
                if before.as_ref() != Some(&view) {
                    self.namespace_changed(&name, dirty);
                    self.access_changed(&name, dirty);
                    dirty.extend(self.bin.touch_namespace(&name).iter().map(|id| bin_queue(id)));
                }
            }
        }
    }

    fn remove(&mut self, key: &AnyKey, dirty: &mut BTreeSet<Dirty>) {
        match key {
            AnyKey::Repository(key) => {
                if let Some(old) = self.repositories.remove(key) {
                    self.unlink_repository(&old);
                    self.repository_changed(key, Some(&old), dirty);
                }
            }
            AnyKey::Policy(key) => {
                if let Some(old) = self.policies.remove(key) {
                    self.unlink_policy(key, &old);
                    self.sources_changed(&old, dirty);
                    self.selection.remove_policy(key);
                    self.policy_changed(key, dirty);
                }
            }
            AnyKey::Schedule(key) => {
                if let Some(old) = self.schedules.remove(key) {
                    self.unlink_schedule(key, &old);
                    self.requeue_scheduled_policies(&old, dirty);
                    self.schedule_changed(key, old.metadata.uid.as_deref(), dirty);
                }
            }
            AnyKey::Snapshot(key) => {
                self.undecodable_deletions.remove(key);
                if let Some(old) = self.snapshots.remove(key) {
                    self.snapshot_changed(&old, dirty);
                    self.unlink_snapshot(&old);
                    self.first_seen.remove(old.uid());
                    self.source_changed(&old, dirty);
                    self.backup_health_changed(&old, dirty);
                    self.snapshot_removed(&old, dirty);
                }
            }
            AnyKey::DeletedSnapshot(key) => {
                dirty.extend(
                    self.bin
                        .remove(key)
                        .map(|old| bin_queue(&old.spec.snapshot.unique_id)),
                );
            }
            AnyKey::Restore(key) => self.replace_restore(key, None, dirty),
            AnyKey::Maintenance(key) => {
                if let Some(old) = self.maintenances.remove(key) {
                    self.maintenance_changed(key, &old, dirty);
                }
            }
            AnyKey::Replication(key) => {
                self.replications.remove(key);
                dirty.insert(Dirty::Replication(key.clone()));
            }
            AnyKey::Job(key) => {
                if let Some(old) = self.jobs.remove(key) {
                    self.unlink_job(&old);
                    self.job_changed(&old, dirty);
                }
            }
            AnyKey::Pvc(key) => {
                self.set_pvc(key, None, None, dirty);
                self.populators.remove(key);
                let is_temporary =
                    key.name.starts_with(names::PRIME_PREFIX) || key.name.ends_with(names::TEST_COPY_SUFFIX);
                self.deleted_temporary_pvcs += u64::from(is_temporary);
            }
            AnyKey::Namespace(name) => {
                if self.namespaces.remove(name).is_some() {
                    self.namespace_changed(name, dirty);
                }
            }
        }
    }

    /// Removes the cached version of a Restore, which the caller may replace with `new`.
    fn replace_restore(&mut self, key: &ObjectKey, new: Option<&Restore>, dirty: &mut BTreeSet<Dirty>) {
        let old = self.restores.remove(key);
        if let Some(uid) = old.as_ref().and_then(|old| old.metadata.uid.as_ref()) {
            self.restores_by_uid.remove(uid);
        }
        if let Some(old) = &old {
            for pvc in target_pvcs(old) {
                unlink(&mut self.restores_by_pvc, &pvc, key);
            }
            if let Some(policy) = tested_policy(old) {
                unlink(&mut self.tests_by_policy, &policy, key);
            }
        }
        for pvc in new.into_iter().flat_map(target_pvcs) {
            link(&mut self.restores_by_pvc, pvc, key.clone());
        }
        if let Some(policy) = new.and_then(tested_policy) {
            link(&mut self.tests_by_policy, policy, key.clone());
        }
        self.restore_health_changed(old.as_deref(), new, dirty);
        dirty.insert(Dirty::Restore(key.clone()));
    }

    // --- repositories

    fn set_repository(&mut self, new: Arc<RepositoryView>, dirty: &mut BTreeSet<Dirty>) {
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

    fn unlink_repository(&mut self, old: &RepositoryView) {
        if let Some(id) = old.unique_id() {
            unlink(&mut self.by_unique_id, &id.to_owned(), &old.key);
        }
    }

    fn repository_changed(
        &self,
        key: &RepositoryKey,
        old: Option<&RepositoryView>,
        dirty: &mut BTreeSet<Dirty>,
    ) {
        dirty.insert(Dirty::Repository(key.clone()));
        dirty.insert(Dirty::Health(key.clone()));
        self.listings_changed(key, old, dirty);
        self.storage_changed(old, self.repositories.get(key).map(Arc::as_ref), dirty);
        dirty.insert(Dirty::DeletionQueue(self.queue_of(key)));
        dirty.insert(Dirty::DeletionQueue(QueueKey::Unresolved));
        let known = |r: &RepositoryView| (r.status.clone(), r.metadata.generation);
        if old.map(known) != self.repositories.get(key).map(|r| known(r)) {
            self.requeue_maintenances(&self.queue_of(key), dirty);
        }
        if let Some(id) = old.and_then(RepositoryView::unique_id) {
            dirty.insert(Dirty::DeletionQueue(QueueKey::Physical(id.to_owned())));
        }
        if old.is_none() || old.is_some_and(|o| o.unique_id().is_none()) {
            dirty.insert(Dirty::DeletionQueue(QueueKey::Unconnected(key.clone())));
        }
        // Objects that share a physical repository list each other in their status.
        let now = self.repositories.get(key).and_then(|r| r.unique_id());
        let before = old.and_then(RepositoryView::unique_id);
        if now != before {
            let ids = now.into_iter().chain(before);
            let others = ids.filter_map(|id| self.by_unique_id.get(id)).flatten();
            dirty.extend(others.cloned().map(Dirty::Repository));
        }
        // Requeue dependants only for changes that can unblock them. The first scan is such a change: it
        // tells a policy whether there are snapshots to adopt.
        let usable = |r: &RepositoryView| {
            let reachable = conditions::is_true(&r.status.conditions, conditions::BACKEND_REACHABLE);
            let catalog = r.status.catalog.as_ref();
            let listed = catalog.is_some_and(|catalog| catalog.last_refresh_at.is_some());
            let spec = (r.spec.suspend, r.metadata.generation);
            (r.status.phase, spec, reachable, listed)
        };
        if old.map(usable) != self.repositories.get(key).map(|r| usable(r)) {
            for policy in self.policies_by_repository.get(key).into_iter().flatten() {
                dirty.insert(Dirty::Policy(policy.clone()));
                dirty.extend(self.schedules_of(policy));
                for snapshot in self.unfinished.get(policy).into_iter().flatten() {
                    dirty.insert(Dirty::Snapshot(snapshot.clone()));
                }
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
        let reach = |view: &RepositoryView| {
            let storage = (view.status.unique_id.clone(), view.status.storage.clone());
            (
                storage,
                view.has_lost_storage(),
                view.is_read_only(),
                view.allowed.clone(),
            )
        };
        if old.map(reach) != new.map(reach) {
            for id in old.into_iter().chain(new).filter_map(RepositoryView::unique_id) {
                let snapshots = self.snapshots.candidates(&Term::UniqueId(Some(id)));
                dirty.extend(snapshots.map(|(key, _)| Dirty::Snapshot(key.clone())));
            }
        }
    }

    // --- Maintenance (not indexed: there is about one per repository)

    fn set_maintenance(&mut self, new: Arc<Maintenance>, dirty: &mut BTreeSet<Dirty>) {
        let key = ObjectKey::of(new.as_ref());
        let old = self.maintenances.insert(key.clone(), Arc::clone(&new));
        // The repository's status reports whether maintenance is active.
        let relevant = |m: &Maintenance| {
            let list = m
                .status
                .as_ref()
                .map(|s| s.conditions.as_slice())
                .unwrap_or_default();
            let owned = conditions::get(list, conditions::LEASE_OWNED).map(|c| c.status.clone());
            (m.metadata.generation, owned)
        };
        if old.is_none_or(|old| relevant(&old) != relevant(&new)) {
            self.maintenance_changed(&key, &new, dirty);
        }
        dirty.insert(Dirty::Maintenance(key));
    }

    /// Requeues the repository and all its Maintenance objects, only one of which may run.
    fn maintenance_changed(&self, key: &ObjectKey, changed: &Maintenance, dirty: &mut BTreeSet<Dirty>) {
        if let Some(repository) = keys::resolve(&changed.spec.repository, &key.namespace) {
            let queue = self.queue_of(&repository);
            self.requeue_maintenances(&queue, dirty);
            let objects = self.repositories_of(&queue);
            dirty.extend(objects.iter().map(|r| Dirty::Repository(r.key.clone())));
            dirty.insert(Dirty::Repository(repository));
        }
    }

    fn requeue_maintenances(&self, queue: &QueueKey, dirty: &mut BTreeSet<Dirty>) {
        let matching = self.maintenances.iter().filter(|(key, view)| {
            keys::resolve(&view.spec.repository, &key.namespace)
                .is_some_and(|repository| self.queue_of(&repository) == *queue)
        });
        dirty.extend(matching.map(|(key, _)| Dirty::Maintenance(key.clone())));
    }

    // --- policies and schedules

    fn set_policy(&mut self, new: Arc<SnapshotPolicy>, dirty: &mut BTreeSet<Dirty>) {
        let key = ObjectKey::of(new.as_ref());
        let old = self.policies.insert(key.clone(), Arc::clone(&new));
        // Starting a deletion also changes the generation.
        let is_edited = old
            .as_ref()
            .is_none_or(|old| old.metadata.generation != new.metadata.generation);
        if let Some(old) = &old {
            self.unlink_policy(&key, old);
            if is_edited {
                self.sources_changed(old, dirty);
            }
        }
        self.selection.set_policy(&key, &new);
        if is_edited {
            self.sources_changed(&new, dirty);
        }
        for pvc in selection::named(&new) {
            link(&mut self.policies_by_pvc, pvc, key.clone());
        }
        for repository in keys::repositories(&new) {
            link(&mut self.policies_by_repository, repository, key.clone());
        }
        dirty.insert(Dirty::Policy(key.clone()));
        // Each PVC keeps a part of the policy's health.
        for health in new.status.iter().flat_map(|status| &status.health) {
            let pvcs = health
                .pvcs
                .iter()
                .map(|entry| ObjectKey::new(&key.namespace, &entry.pvc));
            dirty.extend(pvcs.map(Dirty::Pvc));
        }
        // A schedule's `Ready` condition presents the health of its policies, and a run waits while all PVCs are retired.
        let summary = |p: &SnapshotPolicy| {
            let health = p.status.as_ref()?.health.as_ref()?;
            Some((health.summary.clone(), health.pvcs.iter().all(|pvc| pvc.retired)))
        };
        if old.as_deref().and_then(summary) != summary(&new) {
            dirty.extend(self.schedules_of(&key));
        }
        let relevant = |p: &SnapshotPolicy| (p.metadata.generation, p.metadata.labels.clone());
        if old.is_none_or(|o| relevant(&o) != relevant(&new)) {
            self.policy_changed(&key, dirty);
        }
    }

    fn set_pvc(
        &mut self,
        key: &ObjectKey,
        labels: Option<selection::Labels>,
        state: Option<Arc<PvcState>>,
        dirty: &mut BTreeSet<Dirty>,
    ) {
        self.terminating_pvcs.remove(key);
        let mut has_changed =
            self.pvcs.remove(key) != state || self.selection.has_pvc(key) != labels.is_some();
        self.pvcs.extend(state.map(|state| (key.clone(), state)));
        for policy in self.selection.set_pvc(key, labels) {
            self.policy_changed(&policy, dirty);
            has_changed = true;
        }
        if has_changed {
            self.pvc_health_changed(key, dirty);
        }
    }

    fn unlink_policy(&mut self, key: &ObjectKey, old: &SnapshotPolicy) {
        for pvc in selection::named(old) {
            unlink(&mut self.policies_by_pvc, &pvc, key);
        }
        for repository in keys::repositories(old) {
            unlink(&mut self.policies_by_repository, &repository, key);
        }
    }

    fn policy_changed(&self, key: &ObjectKey, dirty: &mut BTreeSet<Dirty>) {
        dirty.insert(Dirty::Policy(key.clone()));
        dirty.extend(self.schedules_of(key));
        for snapshot in self.unfinished.get(key).into_iter().flatten() {
            dirty.insert(Dirty::Snapshot(snapshot.clone()));
        }
        // A pending deletion that records no repository resolves through its policy.
        if self.pending.get(&None).is_some_and(|set| !set.is_empty()) {
            dirty.insert(Dirty::DeletionQueue(QueueKey::Unresolved));
            for repository in self
                .policies
                .get(key)
                .into_iter()
                .flat_map(|p| keys::repositories(p))
            {
                dirty.insert(Dirty::DeletionQueue(self.queue_of(&repository)));
            }
        }
    }

    /// The schedules that name a policy, and those that may select it.
    pub(super) fn schedule_keys_of<'a>(
        &'a self,
        policy: &ObjectKey,
    ) -> impl Iterator<Item = &'a ObjectKey> + use<'a> {
        let naming = self.schedules_by_policy.get(policy).into_iter().flatten();
        let selecting = self.selecting_schedules.get(&policy.namespace);
        naming.chain(selecting.into_iter().flatten())
    }

    fn schedules_of<'a>(&'a self, policy: &ObjectKey) -> impl Iterator<Item = Dirty> + 'a {
        self.schedule_keys_of(policy).cloned().map(Dirty::Schedule)
    }

    fn schedule_policy(key: &ObjectKey, schedule: &SnapshotSchedule) -> Option<ObjectKey> {
        Some(ObjectKey::new(
            &key.namespace,
            &schedule.spec.policy_ref.as_ref()?.name,
        ))
    }

    fn set_schedule(&mut self, new: Arc<SnapshotSchedule>, dirty: &mut BTreeSet<Dirty>) {
        let key = ObjectKey::of(new.as_ref());
        let old = self.schedules.insert(key.clone(), Arc::clone(&new));
        self.schedule_health_changed(old.as_deref(), &new, dirty);
        if let Some(old) = &old {
            self.unlink_schedule(&key, old);
            if old.metadata.uid != new.metadata.uid {
                self.schedule_changed(&key, old.metadata.uid.as_deref(), dirty);
            }
        }
        if let Some(policy) = Self::schedule_policy(&key, &new) {
            link(&mut self.schedules_by_policy, policy, key.clone());
        }
        if new.spec.policy_selector.is_some() {
            link(&mut self.selecting_schedules, key.namespace.clone(), key.clone());
        }
        self.schedule_changed(&key, new.metadata.uid.as_deref(), dirty);
    }

    fn unlink_schedule(&mut self, key: &ObjectKey, old: &SnapshotSchedule) {
        if let Some(policy) = Self::schedule_policy(key, old) {
            unlink(&mut self.schedules_by_policy, &policy, key);
        }
        unlink(&mut self.selecting_schedules, &key.namespace, key);
    }

    fn schedule_changed(&self, key: &ObjectKey, uid: Option<&str>, dirty: &mut BTreeSet<Dirty>) {
        dirty.insert(Dirty::Schedule(key.clone()));
        for snapshot in uid
            .and_then(|uid| self.pending_by_schedule.get(uid))
            .into_iter()
            .flatten()
        {
            if let Some(view) = self.snapshots.get(snapshot) {
                dirty.insert(Dirty::DeletionQueue(self.queue_of_snapshot(&view)));
            }
        }
    }

    fn namespace_changed(&self, name: &str, dirty: &mut BTreeSet<Dirty>) {
        for snapshot in self.pending_by_namespace.get(name).into_iter().flatten() {
            if let Some(view) = self.snapshots.get(snapshot) {
                dirty.insert(Dirty::DeletionQueue(self.queue_of_snapshot(&view)));
            }
        }
        for key in self
            .repositories
            .keys()
            .filter(|k| k.namespace().is_none_or(|n| n == name))
        {
            dirty.extend([Dirty::Repository(key.clone()), Dirty::Health(key.clone())]);
        }
        // The namespace's labels can grant or revoke access to a ClusterRepository.
        let policies = self.policies.range(ObjectKey::new(name, "")..);
        for (key, _) in policies.take_while(|(key, _)| key.namespace == name) {
            dirty.insert(Dirty::Policy(key.clone()));
        }
    }

    // --- Snapshots

    fn set_snapshot(&mut self, new: Arc<SnapshotView>, now: Timestamp, dirty: &mut BTreeSet<Dirty>) {
        let key = new.key();
        self.undecodable_deletions.remove(&key);
        // A relist must not put every finished Snapshot of a large cluster into the work queue.
        if self.listing.contains_key(&Kind::Snapshot) && self.snapshots.has_compressed(&new) {
            return;
        }
        if let Some(old) = self.snapshots.insert(&new) {
            self.unlink_snapshot(&old);
            if old.uid() != new.uid() {
                self.first_seen.remove(old.uid());
            }
            // The Snapshot leaves its previous deletion queue, for example because it was re-created.
            if old.recorded_repository() != new.recorded_repository()
                || (old.is_pending_deletion() && !new.is_pending_deletion())
            {
                self.snapshot_changed(&old, dirty);
            }
        }
        if !is_finished(&new)
            && let Some(policy) = new.policy()
        {
            link(&mut self.unfinished, policy, key.clone());
        }
        if new.is_pending_deletion() {
            self.first_seen.entry(new.uid().to_owned()).or_insert(now);
            link(&mut self.pending, new.recorded_repository(), key.clone());
            link(&mut self.pending_by_namespace, key.namespace.clone(), key.clone());
            if let Some(owner) = new.schedule_owner() {
                link(&mut self.pending_by_schedule, owner.uid.clone(), key);
            }
        }
        self.snapshot_changed(&new, dirty);
        self.source_changed(&new, dirty);
        self.backup_health_changed(&new, dirty);
    }

    /// The holds in a bin depend on the snapshots that each source keeps.
    fn source_changed(&mut self, view: &SnapshotView, dirty: &mut BTreeSet<Dirty>) {
        if let QueueKey::Physical(id) = self.queue_of_snapshot(view)
            && self.bin.touch_source_of(&id, view)
        {
            dirty.insert(bin_queue(&id));
        }
    }

    fn unlink_snapshot(&mut self, old: &SnapshotView) {
        let key = old.key();
        if let Some(policy) = old.policy() {
            unlink(&mut self.unfinished, &policy, &key);
        }
        if let Some(owner) = old.schedule_owner() {
            unlink(&mut self.pending_by_schedule, &owner.uid, &key);
        }
        unlink(&mut self.pending, &old.recorded_repository(), &key);
        unlink(&mut self.pending_by_namespace, &key.namespace, &key);
    }

    fn snapshot_changed(&self, view: &SnapshotView, dirty: &mut BTreeSet<Dirty>) {
        if view.metadata.deletion_timestamp.is_some() {
            dirty.insert(Dirty::DeletionQueue(self.queue_of_snapshot(view)));
        }
        if view.metadata.deletion_timestamp.is_none() || view.has_hooks_finalizer() {
            dirty.insert(Dirty::Snapshot(view.key()));
        }
        if let Some(policy) = view.policy() {
            dirty.insert(Dirty::Policy(policy));
        }
        if let Some(owner) = view.schedule_owner() {
            dirty.insert(Dirty::Schedule(ObjectKey::new(view.key().namespace, &owner.name)));
        }
    }

    // --- Jobs

    fn set_job(&mut self, new: Arc<JobView>, dirty: &mut BTreeSet<Dirty>) {
        let key = new.key();
        if let Some(old) = self.jobs.insert(key.clone(), Arc::clone(&new)) {
            self.unlink_job(&old);
        }
        // A tenant can set the owner label, but admission reserves the operation label.
        if let (Some(owner), Some(_)) = (new.label(names::OWNER_UID_LABEL), new.label(names::OP_LABEL)) {
            link(&mut self.jobs_by_owner, owner.to_owned(), key.clone());
        }
        if !new.is_terminal() {
            self.unfinished_jobs.insert(key.clone());
        }
        if new.label(names::OP_LABEL) == Some(names::OP_DELETE_BATCH) {
            self.batch_jobs.insert(key);
        }
        self.job_changed(&new, dirty);
    }

    fn unlink_job(&mut self, old: &JobView) {
        let key = old.key();
        if let Some(owner) = old.label(names::OWNER_UID_LABEL) {
            unlink(&mut self.jobs_by_owner, &owner.to_owned(), &key);
        }
        self.unfinished_jobs.remove(&key);
        self.batch_jobs.remove(&key);
    }

    /// Requeues the objects named in a Job's annotations.
    pub(super) fn job_changed(&self, job: &JobView, dirty: &mut BTreeSet<Dirty>) {
        let mut key = job.key();
        // The owner of a central Job is in another namespace. A forged label only causes a reconcile.
        if let Some(tenant) = job.label(names::TENANT_LABEL) {
            tenant.clone_into(&mut key.namespace);
        }
        let named = job.annotation(names::JOB_OWNER).unwrap_or_default();
        match job.label(names::OP_LABEL) {
            Some(names::OP_BACKUP) => {
                let snapshot = ObjectKey::new(&key.namespace, named);
                match self.snapshots.get(&snapshot) {
                    Some(view) => self.snapshot_changed(&view, dirty),
                    None => {
                        dirty.insert(Dirty::Snapshot(snapshot));
                    }
                }
                // The deletion controller resumes cached Jobs, and a relist can show the suspension after the batch.
                if job.is_suspended_for_batch()
                    && let Some(id) = job.annotation(names::BACKUP_REPOSITORY_ID)
                {
                    dirty.insert(Dirty::DeletionQueue(QueueKey::Physical(id.to_owned())));
                }
            }
            Some(names::OP_FIRST_MOUNT) => {
                dirty.insert(Dirty::Snapshot(ObjectKey::new(&key.namespace, named)));
            }
            Some(names::OP_PIN) => {
                dirty.insert(Dirty::Snapshot(ObjectKey::new(&key.namespace, named)));
                // Deletions may be waiting for this Job.
                if job.is_terminal()
                    && let Some(id) = job.annotation(names::PIN_REPOSITORY_ID)
                {
                    dirty.insert(Dirty::DeletionQueue(QueueKey::Physical(id.to_owned())));
                }
            }
            Some(names::OP_REPLICATE) => {
                dirty.insert(Dirty::Replication(ObjectKey::new(&key.namespace, named)));
            }
            Some(names::OP_VERIFY) => {
                dirty.insert(Dirty::Policy(ObjectKey::new(&key.namespace, named)));
            }
            Some(names::OP_RESTORE | names::OP_RESOLVE) => {
                dirty.insert(Dirty::Restore(ObjectKey::new(&key.namespace, named)));
            }
            Some(names::OP_BOOTSTRAP | names::OP_LIST) => {
                if let Some(repository) = keys::parse_repository(named) {
                    dirty.insert(Dirty::Repository(repository));
                }
            }
            Some(names::OP_MAINTENANCE) => {
                dirty.insert(Dirty::Maintenance(ObjectKey::new(&key.namespace, named)));
                // Deletions and other Maintenance objects may be waiting for this Job.
                if job.is_terminal()
                    && let Some(id) = job.annotation(names::MAINTENANCE_REPOSITORY_ID)
                {
                    let queue = QueueKey::Physical(id.to_owned());
                    self.requeue_maintenances(&queue, dirty);
                    dirty.insert(Dirty::DeletionQueue(queue));
                }
            }
            Some(names::OP_DELETE_BATCH) => {
                if let Some(repository) = keys::parse_repository(named) {
                    dirty.insert(Dirty::DeletionQueue(self.queue_of(&repository)));
                    self.requeue_maintenances(&self.queue_of(&repository), dirty);
                }
            }
            _ => {}
        }
    }

    // --- deletion queues

    pub(super) fn queue_of(&self, repository: &RepositoryKey) -> QueueKey {
        match self.repositories.get(repository) {
            Some(view) => match view.unique_id() {
                Some(id) => QueueKey::Physical(id.to_owned()),
                None => QueueKey::Unconnected(repository.clone()),
            },
            None => QueueKey::Unresolved,
        }
    }

    fn queue_of_snapshot(&self, view: &SnapshotView) -> QueueKey {
        match self.resolve(view) {
            ResolvedTo::Repository(key) => self.queue_of(&key),
            ResolvedTo::Gone | ResolvedTo::Unknown => QueueKey::Unresolved,
        }
    }

    pub(super) fn repositories_of(&self, queue: &QueueKey) -> Vec<Arc<RepositoryView>> {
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
    pub(super) fn excludes(&self, repository: &RepositoryKey, namespace: &str) -> bool {
        let Some(allowed) = self.repositories.get(repository).and_then(|r| r.allowed.as_ref()) else {
            return repository
                .namespace()
                .is_some_and(|repository_namespace| repository_namespace != namespace);
        };
        is_excluded(allowed, namespace, self.namespaces.get(namespace))
    }

    pub(super) fn is_outsider(&self, queue: &QueueKey, namespace: &str) -> bool {
        let repositories = self.repositories_of(queue);
        !repositories.is_empty() && repositories.iter().all(|r| self.excludes(&r.key, namespace))
    }

    pub(super) fn policies_of(&self, queue: &QueueKey) -> Vec<Arc<SnapshotPolicy>> {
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

    pub(super) fn unfinished_of(&self, queue: &QueueKey) -> Vec<Arc<SnapshotView>> {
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

    pub(super) fn pending(&self, queue: &QueueKey) -> Vec<Pending> {
        let mut out = Vec::new();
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
        for repository in &repositories {
            out.extend(
                self.pending
                    .get(repository)
                    .into_iter()
                    .flatten()
                    .filter_map(|k| self.pending_deletion(k)),
            );
        }
        let unrecorded = self
            .pending
            .get(&None)
            .into_iter()
            .flatten()
            .filter_map(|k| self.pending_deletion(k));
        out.extend(unrecorded.filter(|m| self.queue_of_snapshot(&m.snapshot) == *queue));
        out
    }

    pub(super) fn without_repository(&self, queue: &QueueKey) -> Vec<Pending> {
        let unrecorded = self
            .pending
            .get(&None)
            .into_iter()
            .flatten()
            .filter_map(|k| self.pending_deletion(k));
        unrecorded
            .filter(|m| self.queue_of_snapshot(&m.snapshot) != *queue)
            .filter(|m| !self.is_outsider(queue, &m.snapshot.key().namespace))
            .collect()
    }

    pub(super) fn resolve(&self, snapshot: &SnapshotView) -> ResolvedTo {
        if let Some(status) = &snapshot.status
            && let Some(reference) = status.resolved.as_ref().and_then(|r| r.repository.as_ref())
        {
            return match keys::resolve(reference, &snapshot.key().namespace) {
                Some(key) => self.exists(key),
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

    pub(super) fn resolve_through(&self, policy: &SnapshotPolicy) -> ResolvedTo {
        let namespace = policy.metadata.namespace.as_deref().unwrap_or_default();
        let named = policy.spec.repository.as_ref();
        match named.map(|r| keys::resolve(r, namespace)) {
            Some(Some(key)) if self.excludes(&key, namespace) => ResolvedTo::Gone,
            Some(Some(key)) => self.exists(key),
            Some(None) => ResolvedTo::Unknown,
            None => ResolvedTo::Gone,
        }
    }

    fn exists(&self, key: RepositoryKey) -> ResolvedTo {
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

    pub(super) fn other_reference(
        &self,
        queue: &QueueKey,
        id: &str,
        except: Option<&ObjectKey>,
    ) -> Option<ObjectKey> {
        self.references(queue, id)
            .map(|s| s.key())
            .find(|key| Some(key) != except)
    }

    pub(super) fn references<'a>(
        &'a self,
        queue: &'a QueueKey,
        id: &'a str,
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
    pub(super) fn could_belong_to(&self, view: &SnapshotView, queue: &QueueKey) -> bool {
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

    pub(super) fn everything(&self) -> BTreeSet<Dirty> {
        let mut dirty = BTreeSet::new();
        dirty.extend(self.repositories.keys().cloned().map(Dirty::Repository));
        dirty.extend(self.repositories.keys().cloned().map(Dirty::Health));
        dirty.extend(
            self.repositories
                .keys()
                .map(|k| Dirty::DeletionQueue(self.queue_of(k))),
        );
        dirty.insert(Dirty::DeletionQueue(QueueKey::Unresolved));
        dirty.extend(self.bin.unique_ids().map(|id| bin_queue(id)));
        dirty.extend(self.namespaces.keys().cloned().map(Dirty::Namespace));
        dirty.extend(self.pvcs.keys().cloned().map(Dirty::Pvc));
        dirty.extend(self.policies.keys().cloned().map(Dirty::Policy));
        dirty.extend(self.schedules.keys().cloned().map(Dirty::Schedule));
        let live = self.snapshots.iter().filter(|(_, stored)| match stored {
            Stored::Decoded(s) => s.metadata.deletion_timestamp.is_none() || s.has_hooks_finalizer(),
            Stored::Compressed(..) => true,
        });
        dirty.extend(live.map(|(key, _)| Dirty::Snapshot(key.clone())));
        dirty.extend(self.restores.keys().cloned().map(Dirty::Restore));
        dirty.extend(self.replications.keys().cloned().map(Dirty::Replication));
        dirty.extend(self.maintenances.keys().cloned().map(Dirty::Maintenance));
        dirty
    }
}

/// Whether `allowed` is known to exclude the namespace. Every real namespace has a label, so missing labels mean that a
/// selector cannot be evaluated.
#[must_use]
pub fn is_excluded(allowed: &AllowedNamespaces, name: &str, view: Option<&NamespaceView>) -> bool {
    match view.filter(|view| !view.labels.is_empty()) {
        Some(view) => !allows(allowed, name, &view.labels),
        None => allowed.selector.is_none() && !allows(allowed, name, &BTreeMap::new()),
    }
}

/// Whether the Snapshot is in a terminal phase.
pub(super) fn is_finished(view: &SnapshotView) -> bool {
    match view.phase() {
        Some(
            SnapshotPhase::Succeeded
            | SnapshotPhase::Failed
            | SnapshotPhase::Unchanged
            | SnapshotPhase::Discovered
            | SnapshotPhase::Deleting,
        ) => true,
        Some(SnapshotPhase::Pending | SnapshotPhase::Running | SnapshotPhase::Unknown) | None => false,
    }
}
