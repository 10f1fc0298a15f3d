//! Collects the state of one repository's deletion queue: its terminating Snapshots, their related objects and its delete
//! Jobs. The result is the input from which `holdfast_core::deletion` decides which backup data to delete.
//!
//! The cache can lag, so the caller passes in the results of uncached reads, which take precedence.

use super::facts::{self, BackupStatus, Related};
use super::member::{Member, is_confirmed};
use crate::cache::keys::{ObjectKey, QueueKey, RepositoryKey};
use crate::cache::views::{JobView, RepositoryView, ScheduleView, SnapshotView};
use crate::cache::{Cache, CachedNamespace, NamespaceView, Pending, ResolvedTo, is_excluded};
use crate::context::Context;
use crate::purge::BatchJob;
use crate::recycle_bin::Expired;
use crate::repository_state::binned;
use holdfast_api::{SnapshotPolicy, names};
use holdfast_core::deletion::{
    CacheSync, Cascade, DeletionQueue, JobNamespace, LiveBatch, OwnMover, Policy, QueueLatch, Resolution,
    Sharing, SnapshotFacts,
};
use holdfast_core::purge::ExpiredEntry;
use holdfast_core::purge::exclusive::Writers;
use holdfast_protocol::ids::SnapshotId;
use jiff::Timestamp;
use kube::core::ObjectMeta;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

/// What a reconcile reads once, and uses for every decision that it makes.
#[derive(Debug, Default)]
pub struct QueueInputs {
    /// The Snapshot CRD is being deleted.
    pub crd_terminating: bool,
    /// The mass-deletion hold persisted for the physical repository.
    pub latch: Option<QueueLatch>,
    /// The bin entries that join the queue.
    pub expired: Vec<Expired>,
    pub misses: CacheMisses,
}

/// Results of uncached reads for objects missing from the cache, whose absence there proves nothing.
#[derive(Debug, Clone, Default)]
pub struct CacheMisses {
    /// Repository objects that exist but are not cached.
    pub repositories: BTreeSet<RepositoryKey>,
    /// Policies that exist but are not cached.
    pub policies: BTreeSet<ObjectKey>,
    /// Schedules that exist but are not cached.
    pub schedules: BTreeMap<ObjectKey, ScheduleView>,
    /// Backup Jobs confirmed not to exist.
    pub absent_jobs: BTreeSet<ObjectKey>,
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
    pub others: Vec<SnapshotId>,
    /// Set if all Snapshots were listed.
    pub references: Option<References>,
    /// Owning schedules. `None` if not found.
    pub schedules: BTreeMap<ObjectKey, Option<ScheduleView>>,
    /// Namespaces by name. `None` if not found.
    pub namespaces: BTreeMap<String, Option<NamespaceView>>,
    /// A deletion that the cache has not seen yet, which makes the count unreliable.
    pub unseen_deletion: Option<UnseenDeletion>,
    /// Policies of Snapshots that record no repository. `None` if not found.
    pub policies: BTreeMap<ObjectKey, Option<SnapshotPolicy>>,
}

/// The other objects that refer to the data of a batch.
#[derive(Debug, Clone)]
pub struct References {
    /// The snapshot IDs being deleted.
    pub ids: HashSet<SnapshotId>,
    /// The non-terminating Snapshots that record one of them.
    pub snapshots: Vec<SnapshotView>,
}

/// A Snapshot that is terminating on the API server but not yet in the cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnseenDeletion {
    pub snapshot: ObjectKey,
    pub deleted_at: Option<Timestamp>,
    pub uid: String,
}

impl UnseenDeletion {
    /// Returns `Some` if the object is terminating and has Holdfast's finalizer.
    pub fn of(meta: &ObjectMeta) -> Option<Self> {
        let deleted_at = meta.deletion_timestamp.as_ref()?.0;
        if !meta.finalizers.iter().flatten().any(|f| f == names::FINALIZER) {
            return None;
        }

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
        cache.has_pending_deletion(&self.snapshot, &self.uid)
    }
}

impl Uncached {
    /// The schedule that has the name of a Snapshot's owner.
    fn schedule(&self, cache: &Cache, misses: &CacheMisses, view: &SnapshotView) -> Option<ScheduleView> {
        let owner = view.schedule_owner()?;
        let key = ObjectKey::new(view.key().namespace, &owner.name);
        if let Some(read) = self.schedules.get(&key) {
            return read.clone();
        }

        cache
            .schedule(&key)
            .map(|schedule| ScheduleView::from(schedule.as_ref()))
            .or_else(|| misses.schedules.get(&key).cloned())
    }

