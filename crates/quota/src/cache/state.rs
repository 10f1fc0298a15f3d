//! The maps and indexes inside the quota watch cache, and how each watch event updates them.

use super::views::{
    BackupView, ClassView, DriverView, JobName, JobView, NamespaceView, QuotaView, RequestView, StrategyRef,
    StrategyView, UploadView,
};
use crate::DIMENSIONS;
use crate::crds::Installed;
use holdfast_api::backups::TypedRef;
use holdfast_quota_core::driver::{DriverFacts, DriverObject, Request, RunState};
use holdfast_quota_core::record::Application;
use holdfast_quota_core::runs::{JobStart, Phase};
use holdfast_quota_core::tenancy::{self, Tenants};
use holdfast_quota_core::{Location, StrategyKind};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::Hash;
use std::sync::Arc;

/// The kinds that are watched.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    Quota,
    Namespace,
    /// Artifact. The objects are stored in [`crate::ledger::cache`].
    Artifact,
    Backup,
    Job,
    Class,
    Strategy(StrategyKind),
    VeleroBackup,
    /// Velero's DeleteBackupRequest.
    VeleroRequest,
    /// Velero's DataUpload.
    VeleroUpload,
    CnpgBackup,
}

impl Kind {
    /// All kinds except strategies, which are discovered at run time.
    pub(crate) const FIXED: [Kind; 10] = [
        Kind::Quota,
        Kind::Namespace,
        Kind::Artifact,
        Kind::Backup,
        Kind::Job,
        Kind::Class,
        Kind::VeleroBackup,
        Kind::VeleroRequest,
        Kind::VeleroUpload,
        Kind::CnpgBackup,
    ];

    /// Whether usage cannot be computed without this kind.
    fn is_needed(&self) -> bool {
        match self {
            Self::Quota | Self::Namespace | Self::Artifact => true,
            Self::Backup
            | Self::Job
            | Self::Class
            | Self::Strategy(_)
            | Self::VeleroBackup
            | Self::VeleroRequest
            | Self::VeleroUpload
            | Self::CnpgBackup => false,
        }
    }
}

/// The sync state of a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum SyncState {
    /// CRD discovery has not finished.
    #[default]
    Unknown,
    /// The CRD is not installed.
    Absent,
    /// The initial list is in progress.
    Listing,
    /// The initial list has completed.
    Synced,
}

/// One object as a watch delivered it.
#[derive(Debug, Clone)]
pub enum Observed {
    Quota(Box<QuotaView>),
    Namespace(Box<NamespaceView>),
    Backup(Box<BackupView>),
    Job(Box<JobView>),
    Class(Box<ClassView>),
    Strategy(Box<StrategyView>),
    VeleroBackup(Box<DriverView>),
    /// A DeleteBackupRequest.
    VeleroRequest(Box<RequestView>),
    /// A DataUpload.
    VeleroUpload(Box<UploadView>),
    CnpgBackup(Box<DriverView>),
    /// The kind and UID of an object that failed to deserialize.
    Unreadable(Kind, String),
}

/// A watch or discovery event.
#[derive(Debug, Clone)]
pub enum Change {
    /// An object was added or modified.
    Set(Observed),
    /// An object was deleted.
    Gone(Observed),
    /// A relist started. Objects that it omits are treated as deleted when it ends.
    ListBegins(Kind),
    ListEnds(Kind),
    /// The set of installed CRDs changed.
    Installed(Installed),
}

/// A key that needs reconciling.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Dirty {
    /// A Backup, by UID.
    Backup(Arc<str>),
    /// A BackupJob, by UID.
    Job(Arc<str>),
    /// A namespace was created, recreated or deleted.
    Namespace(String),
    /// The quotas of a namespace.
    Quotas(String),
    /// The records at this location.
    Location(Location),
    /// The runs of this BackupJob.
    Run(JobName),
    /// A strategy's capabilities annotation.
    Strategy(StrategyRef),
}

