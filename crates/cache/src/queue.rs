//! Collects the state of one repository's deletion queue: its terminating Snapshots, their related objects and its delete
//! Jobs. The result is the input from which `holdfast_core::deletion` decides which backup data to delete.
//!
//! The cache can lag, so the caller passes in the results of uncached reads, which take precedence.

use crate::facts::{self, Related};
use crate::keys::{ObjectKey, QueueKey, RepositoryKey};
use crate::recycle_bin::{self, Expired};
use crate::state::is_excluded;
use crate::views::{JobView, RepositoryView, ScheduleView, SnapshotView};
use crate::{Cache, CachedNamespace, NamespaceView, Pending, ResolvedTo};
use holdfast_api::{SnapshotPolicy, names};
use holdfast_core::deletion::{
    CacheSync, Cascade, DeletionQueue, LiveBatch, MemberFacts, NamespaceState, OwnMover, Owner, Policy,
    QueueLatch, Resolution, Sharing, exclusive::Writers,
};
use jiff::Timestamp;
use kube::core::ObjectMeta;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

/// Results of uncached reads for objects missing from the cache, whose absence there proves nothing.
#[derive(Debug, Clone, Default)]
pub struct CacheMisses {
    /// The Snapshot CRD is being deleted.
    pub crd_terminating: bool,
    /// Repository objects that exist but are not cached.
    pub repositories: BTreeSet<RepositoryKey>,
    /// Policies that exist but are not cached.
    pub policies: BTreeSet<ObjectKey>,
    /// Schedules that exist but are not cached.
    pub schedules: BTreeMap<ObjectKey, ScheduleView>,
    /// Backup Jobs confirmed not to exist.
    pub absent_jobs: BTreeSet<ObjectKey>,
    /// The mass-deletion hold persisted for the physical repository.
    pub latch: Option<QueueLatch>,
    /// The bin entries that join the queue.
    pub expired: Vec<Expired>,
    /// Backup Jobs that exist but are not cached.
    pub present_jobs: BTreeMap<ObjectKey, Arc<JobView>>,
}

/// Objects re-read from the API server just before a delete Job is created. Missing entries fall back to the
/// cache.
#[derive(Debug, Clone, Default)]
pub struct Uncached {
    /// Repository objects. `None` if not found.
    pub repositories: BTreeMap<RepositoryKey, Option<Arc<RepositoryView>>>,
    /// Unfinished delete Jobs in the cluster. Read only if their number is capped.
    pub jobs_in_cluster: Option<u32>,
    /// Backups running in the repository. Read only if the engine needs exclusive access to delete.
    pub writers: Option<Writers>,
    /// IDs of snapshots to keep that may come from the same backup runs as those being deleted.
    pub others: Vec<String>,
    /// The snapshot IDs being deleted, and the non-terminating Snapshots that reference them.
    pub recorders: Option<(HashSet<String>, Vec<SnapshotView>)>,
    /// Owning schedules. `None` if not found.
    pub schedules: BTreeMap<ObjectKey, Option<ScheduleView>>,
    /// Namespaces by name. `None` if not found.
    pub namespaces: BTreeMap<String, Option<NamespaceView>>,
    /// A deletion that the cache has not seen yet, which makes the count unreliable.
    pub unseen_deletion: Option<UnseenDeletion>,
    /// Policies of Snapshots that record no repository. `None` if not found.
    pub policies: BTreeMap<ObjectKey, Option<SnapshotPolicy>>,
}

/// A Snapshot that is terminating on the API server but not yet in the cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnseenDeletion {
    /// Namespace and name.
    pub snapshot: ObjectKey,
    /// `metadata.deletionTimestamp`.
    pub deleted_at: Option<Timestamp>,
    /// `metadata.uid`.
    pub uid: String,
}

impl UnseenDeletion {
    /// Returns `Some` if the object is terminating and has Holdfast's finalizer.
    pub fn of(meta: &ObjectMeta) -> Option<Self> {
        let ours = meta.finalizers.iter().flatten().any(|f| f == names::FINALIZER);
        let deleted_at = meta.deletion_timestamp.as_ref().filter(|_| ours)?.0;
        Some(Self {
            snapshot: ObjectKey::new(
                meta.namespace.as_deref().unwrap_or_default(),
                meta.name.as_deref().unwrap_or_default(),
            ),
            deleted_at: Some(deleted_at),
            uid: meta.uid.clone().unwrap_or_default(),
        })
    }

