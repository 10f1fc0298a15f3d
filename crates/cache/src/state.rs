//! Applies watch events to the cached objects and their indexes, and works out which objects to reconcile as
//! a result.

mod health;
mod jobs;
mod listing;
mod policies;
mod queues;
mod repositories;
mod snapshots;
mod unmanaged;

use crate::health::PvcState;
use crate::keys::{ObjectKey, QueueKey, RepositoryKey, TargetKey};
use crate::store::{Store, Stored};
use crate::views::{JobView, RepositoryView, SnapshotView, allows};
use crate::volumes::{self, VolumeView};
use crate::{Dirty, Pending, recycle_bin, selection};
use holdfast_api::own_pvc::OwnPvc;
use holdfast_api::repository::AllowedNamespaces;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::terminating::TerminatingPvc;
use holdfast_api::{
    DeletedSnapshot, Maintenance, RepositoryReplication, Restore, SnapshotPolicy, SnapshotSchedule, names,
    workload,
};
use holdfast_protocol::ids::RepositoryId;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::core::ObjectMeta;
use parking_lot::Mutex;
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
    Volume,
}

impl Kind {
    pub const ALL: [Kind; 13] = [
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
        Kind::Volume,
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
    /// A PVC that has a deletion timestamp, and the name of its volume if it is bound.
    TerminatingPvc(ObjectKey, Option<String>),
    Volume(VolumeView),
}

impl Observed {
    /// Reduces a PVC to what the cache uses.
    #[must_use]
    pub fn pvc(key: ObjectKey, pvc: &PersistentVolumeClaim) -> Self {
        if pvc.metadata.deletion_timestamp.is_some() {
            let volume = TerminatingPvc::of(pvc).map(|pvc| pvc.volume.to_owned());
            return Self::TerminatingPvc(key, volume);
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
    /// The deletion timestamp, which only a terminating namespace has.
    pub deleted_at: Option<Timestamp>,
    pub labels: BTreeMap<String, String>,
    /// The namespace has the annotation that allows root movers.
    pub allows_root: bool,
}

impl NamespaceView {
    /// Copies the cached fields from a namespace's metadata.
    #[must_use]
    pub fn of(metadata: &ObjectMeta) -> Self {
        Self {
            deleted_at: metadata.deletion_timestamp.as_ref().map(|time| time.0),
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
    Volume(String),
}

impl AnyKey {
    fn kind(&self) -> Kind {
        match self {
            Self::Repository(RepositoryKey::Repository { .. }) => Kind::Repository,
            Self::Repository(RepositoryKey::ClusterRepository { .. }) => Kind::ClusterRepository,
            Self::Policy(_) => Kind::Policy,
            Self::Schedule(_) => Kind::Schedule,
            Self::Snapshot(_) => Kind::Snapshot,
            Self::DeletedSnapshot(_) => Kind::DeletedSnapshot,
            Self::Restore(_) => Kind::Restore,
            Self::Maintenance(_) => Kind::Maintenance,
            Self::Replication(_) => Kind::Replication,
            Self::Job(_) => Kind::Job,
            Self::Namespace(_) => Kind::Namespace,
            Self::Pvc(_) => Kind::Pvc,
            Self::Volume(_) => Kind::Volume,
        }
    }
}

/// The cached objects and their indexes.
#[derive(Default)]
pub struct State {
    /// The kinds whose initial list has completed.
    pub(super) synced: HashSet<Kind>,
    /// For each kind that is being listed, the cached objects that the list has not had yet. Collecting the received objects
    /// instead would need a copy of every key even during the first list.
    pub(super) listing: HashMap<Kind, HashSet<AnyKey>>,
    pub(super) repositories: BTreeMap<RepositoryKey, Arc<RepositoryView>>,
    pub(super) policies: BTreeMap<ObjectKey, Arc<SnapshotPolicy>>,
    pub(super) schedules: HashMap<ObjectKey, Arc<SnapshotSchedule>>,
    pub(super) snapshots: Store,
    /// The results of [`crate::Cache::newest_and_accepting`] that are still valid.
    newest_by_pvc: Mutex<HashMap<ObjectKey, Vec<Arc<SnapshotView>>>>,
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
    /// The PVCs that are being deleted, with the names of their volumes.
    pub(super) terminating_pvcs: BTreeMap<ObjectKey, Option<String>>,
    pub(super) deleted_temporary_pvcs: u64,
    pub(super) volumes: volumes::Index,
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
    /// The policies that use or request each username and hostname.
    policies_by_identity: HashMap<unmanaged::UserAndHost, BTreeSet<ObjectKey>>,
    pub(super) jobs: HashMap<ObjectKey, Arc<JobView>>,
    pub(super) jobs_by_owner: HashMap<String, BTreeSet<ObjectKey>>,
    pub(super) unfinished_jobs: BTreeSet<ObjectKey>,
    /// The backup Jobs with a running mover, by the UID of their repository object.
    pub(super) uploading_jobs: HashMap<String, BTreeSet<ObjectKey>>,
    pub(super) batch_jobs: BTreeSet<ObjectKey>,
    /// The unique IDs of the repositories that have had a maintenance Job, and no event of a writing Job since.
    maintained: HashSet<String>,
    /// Pending and running Snapshots by policy. Changes to the policy or its repository requeue them.
    unfinished: HashMap<ObjectKey, BTreeSet<ObjectKey>>,
    /// The running Snapshots that are not being deleted.
    pub(super) running: HashMap<TargetKey, BTreeSet<ObjectKey>>,
    by_unique_id: HashMap<RepositoryId, BTreeSet<RepositoryKey>>,
    pub(super) policies_by_repository: HashMap<RepositoryKey, BTreeSet<ObjectKey>>,
    schedules_by_policy: HashMap<ObjectKey, BTreeSet<ObjectKey>>,
    /// Schedules that select their policies, by namespace.
    selecting_schedules: HashMap<String, BTreeSet<ObjectKey>>,
    /// Pending deletions by the repository recorded in their status, if any.
    pending: HashMap<Option<RepositoryKey>, BTreeSet<ObjectKey>>,
    pending_by_namespace: HashMap<String, BTreeSet<ObjectKey>>,
    pending_by_schedule: HashMap<String, BTreeSet<ObjectKey>>,
    /// When this process first saw each pending deletion, by UID.
    first_seen: HashMap<String, Timestamp>,
    /// These count toward mass-deletion thresholds, but are never reconciled.
    pub(super) undecodable_deletions: HashMap<ObjectKey, Pending>,
    /// Repository objects of which a version could not be decoded. Only matters for those that `repositories` lacks.
    pub(super) undecodable_repositories: HashSet<RepositoryKey>,
}

/// Adds a value to an index.
pub(crate) fn link<K: Eq + Hash, V: Ord>(map: &mut HashMap<K, BTreeSet<V>>, key: K, value: V) {
    map.entry(key).or_default().insert(value);
}

/// Removes a value from an index, and its key if that has no other value.
pub(crate) fn unlink<K: Eq + Hash, V: Ord>(map: &mut HashMap<K, BTreeSet<V>>, key: &K, value: &V) {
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

/// The deletion queue of a physical repository.
fn deletion_queue(unique_id: &RepositoryId) -> Dirty {
    Dirty::DeletionQueue(QueueKey::Physical(unique_id.to_owned()))
}

impl State {
    pub(super) fn apply(&mut self, change: Change, now: Timestamp) -> BTreeSet<Dirty> {
        let mut dirty = BTreeSet::new();
        match change {
            Change::Set(observed) => {
                self.mark_as_listed(&Self::any_key(&observed));
                self.set(observed, now, &mut dirty);
            }
            Change::Gone(observed) => self.remove(&Self::any_key(&observed), &mut dirty),
            Change::Unreadable(kind, metadata) => self.set_undecodable(kind, *metadata, now, &mut dirty),
            Change::GoneUnreadable(kind, key) => self.remove(&Self::key_of(kind, key), &mut dirty),
            Change::ListBegins(kind) => {
                self.listing.insert(kind, self.cached_keys(kind));
            }
            Change::ListEnds(kind) => self.end_list(kind, &mut dirty),
        }
        dirty
    }

    fn mark_as_listed(&mut self, key: &AnyKey) {
        if let Some(missing) = self.listing.get_mut(&key.kind()) {
            missing.remove(key);
        }
    }

    /// Removes the objects that the list did not have, and marks the kind as synced.
    fn end_list(&mut self, kind: Kind, dirty: &mut BTreeSet<Dirty>) {
        for key in self.listing.remove(&kind).unwrap_or_default() {
            self.remove(&key, dirty);
        }

        // Decisions made before this kind was synced may be out of date.
        if self.synced.insert(kind) {
            dirty.extend(self.everything());
            self.suspect_missed_removals();
        }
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
        self.mark_as_listed(&Self::key_of(kind, key.clone()));

        if let AnyKey::Repository(key) = Self::key_of(kind, key.clone())
            && self.undecodable_repositories.insert(key.clone())
            && !self.repositories.contains_key(&key)
        {
            self.repository_changed(&key, None, dirty);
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

    fn any_key(observed: &Observed) -> AnyKey {
        match observed {
            Observed::Repository(r) => AnyKey::Repository(r.key.clone()),
            Observed::Policy(p) => AnyKey::Policy(ObjectKey::of(p.as_ref())),
            Observed::Schedule(s) => AnyKey::Schedule(ObjectKey::of(s.as_ref())),
            Observed::Snapshot(s) => AnyKey::Snapshot(s.key()),
            Observed::DeletedSnapshot(e) => AnyKey::DeletedSnapshot(ObjectKey::of(e.as_ref())),
            Observed::Restore(r) => AnyKey::Restore(ObjectKey::of(r.as_ref())),
            Observed::Maintenance(m) => AnyKey::Maintenance(ObjectKey::of(m.as_ref())),
            Observed::Replication(r) => AnyKey::Replication(ObjectKey::of(r.as_ref())),
            Observed::Job(j) => AnyKey::Job(j.key()),
            Observed::Namespace(name, _) => AnyKey::Namespace(name.clone()),
            Observed::Pvc(key, _) | Observed::TerminatingPvc(key, _) => AnyKey::Pvc(key.clone()),
            Observed::Volume(volume) => AnyKey::Volume(volume.name.clone()),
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
            Kind::Volume => AnyKey::Volume(name),
        }
    }

    fn cached_keys(&self, kind: Kind) -> HashSet<AnyKey> {
        match kind {
            Kind::Repository | Kind::ClusterRepository => {
                let keys = self.repositories.keys().chain(&self.undecodable_repositories);
                let keys = keys.cloned().map(AnyKey::Repository);
                keys.filter(|key| key.kind() == kind).collect()
            }
            Kind::Policy => self.policies.keys().cloned().map(AnyKey::Policy).collect(),
            Kind::Schedule => self.schedules.keys().cloned().map(AnyKey::Schedule).collect(),
            Kind::Snapshot => {
                let keys = self
                    .snapshots
                    .iter()
                    .map(|(key, _)| &**key)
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
                .chain(self.terminating_pvcs.keys())
                .cloned()
                .map(AnyKey::Pvc)
                .collect(),
            Kind::Volume => self.volumes.by_name.keys().cloned().map(AnyKey::Volume).collect(),
        }
    }

    fn set(&mut self, observed: Observed, now: Timestamp, dirty: &mut BTreeSet<Dirty>) {
        match observed {
            Observed::Repository(new) => self.set_repository(Arc::new(*new), dirty),
            Observed::Policy(new) => self.set_policy(Arc::new(*new), dirty),
            Observed::Schedule(new) => self.set_schedule(Arc::new(*new), dirty),
            Observed::Snapshot(new) => self.set_snapshot(Arc::new(*new), now, dirty),
            Observed::DeletedSnapshot(new) => {
                let key = ObjectKey::of(new.as_ref());
                // An entry that a foreign finalizer keeps has left the bin.
                if new.metadata.deletion_timestamp.is_some() {
                    self.remove(&AnyKey::DeletedSnapshot(key), dirty);
                } else {
                    // An update is no removal, which would make the namespace wait for a scan.
                    self.bin.remove(&key);
                    dirty.insert(deletion_queue(&new.spec.snapshot.unique_id));
                    self.entry_health_changed(&new, dirty);
                    self.bin.insert(Arc::new(*new));
                }
            }
            Observed::Restore(new) => self.set_restore(*new, dirty),
            Observed::Maintenance(new) => self.set_maintenance(Arc::new(*new), dirty),
            Observed::Replication(new) => {
                let key = ObjectKey::of(new.as_ref());
                self.replications.insert(key.clone(), Arc::new(*new));
                dirty.insert(Dirty::Replication(key));
            }
            Observed::Pvc(key, view) => self.set_live_pvc(&key, view, dirty),
            Observed::TerminatingPvc(key, volume) => {
                self.set_pvc(&key, None, None, dirty);
                self.terminating_pvcs.insert(key, volume);
            }
            Observed::Volume(new) => self.set_volume(new, dirty),
            Observed::Job(new) => self.set_job(Arc::new(*new), dirty),
            Observed::Namespace(name, view) => {
                let before = self.namespaces.insert(name.clone(), view.clone());
                if before.as_ref() != Some(&view) {
                    self.namespace_changed(&name, dirty);
                    self.access_changed(&name, dirty);
                    let entries = self.bin.with_prefix(&name, "");
                    dirty.extend(self.bin.touch_all(entries).iter().map(deletion_queue));
                }
            }
        }
    }

    fn remove(&mut self, key: &AnyKey, dirty: &mut BTreeSet<Dirty>) {
        match key {
            AnyKey::Repository(key) => {
                let was_undecodable = self.undecodable_repositories.remove(key);
                if let Some(old) = self.repositories.remove(key) {
                    self.unlink_repository(&old);
                    self.repository_changed(key, Some(&old), dirty);
                } else if was_undecodable {
                    self.repository_changed(key, None, dirty);
                }
            }
            AnyKey::Policy(key) => {
                if let Some(old) = self.policies.remove(key) {
                    self.unlink_policy(key, &old);
                    self.sources_changed(&old, dirty);
                    self.requeue_backups_of(&old, dirty);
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
                if let Some(old) = self.bin.remove(key) {
                    self.bin_entry_removed(&old, dirty);
                    self.entry_health_changed(&old, dirty);
                    dirty.insert(deletion_queue(&old.spec.snapshot.unique_id));
                }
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
                if let Some(OwnPvc::Prime | OwnPvc::TestCopy) = OwnPvc::of(&key.name) {
                    self.deleted_temporary_pvcs += 1;
                }
            }
            AnyKey::Volume(name) => self.volumes.remove(name),
            AnyKey::Namespace(name) => {
                if self.namespaces.remove(name).is_some() {
                    self.namespace_changed(name, dirty);
                }
            }
        }
    }

    fn set_live_pvc(&mut self, key: &ObjectKey, view: PvcView, dirty: &mut BTreeSet<Dirty>) {
        let populator = view.populator.map(|name| ObjectKey::new(&key.namespace, &name));
        if view.labels.is_some()
            && let Some(populator) = &populator
        {
            self.populators.insert(key.clone(), populator.clone());
        }
        self.set_pvc(key, view.labels, Some(view.state), dirty);

        let creator = view
            .created_by
            .and_then(|uid| self.restores_by_uid.get(&uid).cloned());
        dirty.extend(populator.into_iter().chain(creator).map(Dirty::Restore));
    }

    fn set_volume(&mut self, new: VolumeView, dirty: &mut BTreeSet<Dirty>) {
        // A Job for which the volume was provisioned has to be stopped before its pod starts.
        if !self.volumes.within(&new).is_empty() {
            let keys = self
                .unfinished_jobs
                .iter()
                .filter(|key| key.namespace == new.claim.namespace);
            keys.for_each(|key| self.job_changed(&self.jobs[key], dirty));
        }
        self.volumes.insert(new);
    }

    fn set_restore(&mut self, new: Restore, dirty: &mut BTreeSet<Dirty>) {
        let key = ObjectKey::of(&new);
        self.replace_restore(&key, Some(&new), dirty);
        if let Some(uid) = &new.metadata.uid {
            self.restores_by_uid.insert(uid.clone(), key.clone());
        }

        // A restore into a PVC that was bound empty resolves the failure of that PVC's populator.
        if let Some(pvc) = &new.spec.target.pvc_ref
            && let Some(populator) = self.populators.get(&ObjectKey::new(&key.namespace, &pvc.name))
        {
            dirty.insert(Dirty::Restore(populator.clone()));
        }

        self.restores.insert(key, Arc::new(new));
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
        dirty.extend(self.bin.unique_ids().map(deletion_queue));

        dirty.extend(self.namespaces.keys().cloned().map(Dirty::Namespace));
        dirty.extend(self.pvcs.keys().cloned().map(Dirty::Pvc));
        dirty.extend(self.policies.keys().cloned().map(Dirty::Policy));
        dirty.extend(self.schedules.keys().cloned().map(Dirty::Schedule));

        let mut compressed = Vec::new();
        for (key, stored) in self.snapshots.iter() {
            match stored {
                // A terminating Snapshot is never compressed.
                Stored::Compressed(..) => compressed.push(Arc::clone(key)),
                Stored::Decoded(s) if s.metadata.deletion_timestamp.is_some() && !s.has_hooks_finalizer() => {
                }
                Stored::Decoded(s) => _ = dirty.insert(Dirty::Snapshot(s.key())),
            }
        }
        if !compressed.is_empty() {
            dirty.insert(Dirty::CompressedSnapshots(compressed));
        }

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