/// Identifies an object during a relist.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Key {
    Uid(Arc<str>),
    /// Namespace, which is empty for a cluster-scoped object, and name.
    Named(String, String),
    Strategy(StrategyRef),
}

impl Key {
    fn namespaced(namespace: &str, name: &str) -> Self {
        Self::Named(namespace.to_owned(), name.to_owned())
    }

    fn cluster_scoped(name: &str) -> Self {
        Self::namespaced("", name)
    }
}

#[derive(Default)]
pub(super) struct State {
    sync_states: HashMap<Kind, SyncState>,
    strategy_kinds: BTreeSet<StrategyKind>,
    /// Whether CRD discovery has finished once.
    installed_known: bool,
    /// The objects that each running relist has delivered so far.
    listing: HashMap<Kind, HashSet<Key>>,
    pub(super) backups: HashMap<Arc<str>, Arc<BackupView>>,
    pub(super) jobs: HashMap<Arc<str>, Arc<JobView>>,
    job_names: HashSet<(Arc<str>, Box<str>)>,
    /// Start times of deleted BackupJobs, by UID.
    pub(super) job_start: HashMap<Arc<str>, JobStart>,
    unreadable: HashMap<Kind, HashSet<Arc<str>>>,
    classes: HashMap<String, ClassView>,
    pub(super) strategies: HashMap<StrategyRef, StrategyView>,
    pub(super) namespaces: HashMap<String, NamespaceView>,
    pub(super) tenants: Tenants,
    /// Increases when the set of namespaces under a limit may have changed.
    pub(super) limits_version: u64,
    pub(super) quotas: HashMap<String, BTreeMap<String, Arc<QuotaView>>>,
    velero_backups: HashMap<Key, DriverView>,
    velero_requests: HashMap<Key, RequestView>,
    velero_uploads: HashMap<Key, UploadView>,
    /// Total bytes of the DataUploads of each Velero Backup.
    pub(super) uploaded: HashMap<Location, i128>,
    cnpg_backups: HashMap<Key, DriverView>,
    /// Outcomes of deletion requests, kept after Velero removes the requests.
    requests: HashMap<Location, Request>,
    /// The data locations of the Velero Backups that were observed and then deleted.
    deleted_locations: HashSet<Location>,
    /// The phase of each object that runs a BackupJob, by the object's UID.
    runs: HashMap<JobName, BTreeMap<String, RunState>>,
    interner: Interner,
}

/// Interns values that many objects share.
#[derive(Default)]
struct Interner {
    texts: HashSet<Arc<str>>,
    applications: HashSet<Arc<Application>>,
    strategies: HashSet<Arc<StrategyRef>>,
    /// The entry count at which unreferenced values are dropped.
    sweep_at: usize,
}

fn intern<T: ?Sized + Eq + Hash>(all: &mut HashSet<Arc<T>>, value: &Arc<T>) -> Arc<T> {
    if let Some(known) = all.get(value) {
        return Arc::clone(known);
    }
    all.insert(Arc::clone(value));
    Arc::clone(value)
}

impl Interner {
    /// No value is dropped below this entry count.
    const MIN_SWEEP_SIZE: usize = 1_024;

    fn len(&self) -> usize {
        self.texts.len() + self.applications.len() + self.strategies.len()
    }

    fn sweep(&mut self) {
        if self.len() < self.sweep_at.max(Self::MIN_SWEEP_SIZE) {
            return;
        }

        self.texts.retain(|text| Arc::strong_count(text) > 1);
        self.applications.retain(|value| Arc::strong_count(value) > 1);
        self.strategies.retain(|value| Arc::strong_count(value) > 1);
        self.sweep_at = 2 * self.len();
    }
}

/// The location of a Velero Backup, in the form that artifact identities use.
fn velero_location(namespace: &str, name: &str) -> Location {
    Location {
        base_uri: format!("velero://{namespace}"),
        key: name.to_owned(),
    }
}

