//! Starts the watches, workers and periodic tasks of the quota controllers.
//!
//! Only the leader reconciles. Each leadership term and each completed cache sync triggers a full resync
//! before usage is published. On shutdown, workers finish their current reconcile.

use super::cache::{self, views::StrategyRef};
use super::ledger::{self, resync};
use super::metrics::LedgerStatus;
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
/// The delay after a failure to compare the marker ConfigMap with the ledger.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Starts all quota tasks. The workers stop after `end` is cancelled, and the watches when the set is dropped.
pub fn start(ctx: &Arc<QuotaContext>, end: &CancellationToken) -> Tasks {
    let mut tasks = Tasks::default();
    tasks.service(
        "ResourceQuota and Namespace watches",
        watch::follow_builtin(Arc::clone(ctx)),
    );
    tasks.service("CRD watch", crds::run(Arc::clone(ctx)));

    for _ in 0..ctx.settings.concurrency {
        tasks.worker("ledger worker", ledger_worker(Arc::clone(ctx), end.clone()));
        tasks.worker(
            "ResourceQuota worker",
            publisher_worker(Arc::clone(ctx), end.clone()),
        );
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

async fn ledger_worker(ctx: Arc<QuotaContext>, end: CancellationToken) {
    let ctx = &*ctx;
    let reconcile = |item| async move { ledger::reconcile(ctx, &item).await };
    work(
        &ctx.leadership,
        &ctx.metrics.runtime,
        Kind::Artifact,
        &ctx.items,
        reconcile,
        &end,
    )
    .await;
}

async fn publisher_worker(ctx: Arc<QuotaContext>, end: CancellationToken) {
    let ctx = &*ctx;
    let reconcile = |namespace: String| async move { publisher::reconcile(ctx, &namespace).await };
    work(
        &ctx.leadership,
        &ctx.metrics.runtime,
        Kind::ResourceQuota,
        &ctx.namespaces,
        reconcile,
        &end,
    )
    .await;
}

/// Runs a full resync whenever this replica is the leader and the cache becomes complete.
async fn resync_on_leadership(ctx: Arc<QuotaContext>, end: CancellationToken) {
    let mut role = ctx.leadership.changed();
    let mut complete = ctx.cache.completeness();
    let mut resynced_in = None;
    let mut failed = false;

    loop {
        let current_role = *role.borrow_and_update();
        let is_complete = *complete.borrow_and_update();
        match current_role {
            Role::Standby => {
                if resynced_in.take().is_some() {
                    ctx.backlog.reset();
                    ctx.reset_publisher();
                }
            }
            Role::Leader { .. } if is_complete && resynced_in != Some(current_role) => {
                match marker::compare(&ctx).await {
                    Ok(found) => {
                        let started = Instant::now();
                        let pending = resync(&ctx, found.startup());
                        let records = ctx.ledger.read(|ledger| ledger.len());
                        tracing::info!(?found, records, pending, took = ?started.elapsed(), "initial quota sync completed");
                        resynced_in = Some(current_role);
                        failed = false;
                    }
                    Err(error) => {
                        tracing::warn!(
                            %error,
                            "cannot read or write the holdfast-ledger ConfigMap; quota accounting is \
                             paused until a retry succeeds"
                        );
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
            () = tokio::time::sleep(RETRY_INTERVAL), if failed => {}
        }
    }
}

/// Queues timed-out records and updates the ledger metrics and the marker ConfigMap.
async fn run_periodic(ctx: Arc<QuotaContext>, end: CancellationToken) {
    let mut checks = PeriodicChecks {
        ctx: &ctx,
        marked: None,
        marked_at: Instant::now(),
        missing: BTreeSet::new(),
        compared_at: Instant::now(),
        invalid_strategies: BTreeSet::new(),
        unsynced_kinds: Vec::new(),
        stalled_kinds: Vec::new(),
    };

    loop {
        tokio::select! {
            biased;
            () = end.cancelled() => return,
            () = tokio::time::sleep(TICK) => {}
        }
        checks.run().await;
    }
}

/// What the periodic checks found last time, so that they act only on changes.
struct PeriodicChecks<'a> {
    ctx: &'a QuotaContext,
    /// The counts that this leader last stored in the marker.
    marked: Option<marker::RecordCounts>,
    marked_at: Instant,
    /// UIDs of the recorded Backups that did not exist at `compared_at`.
    missing: BTreeSet<Arc<str>>,
    compared_at: Instant,
    invalid_strategies: BTreeSet<StrategyRef>,
    unsynced_kinds: Vec<String>,
    stalled_kinds: Vec<cache::Kind>,
}

impl PeriodicChecks<'_> {
    async fn run(&mut self) {
        let ctx = self.ctx;
        if !ctx.leadership.is_leader() {
            self.marked = None;
            return;
        }

        let resynced = ctx.cache.is_complete() && ctx.backlog.has_resynced();
        self.check_watches();
        let backlog = ctx.backlog.len();
        let status = ctx.ledger.read_with_unwritten(|ledger, unwritten| LedgerStatus {
            records: ledger.len() - unwritten,
            backlog: backlog + unwritten,
            complete: resynced && self.stalled_kinds.is_empty(),
        });
        ctx.metrics.quota.ledger(status);

        if !resynced {
            self.log_unsynced_kinds();
            return;
        }

        for name in ledger::due(ctx) {
            ctx.items.add(ledger::Item::Record(name));
        }
        self.queue_missing_backups();
        self.queue_invalid_strategies();
        self.update_marker().await;
    }

    /// Updates the list of stalled watches, and logs a change.
    fn check_watches(&mut self) {
        let stalled = self.ctx.stalled_kinds();
        if stalled == self.stalled_kinds {
            return;
        }

        if stalled.is_empty() {
            tracing::info!("quota watches recovered");
        } else {
            tracing::warn!(
                ?stalled,
                "quota watches stalled; usage is stale until they recover"
            );
        }
        self.stalled_kinds = stalled;
    }

    fn log_unsynced_kinds(&mut self) {
        let unsynced_kinds = self.ctx.cache.unsynced_kinds();
        if unsynced_kinds != self.unsynced_kinds {
            tracing::info!(?unsynced_kinds, "waiting for quota caches to sync");
            self.unsynced_kinds = unsynced_kinds;
        }
    }

    /// Queues recorded Backups that were missing in two consecutive checks, in case an event was lost.
    fn queue_missing_backups(&mut self) {
        if self.compared_at.elapsed() < COMPARE_INTERVAL {
            return;
        }

        let missing = ledger::missing_backups(self.ctx);
        for uid in missing.intersection(&self.missing) {
            tracing::warn!(%uid, "an Artifact still references a deleted Backup; requeuing");
            self.ctx.items.add(ledger::Item::Backup(Arc::clone(uid)));
        }

        self.missing = missing;
        self.compared_at = Instant::now();
    }

    /// Queues strategies with an invalid capabilities annotation, including those that predate this process.
    fn queue_invalid_strategies(&mut self) {
        let invalid = self.ctx.cache.invalid_capabilities();
        if invalid == self.invalid_strategies {
            return;
        }

        self.ctx.metrics.quota.invalid_capabilities(invalid.len());
        for strategy in invalid.difference(&self.invalid_strategies) {
            self.ctx.items.add(ledger::Item::Strategy(strategy.clone()));
        }
        self.invalid_strategies = invalid;
    }

    async fn update_marker(&mut self) {
        let counts = marker::RecordCounts::of(self.ctx);
        let is_due = self.marked != Some(counts) && self.marked_at.elapsed() >= MARKER_INTERVAL;
        if !is_due && !counts.is_urgent(self.marked) {
            return;
        }

        match marker::store_counts(self.ctx, counts).await {
            Ok(()) => {
                self.marked = Some(counts);
                self.marked_at = Instant::now();
            }
            Err(error) => tracing::warn!(%error, "cannot update the holdfast-ledger ConfigMap; retrying"),
        }
    }
}