    /// Whether the cache has caught up with this deletion.
    pub fn is_known(&self, cache: &Cache) -> bool {
        let state = cache.read();
        let undecodable = state
            .undecodable_deletions
            .get(&self.snapshot)
            .map(|p| Arc::clone(&p.snapshot));
        undecodable
            .or_else(|| state.snapshots.get(&self.snapshot))
            .is_some_and(|known| known.is_pending_deletion() && known.uid() == self.uid)
    }
}

impl Uncached {
    /// The state of a Snapshot's owning schedule, and its `onScheduleDelete`.
    #[must_use]
    pub fn owner(
        &self,
        cache: &Cache,
        misses: &CacheMisses,
        view: &SnapshotView,
    ) -> (Owner, Option<Cascade>) {
        let Some((uid, name)) = view.schedule_owner() else {
            return (facts::owner(None, None), None);
        };
        let key = ObjectKey::new(view.key().namespace, name);
        let known = match self.schedules.get(&key) {
            Some(read) => read.clone(),
            None => {
                let known = cache.schedule(&key);
                let known = known.map(|schedule| ScheduleView::from(schedule.as_ref()));
                known.or_else(|| misses.schedules.get(&key).cloned())
            }
        };
        let meta = known.as_ref().map(|schedule| &schedule.metadata);
        (
            facts::owner(Some(uid), meta),
            facts::schedule_cascade(Some(uid), known.as_ref()),
        )
    }

    /// Like [`Cache::resolve`], using the re-read policy.
    #[must_use]
    pub fn resolve(&self, cache: &Cache, view: &SnapshotView) -> ResolvedTo {
        let policy = view.policy().filter(|_| !view.has_recorded_repository());
        match policy.and_then(|key| self.policies.get(&key)) {
            Some(Some(policy)) => cache.resolve_through(policy),
            // The cache will see the policy's deletion shortly.
            Some(None) => ResolvedTo::Unknown,
            None => cache.resolve(view),
        }
    }

    /// Another Snapshot that is not terminating and references the same data.
    #[must_use]
    pub fn sharer(&self, cache: &Cache, queue: &QueueKey, id: &str, except: &ObjectKey) -> Option<ObjectKey> {
        match &self.recorders {
            Some((ids, recorders)) if ids.contains(id) => recorders
                .iter()
                .filter(|view| view.snapshot_id() == Some(id) && cache.could_belong_to(view, queue))
                .map(SnapshotView::key)
                .find(|key| key != except),
            Some(_) | None => cache.other_reference(queue, id, except),
        }
    }

    /// A namespace.
    #[must_use]
    pub fn namespace(&self, cache: &Cache, name: &str) -> CachedNamespace {
        match self.namespaces.get(name) {
            Some(read) => CachedNamespace::of(read.as_ref()),
            None => cache.namespace(name),
        }
    }

    /// Like [`Cache::excludes`], using the re-read `allowedNamespaces` and namespace labels.
    fn excludes(&self, cache: &Cache, repository: &RepositoryKey, namespace: &str) -> bool {
        let view = self.repositories.get(repository).and_then(Option::as_ref);
        let Some(allowed) = view.and_then(|view| view.allowed.as_ref()) else {
            return cache.excludes(repository, namespace);
        };
        match self.namespaces.get(namespace) {
            Some(read) => is_excluded(allowed, namespace, read.as_ref()),
            None => is_excluded(allowed, namespace, cache.namespace_view(namespace).as_ref()),
        }
    }
}

/// A delete Job that has not been cleaned up yet.
#[derive(Debug, Clone)]
pub struct BatchJob {
    /// The Job.
    pub job: Arc<JobView>,
    /// The repository object whose settings the Job uses.
    pub repository: RepositoryKey,
    /// UIDs of the Job's Snapshots, in the order of its results.
    pub members: Vec<String>,
    /// Unique ID of the repository that the Job deletes from.
    pub unique_id: String,
    /// A container may have started.
    pub started: bool,
    /// Why no container has started, or empty.
    pub pending_reason: String,
}