impl State {
    pub(super) fn sync_state(&self, kind: &Kind) -> SyncState {
        self.sync_states.get(kind).copied().unwrap_or_default()
    }

    fn kinds(&self) -> impl Iterator<Item = Kind> {
        let strategies = self.strategy_kinds.iter().cloned().map(Kind::Strategy);
        Kind::FIXED.into_iter().chain(strategies)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.installed_known && self.kinds().all(|kind| self.is_known(&kind))
    }

    fn is_known(&self, kind: &Kind) -> bool {
        match self.sync_state(kind) {
            SyncState::Synced => true,
            SyncState::Absent => !kind.is_needed(),
            SyncState::Unknown | SyncState::Listing => false,
        }
    }

    pub(super) fn unsynced_kinds(&self) -> Vec<String> {
        let mut all: Vec<String> = self
            .kinds()
            .filter(|kind| !self.is_known(kind))
            .map(|kind| format!("{kind:?}"))
            .collect();
        if !self.installed_known {
            all.push("CustomResourceDefinition".to_owned());
        }

        all
    }

    pub(super) fn is_unreadable(&self, uid: &str) -> bool {
        self.unreadable.values().any(|uids| uids.contains(uid))
    }

    pub(super) fn apply(&mut self, change: Change) -> BTreeSet<Dirty> {
        let mut dirty = BTreeSet::new();

        match change {
            Change::Set(observed) => {
                let (kind, key) = key_of(&observed);
                if let Some(seen) = self.listing.get_mut(&kind) {
                    seen.insert(key.clone());
                }
                self.set(observed, key, &mut dirty);
            }
            Change::Gone(observed) => {
                let (kind, key) = key_of(&observed);
                if let Observed::Job(last) = &observed {
                    self.remember_final_state(last);
                }
                self.remove(&kind, &key, &mut dirty);
            }
            Change::ListBegins(kind) => {
                let sync_state = self.sync_states.entry(kind.clone()).or_default();
                // A synced kind stays synced during a relist.
                if *sync_state != SyncState::Synced {
                    *sync_state = SyncState::Listing;
                }
                self.listing.insert(kind, HashSet::new());
            }
            Change::ListEnds(kind) => self.end_list(kind, &mut dirty),
            Change::Installed(installed) => self.set_installed(installed, &mut dirty),
        }

        dirty
    }

    /// Removes the objects that the list did not have, and marks the kind as synced.
    fn end_list(&mut self, kind: Kind, dirty: &mut BTreeSet<Dirty>) {
        let seen = self.listing.remove(&kind).unwrap_or_default();
        for key in self.cached_keys(&kind) {
            if !seen.contains(&key) {
                self.remove(&kind, &key, dirty);
            }
        }

        if matches!(kind, Kind::Quota | Kind::Namespace) {
            self.limits_version += 1;
        }
        self.sync_states.insert(kind, SyncState::Synced);
    }

    /// Updates sync states after CRD discovery. Removing a CRD is not evidence that data was deleted.
    fn set_installed(&mut self, installed: Installed, dirty: &mut BTreeSet<Dirty>) {
        self.installed_known = true;

        let gone: Vec<StrategyKind> = self
            .strategy_kinds
            .difference(&installed.strategies)
            .cloned()
            .collect();
        for kind in gone {
            self.sync_states.remove(&Kind::Strategy(kind.clone()));
            self.strategies.retain(|strategy, _| strategy.kind != kind);
        }
        self.strategy_kinds = installed.strategies;

        for kind in Kind::FIXED {
            let is_builtin = matches!(kind, Kind::Quota | Kind::Namespace);
            let is_installed = is_builtin || installed.kinds.contains(&kind);
            let sync_state = self.sync_states.entry(kind.clone()).or_default();
            if is_installed {
                if matches!(sync_state, SyncState::Unknown | SyncState::Absent) {
                    *sync_state = SyncState::Listing;
                }
            } else if *sync_state != SyncState::Absent {
                *sync_state = SyncState::Absent;
                self.listing.remove(&kind);
                self.forget(&kind, dirty);
            }
        }
    }

