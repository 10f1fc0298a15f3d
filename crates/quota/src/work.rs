//! Starts the watches, workers and periodic tasks of the quota controllers.
//!
//! Only the leader reconciles. Each leadership term and each completed cache sync triggers a full resync
//! before usage is published. On shutdown, workers finish their current reconcile.

use super::ledger::{self, resync};
use super::{QuotaContext, crds, inventory, marker, publisher, watch};
use holdfast_runtime::leader::Role;
use holdfast_runtime::metrics::Kind;
use holdfast_runtime::supervisor::Tasks;
use holdfast_runtime::worker::work;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// The interval between checks for timed-out records.
const TICK: Duration = Duration::from_secs(5);
/// The interval between checks for missed Backup deletions.
const COMPARE_INTERVAL: Duration = Duration::from_secs(15);
/// The interval between routine updates of the marker ConfigMap.
const MARKER_INTERVAL: Duration = Duration::from_secs(60);

/// Starts all quota tasks. The workers stop after `end` is cancelled, and the watches when the set is dropped.
pub fn start(ctx: &Arc<QuotaContext>, end: &CancellationToken) -> Tasks {
    let mut tasks = Tasks::default();
    tasks.service(
        "ResourceQuota and Namespace watches",
        watch::follow_builtin(Arc::clone(ctx)),
    );
    tasks.service("CRD watch", crds::run(Arc::clone(ctx)));
    for _ in 0..ctx.settings.concurrency {
        let worker = Arc::clone(ctx);
        let ends = end.clone();
        tasks.worker("ledger worker", async move {
            let leadership = &worker.leadership;
            let metrics = &worker.metrics.runtime;
            let reconcile = |item| {
                let ctx = Arc::clone(&worker);
                async move { ledger::reconcile(&ctx, &item).await }
            };
            work(
                leadership,
                metrics,
                Kind::Artifact,
                &worker.items,
                reconcile,
                &ends,
            )
            .await;
        });
        let worker = Arc::clone(ctx);
        let end = end.clone();
        tasks.worker("ResourceQuota worker", async move {
            let leadership = &worker.leadership;
            let metrics = &worker.metrics.runtime;
            let reconcile = |namespace: String| {
                let ctx = Arc::clone(&worker);
                async move { publisher::reconcile(&ctx, &namespace).await }
            };
            work(
                leadership,
                metrics,
                Kind::ResourceQuota,
                &worker.namespaces,
                reconcile,
                &end,
            )
            .await;
        });
    }
    tasks.worker("quota resync", resync_on_leadership(Arc::clone(ctx), end.clone()));
    tasks.worker("Backup import", ledger::import::run(Arc::clone(ctx), end.clone()));
    tasks.worker(
        "BackupStore controller",
        inventory::run(Arc::clone(ctx), end.clone()),
    );
    tasks.worker(
        "periodic quota checks",
        run_periodic(Arc::clone(ctx), end.clone()),
    );
    tasks
}

/// Runs a full resync whenever this replica is the leader and the cache becomes complete.
async fn resync_on_leadership(ctx: Arc<QuotaContext>, end: CancellationToken) {
    let mut role = ctx.leadership.changed();
    let mut complete = ctx.cache.completeness();
    let mut resynced_in = None;
    let mut failed = false;
    loop {
        let now = *role.borrow_and_update();
        let is_complete = *complete.borrow_and_update();
        match now {
            Role::Standby => {
                if resynced_in.take().is_some() {
                    ctx.backlog.reset();
                    ctx.reset_publisher();
                }
            }
            Role::Leader { .. } if is_complete && resynced_in != Some(now) => {
                match marker::compare(&ctx).await {
                    Ok(found) => {
                        let started = Instant::now();
                        let pending = resync(&ctx, found.is_first_start());
                        let records = ctx.ledger.read(|ledger| ledger.len());
                        tracing::info!(?found, records, pending, took = ?started.elapsed(), "initial quota sync completed");
                        resynced_in = Some(now);
                        failed = false;
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot read or write the holdfast-ledger ConfigMap; quota accounting is \
                         paused until a retry succeeds");
                        failed = true;
                    }
                }
            }
            // A CRD was installed; resync once its kind has been listed.
            Role::Leader { .. } if !is_complete => resynced_in = None,
            Role::Leader { .. } => {}
        }
        tokio::select! {
            biased;
            () = end.cancelled() => return,
            changed = role.changed() => if changed.is_err() { return },
            changed = complete.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(Duration::from_secs(2)), if failed => {}
        }
    }
}

