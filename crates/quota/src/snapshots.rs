//! Maintains the Artifact objects that charge Holdfast's own Snapshots to a namespace's quota, and tells the backup
//! controllers whether a new backup fits (`docs/design/quota.md#holdfast-snapshots`).
//!
//! A Snapshot event only queues its namespace, so a burst of events costs one comparison. A quota check reads
//! only the Snapshots that are running or have changed since the last comparison.

use super::cache::Kind;
use super::ledger::cache::LedgerWrite;
use super::ledger::{Item, SYNC_REQUEUE, persist};
use super::{DIMENSIONS, QuotaContext};
use crate::snapshot_quota::{EstimateHandler, SnapshotLookup, SnapshotQuota};
use futures::future::BoxFuture;
use holdfast_core::ids::RepositoryId;
use holdfast_quota_core::admission::{Decision, LedgerState};
use holdfast_quota_core::reservations::Reservations;
use holdfast_quota_core::snapshots::{
    self, LimitUsage, Limits, Listing, Run, Runs, SnapshotFact, Stage, Tenant,
};
use holdfast_quota_core::tenancy::ancestors;
use holdfast_quota_core::{Change, Dimension, Ledger, Location, Record};
use holdfast_runtime::Error;
use holdfast_runtime::queue::Next;
use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

/// How long Snapshot events are collected before a comparison.
const DEBOUNCE: Duration = Duration::from_millis(200);
/// How often a listing is evaluated again after a write conflict.
const MAX_ATTEMPTS: usize = 20;
/// The most changed Snapshots that are remembered per namespace.
const MAX_CHANGED: usize = 1_000;

/// In-memory state, which is safe to lose.
#[derive(Default)]
pub(crate) struct Snapshots {
    lookup: OnceLock<SnapshotLookup>,
    on_estimate: OnceLock<EstimateHandler>,
    /// Taken before the cache and ledger locks.
    namespaces: Mutex<AllPending>,
    /// See [`Self::lock_artifacts`].
    artifact_locks: Mutex<HashMap<String, Arc<AsyncMutex<()>>>>,
}

/// The state of each namespace that has any.
pub(crate) type AllPending = HashMap<String, Pending>;

#[derive(Default, PartialEq)]
pub(crate) struct Pending {
    pub runs: Runs,
    /// Confirmed deletions that are not written yet.
    deleted: BTreeSet<Location>,
    /// `None` without a backup quota, or after too many changes.
    unrecorded: Option<Unrecorded>,
}

/// The names of the Snapshots whose Artifacts may be out of date.
#[derive(Default, PartialEq)]
struct Unrecorded {
    /// Whether a comparison has covered all other Snapshots.
    is_complete: bool,
    /// Changed before the current comparison started.
    comparing: BTreeSet<String>,
    /// Changed since then.
    changed: BTreeSet<String>,
}

impl Pending {
    fn mark_changed(&mut self, name: &str) {
        if let Some(unrecorded) = &mut self.unrecorded {
            unrecorded.changed.insert(name.to_owned());
        }
        self.unrecorded
            .take_if(|names| names.changed.len() + names.comparing.len() > MAX_CHANGED);
    }

    /// Returns the Snapshots that a quota check must read; `None` means all. Call before refreshing the runs: the cache
    /// can show that a run has finished before the change is reported, so every run is marked as changed.
    fn names_to_check(&mut self) -> Option<BTreeSet<String>> {
        let unrecorded = self.unrecorded.as_mut()?;
        unrecorded.changed.extend(self.runs.names().cloned());
        unrecorded
            .is_complete
            .then(|| &unrecorded.changed | &unrecorded.comparing)
    }

    /// Call before reading the Snapshots of a namespace that has a limit.
    fn start_comparison(&mut self) {
        let unrecorded = self.unrecorded.get_or_insert_default();
        unrecorded.comparing.append(&mut unrecorded.changed);
    }

