//! The state shared by all backup controllers: API client, cache, settings and work queues.

use crate::audit::Audit;
use crate::cache::keys::{ObjectKey, QueueKey, RepositoryKey};
use crate::cache::{Cache, Dirty};
use crate::metrics::BackupMetrics;
use crate::recycle_bin::Review;
use crate::repository_state::lock::Locks;
use crate::settings::Settings;
use futures::stream::{BoxStream, StreamExt as _, TryStreamExt as _};
use holdfast_api::class_summary::ClassSummary;
use holdfast_protocol::ids::RepositoryId;
use holdfast_quota::snapshot_quota::SnapshotQuota;
pub use holdfast_runtime::Error;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::events::Events;
use holdfast_runtime::foreign::Foreign;
use holdfast_runtime::leader::{self, Leadership};
use holdfast_runtime::queue::{Backlog, Queue};
use holdfast_runtime::results::Results;
use holdfast_runtime::review::{KubeReviewer, Reviews};
use holdfast_runtime::store::{Record, Store};
use holdfast_runtime::watch;
use holdfast_runtime::write::{Namespaced, Object, Writer};
use kube::runtime::{WatchStreamExt as _, watcher};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Passed to every reconcile.
pub struct Context {
    /// Client for uncached reads.
    pub client: kube::Client,
    /// The watched objects.
    pub cache: Arc<Cache>,
    /// Command-line flags.
    pub settings: Settings,
    /// The wall clock.
    pub clock: Clock,
    /// Whether this replica is the leader.
    pub leadership: Leadership,
    /// Sends every write to the API server.
    pub writer: Writer,
    /// Whether another operator manages the same CRDs.
    pub foreign: Foreign,
    /// Publishes Kubernetes events.
    pub events: Events,
    pub metrics: BackupMetrics,
    /// Who has recently deleted or approved something.
    pub audit: Arc<Audit>,
    /// Snapshot listings and progress uploaded by Jobs.
    pub results: Results,
    /// Where Jobs upload results. `None` until the Service IP and the CA are known.
    pub endpoint: RwLock<Option<Endpoint>>,
    /// The StorageClasses, sorted by name. `None` until they are listed.
    pub storage_classes: RwLock<Option<Vec<ClassSummary>>>,
    /// The cluster ID: the UID of the `kube-system` namespace.
    pub cluster: String,
    /// This process's unique holder identity in Leases.
    pub identity: String,
    pub queues: Queues,
    /// Prevents conflicting Jobs from starting on the same repository.
    pub locks: Locks,
    /// The objects that wait for a concurrency limit.
    pub wait_list: crate::jobs::driver::limits::WaitList,
    /// When a Job last used each repository successfully.
    pub last_success: crate::jobs::driver::last_success::LastSuccess,
    /// The persistent caches that kept a pod from starting.
    pub skipped_caches: crate::jobs::volumes::persistent_cache::SkippedCaches,
    /// The PVCs whose copies and safety backups use a read-only mount, because admission added an `fsGroup` to an earlier
    /// pod. Kept in memory only. After an operator restart, the next backup of each PVC is retried once.
    pub read_only_sources: Mutex<HashSet<ObjectKey>>,
    /// Quota accounting, if it is enabled.
    pub quota: OnceLock<Arc<dyn SnapshotQuota>>,
    /// What makes room for the backups that wait for quota, by namespace.
    pub quota_verdicts: Mutex<HashMap<String, crate::backup::verdict::LastVerdict>>,
    /// What earlier reconciles found in each recycle bin, by the repository's unique ID.
    pub bin_reviews: Mutex<HashMap<RepositoryId, Review>>,
    /// What earlier reconciles found out about the PVCs of each repository.
    pub health: Mutex<HashMap<RepositoryKey, Arc<tokio::sync::Mutex<crate::health::Tracker>>>>,
    /// The backups that have just started, which the cache may not show yet.
    pub starting_backups: Mutex<HashMap<crate::cache::keys::TargetKey, crate::backup::overlap::Claim>>,
    /// When this process first looked for due verifications.
    pub verifying_since: OnceLock<jiff::Timestamp>,
    /// The backup hooks that this process is running.
    pub hooks: crate::backup::exec::HookRunner,
    /// The Restores that can be deleted without leaving their PVC half restored.
    pub unstarted_restores: crate::restore::cancel::UnstartedRestores,
    /// The workloads that were last listed for a PVC whose backups have stopped.
    pub last_workloads: Mutex<Option<Arc<crate::health::WorkloadListing>>>,
    /// Notified whenever a backup uses a VolumeSnapshot, which shows that the optional CRD is installed.
    pub volume_snapshot_used: tokio::sync::Notify,
}