    /// Drops the objects of an uninstalled kind. Backups and BackupJobs stay cached, because their individual
    /// deletions were not observed and their data is charged either way.
    fn forget(&mut self, kind: &Kind, dirty: &mut BTreeSet<Dirty>) {
        match kind {
            Kind::Class => self.classes.clear(),
            Kind::VeleroBackup => {
                for view in std::mem::take(&mut self.velero_backups).into_values() {
                    self.run_changed(&view, None, dirty);
                }
            }
            Kind::VeleroRequest => self.velero_requests.clear(),
            Kind::VeleroUpload => {
                self.velero_uploads.clear();
                self.uploaded.clear();
            }
            Kind::CnpgBackup => {
                for view in std::mem::take(&mut self.cnpg_backups).into_values() {
                    self.run_changed(&view, None, dirty);
                }
            }
            Kind::Backup | Kind::Job | Kind::Artifact | Kind::Quota | Kind::Namespace | Kind::Strategy(_) => {
            }
        }
    }

    /// The keys of the cached objects of a kind.
    fn cached_keys(&self, kind: &Kind) -> Vec<Key> {
        let uids = |readable: Vec<&Arc<str>>| -> Vec<Key> {
            let unreadable = self.unreadable.get(kind).into_iter().flatten();
            readable
                .into_iter()
                .chain(unreadable)
                .cloned()
                .map(Key::Uid)
                .collect()
        };

        match kind {
            Kind::Backup => uids(self.backups.keys().collect()),
            Kind::Job => uids(self.jobs.keys().collect()),
            Kind::Quota => self
                .quotas
                .values()
                .flat_map(BTreeMap::values)
                .map(|view| Key::namespaced(&view.namespace, &view.quota.name))
                .collect(),
            Kind::Namespace => self
                .namespaces
                .keys()
                .map(|name| Key::cluster_scoped(name))
                .collect(),
            Kind::Class => self
                .classes
                .keys()
                .map(|name| Key::cluster_scoped(name))
                .collect(),
            Kind::Strategy(kind) => {
                let of_kind = self.strategies.keys().filter(|strategy| strategy.kind == *kind);
                of_kind.cloned().map(Key::Strategy).collect()
            }
            Kind::VeleroBackup => self.velero_backups.keys().cloned().collect(),
            Kind::VeleroRequest => self.velero_requests.keys().cloned().collect(),
            Kind::VeleroUpload => self.velero_uploads.keys().cloned().collect(),
            Kind::CnpgBackup => self.cnpg_backups.keys().cloned().collect(),
            Kind::Artifact => Vec::new(),
        }
    }

    fn set(&mut self, observed: Observed, key: Key, dirty: &mut BTreeSet<Dirty>) {
        match observed {
            Observed::Backup(view) => self.set_backup(*view, dirty),
            Observed::Job(view) => self.set_job(*view, dirty),
            Observed::Class(view) => self.set_class(*view, dirty),
            Observed::Strategy(view) => self.set_strategy(*view, dirty),
            Observed::Namespace(view) => self.set_namespace(*view, dirty),
            Observed::Quota(view) => self.set_quota(*view, dirty),
            Observed::VeleroBackup(view) => self.set_velero_backup(key, *view, dirty),
            Observed::VeleroRequest(view) => self.set_velero_request(key, *view, dirty),
            Observed::VeleroUpload(view) => self.set_upload(key, *view, dirty),
            Observed::CnpgBackup(view) => {
                self.run_changed(&view, Some(view.phase), dirty);
                self.cnpg_backups.insert(key, *view);
            }
            Observed::Unreadable(kind, uid) => {
                self.unreadable.entry(kind).or_default().insert(uid.into());
            }
        }
    }