    /// Call once the Artifacts match `facts`.
    fn finish_comparison(&mut self, facts: &[SnapshotFact]) {
        if let Some(unrecorded) = &mut self.unrecorded {
            unrecorded.is_complete = true;
            unrecorded.comparing.clear();
            let running = facts.iter().filter(|fact| fact.stage == Stage::Running);
            unrecorded.changed.extend(running.map(|fact| fact.name.clone()));
        }
    }
}

impl Snapshots {
    fn facts(&self, namespace: &str, only: Option<&BTreeSet<String>>) -> Option<Vec<SnapshotFact>> {
        self.lookup.get()?(namespace, only)
    }

    /// Changes the state of a namespace, and drops that state if it is empty afterwards.
    fn with<T>(&self, namespace: &str, change: impl FnOnce(&mut Pending) -> T) -> T {
        let mut all = self.namespaces.lock();
        let pending = all.entry(namespace.to_owned()).or_default();
        let result = change(pending);
        if *pending == Pending::default() {
            all.remove(namespace);
        }
        result
    }

    /// Keeps a comparison and a listing from writing the Artifacts of a namespace at the same time.
    ///
    /// A comparison moves a charge between two Artifacts with two writes. If a listing made the second write conflict, both
    /// Artifacts would keep the charge until the next scan.
    async fn lock_artifacts(&self, namespace: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.artifact_locks.lock();
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            Arc::clone(locks.entry(namespace.to_owned()).or_default())
        };

        lock.lock_owned().await
    }

    /// Locks the state of all namespaces.
    pub fn lock(&self) -> MutexGuard<'_, AllPending> {
        self.namespaces.lock()
    }
}

/// The namespaces that may be charged for Snapshots. Empty if the backup controllers are disabled.
pub(crate) fn namespaces(ctx: &QuotaContext) -> BTreeSet<String> {
    if ctx.snapshots.lookup.get().is_none() {
        return BTreeSet::new();
    }

    let tenants = ctx.cache.tenants();
    let mut all: BTreeSet<String> = tenants
        .live
        .iter()
        .filter(|name| tenants.is_limited(name))
        .cloned()
        .collect();
    ctx.ledger
        .read(|ledger| all.extend(ledger.namespaces().map(str::to_owned)));
    all
}

/// Queues a comparison of the namespace's Snapshots with its Artifacts.
pub(crate) fn queue(ctx: &QuotaContext, namespace: &str) {
    if ctx.snapshots.lookup.get().is_some() && ctx.leadership.is_leader() {
        let item = Item::Snapshots(namespace.to_owned());
        ctx.backlog.track(&item, Some(namespace.to_owned()));
        ctx.items.add_after(item, DEBOUNCE);
    }
}

/// Updates the Artifacts of a namespace from its Snapshots and its confirmed deletions.
pub(crate) async fn reconcile(ctx: &QuotaContext, namespace: &str) -> Result<Next, Error> {
    let _artifacts = ctx.snapshots.lock_artifacts(namespace).await;

    let limited = ctx.is_limited(namespace) == Some(true);
    let deleted = ctx.snapshots.with(namespace, |pending| {
        if limited {
            pending.start_comparison();
        } else {
            pending.unrecorded = None;
        }
        pending.deleted.clone()
    });
    let Some(facts) = ctx.snapshots.facts(namespace, None) else {
        return Ok(Next::After(SYNC_REQUEUE));
    };

    let waiting = facts
        .iter()
        .filter(|fact| limited && fact.stage == Stage::Waiting)
        .count();
    ctx.metrics.quota.waiting_snapshots(namespace, waiting);

    let tenant = Tenant {
        namespace,
        limited,
        snapshots: &facts,
        only: None,
    };
    let now = ctx.clock.now();
    let charges = ctx.ledger.decide(|ledger| snapshots::sync(ledger, tenant, now));
    persist(ctx, charges).await?;
    let releases = ctx
        .ledger
        .decide(|ledger| snapshots::deleted(ledger, &deleted, now));
    persist(ctx, releases).await?;
    report_estimates(ctx, namespace);

    ctx.snapshots.with(namespace, |pending| {
        pending.deleted.retain(|at| !deleted.contains(at));
        pending.finish_comparison(&facts);
        if !limited {
            pending.runs = Runs::default();
        } else if let Some(latest) = ctx.snapshots.facts(namespace, pending.names_to_check().as_ref()) {
            // `facts` may predate a run that was admitted during the writes.
            pending.runs.refresh(&latest);
        }
    });

    // `Next::After` would keep the namespace in the backlog, which makes its usage unknown.
    let expiries = facts.iter().filter_map(|fact| fact.safety_until);
    if let Some(next) = expiries.filter(|until| *until > now).min() {
        ctx.items.add_after(
            Item::Snapshots(namespace.to_owned()),
            next.duration_since(now).unsigned_abs(),
        );
    }

    Ok(Next::AwaitChange)
}