    /// Like [`Cache::resolve`], using the re-read policy.
    #[must_use]
    pub fn resolve(&self, cache: &Cache, view: &SnapshotView) -> ResolvedTo {
        if view.has_recorded_repository() {
            return cache.resolve(view);
        }

        match view.policy().and_then(|key| self.policies.get(&key)) {
            Some(Some(policy)) => cache.resolve_through(policy),
            // The cache will see the policy's deletion shortly.
            Some(None) => ResolvedTo::Unknown,
            None => cache.resolve(view),
        }
    }

    /// Another Snapshot that is not terminating and references the same data.
    #[must_use]
    pub fn other_reference(
        &self,
        cache: &Cache,
        queue: &QueueKey,
        id: &SnapshotId,
        except: Option<&ObjectKey>,
    ) -> Option<ObjectKey> {
        match &self.references {
            Some(References { ids, snapshots }) if ids.contains(id) => snapshots
                .iter()
                .filter(|view| view.snapshot_id() == Some(id) && cache.could_belong_to(view, queue))
                .map(SnapshotView::key)
                .find(|key| Some(key) != except),
            Some(_) | None => cache.other_reference(queue, id, except),
        }
    }

    /// Like [`Cache::namespace`], using the re-read namespace.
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

/// The current state of a deletion queue.
#[derive(Debug, Clone)]
pub struct ObservedQueue {
    /// The facts for the decision.
    pub queue: DeletionQueue,
    /// The terminating Snapshots and expired entries by UID.
    pub members: HashMap<String, Member>,
    /// The objects that point to this physical repository.
    pub repositories: BTreeMap<RepositoryKey, Arc<RepositoryView>>,
    /// The queue's delete Jobs.
    pub jobs: Vec<BatchJob>,
    /// Members whose data is confirmed deleted, but that could not be removed yet.
    pub done: Vec<Member>,
    /// Positions in `queue.snapshots` by UID.
    index: HashMap<String, usize>,
}

impl ObservedQueue {
    /// `None` for a bin entry.
    #[must_use]
    pub fn snapshot_facts(&self, uid: &str) -> Option<&SnapshotFacts> {
        self.queue.snapshots.get(*self.index.get(uid)?)
    }

    /// `None` for a bin entry.
    #[must_use]
    pub fn snapshot(&self, uid: &str) -> Option<&Arc<SnapshotView>> {
        self.members.get(uid)?.snapshot()
    }

