//! Backup storage quota: tracks how much each namespace stores and enforces ResourceQuota limits on it.
//!
//! Usage comes from the ledger, a set of cluster-scoped Artifact objects that outlive the Backups they
//! describe (`docs/design/quota.md`).
//!
//! - [`watch`] feeds the [`cache`].
//! - [`ledger`] maintains the Artifacts, and [`inventory`] corrects them from bucket listings.
//! - [`publisher`] writes usage into ResourceQuota status.
//! - [`admission`] rejects BackupJobs that exceed a limit.
//! - `snapshots` charges and admits Holdfast's own Snapshots, which the backup controllers report through
//!   [`snapshot_quota`].
//!
//! Only the leader writes. Usage is unknown, and is not published, until the initial sync completes.
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod admission;
pub mod cache;
pub mod crds;
mod exporter;
pub mod inventory;
pub mod ledger;
mod marker;
pub mod metrics;
pub mod publisher;
pub mod settings;
pub mod snapshot_quota;
mod snapshots;
#[cfg(test)]
mod testing;
pub mod watch;
pub mod watch_health;
pub mod work;

pub use exporter::Exporter;
pub use work::start;

use cache::{Cache, Change, Dirty, Kind, Observed};
use holdfast_api::{Artifact, names};
use holdfast_quota_core::admission::LedgerState;
use holdfast_quota_core::unaccounted::Unaccounted;
use holdfast_quota_core::{Dimensions, Usage};
use holdfast_runtime::clock::Clock;
use holdfast_runtime::events::Events;
use holdfast_runtime::leader::Leadership;
use holdfast_runtime::metrics::Metrics;
use holdfast_runtime::queue::Queue;
use holdfast_runtime::write::Writer;
use ledger::Item;
use ledger::backlog::Backlog;
use ledger::cache::{Affected, LedgerCache, OnLoss};
use parking_lot::Mutex;
use settings::QuotaSettings;
use std::collections::BTreeSet;
use std::sync::Arc;
use watch_health::WatchHealth;

/// The ResourceQuota keys of the two backup limits.
pub const DIMENSIONS: Dimensions<'static> = Dimensions {
    size: names::QUOTA_SIZE,
    count: names::QUOTA_COUNT,
};

/// State shared by the quota controllers.
pub struct QuotaContext {
    /// The operator's Kubernetes client.
    pub client: kube::Client,
    pub settings: QuotaSettings,
    /// The wall clock.
    pub clock: Clock,
    /// Whether this process may write.
    pub leadership: Leadership,
    /// The Kubernetes event recorder.
    pub events: Events,
    pub metrics: Arc<Exporter>,
    /// Sends every write to the API server.
    pub writer: Writer,
    pub cache: Arc<Cache>,
    /// Detects stalled watches.
    pub watch_health: Arc<WatchHealth>,
    /// The cached ledger.
    pub ledger: LedgerCache,
    /// Observed changes that await a ledger write.
    pub backlog: Backlog,
    /// The ledger controller's work queue.
    pub items: Arc<Queue<Item>>,
    /// The publisher's work queue.
    pub namespaces: Arc<Queue<String>>,
    /// The publisher's in-memory state.
    publish_state: Mutex<publisher::PublishState>,
    /// Stored bytes that match no record, from bucket listings.
    unaccounted: Mutex<Unaccounted>,
    /// Access to Holdfast's own Snapshots.
    snapshots: snapshots::Snapshots,
}

impl QuotaContext {
    /// Creates the context. Call [`start`] to run the watches and workers.
    #[must_use]
    pub fn new(
        client: kube::Client,
        settings: QuotaSettings,
        clock: Clock,
        leadership: Leadership,
        events: Events,
        metrics: Arc<Metrics>,
    ) -> Arc<Self> {
        Arc::new(Self {
            writer: Writer::new(client.clone(), leadership.clone()),
            client,
            settings,
            clock,
            leadership,
            events,
            metrics: Exporter::new(metrics),
            cache: Cache::new(),
            watch_health: Arc::default(),
            ledger: LedgerCache::default(),
            backlog: Backlog::default(),
            items: Queue::new(),
            namespaces: Queue::new(),
            publish_state: Mutex::default(),
            unaccounted: Mutex::default(),
            snapshots: snapshots::Snapshots::default(),
        })
    }