/// The current state of a deletion queue.
#[derive(Debug, Clone)]
pub struct Observed {
    /// The facts for the decision.
    pub queue: DeletionQueue,
    /// The terminating Snapshots by UID.
    pub views: HashMap<String, Arc<SnapshotView>>,
    /// The objects that point to this physical repository.
    pub repositories: BTreeMap<RepositoryKey, Arc<RepositoryView>>,
    /// The queue's delete Jobs.
    pub jobs: Vec<BatchJob>,
    /// Snapshots whose data is confirmed deleted and that only need their finalizer removed.
    pub done: Vec<Arc<SnapshotView>>,
    /// Positions in `queue.members` by UID.
    index: HashMap<String, usize>,
}

impl Observed {
    /// The facts about one pending deletion.
    #[must_use]
    pub fn member(&self, uid: &str) -> Option<&MemberFacts> {
        self.queue.members.get(*self.index.get(uid)?)
    }

    /// Replaces cached repository objects with re-read ones.
    pub fn refresh_repositories(
        &mut self,
        key: &QueueKey,
        uncached: &BTreeMap<RepositoryKey, Option<Arc<RepositoryView>>>,
    ) {
        replace(key, &mut self.repositories, uncached);
        self.queue.repositories = self
            .repositories
            .values()
            .map(|view| facts::repository(view))
            .collect();
    }

    /// Whether a delete Job includes this Snapshot.
    #[must_use]
    pub fn is_in_batch(&self, uid: &str) -> bool {
        is_in_batch(&self.jobs, uid)
    }
}

fn is_in_batch(jobs: &[BatchJob], uid: &str) -> bool {
    jobs.iter().any(|j| j.members.iter().any(|m| m == uid))
}

/// Collects the state of a deletion queue.
#[must_use]
pub fn queue(
    cache: &Cache,
    operator_namespace: &str,
    key: &QueueKey,
    jobs: &[BatchJob],
    misses: &CacheMisses,
    uncached: &Uncached,
) -> Observed {
    let mut repositories: BTreeMap<RepositoryKey, Arc<RepositoryView>> = cache
        .repositories_of(key)
        .into_iter()
        .map(|view| (view.key.clone(), view))
        .collect();
    replace(key, &mut repositories, &uncached.repositories);
    let entries = misses.expired.iter();
    let (done, pending): (Vec<Pending>, Vec<Pending>) = cache
        .pending(key)
        .into_iter()
        .chain(entries.filter_map(|entry| expired(cache, entry, jobs, &repositories)))
        .partition(|p| facts::is_confirmed(&p.snapshot) && !is_in_batch(jobs, p.snapshot.uid()));
    let sources = Sources {
        cache,
        operator_namespace,
        key,
        misses,
        uncached,
    };
    let members: Vec<MemberFacts> = pending.iter().map(|p| sources.member(p)).collect();
    let index = members
        .iter()
        .enumerate()
        .map(|(n, m)| (m.uid.clone(), n))
        .collect();
    let mut without_repository: Vec<_> = cache
        .without_repository(key)
        .iter()
        .map(|p| sources.member(p))
        .collect();
    without_repository.extend(
        cache
            .undecodable_deletions(key)
            .iter()
            .map(|p| sources.undecodable(p)),
    );
    let uids = |wanted: fn(&SnapshotView) -> bool| {
        let views = pending.iter().map(|p| &p.snapshot).filter(|view| wanted(view));
        views.map(|view| view.uid().to_owned()).collect()
    };
    let queue = DeletionQueue {
        repositories: repositories
            .values()
            .map(|view| facts::repository(view))
            .collect(),
        members,
        without_repository,
        latch: misses.latch.clone(),
        undelete: uids(|view| view.annotation(names::UNDELETE).is_some()),
        expired: uids(|view| view.spec.bin_entry.is_some()),
        live: live_batch(jobs),
        cache: if cache.is_synced() {
            CacheSync::Synced
        } else {
            CacheSync::Cold
        },
        foreign_manager: false,
        crd_terminating: misses.crd_terminating,
        max_batch_size: repositories
            .values()
            .filter_map(|view| max_batch_size(view))
            .min(),
        writers: uncached.writers.clone(),
        maintenance: is_maintained(cache, key),
        live_jobs_in_cluster: uncached
            .jobs_in_cluster
            .unwrap_or_else(|| u32::try_from(cache.live_batches()).unwrap_or(u32::MAX)),
    };
    let views = pending
        .into_iter()
        .map(|p| (p.snapshot.uid().to_owned(), p.snapshot))
        .collect();
    Observed {
        queue,
        views,
        repositories,
        jobs: jobs.to_vec(),
        done: done.into_iter().map(|p| p.snapshot).collect(),
        index,
    }
}