    /// Whether a delete Job includes this member.
    #[must_use]
    pub fn is_in_batch(&self, uid: &str) -> bool {
        is_in_batch(&self.jobs, uid)
    }
}

fn is_in_batch(jobs: &[BatchJob], uid: &str) -> bool {
    jobs.iter()
        .flat_map(|job| &job.members)
        .any(|member| member == uid)
}

/// Collects the state of a deletion queue.
#[must_use]
pub fn queue(
    ctx: &Context,
    key: &QueueKey,
    jobs: &[BatchJob],
    inputs: &QueueInputs,
    uncached: &Uncached,
) -> ObservedQueue {
    let cache = &*ctx.cache;
    let repositories = repositories(cache, key, uncached);
    let sources = Sources {
        cache,
        operator_namespace: &ctx.settings.namespace,
        key,
        misses: &inputs.misses,
        uncached,
        slow_until: ctx.audit.slow_until(),
    };

    let is_done = |member: &Member| is_confirmed(member.deletion()) && !is_in_batch(jobs, member.uid());
    let mut members = HashMap::new();
    let mut done = Vec::new();
    let mut snapshots = Vec::new();
    for pending in cache.pending(key) {
        let member = Member::from(&pending.snapshot);
        if is_done(&member) {
            done.push(member);
        } else {
            snapshots.push(sources.snapshot(&pending));
            members.insert(member.uid().to_owned(), member);
        }
    }

    let mut expired = Vec::new();
    for due in &inputs.expired {
        match still_expired(cache, due, jobs, &repositories) {
            Some(member) if is_done(&member) => done.push(member),
            Some(member) => {
                expired.extend(sources.entry(&member, &due.repository));
                members.insert(member.uid().to_owned(), member);
            }
            None => {}
        }
    }

    let index = snapshots
        .iter()
        .enumerate()
        .map(|(position, facts)| (facts.uid.clone(), position))
        .collect();

    let undelete = members
        .values()
        .filter_map(Member::snapshot)
        .filter(|view| view.annotation(names::UNDELETE).is_some());
    let queue = DeletionQueue {
        repositories: repositories
            .values()
            .map(|view| facts::repository(view))
            .collect(),
        snapshots,
        without_repository: sources.without_repository(),
        latch: inputs.latch.clone(),
        undelete: undelete.map(|view| view.uid().to_owned()).collect(),
        expired,
        live: live_batch(jobs),
        cache: if cache.is_synced() {
            CacheSync::Synced
        } else {
            CacheSync::Cold
        },
        foreign_manager: false,
        crd_terminating: inputs.crd_terminating,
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

    ObservedQueue {
        queue,
        members,
        repositories,
        jobs: jobs.to_vec(),
        done,
        index,
    }
}

/// Reads an expired entry from the cache again, so that the last check before a delete Job sees a request to undelete.
/// That check also sees a failover to a replica, from which the bin never deletes.
fn still_expired(
    cache: &Cache,
    expired: &Expired,
    jobs: &[BatchJob],
    repositories: &BTreeMap<RepositoryKey, Arc<RepositoryView>>,
) -> Option<Member> {
    let entry = cache.bin_entry(&expired.key)?;
    let uid = entry.metadata.uid.as_ref()?;

    let moved = repositories
        .get(&expired.repository)
        .is_some_and(|view| binned::configured_storage_id(view) != entry.spec.snapshot.storage);
    let started = jobs
        .iter()
        .any(|job| job.may_have_started() && job.members.contains(uid));
    if (entry.is_undelete_requested() || moved) && !started {
        return None;
    }

    Some(Member::Entry {
        entry,
        kept_ids: expired.kept.clone(),
    })
}

/// The queue's repository objects. Omits those that an uncached read found deleted or repointed, so that nothing is
/// deleted through them.
fn repositories(
    cache: &Cache,
    key: &QueueKey,
    uncached: &Uncached,
) -> BTreeMap<RepositoryKey, Arc<RepositoryView>> {
    let mut repositories: BTreeMap<_, _> = cache
        .repositories_of(key)
        .into_iter()
        .map(|view| (view.key.clone(), view))
        .collect();

    for (repository, found) in &uncached.repositories {
        if let Some(view) = found
            && belongs_to(view, key)
        {
            repositories.insert(repository.clone(), Arc::clone(view));
        } else {
            repositories.remove(repository);
        }
    }

    repositories
}

/// Whether the cache has an unfinished maintenance or pin Job for the repository.
fn is_maintained(cache: &Cache, key: &QueueKey) -> bool {
    let QueueKey::Physical(id) = key else {
        return false;
    };

    let jobs = cache.jobs(|job| maintained_repository(job) == Some(id) && !job.is_terminal());
    !jobs.is_empty()
}

/// The unique ID of the repository that a maintenance or pin Job works on.
fn maintained_repository(job: &JobView) -> Option<&str> {
    match job.label(names::OP_LABEL)? {
        names::OP_MAINTENANCE => job.annotation(names::MAINTENANCE_REPOSITORY_ID),
        names::OP_PIN => job.annotation(names::PIN_REPOSITORY_ID),
        _ => None,
    }
}

fn max_batch_size(view: &RepositoryView) -> Option<usize> {
    let limit = view.protection().jobs?.max_batch_size?;
    usize::try_from(limit).ok()
}

fn belongs_to(view: &RepositoryView, key: &QueueKey) -> bool {
    match key {
        QueueKey::Physical(id) => view.unique_id() == Some(id),
        QueueKey::Unconnected(key) => view.key == *key && view.unique_id().is_none(),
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
        members: jobs.iter().flat_map(|job| job.members.iter().cloned()).collect(),
        started: jobs.len() > 1 || first.may_have_started(),
        created_at: created.map_or(Timestamp::MAX, |time| time.0),
    })
}

/// Everything from which the facts about a queue's members are derived.
struct Sources<'a> {
    cache: &'a Cache,
    operator_namespace: &'a str,
    key: &'a QueueKey,
    misses: &'a CacheMisses,
    uncached: &'a Uncached,
    /// See [`crate::audit::Audit::slow_until`].
    slow_until: Timestamp,
}