    /// Whether this replica is the leader and has compared a complete cache with the ledger.
    fn may_write(&self) -> bool {
        self.leadership.is_leader() && self.cache.is_complete() && self.backlog.has_resynced()
    }

    /// Applies a watch event and queues the affected items.
    pub fn observe(&self, change: Change) {
        // A standby replica resyncs everything when it becomes leader.
        if !self.leadership.is_leader() {
            self.cache.apply(change);
            self.cache.forget_start_times();
            return;
        }

        // Add to the backlog first: the webhook treats a cached job that is not in the backlog as recorded.
        if let Change::Set(Observed::Job(view)) = &change
            && !self.cache.has_job(&view.uid)
        {
            let namespace = view.namespace.to_string();
            self.backlog
                .track(&Item::Job(Arc::clone(&view.uid)), Some(namespace));
        }

        for dirty in self.cache.apply(change) {
            self.dispatch(dirty);
        }
    }

    fn dispatch(&self, dirty: Dirty) {
        match dirty {
            // The resync compares every Backup, so queueing the initial list would only cost memory and CPU.
            Dirty::Backup(_) if !self.backlog.has_started() => {}
            Dirty::Backup(uid) => self.track(Item::Backup(uid)),
            Dirty::Job(uid) => self.track(Item::Job(uid)),
            Dirty::Namespace(name) => {
                self.queue_publish_with_ancestor(&name);
                self.track(Item::Namespace(name));
            }
            Dirty::Quotas(namespace) => {
                snapshots::queue(self, &namespace);
                self.queue_publish(namespace);
            }
            Dirty::Location(at) => {
                let names = self.ledger.read(|ledger| ledger::at_location(ledger, &at));
                if names.is_empty() {
                    self.cache.forget_location(&at);
                }
                for name in names {
                    self.items.add(Item::Record(name));
                }
            }
            Dirty::Run(job) => {
                let uids: Vec<Arc<str>> = self.ledger.read(|ledger| {
                    ledger
                        .runs_named(&job.namespace, &job.name)
                        .map(|run| run.name.as_str().into())
                        .collect()
                });
                for uid in uids {
                    self.items.add(Item::Job(uid));
                }
            }
            Dirty::Strategy(strategy) => self.items.add(Item::Strategy(strategy)),
        }
    }

    /// Adds an item to the backlog and the work queue.
    fn track(&self, item: Item) {
        self.backlog.track(&item, self.namespace_of(&item));
        self.items.add(item);
    }

    /// The namespace of an item's object, or else of its record.
    fn namespace_of(&self, item: &Item) -> Option<String> {
        let of_recorded_backup = |uid: &str| {
            self.ledger.read(|ledger| {
                ledger
                    .of_backup(uid)
                    .next()
                    .map(|record| record.namespace().to_owned())
            })
        };
        let of_record = |name: &str| {
            self.ledger
                .read(|ledger| ledger.get(name).map(|record| record.namespace().to_owned()))
        };

        match item {
            Item::Backup(uid) => match self.cache.backup(uid) {
                Some(view) => Some(view.namespace.to_string()),
                None => of_recorded_backup(uid),
            },
            Item::Job(uid) => match self.cache.job(uid) {
                Some(view) => Some(view.namespace.to_string()),
                None => of_record(uid),
            },
            Item::Record(name) => of_record(name),
            Item::Namespace(name) | Item::Snapshots(name) => Some(name.clone()),
            Item::Strategy(_) => None,
        }
    }