fn report_estimates(ctx: &QuotaContext, namespace: &str) {
    if let Some(on_estimate) = ctx.snapshots.on_estimate.get()
        && ctx.ledger.read(|ledger| ledger.usage(namespace).estimated()) > 0
    {
        on_estimate(namespace);
    }
}

async fn apply_listing(ctx: &QuotaContext, mut listing: Listing) -> Result<(), Error> {
    if !ctx.cache.is_complete() || !ctx.backlog.has_resynced() {
        return Err(Error::Build(
            "quota accounting has not finished its initial sync".into(),
        ));
    }

    for listed in listing.snapshots.values_mut() {
        listed
            .namespace
            .take_if(|namespace| ctx.is_limited(namespace) != Some(true));
    }

    for _ in 0..MAX_ATTEMPTS {
        let writes = ctx
            .ledger
            .decide(|ledger| snapshots::listed(ledger, &listing, ctx.clock.now()));
        match persist_listing(ctx, writes).await {
            Err(Error::Conflict) => tokio::time::sleep(DEBOUNCE).await,
            result => return result,
        }
    }

    Err(Error::Conflict)
}

/// Locks a namespace for one write at a time, so that a large listing does not delay the charges of new backups.
async fn persist_listing(ctx: &QuotaContext, writes: Vec<LedgerWrite>) -> Result<(), Error> {
    for write in writes {
        let _artifacts = match &write.change {
            Change::Write(record) => Some(ctx.snapshots.lock_artifacts(record.namespace()).await),
            Change::Remove { .. } => None,
        };
        persist(ctx, vec![write]).await?;
    }

    Ok(())
}

impl SnapshotQuota for QuotaContext {
    fn connect(&self, lookup: SnapshotLookup, on_estimate: EstimateHandler) {
        self.snapshots.on_estimate.get_or_init(|| on_estimate);
        self.snapshots.lookup.get_or_init(|| lookup);
    }

    fn changed(&self, namespace: &str, name: &str) {
        self.snapshots
            .with(namespace, |pending| pending.mark_changed(name));

        if self.is_limited(namespace) == Some(true)
            || self
                .ledger
                .read(|ledger| ledger.of_namespace(namespace).next().is_some())
        {
            queue(self, namespace);
        }
    }

    fn relisted(&self) {
        for namespace in namespaces(self) {
            queue(self, &namespace);
        }
    }

    fn deleted(&self, namespace: &str, snapshot: Location) {
        self.snapshots
            .with(namespace, |pending| pending.deleted.insert(snapshot));
        queue(self, namespace);
    }

