//! The in-memory quota ledger: one record per stored or running backup, with indexes and usage totals per
//! namespace.
//!
//! Changes update the indexes incrementally, and rebuilding from the records gives an equal ledger. The
//! ledger must hold every record and have a single writer.

use super::identity::{Location, StrategyKind};
use super::record::{Application, BackupEntry, Record, RemoveReason, SizeSource, State};
use super::string_enum;
use super::usage::Usage;
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// One write to the ledger.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Create or replace the record.
    Write(Box<Record>),
    /// Delete the record.
    Remove {
        /// The object's name.
        name: String,
        /// The machine-readable reason.
        reason: RemoveReason,
    },
}

impl Change {
    /// Name of the affected record.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Write(record) => &record.name,
            Self::Remove { name, .. } => name,
        }
    }
}

type Name = Arc<str>;
type NameSet = BTreeSet<Name>;

string_enum! {
    /// The state of the ledger when a replica becomes leader.
    Start {
        /// A new installation. Backups deleted earlier are not counted.
        First => "LedgerFirstStart",
        /// The existing records were loaded.
        Resumed => "LedgerResumed",
        /// The records were lost. Existing Backups are recounted and retained usage restarts at zero.
        Rebuilt => "LedgerRebuilt",
    }
}

/// Compares the marker ConfigMap (`None` if absent) with the records found at startup.
#[must_use]
pub fn start(had_records: Option<bool>, has_records: bool) -> Start {
    match (had_records, has_records) {
        (_, true) | (Some(false), false) => Start::Resumed,
        (Some(true), false) => Start::Rebuilt,
        (None, false) => Start::First,
    }
}

/// The expected size in bytes of an application's next backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Estimate {
    /// The last known size of the same application.
    OfApplication(i64),
    /// The largest known size in the namespace.
    OfNamespace(i64),
    /// No size is known in the namespace.
    None,
}