    fn set_backup(&mut self, mut view: BackupView, dirty: &mut BTreeSet<Dirty>) {
        self.interner.sweep();
        view.namespace = intern(&mut self.interner.texts, &view.namespace);
        view.application = intern(&mut self.interner.applications, &view.application);
        view.strategy = intern(&mut self.interner.strategies, &view.strategy);

        self.mark_readable(&Kind::Backup, &view.uid);
        let uid = Arc::clone(&view.uid);
        if self.backups.get(&uid).is_some_and(|known| **known == view) {
            return;
        }

        self.backups.insert(Arc::clone(&uid), Arc::new(view));
        dirty.insert(Dirty::Backup(uid));
    }

    fn set_job(&mut self, mut view: JobView, dirty: &mut BTreeSet<Dirty>) {
        self.interner.sweep();
        view.namespace = intern(&mut self.interner.texts, &view.namespace);
        view.class = intern(&mut self.interner.texts, &view.class);
        view.application = intern(&mut self.interner.applications, &view.application);

        self.mark_readable(&Kind::Job, &view.uid);
        let uid = Arc::clone(&view.uid);
        if self.jobs.get(&uid).is_some_and(|known| **known == view) {
            return;
        }

        self.job_names
            .insert((Arc::clone(&view.namespace), view.name.clone()));
        self.jobs.insert(Arc::clone(&uid), Arc::new(view));
        dirty.insert(Dirty::Job(uid));
    }

    fn set_class(&mut self, view: ClassView, dirty: &mut BTreeSet<Dirty>) {
        if self.classes.get(&view.name) != Some(&view) {
            self.class_changed(&view.name, dirty);
        }
        self.classes.insert(view.name.clone(), view);
    }

    fn set_strategy(&mut self, view: StrategyView, dirty: &mut BTreeSet<Dirty>) {
        let before = self.strategies.insert(view.strategy.clone(), view.clone());
        if before.and_then(|before| before.capabilities) != view.capabilities {
            dirty.insert(Dirty::Strategy(view.strategy));
        }
    }

    fn set_namespace(&mut self, view: NamespaceView, dirty: &mut BTreeSet<Dirty>) {
        let before = self.namespaces.insert(view.name.clone(), view.clone());
        if before.is_none() {
            Arc::make_mut(&mut self.tenants.live).insert(view.name.clone());
            if self.tenants.is_limited(&view.name) {
                self.limits_version += 1;
            }
        }

        if before.as_ref() != Some(&view) {
            dirty.insert(Dirty::Namespace(view.name));
        }
    }

    fn set_velero_backup(&mut self, key: Key, view: DriverView, dirty: &mut BTreeSet<Dirty>) {
        let at = velero_location(&view.namespace, &view.name);
        if self.deleted_locations.remove(&at) {
            // The object was recreated, so earlier deletion requests do not apply.
            self.requests.remove(&at);
        }

        self.run_changed(&view, Some(view.phase), dirty);
        self.velero_backups.insert(key, view);
        dirty.insert(Dirty::Location(at));
    }

    fn set_velero_request(&mut self, key: Key, view: RequestView, dirty: &mut BTreeSet<Dirty>) {
        let at = velero_location(&view.namespace, &view.backup);
        let known = self.requests.entry(at.clone()).or_default();
        let merged = known.with(view.processed);
        if *known != merged {
            *known = merged;
            dirty.insert(Dirty::Location(at));
        }

        self.velero_requests.insert(key, view);
    }

    fn set_upload(&mut self, key: Key, view: UploadView, dirty: &mut BTreeSet<Dirty>) {
        self.drop_upload(&key);

        let at = velero_location(&view.namespace, &view.backup);
        *self.uploaded.entry(at.clone()).or_default() += i128::from(view.bytes);
        self.velero_uploads.insert(key, view);
        dirty.insert(Dirty::Location(at));
    }