impl Context {
    /// Creates a context with an empty cache and the system clock. Tests override fields with struct update syntax.
    #[must_use]
    pub fn new(client: kube::Client, settings: Settings, leadership: Leadership, cluster: &str) -> Self {
        let reviews = Reviews::new(Arc::new(KubeReviewer::new(client.clone())));
        Self {
            cache: Cache::new(),
            clock: Clock::system(),
            writer: Writer::new(client.clone(), leadership.clone()),
            foreign: if settings.backup_enabled {
                Foreign::unknown()
            } else {
                Foreign::none()
            },
            events: Events::new(client.clone(), &settings.pod_name),
            metrics: BackupMetrics::new(Arc::default()),
            audit: Arc::default(),
            results: Results::new(
                reviews,
                leadership.clone(),
                settings.workload_identity_service_accounts.clone(),
            ),
            endpoint: RwLock::default(),
            storage_classes: RwLock::default(),
            cluster: cluster.to_owned(),
            identity: leader::identity(&settings.pod_name),
            queues: Queues::new(settings.reconcile_concurrency),
            locks: Locks::default(),
            wait_list: Default::default(),
            last_success: Default::default(),
            skipped_caches: Default::default(),
            starting_backups: Mutex::default(),
            read_only_sources: Mutex::default(),
            quota: OnceLock::new(),
            quota_verdicts: Mutex::default(),
            bin_reviews: Mutex::default(),
            health: Mutex::default(),
            last_workloads: Mutex::default(),
            verifying_since: OnceLock::new(),
            hooks: Default::default(),
            unstarted_restores: Default::default(),
            volume_snapshot_used: Default::default(),
            client,
            settings,
            leadership,
        }
    }

    /// Returns an uncached client for one kind in a namespace.
    #[must_use]
    pub fn api<K: Namespaced>(&self, namespace: &str) -> kube::Api<K> {
        kube::Api::namespaced(self.client.clone(), namespace)
    }

    /// Watches the objects that match a label selector in all namespaces, without caching them. The stream yields each
    /// object that is listed, changed or deleted. It logs and retries errors, and never ends.
    pub fn changes<K>(&self, kind: K::DynamicType, selector: &str) -> BoxStream<'static, K>
    where
        K: Object<DynamicType: Send> + Send + 'static,
    {
        self.changes_with(
            kind,
            watch::config(self.settings.streaming_lists).labels(selector),
        )
    }

    /// Like [`Self::changes`], with any selectors.
    pub fn changes_with<K>(&self, kind: K::DynamicType, config: watcher::Config) -> BoxStream<'static, K>
    where
        K: Object<DynamicType: Send> + Send + 'static,
    {
        let plural = K::plural(&kind).into_owned();
        watch::stream::<K>(self.client.clone(), kind, config, &self.events, &self.leadership)
            .touched_objects()
            .inspect_err(move |error| tracing::warn!(%error, "cannot watch {plural}; retrying"))
            .filter_map(|change| std::future::ready(change.ok().and_then(|object| object.0.ok())))
            .boxed()
    }