/// Queues timed-out records and updates the ledger metrics and the marker ConfigMap.
async fn run_periodic(ctx: Arc<QuotaContext>, end: CancellationToken) {
    let mut marked: Option<marker::RecordCounts> = None;
    let mut last_mark = Instant::now();
    let mut invalid = BTreeSet::new();
    let mut waited_for = Vec::new();
    let mut stalled = Vec::new();
    let mut last_compare = Instant::now();
    let mut missed = BTreeSet::new();
    loop {
        tokio::select! {
            biased;
            () = end.cancelled() => return,
            () = tokio::time::sleep(TICK) => {}
        }
        if !ctx.leadership.is_leader() {
            marked = None;
            continue;
        }
        let (records, unwritten) = ctx
            .ledger
            .read_with_unwritten(|ledger, unwritten| (ledger.len() - unwritten, unwritten));
        let resynced = ctx.cache.is_complete() && ctx.backlog.has_resynced();
        let stalled_now = ctx.stalled_kinds();
        ctx.metrics.quota.ledger(
            records,
            ctx.backlog.len() + unwritten,
            resynced && stalled_now.is_empty(),
        );
        if stalled_now != stalled {
            if stalled_now.is_empty() {
                tracing::info!("quota watches recovered");
            } else {
                tracing::warn!(stalled = ?stalled_now, "quota watches stalled; usage is stale until they recover");
            }
            stalled = stalled_now;
        }
        if !resynced {
            let unsynced_kinds = ctx.cache.unsynced_kinds();
            if unsynced_kinds != waited_for {
                tracing::info!(?unsynced_kinds, "waiting for quota caches to sync");
                waited_for = unsynced_kinds;
            }
            continue;
        }
        for name in ledger::due(&ctx) {
            ctx.items.add(ledger::Item::Record(name));
        }
        if last_compare.elapsed() >= COMPARE_INTERVAL {
            missed = compare(&ctx, &missed);
            last_compare = Instant::now();
        }
        queue_invalid_strategies(&ctx, &mut invalid);
        let counts = marker::RecordCounts::of(&ctx);
        if counts.is_urgent(marked) || (marked != Some(counts) && last_mark.elapsed() >= MARKER_INTERVAL) {
            match marker::store_counts(&ctx, counts).await {
                Ok(()) => (marked, last_mark) = (Some(counts), Instant::now()),
                Err(error) => {
                    tracing::warn!(%error, "cannot update the holdfast-ledger ConfigMap; retrying")
                }
            }
        }
    }
}

/// Queues recorded Backups that were missing in two consecutive checks, in case an event was lost. Returns
/// the Backups missing now.
fn compare(ctx: &QuotaContext, before: &BTreeSet<Arc<str>>) -> BTreeSet<Arc<str>> {
    let gone = ledger::missing_backups(ctx);
    for uid in gone.intersection(before) {
        tracing::warn!(%uid, "an Artifact still references a deleted Backup; requeuing");
        ctx.items.add(ledger::Item::Backup(Arc::clone(uid)));
    }
    gone
}

/// Queues strategies with an invalid capabilities annotation, including those that predate this process.
fn queue_invalid_strategies(ctx: &QuotaContext, known: &mut BTreeSet<super::cache::views::StrategyRef>) {
    let invalid = ctx.cache.invalid_capabilities();
    if invalid == *known {
        return;
    }
    ctx.metrics.quota.invalid_capabilities(invalid.len());
    for strategy in invalid.difference(known) {
        ctx.items.add(ledger::Item::Strategy(strategy.clone()));
    }
    *known = invalid;
}