    fn drop_upload(&mut self, key: &Key) {
        let Some(view) = self.velero_uploads.remove(key) else {
            return;
        };

        let at = velero_location(&view.namespace, &view.backup);
        let rest = self.uploaded.remove(&at).unwrap_or_default() - i128::from(view.bytes);
        if rest > 0 {
            self.uploaded.insert(at, rest);
        }
    }

    /// Only a delete event carries the final state. A job missing from a relist may have started.
    fn remember_final_state(&mut self, job: &JobView) {
        if matches!(job.phase, Phase::None | Phase::Pending) && self.jobs.contains_key(&job.uid) {
            self.job_start.insert(Arc::clone(&job.uid), JobStart::Never);
        }
        self.remember_start(job);
    }

    fn remember_start(&mut self, job: &JobView) {
        if let Some(at) = job.started_at {
            self.job_start.insert(Arc::clone(&job.uid), JobStart::At(at));
        }
    }

    fn set_quota(&mut self, view: QuotaView, dirty: &mut BTreeSet<Dirty>) {
        let namespace = view.namespace.clone();
        let name = view.quota.name.clone();

        // The response to a status write may be newer than pending watch events.
        if let Some(known) = self.quotas.get(&namespace).and_then(|all| all.get(&name))
            && known.uid == view.uid
            && is_older(&view.resource_version, &known.resource_version)
        {
            return;
        }

        let quota = &view.quota;
        if quota.hard.is_empty() && quota.used.is_empty() && quota.breakdown.is_none() {
            self.drop_quota(&namespace, &name, dirty);
            return;
        }

        let of_namespace = self.quotas.entry(namespace.clone()).or_default();
        let same = of_namespace
            .get(&name)
            .is_some_and(|known| known.uid == view.uid && known.quota == view.quota);
        of_namespace.insert(name, Arc::new(view));

        self.update_limits(&namespace, dirty);
        if !same {
            dirty.insert(Dirty::Quotas(namespace));
        }
    }

    fn drop_quota(&mut self, namespace: &str, name: &str, dirty: &mut BTreeSet<Dirty>) {
        let Some(of_namespace) = self.quotas.get_mut(namespace) else {
            return;
        };
        if of_namespace.remove(name).is_some() {
            dirty.insert(Dirty::Quotas(namespace.to_owned()));
        }
        if of_namespace.is_empty() {
            self.quotas.remove(namespace);
        }

        self.update_limits(namespace, dirty);
    }

    /// Records which dimensions a namespace limits. A change moves usage between its ancestors and descendants.
    fn update_limits(&mut self, namespace: &str, dirty: &mut BTreeSet<Dirty>) {
        let views = self.quotas.get(namespace).into_iter().flat_map(BTreeMap::values);
        let limited: BTreeSet<_> = views
            .flat_map(|view| view.quota.limits(DIMENSIONS))
            .map(|limit| limit.dimension)
            .collect();
        let limited = (!limited.is_empty()).then_some(limited);
        if self.tenants.limits.get(namespace) == limited.as_ref() {
            return;
        }

        self.limits_version += 1;
        let limits = Arc::make_mut(&mut self.tenants.limits);
        match limited {
            Some(limited) => limits.insert(namespace.to_owned(), limited),
            None => limits.remove(namespace),
        };

        let above = tenancy::ancestors(namespace).filter(|ancestor| limits.contains_key(*ancestor));
        let below = tenancy::descendants(namespace, &self.tenants.live).map(String::as_str);
        dirty.extend(above.chain(below).map(|name| Dirty::Quotas(name.to_owned())));
    }

    fn mark_readable(&mut self, kind: &Kind, uid: &str) {
        if let Some(unreadable) = self.unreadable.get_mut(kind) {
            unreadable.remove(uid);
        }
    }