/// Presents an expired entry as a pending prune. Reads the cache again, so that the last check before a delete Job sees
/// a request to undelete. That check also sees a failover to a replica, from which the bin never deletes.
fn expired(
    cache: &Cache,
    expired: &Expired,
    jobs: &[BatchJob],
    repositories: &BTreeMap<RepositoryKey, Arc<RepositoryView>>,
) -> Option<Pending> {
    let entry = cache.bin_entry(&expired.key)?;
    let uid = entry.metadata.uid.as_ref()?;
    let moved = repositories
        .get(&expired.repository)
        .is_some_and(|view| recycle_bin::storage_id(view) != entry.spec.snapshot.storage);
    let started = jobs.iter().any(|job| job.started && job.members.contains(uid));
    if (entry.is_undelete_requested() || moved) && !started {
        return None;
    }
    let mut view = recycle_bin::as_snapshot(&entry);
    let annotations = view.metadata.annotations.get_or_insert_default();
    annotations.insert(names::KEPT_SNAPSHOT_IDS.to_owned(), expired.kept.join(","));
    let resolved = view
        .status
        .get_or_insert_default()
        .resolved
        .get_or_insert_default();
    resolved.repository = Some(crate::keys::reference_to(&expired.repository));
    Some(Pending {
        snapshot: Arc::new(view),
        first_seen: entry.spec.snapshot.deleted_at,
    })
}

/// Drops objects that were deleted or repointed, so that nothing is deleted through them.
fn replace(
    key: &QueueKey,
    repositories: &mut BTreeMap<RepositoryKey, Arc<RepositoryView>>,
    uncached: &BTreeMap<RepositoryKey, Option<Arc<RepositoryView>>>,
) {
    for (repository, found) in uncached {
        match found.as_ref().filter(|view| is_of(key, view)) {
            Some(view) => _ = repositories.insert(repository.clone(), Arc::clone(view)),
            None => _ = repositories.remove(repository),
        }
    }
}

/// Whether the cache has an unfinished maintenance or pin Job for the repository.
fn is_maintained(cache: &Cache, key: &QueueKey) -> bool {
    match key {
        QueueKey::Physical(id) => !cache
            .jobs(|job| {
                let repository = match job.label(names::OP_LABEL) {
                    Some(names::OP_MAINTENANCE) => job.annotation(names::MAINTENANCE_REPOSITORY_ID),
                    Some(names::OP_PIN) => job.annotation(names::PIN_REPOSITORY_ID),
                    _ => None,
                };
                repository == Some(id) && !job.is_terminal()
            })
            .is_empty(),
        QueueKey::Unconnected(_) | QueueKey::Unresolved => false,
    }
}

fn max_batch_size(view: &RepositoryView) -> Option<usize> {
    let most = view.protection().jobs?.max_batch_size?;
    usize::try_from(most).ok()
}

fn is_of(key: &QueueKey, view: &RepositoryView) -> bool {
    match key {
        QueueKey::Physical(id) => view.unique_id() == Some(id),
        QueueKey::Unconnected(own) => view.key == *own && view.unique_id().is_none(),
        QueueKey::Unresolved => false,
    }
}

/// Merges the Jobs into one. Several Jobs, possible after a repository object was deleted, count as started.
fn live_batch(jobs: &[BatchJob]) -> Option<LiveBatch> {
    let first = jobs.first()?;
    let created = first.job.metadata.creation_timestamp.as_ref();
    Some(LiveBatch {
        job: first.job.key().name,
        repository: first.repository.clone(),
        members: jobs.iter().flat_map(|j| j.members.iter().cloned()).collect(),
        started: jobs.len() > 1 || first.started,
        created_at: created.map_or(Timestamp::MAX, |t| t.0),
    })
}

struct Sources<'a> {
    cache: &'a Cache,
    operator_namespace: &'a str,
    key: &'a QueueKey,
    misses: &'a CacheMisses,
    uncached: &'a Uncached,
}

