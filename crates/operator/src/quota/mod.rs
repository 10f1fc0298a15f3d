//! Backup storage quota: tracks how much each namespace stores and enforces ResourceQuota limits on it.
//!
//! Usage comes from the ledger, a set of cluster-scoped Artifact objects that outlive the Backups they
//! describe (`docs/design.md` section 4).
//!
//! - [`watch`] feeds the [`cache`].
//! - [`ledger`] maintains the Artifacts, and [`enumerate`] corrects them from bucket listings.
//! - [`publisher`] writes usage into ResourceQuota status.
//! - [`gate`] rejects BackupJobs that exceed a limit.
//!
//! Only the leader writes. Usage is unknown, and is not published, until the initial sync completes.

pub mod book;
pub mod cache;
pub mod definitions;
pub mod enumerate;
pub mod gate;
pub mod ledger;
mod marker;
pub mod metrics;
mod moment;
pub mod publish;
pub mod pulse;
pub mod settings;
pub mod watch;
pub mod work;

use crate::runtime::clock::Clock;
use crate::runtime::events::Events;
use crate::runtime::leader::Leadership;
use crate::runtime::metrics::Metrics;
use crate::runtime::queue::Queue;
use book::{Book, Touched};
use cache::{Cache, Change, Dirty, Kind, Observed};
use holdfast_api::{Artifact, names};
use holdfast_core::quota::gate::Knowledge;
use holdfast_core::quota::unaccounted::Unaccounted;
use holdfast_core::quota::{Dimensions, Figures};
use ledger::Item;
use ledger::arrears::Arrears;
use pulse::Pulse;
use settings::AccountSettings;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

/// The ResourceQuota keys of the two backup limits.
pub const DIMENSIONS: Dimensions<'static> = Dimensions {
    size: names::QUOTA_SIZE,
    count: names::QUOTA_COUNT,
};

/// State shared by the quota controllers.
pub struct Account {
    /// The operator's Kubernetes client.
    pub client: kube::Client,
    /// Startup configuration.
    pub settings: AccountSettings,
    /// The wall clock.
    pub clock: Clock,
    /// Whether this process may write.
    pub leadership: Leadership,
    /// The Kubernetes event recorder.
    pub events: Events,
    /// Prometheus metrics.
    pub metrics: Arc<Metrics>,
    /// The watch cache.
    pub cache: Arc<Cache>,
    /// Detects stalled watches.
    pub pulse: Arc<Pulse>,
    /// The cached ledger.
    pub book: Book,
    /// Observed changes that await a ledger write.
    pub arrears: Arrears,
    /// The ledger controller's work queue.
    pub items: Arc<Queue<Item>>,
    /// The publisher's work queue.
    pub namespaces: Arc<Queue<String>>,
    /// The publisher's in-memory state.
    desk: Mutex<publish::Desk>,
    /// Stored bytes that match no record, from bucket listings.
    unaccounted: Mutex<Unaccounted>,
}

impl Account {
    /// Creates the context. Call [`start`] to run the watches and workers.
    #[must_use]
    pub fn new(
        client: kube::Client,
        settings: AccountSettings,
        clock: Clock,
        leadership: Leadership,
        events: Events,
        metrics: Arc<Metrics>,
    ) -> Arc<Self> {
        Arc::new(Self {
            client,
            settings,
            clock,
            leadership,
            events,
            metrics,
            cache: Cache::new(),
            pulse: Arc::default(),
            book: Book::default(),
            arrears: Arrears::default(),
            items: Queue::new(),
            namespaces: Queue::new(),
            desk: Mutex::default(),
            unaccounted: Mutex::default(),
        })
    }

    /// Applies a watch event and queues the affected items.
    pub fn observe(&self, change: Change) {
        // A standby replica resyncs everything when it becomes leader.
        if !self.leadership.is_leader() {
            self.cache.apply(change);
            self.cache.forget_all_begun();
            return;
        }
        // Add to the backlog first: the webhook treats a cached job that is not in the backlog as recorded.
        if let Change::Set(Observed::Job(view)) = &change
            && !self.cache.has_job(&view.uid)
        {
            let namespace = view.namespace.to_string();
            self.arrears
                .owe(&Item::Job(Arc::clone(&view.uid)), Some(namespace));
        }
        for one in self.cache.apply(change) {
            self.distribute(one);
        }
    }

    fn distribute(&self, dirty: Dirty) {
        match dirty {
            Dirty::Backup(uid) => self.owe(Item::Backup(uid)),
            Dirty::Job(uid) => self.owe(Item::Job(uid)),
            Dirty::Namespace(name) => {
                self.touch_family(&name);
                self.owe(Item::Namespace(name));
            }
            Dirty::Quotas(namespace) => self.touch(namespace),
            Dirty::Location(at) => {
                let names = self.book.read(|ledger| ledger::at_location(ledger, &at));
                if names.is_empty() {
                    self.cache.forget_location(&at);
                }
                names
                    .into_iter()
                    .for_each(|name| self.items.add(Item::Record(name)));
            }
            Dirty::Run(namespace, job) => {
                let uids: Vec<Arc<str>> = self.book.read(|ledger| {
                    ledger
                        .runs_named(&namespace, &job)
                        .map(|run| run.name.as_str().into())
                        .collect()
                });
                uids.into_iter().for_each(|uid| self.items.add(Item::Job(uid)));
            }
            Dirty::Strategy(strategy) => self.items.add(Item::Strategy(strategy)),
        }
    }