    /// Queues a debounced update of the namespace's ResourceQuotas.
    pub fn queue_publish(&self, namespace: String) {
        self.namespaces.add_after(namespace, self.settings.debounce);
    }

    /// Also queues the ancestor that inherits the namespace's usage.
    fn queue_publish_with_ancestor(&self, namespace: &str) {
        let live = self.cache.namespaces();
        if let Some(ancestor) = holdfast_quota_core::tenancy::nearest_existing_ancestor(namespace, &live) {
            self.queue_publish(ancestor.to_owned());
        }
        self.queue_publish(namespace.to_owned());
    }

    fn on_loss(&self) -> OnLoss {
        if self.leadership.is_leader() {
            OnLoss::Recreate
        } else {
            OnLoss::Forget
        }
    }

    fn queue_affected(&self, affected: Affected) {
        if !self.leadership.is_leader() {
            return;
        }

        for namespace in affected.namespaces {
            if self.cache.namespace(&namespace).is_some() {
                self.queue_publish(namespace);
            } else {
                self.queue_publish_with_ancestor(&namespace);
            }
        }

        for name in affected.lost {
            tracing::warn!(name, "another client deleted an Artifact; recreating it");
            self.track(Item::Record(name.into()));
        }
    }

    /// Marks the start of an Artifact relist.
    pub fn records_list_begins(&self) {
        self.ledger.list_begins();
    }

    /// Marks the end of an Artifact relist.
    pub fn records_list_ends(&self) {
        let affected = self.ledger.list_ends(self.on_loss());
        self.queue_affected(affected);
    }

    /// Handles an added or modified Artifact.
    pub fn record_seen(&self, artifact: &Artifact) {
        let affected = self.ledger.seen(artifact);
        self.queue_affected(affected);
    }

    /// Handles a deleted Artifact.
    pub fn record_deleted(&self, artifact: &Artifact) {
        let affected = self.ledger.deleted(artifact, self.on_loss());
        self.queue_affected(affected);
    }

    /// Replaces the unaccounted bytes and queues the affected namespaces.
    pub fn set_unaccounted(&self, all: Unaccounted) {
        let before = {
            let mut known = self.unaccounted.lock();
            std::mem::replace(&mut *known, all.clone())
        };

        // Also check every namespace with a quota. One that neither report names changes from unknown to zero when the
        // first listing completes.
        let quotas = self.cache.namespaces_with_quotas();
        let named = before.namespaces().chain(all.namespaces()).map(str::to_owned);
        let candidates: BTreeSet<String> = named.chain(quotas).collect();

        for namespace in candidates {
            if before.of_namespace(&namespace) != all.of_namespace(&namespace) {
                self.queue_publish(namespace);
            }
        }
    }

    fn unaccounted(&self, namespace: &str) -> Option<i64> {
        let known = self.unaccounted.lock();
        known.of_namespace(namespace)
    }

    /// The kinds that affect usage and whose watch has stalled.
    #[must_use]
    pub fn stalled_kinds(&self) -> Vec<Kind> {
        let watched = Kind::FIXED.into_iter().filter(|kind| self.cache.is_synced(kind));
        watched
            .filter(|kind| self.watch_health.is_stalled(kind))
            .collect()
    }

    /// Whether a namespace's usage is current, not yet synced, or stale because of a stalled watch or an old
    /// backlog.
    #[must_use]
    pub fn ledger_state(&self, namespace: &str, usage: Usage) -> LedgerState {
        if !self.cache.is_complete() || !self.backlog.is_synced(namespace) {
            return LedgerState::LedgerNotSynced;
        }
        if self.backlog.is_stale(namespace) || !self.stalled_kinds().is_empty() {
            return LedgerState::Stale;
        }

        LedgerState::Current(usage)
    }

    /// A namespace's charged usage, including inherited usage.
    #[must_use]
    pub fn usage(&self, namespace: &str) -> Usage {
        let tenants = self.cache.tenants();
        self.ledger.read(|ledger| tenants.charged(ledger, namespace))
    }
}