impl Estimate {
    /// The estimate in bytes, or zero if unknown. Admission handles the unknown case separately.
    #[must_use]
    pub fn bytes(self) -> i64 {
        match self {
            Self::OfApplication(bytes) | Self::OfNamespace(bytes) => bytes,
            Self::None => 0,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Namespace {
    records: NameSet,
    usage: Usage,
    in_flight: NameSet,
    /// Charged prefix records.
    prefixes: NameSet,
    /// Attributed records by the directory names of their application.
    attributed: HashMap<String, NameSet>,
    /// Known sizes, sorted to find the largest.
    sizes: BTreeSet<(i64, Name)>,
    /// Known sizes of each application, by when they were attributed.
    by_application: BTreeMap<Application, BTreeMap<(Option<Timestamp>, Name), i64>>,
}

/// All quota records, with indexes and per-namespace usage.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Ledger {
    records: BTreeMap<Name, Arc<Record>>,
    namespaces: BTreeMap<String, Namespace>,
    by_backup: HashMap<String, NameSet>,
    by_backup_name: HashMap<(String, String), NameSet>,
    runs_by_job_name: HashMap<(String, String), NameSet>,
    by_location: HashMap<(StrategyKind, Location), NameSet>,
    /// Records in a state that can time out.
    timed: NameSet,
    recent_backups: RecentBackups,
}

/// Creation time of the newest recorded Backup of each name. Prevents charging a run again after its Backup
/// is deleted. Kept in memory only; after a restart the BackupJob's age is used instead.
#[derive(Debug, Clone, Default)]
struct RecentBackups {
    newest: HashMap<(String, String), Option<Timestamp>>,
    /// The entry count that triggers the next eviction.
    evict_at: usize,
}

/// Ledger equality depends on the records only, not on this in-memory history.
impl PartialEq for RecentBackups {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for RecentBackups {}

impl RecentBackups {
    /// Longer than any run waits for its Backup.
    const TTL: SignedDuration = SignedDuration::from_hours(48);
    /// No eviction happens below this entry count.
    const MIN_EVICTION_SIZE: usize = 10_000;

    fn remember(&mut self, namespace: &str, backup: &BackupEntry) {
        let key = (namespace.to_owned(), backup.name.clone());
        let known = self.newest.entry(key).or_default();
        *known = (*known).max(backup.created_at);
        if self.newest.len() > self.evict_at.max(Self::MIN_EVICTION_SIZE) {
            let last = self.newest.values().flatten().max().copied();
            self.newest.retain(|_, at| {
                at.zip(last)
                    .is_some_and(|(at, last)| last.duration_since(at) < Self::TTL)
            });
            self.evict_at = self.newest.len().saturating_mul(2);
        }
    }
}

impl Ledger {
    /// Builds a ledger from records.
    pub fn of(records: impl IntoIterator<Item = Record>) -> Self {
        let mut ledger = Self::default();
        for record in records {
            ledger.apply(&Change::Write(Box::new(record)));
        }
        ledger
    }

    /// Applies a change that has been persisted.
    pub fn apply(&mut self, change: &Change) {
        let name = change.name();
        if let Some((name, old)) = self.records.remove_entry(name) {
            self.index(&name, &old, false);
        }
        match change {
            Change::Write(record) => {
                let name: Name = Arc::from(name);
                let record = Arc::new((**record).clone());
                for backup in record.backups.values().filter(|_| !record.is_snapshot()) {
                    self.recent_backups.remember(record.namespace(), backup);
                }
                self.index(&name, &record, true);
                self.records.insert(name, record);
            }
            Change::Remove { .. } => {}
        }
    }

    fn index(&mut self, name: &Name, record: &Record, add: bool) {
        let namespace = record.namespace().to_owned();
        // A Snapshot must not pass as the Backup of a BackupJob with the same name.
        for (uid, backup) in record.backups.iter().filter(|_| !record.is_snapshot()) {
            update_index(&mut self.by_backup, uid.clone(), name, add);
            update_index(
                &mut self.by_backup_name,
                (namespace.clone(), backup.name.clone()),
                name,
                add,
            );
        }
        if let Some(identity) = record.subject.identity()
            && let Some(location) = identity.location()
        {
            let key = (identity.strategy.clone(), location.clone());
            update_index(&mut self.by_location, key, name, add);
        }
        if let (State::InFlight, Some(job)) = (record.state, &record.job) {
            update_index(
                &mut self.runs_by_job_name,
                (namespace.clone(), job.name.clone()),
                name,
                add,
            );
        }
        let timed = match record.state {
            State::InFlight | State::PendingPurge | State::Released => true,
            State::Attributed | State::Retained | State::WrittenOff | State::Unknown => false,
        };
        if timed {
            update_set(&mut self.timed, name, add);
        }
        let known = self.namespaces.entry(namespace.clone()).or_default();
        known.change(name, record, add);
        if known.records.is_empty() {
            self.namespaces.remove(&namespace);
        }
    }

    /// A record by its name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Record> {
        self.records.get(name).map(AsRef::as_ref)
    }

    /// All records, sorted by name.
    pub fn records(&self) -> impl Iterator<Item = &Record> {
        self.records.values().map(AsRef::as_ref)
    }

    /// Number of records.
    #[must_use]
    pub fn len(&self) -> usize {
        self.records.len()
    }

    /// Number of records, excluding the short-lived records of running backups.
    #[must_use]
    pub fn artifacts(&self) -> usize {
        let runs = self.timed().filter(|record| record.state == State::InFlight);
        self.len().saturating_sub(runs.count())
    }

    /// Whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Namespaces that have a record, in order.
    pub fn namespaces(&self) -> impl Iterator<Item = &str> {
        self.namespaces.keys().map(String::as_str)
    }

    /// The records of a namespace, sorted by name.
    pub fn of_namespace<'a>(&'a self, namespace: &str) -> impl Iterator<Item = &'a Record> {
        self.resolve(self.namespaces.get(namespace).map(|known| &known.records))
    }

    /// The usage of a namespace.
    #[must_use]
    pub fn usage(&self, namespace: &str) -> Usage {
        let known = self.namespaces.get(namespace);
        self.attribute_prefixes(namespace, known.map(|known| known.usage).unwrap_or_default())
    }

    /// A directory counts as attributed while its application has Backups. A directory without an application
    /// belongs to the whole namespace.
    fn attribute_prefixes(&self, namespace: &str, mut usage: Usage) -> Usage {
        let Some(known) = self.namespaces.get(namespace) else {
            return usage;
        };
        for prefix in self.resolve(Some(&known.prefixes)) {
            let name = &prefix.application.name;
            if known.attributed.contains_key(name) || (name.is_empty() && !known.attributed.is_empty()) {
                usage.attribute(prefix);
            }
        }
        usage
    }

    /// The usage of a namespace, recomputed from its records.
    #[must_use]
    pub fn recount(&self, namespace: &str) -> Usage {
        self.attribute_prefixes(
            namespace,
            Usage::count_all(self.records().filter(|record| record.namespace() == namespace)),
        )
    }

