//! The watch cache of the quota controllers: compact copies of Backups, BackupJobs, ResourceQuotas and
//! related objects.
//!
//! Each watch event updates the indexes and returns the keys to reconcile. A missing CRD is not an error.
//! Until [`Cache::is_complete`], no usage is published and no object is treated as deleted. Artifact objects
//! are cached separately, in [`super::ledger::cache`].

mod state;
#[cfg(test)]
mod tests;
pub mod views;
pub mod wire;

use holdfast_quota_core::driver::{self, DriverFacts};
use holdfast_quota_core::runs::JobStart;
use holdfast_quota_core::tenancy::Tenants;
use holdfast_quota_core::{Application, Location, capability};
use parking_lot::{RecursiveRwLock, RecursiveRwLockReadGuard};
pub(super) use state::is_older;
pub use state::{Change, Dirty, Kind, Observed};
use state::{State, SyncState};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;
use views::{BackupView, JobView, NamespaceView, QuotaView, StrategyRef, StrategyView};

/// The shared cache, fed by one watch per kind.
pub struct Cache {
    /// Recursive, because a reader can take the lock again while a writer waits.
    state: RecursiveRwLock<State>,
    complete: watch::Sender<bool>,
    limits_version: watch::Sender<u64>,
}

impl Cache {
    /// An empty, unsynced cache.
    #[must_use]
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            state: RecursiveRwLock::new(State::default()),
            complete: watch::channel(false).0,
            limits_version: watch::channel(0).0,
        })
    }

    fn read(&self) -> RecursiveRwLockReadGuard<'_, State> {
        self.state.read()
    }

    /// Applies a watch event and returns the keys to reconcile.
    pub fn apply(&self, change: Change) -> BTreeSet<Dirty> {
        let mut state = self.state.write();
        let dirty = state.apply(change);
        let complete = state.is_complete();
        let version = state.limits_version;
        drop(state);

        self.limits_version
            .send_if_modified(|known| std::mem::replace(known, version) != version);
        self.complete
            .send_if_modified(|known| std::mem::replace(known, complete) != complete);

        dirty
    }

    /// Whether every kind that affects usage has synced.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        *self.complete.borrow()
    }

    /// Subscribes to changes of [`Self::is_complete`].
    #[must_use]
    pub fn completeness(&self) -> watch::Receiver<bool> {
        self.complete.subscribe()
    }

    /// Notifies when ResourceQuotas or namespaces have synced, and when a namespace gains or loses a limit.
    #[must_use]
    pub fn limit_changes(&self) -> watch::Receiver<u64> {
        self.limits_version.subscribe()
    }

    /// The kinds that have not synced yet, for logging.
    #[must_use]
    pub fn unsynced_kinds(&self) -> Vec<String> {
        self.read().unsynced_kinds()
    }

    /// Whether the kind's initial list has completed.
    #[must_use]
    pub fn is_synced(&self, kind: &Kind) -> bool {
        self.read().sync_state(kind) == SyncState::Synced
    }

    #[must_use]
    pub fn backup(&self, uid: &str) -> Option<Arc<BackupView>> {
        self.read().backups.get(uid).cloned()
    }

    /// Whether a Backup of this UID exists, readable or not.
    #[must_use]
    pub fn has_backup(&self, uid: &str) -> bool {
        let state = self.read();
        state.backups.contains_key(uid) || state.is_unreadable(uid)
    }

    #[must_use]
    pub fn backups(&self) -> Vec<Arc<BackupView>> {
        self.read().backups.values().cloned().collect()
    }

    #[must_use]
    pub fn job(&self, uid: &str) -> Option<Arc<JobView>> {
        self.read().jobs.get(uid).cloned()
    }

    /// Whether a BackupJob of this UID exists, readable or not.
    #[must_use]
    pub fn has_job(&self, uid: &str) -> bool {
        let state = self.read();
        state.jobs.contains_key(uid) || state.is_unreadable(uid)
    }

    /// Whether and when a deleted BackupJob had started.
    #[must_use]
    pub fn job_start(&self, uid: &str) -> JobStart {
        self.read()
            .job_start
            .get(uid)
            .copied()
            .unwrap_or(JobStart::Unknown)
    }

    /// Drops a deleted job's start time once the ledger has it.
    pub fn forget_start_time(&self, uid: &str) {
        let mut state = self.state.write();
        state.job_start.remove(uid);
    }

    /// Drops all such start times, which a standby replica never persists.
    pub fn forget_start_times(&self) {
        if !self.read().job_start.is_empty() {
            let mut state = self.state.write();
            state.job_start.clear();
        }
    }

    /// Whether a BackupJob with this name is cached. May be stale.
    #[must_use]
    pub fn has_job_named(&self, namespace: &str, name: &str) -> bool {
        self.read().has_job_named(namespace, name)
    }

    /// Every BackupJob.
    #[must_use]
    pub fn jobs(&self) -> Vec<Arc<JobView>> {
        self.read().jobs.values().cloned().collect()
    }

    /// The strategy that a BackupJob's class names for its application; `None` while the class is missing or has
    /// no entry for it.
    #[must_use]
    pub fn strategy_of(&self, class: &str, application: &Application) -> Option<StrategyRef> {
        self.read().strategy_of(class, application)
    }

    /// A strategy's effective capabilities, and the error if its annotation is invalid.
    #[must_use]
    pub fn effective(&self, strategy: &StrategyRef) -> capability::Effective {
        let state = self.read();
        let view = state.strategies.get(strategy);
        let declared = view.and_then(|view| view.capabilities.as_deref());
        capability::effective(&strategy.kind, declared)
    }

    /// Strategies with an invalid capabilities annotation.
    #[must_use]
    pub fn invalid_capabilities(&self) -> BTreeSet<StrategyRef> {
        let declared: Vec<StrategyRef> = {
            let state = self.read();
            let annotated = state
                .strategies
                .values()
                .filter(|view| view.capabilities.is_some());
            annotated.map(|view| view.strategy.clone()).collect()
        };

        declared
            .into_iter()
            .filter(|strategy| self.effective(strategy).error.is_some())
            .collect()
    }

    #[must_use]
    pub fn strategy(&self, strategy: &StrategyRef) -> Option<StrategyView> {
        self.read().strategies.get(strategy).cloned()
    }

    #[must_use]
    pub fn namespace(&self, name: &str) -> Option<NamespaceView> {
        self.read().namespaces.get(name).cloned()
    }

    /// Names of all namespaces.
    #[must_use]
    pub fn namespaces(&self) -> Arc<BTreeSet<String>> {
        Arc::clone(&self.read().tenants.live)
    }

    /// A namespace's ResourceQuotas with backup-related keys, sorted by name.
    #[must_use]
    pub fn quotas(&self, namespace: &str) -> Vec<Arc<QuotaView>> {
        let state = self.read();
        let of_namespace = state.quotas.get(namespace);
        of_namespace
            .into_iter()
            .flat_map(|all| all.values().cloned())
            .collect()
    }

    /// All namespaces, and the dimensions that they limit.
    #[must_use]
    pub fn tenants(&self) -> Tenants {
        self.read().tenants.clone()
    }

    /// Namespaces that have a ResourceQuota with backup-related keys.
    #[must_use]
    pub fn namespaces_with_quotas(&self) -> Vec<String> {
        self.read().quotas.keys().cloned().collect()
    }

    /// Observations of the driver's objects for a location, for [`driver::deletion_reported`].
    #[must_use]
    pub fn driver_facts(&self, location: &Location) -> Option<DriverFacts> {
        self.read().driver_facts(location)
    }

    /// The bytes that Velero's DataUploads report for a location.
    #[must_use]
    pub fn uploaded_bytes(&self, location: &Location) -> Option<i64> {
        let bytes = *self.read().uploaded.get(location)?;
        Some(i64::try_from(bytes).unwrap_or(i64::MAX))
    }

    /// Drops the observations for a location that no record references.
    pub fn forget_location(&self, location: &Location) {
        self.state.write().forget_location(location);
    }

    /// The state of a BackupJob's run according to the driver's objects.
    #[must_use]
    pub fn driver_run(&self, namespace: &str, job: &str) -> driver::RunState {
        self.read().driver_run(namespace, job)
    }

    /// The location of a BackupJob's Velero Backup; `None` unless there is exactly one.
    #[must_use]
    pub fn run_location(&self, namespace: &str, job: &str) -> Option<Location> {
        self.read().run_location(namespace, job)
    }
}