impl Sources<'_> {
    fn snapshot(&self, pending: &Pending) -> SnapshotFacts {
        let view = &pending.snapshot;
        let snapshot_key = view.key();
        let cache = self.cache;

        let repository = self.resolution(view);
        let job_namespace = match &repository {
            Resolution::Resolved(key) => self.job_namespace(key),
            Resolution::Gone | Resolution::Unreadable => JobNamespace::NotSet,
        };
        let other = view.snapshot_id().and_then(|id| {
            self.uncached
                .other_reference(cache, self.key, id, Some(&snapshot_key))
        });
        let sharing = match other {
            Some(other) => Sharing::WithLive(other.to_string()),
            None => Sharing::Alone,
        };

        let owner_uid = view.schedule_owner().map(|owner| owner.uid.as_str());
        let schedule = self.uncached.schedule(cache, self.misses, view);

        let related = Related {
            first_seen: self
                .slow_until
                .clamp(pending.first_seen, pending.first_seen + crate::audit::MAX_DELAY),
            owner: facts::owner(owner_uid, schedule.as_ref().map(|schedule| &schedule.metadata)),
            schedule_cascade: facts::schedule_cascade(owner_uid, schedule.as_ref()),
            namespace: facts::namespace(self.uncached.namespace(cache, &snapshot_key.namespace)),
            sharing,
            mover: self.mover(view),
            job_namespace,
            repository,
        };
        facts::snapshot(view, related)
    }

    /// The deletions that count toward this queue's threshold because their repository is unknown.
    fn without_repository(&self) -> Vec<SnapshotFacts> {
        let unresolved = self.cache.without_repository(self.key);
        let undecodable = self.cache.undecodable_deletions(self.key);

        unresolved
            .iter()
            .map(|pending| self.snapshot(pending))
            .chain(undecodable.iter().map(|pending| self.undecodable(pending)))
            .collect()
    }

    fn entry(&self, member: &Member, repository: &RepositoryKey) -> Option<ExpiredEntry> {
        let id = member.snapshot_id()?;
        let excluded = repository.namespace().is_none()
            && self.uncached.excludes(self.cache, repository, member.tenant());

        Some(ExpiredEntry {
            uid: member.uid().to_owned(),
            snapshot_id: id.to_owned(),
            deleted_at: member.deleted_at()?,
            repository: (!excluded && !member.is_never_seen()).then(|| repository.clone()),
            job_namespace: self.job_namespace(repository),
            shared: self
                .uncached
                .other_reference(self.cache, self.key, id, None)
                .is_some(),
            refused: member.is_cancelled(),
            attempts: member.deletion().map_or(0, |deletion| deletion.attempts),
            next_attempt_at: member.deletion().and_then(|deletion| deletion.next_attempt_at),
            isolated: member.is_isolated(),
            document_bytes: member.document_bytes(),
        })
    }

    fn job_namespace(&self, repository: &RepositoryKey) -> JobNamespace {
        let name = repository.namespace().unwrap_or(self.operator_namespace);
        facts::job_namespace(name, self.uncached.namespace(self.cache, name))
    }

    /// Everything that the spec or status would determine is unknown.
    fn undecodable(&self, pending: &Pending) -> SnapshotFacts {
        SnapshotFacts {
            policy: Policy::Unknown,
            cascade: Cascade::Unknown,
            repository: Resolution::Unreadable,
            mover: OwnMover::Unknown,
            ..self.snapshot(pending)
        }
    }

    fn resolution(&self, view: &Arc<SnapshotView>) -> Resolution {
        if Member::from(view).is_never_seen() {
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
                // (`docs/design/deletion.md#deletion-rules`).
                Some(unique_id) => Resolution::Resolved(RepositoryKey::ClusterRepository {
                    name: format!("(of unique id {unique_id})"),
                }),
                None => Resolution::Resolved(key),
            },
            ResolvedTo::Unknown => Resolution::Unreadable,
            ResolvedTo::Gone => {
                let exists = match view.recorded_repository() {
                    Some(recorded) => self.misses.repositories.contains(&recorded),
                    None => view
                        .policy()
                        .is_some_and(|policy| self.misses.policies.contains(&policy)),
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
        if let Some(found) = missing.as_ref().and_then(|job| self.misses.present_jobs.get(job)) {
            jobs.push(Arc::clone(found));
        }

        let status = if view.snapshot_id().is_some() {
            BackupStatus::Recorded
        } else if missing.is_some_and(|job| !self.misses.absent_jobs.contains(&job)) {
            BackupStatus::UncachedJob
        } else {
            BackupStatus::Unrecorded
        };
        facts::own_mover(&jobs, status)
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