impl Sources<'_> {
    fn member(&self, pending: &Pending) -> MemberFacts {
        let view = &pending.snapshot;
        let own = view.key();
        let cache = self.cache;
        let repository = self.resolution(view);
        let job_namespace = match &repository {
            Resolution::Resolved(key) => key.namespace().unwrap_or(self.operator_namespace),
            Resolution::Gone | Resolution::Unreadable => "",
        };
        let sharing = match view
            .snapshot_id()
            .and_then(|id| self.uncached.sharer(cache, self.key, id, &own))
        {
            Some(other) => Sharing::WithLive(other.to_string()),
            None => Sharing::Alone,
        };
        let (owner, schedule_cascade) = self.uncached.owner(cache, self.misses, view);
        let related = Related {
            first_seen: pending.first_seen,
            owner,
            schedule_cascade,
            namespace: match view.spec.bin_entry {
                // An entry can outlive the namespace of its Snapshot.
                Some(_) => NamespaceState::Live,
                None => facts::namespace(self.uncached.namespace(cache, &own.namespace)),
            },
            sharing,
            mover: self.mover(view),
            job_namespace: facts::job_namespace(job_namespace, self.uncached.namespace(cache, job_namespace)),
            repository,
        };
        facts::member(view, related)
    }

    /// Everything that the spec or status would determine is unknown.
    fn undecodable(&self, pending: &Pending) -> MemberFacts {
        MemberFacts {
            policy: Policy::Unknown,
            cascade: Cascade::Unknown,
            repository: Resolution::Unreadable,
            mover: OwnMover::Unknown,
            ..self.member(pending)
        }
    }

    fn resolution(&self, view: &SnapshotView) -> Resolution {
        if facts::is_never_seen(view) {
            // The data is not in the policy's repository, and no other repository is recorded.
            return Resolution::Gone;
        }
        match self.uncached.resolve(self.cache, view) {
            // A namespace that was removed from `allowedNamespaces` can neither delete data nor cause a hold.
            ResolvedTo::Repository(key @ RepositoryKey::ClusterRepository { .. })
                if self.uncached.excludes(self.cache, &key, &view.key().namespace) =>
            {
                Resolution::Gone
            }
            ResolvedTo::Repository(key) => match facts::other_unique_id(view, self.key) {
                // The object now points to different storage, where a missing ID proves nothing. A key
                // outside this queue makes the deletion wait
                // (`docs/design/deletion.md#shared-snapshots-and-unknown-repositories`).
                Some(unique_id) => Resolution::Resolved(RepositoryKey::ClusterRepository {
                    name: format!("(of unique id {unique_id})"),
                }),
                None => Resolution::Resolved(key),
            },
            ResolvedTo::Unknown => Resolution::Unreadable,
            ResolvedTo::Gone => {
                let exists = match (view.recorded_repository(), view.policy()) {
                    (Some(pin), _) => self.misses.repositories.contains(&pin),
                    (None, Some(policy)) => self.misses.policies.contains(&policy),
                    (None, None) => false,
                };
                if exists {
                    Resolution::Unreadable
                } else {
                    Resolution::Gone
                }
            }
        }
    }

    fn mover(&self, view: &SnapshotView) -> OwnMover {
        let mut jobs = self.cache.jobs_of_snapshot(view);
        let missing = missing_job(self.cache, view);
        if let Some(found) = missing.as_ref().and_then(|j| self.misses.present_jobs.get(j)) {
            jobs.push(Arc::clone(found));
        }
        let unknown = missing.is_some_and(|j| !self.misses.absent_jobs.contains(&j));
        facts::own_mover(&jobs, view.snapshot_id().is_some(), unknown)
    }
}

/// The backup Job that an unfinished Snapshot's status names but the cache lacks.
pub fn missing_job(cache: &Cache, snapshot: &SnapshotView) -> Option<ObjectKey> {
    let named = snapshot.status.as_ref()?.job.as_ref()?;
    if snapshot.snapshot_id().is_some() || !cache.jobs_of_snapshot(snapshot).is_empty() {
        return None;
    }
    let namespace = named.namespace.clone().unwrap_or(snapshot.key().namespace);
    Some(ObjectKey::new(namespace, &named.name))
}
