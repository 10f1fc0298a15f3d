//! Maintains the Artifact objects that charge Holdfast's own Snapshots to a namespace's quota, and tells the backup
//! controllers whether a new backup fits (`docs/design/quota.md#holdfast-snapshots`).
//!
//! A Snapshot event only queues its namespace, so a burst of events costs one comparison. A quota check reads
//! only the Snapshots that are running or have changed since the last comparison.

use super::cache::Kind;
use super::ledger::{Item, SYNC_REQUEUE, persist};
use super::{DIMENSIONS, QuotaContext};
use crate::snapshot_quota::{EstimateHandler, SnapshotLookup, SnapshotQuota};
use futures::future::BoxFuture;
use holdfast_core::ids::{RepositoryId, SnapshotId};
use holdfast_quota_core::admission::{Decision, LedgerState};
use holdfast_quota_core::reservations::Reservations;
use holdfast_quota_core::snapshots::{
    self, LimitUsage, Limits, Listing, Run, Runs, SnapshotFact, Stage, Tenant,
};
use holdfast_quota_core::tenancy::ancestors;
use holdfast_quota_core::{Dimension, Ledger, Location, Record};
use holdfast_runtime::Error;
use holdfast_runtime::queue::Next;
use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// How long Snapshot events are collected before a comparison.
const DEBOUNCE: Duration = Duration::from_millis(200);
/// How often a listing is tried again after a write conflict, or while deletions are not written yet.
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
}

/// The state of each namespace that has any.
pub(crate) type AllPending = HashMap<String, Pending>;

#[derive(Default, PartialEq)]
pub(crate) struct Pending {
    pub runs: Runs,
    /// Confirmed deletions that are not written yet.
    deleted: BTreeSet<Location>,
    /// Whether a comparison is writing. Its estimates need a scan only if it fails.
    is_writing: bool,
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
    ctx.snapshots.with(namespace, |pending| pending.is_writing = true);
    let written = write_changes(ctx, tenant, &deleted, now).await;
    ctx.snapshots
        .with(namespace, |pending| pending.is_writing = false);
    report_estimates(ctx, namespace);
    written?;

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

async fn write_changes(
    ctx: &QuotaContext,
    tenant: Tenant<'_>,
    deleted: &BTreeSet<Location>,
    now: Timestamp,
) -> Result<(), Error> {
    let charges = ctx.ledger.decide(|ledger| snapshots::sync(ledger, tenant, now));
    persist(ctx, charges).await?;
    let releases = ctx
        .ledger
        .decide(|ledger| snapshots::deleted(ledger, deleted, now));
    persist(ctx, releases).await
}

fn report_estimates(ctx: &QuotaContext, namespace: &str) {
    if let Some(on_estimate) = ctx.snapshots.on_estimate.get()
        && ctx
            .ledger
            .read(|ledger| ledger.of_namespace(namespace).any(Record::is_estimated))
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

    let repository = snapshots::location(&listing.repository, &SnapshotId::default()).base_uri;
    let has_deletions = |pending: &Pending| pending.deleted.iter().any(|at| at.base_uri == repository);
    for _ in 0..MAX_ATTEMPTS {
        // A deletion that is written after the listing would hand its charge to a snapshot that already has it.
        if ctx.snapshots.lock().values().any(has_deletions) {
            tokio::time::sleep(DEBOUNCE).await;
            continue;
        }

        let writes = ctx
            .ledger
            .decide(|ledger| snapshots::listed(ledger, &listing, ctx.clock.now()));
        match persist(ctx, writes).await {
            Err(Error::Conflict) => tokio::time::sleep(DEBOUNCE).await,
            result => return result,
        }
    }

    Err(Error::Conflict)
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
        let all = self.snapshots.lock();
        let mut since = self
            .ledger
            .read(|ledger| snapshots::measurement::estimated_since(ledger, repository, storage));
        since.retain(|namespace, _| all.get(namespace).is_none_or(|pending| !pending.is_writing));
        since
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
mod tests;