    /// Returns a client for the ConfigMaps in which the operator stores state of type `T`.
    #[must_use]
    pub fn store<T: Record>(&self) -> Store<T> {
        Store::new(&self.client, &self.writer, &self.settings.namespace, &self.clock)
    }
}

/// The HTTPS endpoint to which Jobs upload results.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The address of the Service.
    pub address: SocketAddr,
    /// The DNS name in the server certificate.
    pub server_name: String,
    /// CA bundle, PEM.
    pub ca: String,
}

/// One work queue per controller.
#[derive(Default)]
pub struct Queues {
    /// Repositories of both kinds.
    pub repositories: Arc<Queue<RepositoryKey>>,
    /// Repositories whose PVCs or namespaces may have changed their health.
    pub health: Arc<Queue<RepositoryKey>>,
    /// Namespaces whose ConfigMap of ClusterRepositories may be outdated.
    pub namespaces: Arc<Queue<String>>,
    /// PVCs whose record of scheduled backups may be outdated.
    pub pvcs: Arc<Queue<ObjectKey>>,
    pub policies: Arc<Queue<ObjectKey>>,
    pub schedules: Arc<Queue<ObjectKey>>,
    /// Snapshots that are not being deleted.
    pub snapshots: Arc<Queue<ObjectKey>>,
    pub restores: Arc<Queue<ObjectKey>>,
    pub maintenances: Arc<Queue<ObjectKey>>,
    pub replications: Arc<Queue<ObjectKey>>,
    /// Repositories with pending deletions.
    pub deletions: Arc<Queue<QueueKey>>,
}

impl Queues {
    /// For the kinds that tenants write, a namespace gets three quarters of the `workers`
    /// (`docs/design/runtime.md#tenant-isolation`).
    fn new(workers: usize) -> Self {
        let limit = (workers * 3 / 4).max(1);
        let limited = || Arc::new(Queue::<ObjectKey>::with_limit(limit, |key| &key.namespace));
        Self {
            pvcs: limited(),
            policies: limited(),
            schedules: limited(),
            snapshots: limited(),
            restores: limited(),
            ..Self::default()
        }
    }

    /// The backlog of each queue.
    #[must_use]
    pub fn backlogs(&self) -> Vec<Backlog> {
        vec![
            self.repositories.backlog(),
            self.health.backlog(),
            self.namespaces.backlog(),
            self.pvcs.backlog(),
            self.policies.backlog(),
            self.schedules.backlog(),
            self.snapshots.backlog(),
            self.restores.backlog(),
            self.maintenances.backlog(),
            self.replications.backlog(),
            self.deletions.backlog(),
        ]
    }

    /// Enqueues keys. Expensive reconciles are delayed briefly to coalesce bursts of events.
    pub fn add(&self, dirty: BTreeSet<Dirty>) {
        const SHORT_DELAY: Duration = Duration::from_millis(200);
        const MEDIUM_DELAY: Duration = Duration::from_millis(500);
        const LONG_DELAY: Duration = Duration::from_secs(1);

        for key in dirty {
            match key {
                Dirty::Repository(key) => self.repositories.add(key),
                Dirty::Health(key) => self.health.add_after(key, MEDIUM_DELAY),
                Dirty::Policy(key) => self.policies.add_after(key, LONG_DELAY),
                Dirty::Schedule(key) => self.schedules.add_after(key, MEDIUM_DELAY),
                Dirty::Namespace(name) => self.namespaces.add(name),
                Dirty::Pvc(key) => self.pvcs.add_after(key, MEDIUM_DELAY),
                Dirty::Snapshot(key) => self.snapshots.add(key),
                Dirty::CompressedSnapshots(keys) => self.snapshots.set_background(keys),
                Dirty::Replication(key) => self.replications.add(key),
                Dirty::Restore(key) => self.restores.add(key),
                Dirty::Maintenance(key) => self.maintenances.add_after(key, SHORT_DELAY),
                Dirty::DeletionQueue(key) => self.deletions.add_after(key, SHORT_DELAY),
            }
        }
    }
}
