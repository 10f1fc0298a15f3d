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
use kube::Resource as _;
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
    fn load_status(&self, ctx: &QuotaContext, store: &str, status: &BackupStoreStatus) {
        ctx.metrics.stores.set_from_status(store, status);

        let mut all = self.unaccounted.lock();
        if all.contains_key(store) || status.last_complete_listing.is_none() {
            return;
        }

        all.insert(store.to_owned(), report(status));
        publish(ctx, &all);
    }

    /// Replaces a store's totals after a complete listing.
    fn set_report(&self, ctx: &QuotaContext, store: &str, report: StoreReport) {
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

/// The handle of one BackupStore's task.
struct Task {
    object: watch::Sender<BackupStore>,
    end: CancellationToken,
}

/// Runs one task per BackupStore until cancelled.
///
/// # Errors
///
/// If the task of a store panics outside a reconcile.
pub async fn run(ctx: Arc<QuotaContext>, end: CancellationToken) -> Result<(), Exit> {
    let mut events =
        super::watch::stream::<BackupStore>(&ctx, ctx.client.clone(), (), watcher::Config::default());
    let mut controller = Controller {
        ctx,
        end: end.clone(),
        stores: Arc::default(),
        tasks: HashMap::new(),
        workers: Tasks::default(),
        listed: HashSet::new(),
        is_failing: false,
    };

    loop {
        let event = tokio::select! {
            biased;
            () = end.cancelled() => break,
            Some(exit) = controller.workers.next_exit() => match exit.cause {
                // The store was deleted.
                Cause::Returned => continue,
                Cause::Failed(_) | Cause::Panicked(_) => return Err(exit),
            },
            event = events.next() => event,
        };
        let Some(event) = event else { break };
        controller.handle(event);
    }

    for task in controller.tasks.values() {
        task.end.cancel();
    }

    // Let in-progress writes finish.
    controller.workers.join_workers().await
}

/// Starts and stops the tasks as BackupStores are created and deleted.
struct Controller {
    ctx: Arc<QuotaContext>,
    end: CancellationToken,
    stores: Arc<Stores>,
    /// By the name of the BackupStore.
    tasks: HashMap<String, Task>,
    workers: Tasks,
    /// The names seen since the last relist began.
    listed: HashSet<String>,
    /// Whether the watch has failed since its last complete list.
    is_failing: bool,
}

impl Controller {
    fn handle(&mut self, event: watcher::Result<watcher::Event<Decoded<BackupStore>>>) {
        match event {
            Ok(watcher::Event::Init) => self.listed.clear(),
            Ok(watcher::Event::InitApply(store) | watcher::Event::Apply(store)) => self.apply(store),
            Ok(watcher::Event::InitDone) => {
                self.is_failing = false;
                self.forget_unlisted();
            }
            Ok(watcher::Event::Delete(store)) => {
                if let Some(name) = &store.meta().name {
                    self.forget(name);
                }
            }
            Err(error) => {
                // Log once, because the error repeats for as long as the CRD is missing.
                if !self.is_failing {
                    tracing::info!(%error, "cannot watch BackupStores; retrying");
                }
                self.is_failing = true;
            }
        }
    }

    /// Passes a store to its task, and starts the task if necessary.
    fn apply(&mut self, store: Decoded<BackupStore>) {
        let Some(name) = store.meta().name.clone() else {
            return;
        };
        self.listed.insert(name.clone());
        self.stores.names.lock().insert(name.clone());

        let Decoded(Ok(store)) = store else {
            return;
        };
        if let Some(task) = self.tasks.get(&name) {
            task.object.send_replace(store);
            return;
        }

        let (object, receiver) = watch::channel(store);
        let end = self.end.child_token();
        let worker = task::follow(
            Arc::clone(&self.ctx),
            Arc::clone(&self.stores),
            receiver,
            end.clone(),
        );
        self.workers.worker(format!("BackupStore {name}"), worker);
        self.tasks.insert(name, Task { object, end });
    }

    fn forget_unlisted(&mut self) {
        let gone: Vec<String> = self
            .tasks
            .keys()
            .filter(|name| !self.listed.contains(*name))
            .cloned()
            .collect();
        for name in gone {
            self.forget(&name);
        }
    }

    fn forget(&mut self, name: &str) {
        if let Some(task) = self.tasks.remove(name) {
            task.end.cancel();
        }
        self.stores.forget(&self.ctx, name);
    }
}