    /// The runs in progress in a namespace.
    pub fn in_flight<'a>(&'a self, namespace: &str) -> impl Iterator<Item = &'a Record> {
        self.resolve(self.namespaces.get(namespace).map(|known| &known.in_flight))
    }

    /// The records that a Backup references: exactly one, unless the operator crashed between two writes.
    pub fn of_backup<'a>(&'a self, uid: &str) -> impl Iterator<Item = &'a Record> {
        self.resolve(self.by_backup.get(uid))
    }

    /// UIDs of all Backups that records refer to.
    pub fn backup_uids(&self) -> impl Iterator<Item = &str> {
        self.by_backup.keys().map(String::as_str)
    }

    /// The runs in progress whose BackupJob has this name.
    pub fn runs_named<'a>(&'a self, namespace: &str, job: &str) -> impl Iterator<Item = &'a Record> {
        self.resolve(self.runs_by_job_name.get(&(namespace.to_owned(), job.to_owned())))
    }

    /// Whether this run's Backup is or was recorded: a Backup with the job's name that is not older than the
    /// job.
    #[must_use]
    pub fn has_backup_for(&self, namespace: &str, job: &str, created_at: Option<Timestamp>) -> bool {
        // Assume a match if a timestamp is missing, to avoid charging one run twice permanently.
        let not_older =
            |backup: Option<Timestamp>| backup.zip(created_at).is_none_or(|(backup, job)| backup >= job);
        let key = (namespace.to_owned(), job.to_owned());
        let records = self.resolve(self.by_backup_name.get(&key));
        let recorded = records
            .flat_map(|record| record.backups.values())
            .any(|backup| backup.name == job && not_older(backup.created_at));
        recorded
            || self
                .recent_backups
                .newest
                .get(&key)
                .copied()
                .is_some_and(not_older)
    }

    /// The records at a storage location, in all namespaces.
    pub fn at<'a>(
        &'a self,
        strategy: &StrategyKind,
        location: &Location,
    ) -> impl Iterator<Item = &'a Record> {
        self.resolve(self.by_location.get(&(strategy.clone(), location.clone())))
    }

    /// Records in a state that can time out.
    pub fn timed(&self) -> impl Iterator<Item = &Record> {
        self.resolve(Some(&self.timed))
    }

    /// Estimates the size of an application's next backup.
    #[must_use]
    pub fn estimate(&self, namespace: &str, application: &Application) -> Estimate {
        let Some(known) = self.namespaces.get(namespace) else {
            return Estimate::None;
        };
        let own = known
            .by_application
            .get(application)
            .and_then(|sizes| sizes.last_key_value());
        match (own, known.sizes.last()) {
            (Some((_, bytes)), _) => Estimate::OfApplication(*bytes),
            (None, Some((bytes, _))) => Estimate::OfNamespace(*bytes),
            (None, None) => Estimate::None,
        }
    }

    fn resolve<'a>(&'a self, names: Option<&'a NameSet>) -> impl Iterator<Item = &'a Record> {
        names
            .into_iter()
            .flatten()
            .filter_map(|name| self.records.get(name).map(AsRef::as_ref))
    }
}

impl Namespace {
    fn change(&mut self, name: &Name, record: &Record, add: bool) {
        update_set(&mut self.records, name, add);
        if add {
            self.usage.add(record);
        } else {
            self.usage.remove(record);
        }
        if record.state == State::InFlight {
            update_set(&mut self.in_flight, name, add);
        }
        if record.is_prefix() {
            if record.state == State::Retained {
                update_set(&mut self.prefixes, name, add);
            }
            return;
        }
        if record.state == State::Attributed && !record.is_snapshot() {
            for directory in record.application.directory_names() {
                update_index(&mut self.attributed, directory, name, add);
            }
        }
        // A listing measures only the metadata of a Velero backup, which says nothing about the next one's size.
        let is_partial = record.size.source == SizeSource::Measured
            && record
                .location()
                .is_some_and(|at| at.place.starts_with("velero://"));
        let Some(bytes) = record.size.bytes.filter(|_| !is_partial) else {
            return;
        };
        let at = (record.times.attributed_at, name.clone());
        if add {
            self.sizes.insert((bytes, name.clone()));
            self.by_application
                .entry(record.application.clone())
                .or_default()
                .insert(at, bytes);
        } else {
            self.sizes.remove(&(bytes, name.clone()));
            if let Some(sizes) = self.by_application.get_mut(&record.application) {
                sizes.remove(&at);
                if sizes.is_empty() {
                    self.by_application.remove(&record.application);
                }
            }
        }
    }
}

fn update_set(names: &mut NameSet, name: &Name, add: bool) {
    if add {
        names.insert(name.clone());
    } else {
        names.remove(name);
    }
}

fn update_index<K: std::hash::Hash + Eq>(index: &mut HashMap<K, NameSet>, key: K, name: &Name, add: bool) {
    if add {
        index.entry(key).or_default().insert(name.clone());
    } else if let Some(names) = index.get_mut(&key) {
        names.remove(name);
        if names.is_empty() {
            index.remove(&key);
        }
    }
}