    /// Adds an item to the backlog and the work queue.
    fn owe(&self, item: Item) {
        self.arrears.owe(&item, self.namespace_of(&item));
        self.items.add(item);
    }

    fn namespace_of(&self, item: &Item) -> Option<String> {
        let recorded = |uid: &str| {
            self.book.read(|ledger| {
                ledger
                    .of_backup(uid)
                    .next()
                    .map(|record| record.namespace().to_owned())
            })
        };
        let named = |name: &str| {
            self.book
                .read(|ledger| ledger.get(name).map(|record| record.namespace().to_owned()))
        };
        match item {
            Item::Backup(uid) => match self.cache.backup(uid) {
                Some(view) => Some(view.namespace.to_string()),
                None => recorded(uid),
            },
            Item::Job(uid) => match self.cache.job(uid) {
                Some(view) => Some(view.namespace.to_string()),
                None => named(uid),
            },
            Item::Record(name) => named(name),
            Item::Namespace(name) => Some(name.clone()),
            Item::Strategy(_) => None,
        }
    }

    /// Queues a debounced update of the namespace's ResourceQuotas.
    pub fn touch(&self, namespace: String) {
        self.namespaces.add_after(namespace, self.settings.debounce);
    }

    /// Also queues the ancestor that inherits the namespace's usage.
    fn touch_family(&self, namespace: &str) {
        let live = self.cache.namespaces();
        if let Some(heir) = holdfast_core::quota::tenancy::nearest_living_ancestor(namespace, &live) {
            self.touch(heir.to_owned());
        }
        self.touch(namespace.to_owned());
    }

    fn touched(&self, touched: Touched) {
        if !self.leadership.is_leader() {
            return;
        }
        for namespace in touched.namespaces {
            if self.cache.namespace(&namespace).is_some() {
                self.touch(namespace);
            } else {
                self.touch_family(&namespace);
            }
        }
        for name in touched.lost {
            tracing::warn!(name, "another client deleted an Artifact; recreating it");
            self.owe(Item::Record(name.into()));
        }
    }

    /// Marks the start of an Artifact relist.
    pub fn records_list_begins(&self) {
        self.book.list_begins();
    }

    /// Marks the end of an Artifact relist.
    pub fn records_list_ends(&self) {
        let touched = self.book.list_ends(self.leadership.is_leader());
        self.touched(touched);
    }

    /// Handles an added or modified Artifact.
    pub fn record_seen(&self, artifact: &Artifact) {
        let touched = self.book.seen(artifact);
        self.touched(touched);
    }

    /// Handles a deleted Artifact.
    pub fn record_gone(&self, artifact: &Artifact) {
        let touched = self.book.deleted(artifact, self.leadership.is_leader());
        self.touched(touched);
    }

    /// Replaces the unaccounted bytes and queues the affected namespaces.
    pub fn set_unaccounted(&self, all: Unaccounted) {
        let before = {
            let mut known = self.unaccounted.lock().unwrap_or_else(PoisonError::into_inner);
            std::mem::replace(&mut *known, all.clone())
        };
        // A namespace in neither report can still change between zero and unknown.
        let quotas = self.cache.namespaces_with_quotas();
        let named = before.namespaces().chain(all.namespaces()).map(str::to_owned);
        let all_of_them: BTreeSet<String> = named.chain(quotas).collect();
        let is_other = |namespace: &String| before.of_namespace(namespace) != all.of_namespace(namespace);
        let concerned = all_of_them.into_iter().filter(is_other);
        concerned.for_each(|namespace| self.touch(namespace));
    }

    fn unaccounted(&self, namespace: &str) -> Option<i64> {
        let known = self.unaccounted.lock().unwrap_or_else(PoisonError::into_inner);
        known.of_namespace(namespace)
    }

    /// The kinds that affect usage and whose watch has stalled.
    #[must_use]
    pub fn silent_kinds(&self) -> Vec<Kind> {
        let watched = Kind::FIXED.into_iter().filter(|kind| self.cache.is_synced(kind));
        watched.filter(|kind| self.pulse.is_silent(kind)).collect()
    }

    /// Whether a namespace's usage is current, not yet synced, or stale because of a stalled watch or an old
    /// backlog.
    #[must_use]
    pub fn knowledge(&self, namespace: &str, figures: Figures) -> Knowledge {
        if !self.cache.is_complete() || !self.arrears.is_added_up(namespace) {
            return Knowledge::NotYetCounted;
        }
        if self.arrears.is_stale(namespace) || !self.silent_kinds().is_empty() {
            return Knowledge::Stale;
        }
        Knowledge::Current(figures)
    }

    /// A namespace's charged usage, including inherited usage.
    #[must_use]
    pub fn figures(&self, namespace: &str) -> Figures {
        self.published(namespace).charged()
    }
}

pub use work::start;