    fn listed(&self, listing: Listing) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(apply_listing(self, listing))
    }

    fn estimated_since(
        &self,
        repository: &RepositoryId,
        storage: Option<&str>,
    ) -> BTreeMap<String, Timestamp> {
        self.ledger
            .read(|ledger| snapshots::measurement::estimated_since(ledger, repository, storage))
    }

    fn charges(&self, namespace: &str) -> Vec<Record> {
        self.ledger.read(|ledger| {
            let records = ledger.of_namespace(namespace);
            let charged = records.filter(|record| record.is_snapshot() && record.state.is_charged());
            charged.cloned().collect()
        })
    }

    fn limits(&self, namespace: &str) -> Vec<(Dimension, LimitUsage)> {
        let all = self.snapshots.lock();
        self.ledger
            .read(|ledger| limits(self, ledger, namespace, &all).usage())
    }

    fn running(&self, namespace: &str) -> usize {
        let all = self.snapshots.lock();
        all.get(namespace)
            .map_or(0, |pending| pending.runs.names().count())
    }

    fn is_limited(&self, namespace: &str) -> Option<bool> {
        self.cache
            .is_synced(&Kind::Quota)
            .then(|| self.cache.tenants().is_limited(namespace))
    }

    fn may_limit_size(&self, namespace: &str) -> bool {
        let is_synced = self.cache.is_synced(&Kind::Quota);
        let limits = self.cache.tenants().limits;
        let mut dimensions = ancestors(namespace)
            .chain([namespace])
            .filter_map(|name| limits.get(name));
        !is_synced || dimensions.any(|limited| limited.contains(&Dimension::Size))
    }

    fn has_limits(&self) -> bool {
        !self.cache.tenants().limits.is_empty()
    }

    fn admit(&self, namespace: &str, run: Run) -> Decision {
        let started = Instant::now();
        let decision = decide(self, namespace, run, Purpose::Admit);
        self.metrics
            .quota
            .record_decision(decision.reason(), started.elapsed());
        decision
    }

    fn predict(&self, namespace: &str, run: Run, others: &[SnapshotFact]) -> Decision {
        decide(self, namespace, run, Purpose::Predict { assumed: others })
    }
}

/// What a quota check is for.
#[derive(Clone, Copy)]
enum Purpose<'a> {
    /// Reserve quota if the backup fits.
    Admit,
    /// Decide as if the `assumed` Snapshots existed, and reserve nothing.
    Predict { assumed: &'a [SnapshotFact] },
}

/// The limits of the namespace, and those that it shares.
fn limits(ctx: &QuotaContext, ledger: &Ledger, namespace: &str, all: &AllPending) -> Limits<'static> {
    let shared = ctx.cache.tenants().shared_limits(namespace);
    let state = |holder| ctx.shared_state(ledger, holder, &Reservations::default(), all);

    Limits {
        dimensions: DIMENSIONS,
        states: std::iter::once(namespace).chain(shared).map(state).collect(),
        floor: ctx.settings.floor,
    }
}