    /// Removes a deleted object.
    fn remove(&mut self, kind: &Kind, key: &Key, dirty: &mut BTreeSet<Dirty>) {
        match (kind, key) {
            (Kind::Backup, Key::Uid(uid)) => {
                let unreadable = self.unreadable.get_mut(kind).is_some_and(|all| all.remove(uid));
                if self.backups.remove(uid).is_some() || unreadable {
                    dirty.insert(Dirty::Backup(Arc::clone(uid)));
                }
            }
            (Kind::Job, Key::Uid(uid)) => {
                let unreadable = self.unreadable.get_mut(kind).is_some_and(|all| all.remove(uid));
                let known = self.jobs.remove(uid);
                if let Some(job) = &known {
                    self.remember_start(job);
                    self.job_names
                        .remove(&(Arc::clone(&job.namespace), job.name.clone()));
                }
                if known.is_some() || unreadable {
                    dirty.insert(Dirty::Job(Arc::clone(uid)));
                }
            }
            (Kind::Quota, Key::Named(namespace, name)) => self.drop_quota(namespace, name, dirty),
            (Kind::Namespace, Key::Named(_, name)) => {
                if self.namespaces.remove(name).is_some() {
                    Arc::make_mut(&mut self.tenants.live).remove(name);
                    if self.tenants.is_limited(name) {
                        self.limits_version += 1;
                    }
                    dirty.insert(Dirty::Namespace(name.clone()));
                }
            }
            (Kind::Class, Key::Named(_, name)) => {
                if self.classes.remove(name).is_some() {
                    self.class_changed(name, dirty);
                }
            }
            (Kind::Strategy(_), Key::Strategy(strategy)) => {
                if self.strategies.remove(strategy).is_some() {
                    dirty.insert(Dirty::Strategy(strategy.clone()));
                }
            }
            (Kind::VeleroBackup, key) => {
                if let Some(view) = self.velero_backups.remove(key) {
                    let at = velero_location(&view.namespace, &view.name);
                    self.deleted_locations.insert(at.clone());
                    self.run_changed(&view, None, dirty);
                    dirty.insert(Dirty::Location(at));
                }
            }
            (Kind::VeleroRequest, key) => {
                self.velero_requests.remove(key);
            }
            (Kind::VeleroUpload, key) => self.drop_upload(key),
            (Kind::CnpgBackup, key) => {
                if let Some(view) = self.cnpg_backups.remove(key) {
                    self.run_changed(&view, None, dirty);
                }
            }
            // `key_of` never produces these combinations.
            (
                Kind::Backup
                | Kind::Job
                | Kind::Quota
                | Kind::Namespace
                | Kind::Class
                | Kind::Strategy(_)
                | Kind::Artifact,
                _,
            ) => {}
        }
    }

    /// Records the phase of an object that runs a BackupJob, such as a Velero or CloudNativePG Backup, and requeues the
    /// BackupJob if the phase changed. `phase` is `None` once the object is deleted.
    fn run_changed(&mut self, view: &DriverView, phase: Option<RunState>, dirty: &mut BTreeSet<Dirty>) {
        let Some(job) = &view.job else { return };

        let known = self.runs.entry(job.clone()).or_default();
        let before = match phase {
            Some(phase) => known.insert(view.uid.clone(), phase),
            None => known.remove(&view.uid),
        };
        if known.is_empty() {
            self.runs.remove(job);
        }

        if before != phase {
            dirty.insert(Dirty::Run(job.clone()));
        }
    }

    /// Whether a BackupJob with this name exists. May miss one that was deleted and immediately recreated.
    pub(super) fn has_job_named(&self, namespace: &str, name: &str) -> bool {
        self.job_names.contains(&(namespace.into(), name.into()))
    }

