//! Starts the watches, workers and periodic tasks of the quota controllers.
//!
//! Only the leader reconciles. Each leadership term and each completed cache sync triggers a full resync
//! before usage is published. On shutdown, workers finish their current reconcile.

use super::ledger::{self, first_look};
use super::{Account, definitions, enumerate, marker, publish, watch};
use crate::controllers::work;
use crate::runtime::leader::Standing;
use crate::runtime::metrics::Kind;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// The interval between checks for timed-out records.
const TICK: Duration = Duration::from_secs(5);
/// The interval between checks for missed Backup deletions.
const COMPARE: Duration = Duration::from_secs(15);
/// The interval between routine updates of the marker ConfigMap.
const MARK: Duration = Duration::from_secs(60);

/// Starts all quota tasks. Join the returned set to wait for shutdown.
#[must_use = "the Lease is released only after the workers have ended"]
pub fn start(account: &Arc<Account>, end: &CancellationToken) -> JoinSet<()> {
    let mut set = JoinSet::new();
    for watches in [true, false] {
        let (account, end) = (Arc::clone(account), end.clone());
        set.spawn(async move {
            // Dropping the future ends the watches.
            tokio::select! {
                biased;
                () = end.cancelled() => {}
                () = async {
                    if watches {
                        watch::follow_builtin(account).await;
                    } else {
                        definitions::run(account).await;
                    }
                } => {}
            }
        });
    }
    for _ in 0..account.settings.concurrency {
        let (worker, ends) = (Arc::clone(account), end.clone());
        set.spawn(async move {
            let (leadership, metrics) = (&worker.leadership, &worker.metrics);
            let reconcile = |item| {
                let account = Arc::clone(&worker);
                async move { ledger::reconcile(&account, &item).await }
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
        let (worker, end) = (Arc::clone(account), end.clone());
        set.spawn(async move {
            let (leadership, metrics) = (&worker.leadership, &worker.metrics);
            let reconcile = |namespace: String| {
                let account = Arc::clone(&worker);
                async move { publish::reconcile(&account, &namespace).await }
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
    set.spawn(look_first(Arc::clone(account), end.clone()));
    set.spawn(enumerate::run(Arc::clone(account), end.clone()));
    set.spawn(keep_time(Arc::clone(account), end.clone()));
    set
}

/// Runs a full resync whenever this replica is the leader and the cache becomes complete.
async fn look_first(account: Arc<Account>, end: CancellationToken) {
    let mut standing = account.leadership.changed();
    let mut complete = account.cache.completeness();
    let mut looked_in = None;
    let mut failed = false;
    loop {
        let now = *standing.borrow_and_update();
        let is_complete = *complete.borrow_and_update();
        match now {
            Standing::Standby => {
                if looked_in.take().is_some() {
                    account.arrears.begin();
                    account.leave_desk();
                }
            }
            Standing::Leader { .. } if is_complete && looked_in != Some(now) => {
                match marker::compare(&account).await {
                    Ok(found) => {
                        let began = Instant::now();
                        let owed = first_look(&account);
                        let records = account.book.read(|ledger| ledger.len());
                        tracing::info!(?found, records, owed, took = ?began.elapsed(), "initial quota sync completed");
                        looked_in = Some(now);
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
            Standing::Leader { .. } if !is_complete => looked_in = None,
            Standing::Leader { .. } => {}
        }
        tokio::select! {
            biased;
            () = end.cancelled() => return,
            changed = standing.changed() => if changed.is_err() { return },
            changed = complete.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(Duration::from_secs(2)), if failed => {}
        }
    }
}

/// Queues timed-out records and updates the ledger metrics and the marker ConfigMap.
async fn keep_time(account: Arc<Account>, end: CancellationToken) {
    let mut marked: Option<marker::Counted> = None;
    let mut last_mark = Instant::now();
    let mut bad = BTreeSet::new();
    let mut waited_for = Vec::new();
    let mut silent = Vec::new();
    let (mut last_compare, mut missed) = (Instant::now(), BTreeSet::new());
    loop {
        tokio::select! {
            biased;
            () = end.cancelled() => return,
            () = tokio::time::sleep(TICK) => {}
        }
        if !account.leadership.is_leader() {
            marked = None;
            continue;
        }
        let records = account.book.read(|ledger| ledger.len());
        let looked = account.cache.is_complete() && account.arrears.has_looked();
        let silent_now = account.silent_kinds();
        account
            .metrics
            .quota
            .ledger(records, account.arrears.len(), looked && silent_now.is_empty());
        if silent_now != silent {
            if silent_now.is_empty() {
                tracing::info!("quota watches recovered");
            } else {
                tracing::warn!(silent = ?silent_now, "quota watches stalled; usage is stale until they recover");
            }
            silent = silent_now;
        }
        if !looked {
            let waits_for = account.cache.waits_for();
            if waits_for != waited_for {
                tracing::info!(?waits_for, "waiting for quota caches to sync");
                waited_for = waits_for;
            }
            continue;
        }
        for name in ledger::due(&account) {
            account.items.add(ledger::Item::Record(name));
        }
        if last_compare.elapsed() >= COMPARE {
            missed = compare(&account, &missed);
            last_compare = Instant::now();
        }
        declarations(&account, &mut bad);
        let counted = marker::Counted::of(&account);
        if counted.is_urgent(marked) || (marked != Some(counted) && last_mark.elapsed() >= MARK) {
            match marker::note_counted(&account, counted).await {
                Ok(()) => (marked, last_mark) = (Some(counted), Instant::now()),
                Err(error) => {
                    tracing::warn!(%error, "cannot update the holdfast-ledger ConfigMap; retrying")
                }
            }
        }
    }
}

/// Queues recorded Backups that were missing in two consecutive checks, in case an event was lost. Returns
/// the Backups missing now.
fn compare(account: &Account, before: &BTreeSet<Arc<str>>) -> BTreeSet<Arc<str>> {
    let gone = ledger::gone_backups(account);
    for uid in gone.intersection(before) {
        tracing::warn!(%uid, "an Artifact still references a deleted Backup; requeuing");
        account.items.add(ledger::Item::Backup(Arc::clone(uid)));
    }
    gone
}

/// Queues strategies with an invalid capabilities annotation, including those that predate this process.
fn declarations(account: &Account, known: &mut BTreeSet<super::cache::views::StrategyRef>) {
    let bad = account.cache.bad_declarations();
    if bad == *known {
        return;
    }
    account.metrics.quota.bad_declarations(bad.len());
    for strategy in bad.difference(known) {
        account.items.add(ledger::Item::Strategy(strategy.clone()));
    }
    *known = bad;
}
