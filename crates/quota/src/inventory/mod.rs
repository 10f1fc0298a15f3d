//! The BackupStore controller: periodically lists S3 buckets to measure backups and detect deleted data.
//!
//! Only the leader lists, with one task per store, and never during admission. A failed or partial listing
//! does not change usage. Decisions are made in [`holdfast_quota_core::inventory`]
//! (`docs/design/quota.md#inventory`).

pub mod bucket;
pub mod listing;
pub mod metrics;
pub mod reason;
mod secrets;
mod status;
mod task;

use super::QuotaContext;
use futures::StreamExt as _;
use holdfast_api::decode::Decoded;
use holdfast_api::ledger::{BackupStore, BackupStoreStatus};
use holdfast_quota_core::unaccounted::{StoreReport, Unaccounted};
use holdfast_runtime::supervisor::{Cause, Exit, Tasks};
use kube::runtime::watcher;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The state that the tasks of all BackupStores share.
#[derive(Debug, Default)]
pub struct Stores {
    names: Mutex<BTreeSet<String>>,
    /// Stored bytes that match no ledger record, by store and namespace.
    unaccounted: Mutex<BTreeMap<String, StoreReport>>,
}

impl Stores {
    /// Initializes a store's totals from its status until this process has listed it.
    fn learn(&self, ctx: &QuotaContext, store: &str, status: &BackupStoreStatus) {
        ctx.metrics.stores.set_from_status(store, status);
        let mut all = self.unaccounted.lock();
        if all.contains_key(store) || status.last_complete_listing.is_none() {
            return;
        }
        all.insert(store.to_owned(), report(status));
        publish(ctx, &all);
    }

    /// Replaces a store's totals after a complete listing.
    fn found(&self, ctx: &QuotaContext, store: &str, report: StoreReport) {
        let mut all = self.unaccounted.lock();
        all.insert(store.to_owned(), report);
        publish(ctx, &all);
    }

    fn forget(&self, ctx: &QuotaContext, store: &str) {
        self.names.lock().remove(store);
        ctx.metrics.stores.forget(store);
        let mut all = self.unaccounted.lock();
        if all.remove(store).is_some() {
            publish(ctx, &all);
        }
    }
}

/// The unaccounted bytes in a store's status, which lists only the largest namespaces.
fn report(status: &BackupStoreStatus) -> StoreReport {
    let parts = status.unaccounted.iter();
    StoreReport {
        by_namespace: parts.map(|part| (part.namespace.clone(), part.bytes)).collect(),
        is_complete: status.unaccounted_other.is_none(),
    }
}

fn publish(ctx: &QuotaContext, all: &BTreeMap<String, StoreReport>) {
    ctx.set_unaccounted(Unaccounted::of(all.values()));
}

struct Task {
    object: watch::Sender<BackupStore>,
    end: CancellationToken,
}

/// Runs one task per BackupStore until cancelled.
///
/// # Errors
/// If the task of a store panics outside a reconcile.
pub async fn run(ctx: Arc<QuotaContext>, end: CancellationToken) -> Result<(), Exit> {
    let stores = Arc::new(Stores::default());
    let mut events =
        super::watch::stream::<BackupStore>(&ctx, ctx.client.clone(), (), watcher::Config::default());
    let mut tasks: HashMap<String, Task> = HashMap::new();
    let mut set = Tasks::default();
    let mut listed = HashSet::new();
    let mut is_failing = false;
    loop {
        let event = tokio::select! {
            biased;
            () = end.cancelled() => break,
            Some(exit) = set.next_exit() => match exit.cause {
                // The store was deleted.
                Cause::Returned => continue,
                Cause::Failed(_) | Cause::Panicked(_) => return Err(exit),
            },
            event = events.next() => event,
        };
        let object = match event {
            None => break,
            Some(Err(error)) => {
                // Log once, because the error repeats for as long as the CRD is missing.
                if !is_failing {
                    tracing::info!(%error, "cannot watch BackupStores; retrying");
                }
                is_failing = true;
                continue;
            }
            Some(Ok(watcher::Event::Init)) => {
                listed.clear();
                continue;
            }
            Some(Ok(watcher::Event::InitDone)) => {
                is_failing = false;
                let gone: Vec<String> = tasks
                    .keys()
                    .filter(|name| !listed.contains(*name))
                    .cloned()
                    .collect();
                for name in gone {
                    forget(&ctx, &stores, &mut tasks, &name);
                }
                continue;
            }
            Some(Ok(watcher::Event::Delete(guard))) => {
                if let Some(name) = name_of(&guard) {
                    forget(&ctx, &stores, &mut tasks, &name);
                }
                continue;
            }
            Some(Ok(watcher::Event::InitApply(guard) | watcher::Event::Apply(guard))) => guard,
        };
        let Some(name) = name_of(&object) else {
            continue;
        };
        listed.insert(name.clone());
        stores.names.lock().insert(name.clone());
        let Ok(object) = object.0 else {
            continue;
        };
        if let Some(task) = tasks.get(&name) {
            task.object.send_replace(object);
            continue;
        }
        let (sender, receiver) = watch::channel(object);
        let task_token = end.child_token();
        set.worker(
            format!("BackupStore {name}"),
            task::follow(
                Arc::clone(&ctx),
                Arc::clone(&stores),
                receiver,
                task_token.clone(),
            ),
        );
        tasks.insert(
            name,
            Task {
                object: sender,
                end: task_token,
            },
        );
    }
    for task in tasks.values() {
        task.end.cancel();
    }
    // Let in-progress writes finish.
    set.join_workers().await
}

fn name_of(guard: &Decoded<BackupStore>) -> Option<String> {
    match &guard.0 {
        Ok(object) => object.metadata.name.clone(),
        Err(error) => error.metadata.name.clone(),
    }
}

fn forget(ctx: &QuotaContext, stores: &Stores, tasks: &mut HashMap<String, Task>, name: &str) {
    if let Some(task) = tasks.remove(name) {
        task.end.cancel();
    }
    stores.forget(ctx, name);
}