    fn class_changed(&self, name: &str, dirty: &mut BTreeSet<Dirty>) {
        // BackupClasses change rarely, so a scan is cheaper than indexing every BackupJob by class.
        let of_class = self.jobs.values().filter(|job| *job.class == *name);
        dirty.extend(of_class.map(|job| Dirty::Job(Arc::clone(&job.uid))));
    }

    pub(super) fn strategy_of(&self, class: &str, application: &Application) -> Option<StrategyRef> {
        let application = TypedRef {
            api_group: Some(application.group.clone()),
            kind: application.kind.clone(),
            name: application.name.clone(),
        };
        let class = self.classes.get(class)?;
        class.spec.strategy_for(&application).map(super::wire::strategy)
    }

    pub(super) fn driver_facts(&self, at: &Location) -> Option<DriverFacts> {
        let namespace = at.base_uri.strip_prefix("velero://")?;
        let key = Key::namespaced(namespace, &at.key);
        let driver_object = if self.velero_backups.contains_key(&key) {
            DriverObject::Exists
        } else if self.deleted_locations.contains(at) {
            DriverObject::Gone
        } else {
            DriverObject::NeverSeen
        };

        Some(DriverFacts {
            request: self.requests.get(at).copied().unwrap_or_default(),
            driver_object,
        })
    }

    pub(super) fn run_location(&self, namespace: &str, job: &str) -> Option<Location> {
        // Runs rarely outlive their BackupJob, so a scan is cheaper than an index.
        let job = Some(JobName::new(namespace, job));
        let mut of_job = self.velero_backups.values().filter(|view| view.job == job);
        let view = of_job.next()?;
        of_job
            .next()
            .is_none()
            .then(|| velero_location(&view.namespace, &view.name))
    }

    pub(super) fn forget_location(&mut self, at: &Location) {
        self.requests.remove(at);
        self.deleted_locations.remove(at);
    }

    pub(super) fn driver_run(&self, namespace: &str, job: &str) -> RunState {
        let known = self.runs.get(&JobName::new(namespace, job));
        known
            .into_iter()
            .flat_map(BTreeMap::values)
            .fold(RunState::Unobserved, |state, phase| state.with(*phase))
    }
}

/// Whether one resourceVersion is known to be older than another.
pub(crate) fn is_older(version: &str, than: &str) -> bool {
    match (version.parse::<u64>(), than.parse::<u64>()) {
        (Ok(version), Ok(than)) => version < than,
        // Trust the watch if the versions are not numeric.
        (Err(_), _) | (_, Err(_)) => false,
    }
}

fn key_of(observed: &Observed) -> (Kind, Key) {
    match observed {
        Observed::Quota(view) => (Kind::Quota, Key::namespaced(&view.namespace, &view.quota.name)),
        Observed::Namespace(view) => (Kind::Namespace, Key::cluster_scoped(&view.name)),
        Observed::Backup(view) => (Kind::Backup, Key::Uid(Arc::clone(&view.uid))),
        Observed::Job(view) => (Kind::Job, Key::Uid(Arc::clone(&view.uid))),
        Observed::Class(view) => (Kind::Class, Key::cluster_scoped(&view.name)),
        Observed::Strategy(view) => (
            Kind::Strategy(view.strategy.kind.clone()),
            Key::Strategy(view.strategy.clone()),
        ),
        Observed::VeleroBackup(view) => (Kind::VeleroBackup, Key::namespaced(&view.namespace, &view.name)),
        Observed::VeleroRequest(view) => (Kind::VeleroRequest, Key::namespaced(&view.namespace, &view.name)),
        Observed::VeleroUpload(view) => (Kind::VeleroUpload, Key::namespaced(&view.namespace, &view.name)),
        Observed::CnpgBackup(view) => (Kind::CnpgBackup, Key::namespaced(&view.namespace, &view.name)),
        Observed::Unreadable(kind, uid) => (kind.clone(), Key::Uid(uid.as_str().into())),
    }
}