/// Decides whether `run` may start.
fn decide(ctx: &QuotaContext, namespace: &str, run: Run, purpose: Purpose<'_>) -> Decision {
    // One lock covers all namespaces, so that tenants that share a limit cannot take the same room.
    let mut all = ctx.snapshots.lock();
    let mut pending = all.remove(namespace).unwrap_or_default();

    let only = pending.names_to_check();
    let facts = ctx.snapshots.facts(namespace, only.as_ref());
    let is_synced = facts.is_some();
    let mut facts = facts.unwrap_or_default();
    if let Purpose::Predict { assumed } = purpose {
        facts.extend_from_slice(assumed);
    }
    let tenant = Tenant {
        namespace,
        limited: true,
        snapshots: &facts,
        only: only.as_ref(),
    };

    let runs = match purpose {
        Purpose::Admit => &mut pending.runs,
        Purpose::Predict { .. } => &mut pending.runs.clone(),
    };
    let decision = ctx.ledger.read(|ledger| {
        let mut limits = limits(ctx, ledger, namespace, &all);
        if !is_synced {
            for state in &mut limits.states {
                state.ledger_state = LedgerState::LedgerNotSynced;
            }
        }
        runs.admit(ledger, tenant, limits, run, ctx.clock.now())
    });

    all.insert(namespace.to_owned(), pending);
    decision
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{cache, testing};
    use holdfast_api::names;
    use holdfast_quota_core::snapshots::{Listed, Stored};
    use serde_json::json;

    const NAMESPACE: &str = "tenant-acme";

    /// A backup of 1,000 bytes that never change. The first has the number 0.
    fn unchanged_backup(number: i64) -> Stored {
        let added_bytes = if number == 0 { 1_000 } else { 0 };
        let taken_at = Timestamp::from_second(number).ok();

        Stored {
            at: snapshots::location(&"repository".into(), &number.to_string().as_str().into()),
            snapshot: snapshots::entry("source", taken_at, Some(1_000), Some(added_bytes)),
            first_of_source: number == 0,
            storage: None,
        }
    }

    fn owner_of(stored: Stored) -> SnapshotFact {
        SnapshotFact {
            uid: stored.at.key.clone(),
            name: stored.at.key.clone(),
            version: "1".to_owned(),
            created_at: None,
            policy: "policy".to_owned(),
            stage: Stage::Owns(stored),
            safety_until: None,
        }
    }

    fn listing_of(stored: Stored) -> Listing {
        let listed = Listed {
            snapshot: stored.snapshot,
            stored_bytes: Some(1_000),
            namespace: Some(NAMESPACE.to_owned()),
            policy: "policy".to_owned(),
        };

        Listing {
            repository: "repository".into(),
            storage: None,
            only_namespace: None,
            started_at: Timestamp::now(),
            snapshots: [(stored.at, listed)].into(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn shared_data_is_charged_once_if_a_scan_and_a_backup_finish_together() {
        let ctx = testing::synced_context(testing::api_server().client());
        let quota = json!({
            "metadata": { "name": "backups", "namespace": NAMESPACE },
            "spec": { "hard": { names::QUOTA_SIZE: "1Mi" } },
        });
        let quota = cache::wire::quota(serde_json::from_value(quota).expect("a ResourceQuota"));
        ctx.observe(cache::Change::Set(quota));

        let facts = Arc::new(Mutex::new(vec![owner_of(unchanged_backup(0))]));
        let cached = Arc::clone(&facts);
        ctx.connect(
            Box::new(move |_, _| Some(cached.lock().clone())),
            Box::new(|_| {}),
        );
        reconcile(&ctx, NAMESPACE).await.expect("reconciled");

        facts.lock().push(owner_of(unchanged_backup(1)));
        let scan = ctx.listed(listing_of(unchanged_backup(0)));
        let (_, scanned) = tokio::join!(reconcile(&ctx, NAMESPACE), scan);
        scanned.expect("applied");
        reconcile(&ctx, NAMESPACE).await.expect("reconciled");

        let sizes: Vec<i64> = ctx
            .ledger
            .read(|ledger| ledger.records().filter_map(|record| record.size.bytes).collect());
        assert_eq!((sizes.len(), sizes.iter().sum::<i64>()), (2, 1_000));
    }

    #[test]
    fn quota_check_reads_only_snapshots_changed_since_the_last_comparison() {
        let names = |all: &[&str]| Some(all.iter().map(ToString::to_string).collect::<BTreeSet<_>>());
        let mut pending = Pending::default();
        pending.mark_changed("unlimited");
        assert!(pending == Pending::default(), "no state without a quota");
        pending.start_comparison();
        pending.mark_changed("a");
        assert_eq!(pending.names_to_check(), None);
        pending.finish_comparison(&[]);
        assert_eq!(pending.names_to_check(), names(&["a"]));
        pending.start_comparison();
        pending.mark_changed("b");
        assert_eq!(pending.names_to_check(), names(&["a", "b"]));
        pending.finish_comparison(&[]);
        assert_eq!(pending.names_to_check(), names(&["b"]));

        pending.start_comparison();
        (0..MAX_CHANGED).for_each(|n| pending.mark_changed(&n.to_string()));
        pending.finish_comparison(&[]);
        assert_eq!(pending.names_to_check(), None, "changes were dropped");
    }
}
