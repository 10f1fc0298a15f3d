//! The in-memory quota ledger: one record per stored or running backup, with indexes and usage totals per
//! namespace.
//!
//! Changes update the indexes incrementally, and rebuilding from the records gives an equal ledger. The
//! ledger must hold every record and have a single writer.

use super::identity::{Location, StrategyKind};
use super::index::{Entry, Index, Update};
use super::record::{Application, BackupEntry, Record, RemoveReason, SizeSource, State};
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
    Remove { name: String, reason: RemoveReason },
}

impl Change {
    /// The change that creates or replaces `record`.
    #[must_use]
    pub fn write(record: Record) -> Self {
        Self::Write(Box::new(record))
    }

    /// Name of the affected record.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Write(record) => &record.name,
            Self::Remove { name, .. } => name,
        }
    }
}

type Entries = BTreeSet<Entry>;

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

/// The records and totals of one namespace.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Namespace {
    records: Entries,
    usage: Usage,
    in_flight: Entries,
    /// Charged prefix records.
    prefixes: Entries,
    /// The number of attributed records for each directory name of an application.
    attributed: HashMap<String, usize>,
    /// Known sizes, sorted to find the largest.
    sizes: BTreeSet<(i64, Entry)>,
    /// The records of an application share the key.
    applications: BTreeMap<Arc<Application>, ApplicationRecords>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct ApplicationRecords {
    count: usize,
    /// Bytes charged.
    bytes: i128,
    /// Number of artifacts that count against the count limit.
    artifacts: usize,
    /// The records of known size, by when they were attributed.
    sized: BTreeSet<(Option<Timestamp>, Entry)>,
}

/// An application, directory or child tenant that uses backup storage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Consumer {
    /// `KIND/NAME`.
    pub name: String,
    /// Bytes charged.
    pub bytes: i64,
    /// Number of charged artifacts.
    pub count: i64,
}

/// All quota records, with indexes and per-namespace usage.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Ledger {
    records: Entries,
    namespaces: BTreeMap<String, Namespace>,
    by_backup: Index,
    by_backup_name: Index,
    runs_by_job_name: Index,
    by_location: Index,
    /// Records in a state that can time out.
    timed: Entries,
    /// Records that await a measurement.
    estimated: Entries,
    recent_backups: RecentBackups,
}

/// Creation time of the newest deleted Backup of each name, so that the BackupJob with that name is not charged
/// again. Kept in memory only; after a restart the BackupJob's age is used instead.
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
    /// Builds a ledger from stored records.
    pub fn of(records: impl IntoIterator<Item = Record>) -> Self {
        let mut ledger = Self::default();
        for record in records {
            ledger.apply(&Change::write(record));
        }
        ledger
    }

    /// Applies a change to the records, indexes and usage totals.
    pub fn apply(&mut self, change: &Change) {
        let new = match change {
            Change::Write(record) => Some(&**record),
            Change::Remove { .. } => None,
        };

        if let Some(old) = self.records.take(change.name()) {
            self.index(&old, Update::Remove);
            if !old.record.is_snapshot() {
                for (uid, backup) in old.record.backups.iter() {
                    if new.is_none_or(|new| !new.backups.contains_key(uid)) {
                        self.recent_backups.remember(old.record.namespace(), backup);
                    }
                }
            }
        }

        if let Some(mut record) = new.cloned() {
            if let Some(known) = self.namespaces.get(record.namespace())
                && let Some((shared, _)) = known.applications.get_key_value(&record.application)
            {
                record.application = Arc::clone(shared);
            }
            let entry = Entry {
                record: Arc::new(record),
            };
            self.index(&entry, Update::Add);
            self.records.insert(entry);
        }
    }

    fn index(&mut self, entry: &Entry, update: Update) {
        let record = &*entry.record;
        let namespace = record.namespace();

        for (uid, backup) in record.backups.iter() {
            self.by_backup_name
                .update((namespace, &backup.name), entry, update);
            if !record.is_snapshot() {
                self.by_backup.update(uid, entry, update);
            }
        }
        if let Some(location) = record.location() {
            self.by_location.update(location, entry, update);
        }
        if record.state == State::InFlight
            && let Some(job) = &record.job
        {
            self.runs_by_job_name
                .update((namespace, &job.name), entry, update);
        }

        let timed = match record.state {
            State::InFlight | State::PendingPurge | State::Released => true,
            State::Attributed | State::Retained | State::WrittenOff | State::Unknown => false,
        };
        if timed {
            update.apply_to_set(&mut self.timed, entry.clone());
        }
        if record.is_estimated() {
            update.apply_to_set(&mut self.estimated, entry.clone());
        }

        let known = self.namespaces.entry(namespace.to_owned()).or_default();
        known.update(entry, update);
        if known.records.is_empty() {
            self.namespaces.remove(namespace);
        }
    }

    /// The record with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Record> {
        self.records.get(name).map(|entry| &*entry.record)
    }

    /// All records, sorted by name.
    pub fn records(&self) -> impl Iterator<Item = &Record> {
        resolve(Some(&self.records))
    }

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

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Namespaces that have a record, in order.
    pub fn namespaces(&self) -> impl Iterator<Item = &str> {
        self.namespaces.keys().map(String::as_str)
    }

    /// Like [`Self::namespaces`], but visits only the names that start with `prefix`.
    pub fn namespaces_with_prefix(&self, prefix: String) -> impl Iterator<Item = &str> {
        self.namespaces
            .range(prefix.clone()..)
            .map(|(name, _)| name.as_str())
            .take_while(move |name| name.starts_with(&prefix))
    }

    /// The records of a namespace, sorted by name.
    pub fn of_namespace<'a>(&'a self, namespace: &str) -> impl Iterator<Item = &'a Record> {
        resolve(self.namespaces.get(namespace).map(|known| &known.records))
    }

    /// The usage of a namespace's own records.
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

        for prefix in resolve(Some(&known.prefixes)) {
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

    /// The usage of a namespace by application, in no particular order. A directory is added to the application of its name.
    #[must_use]
    pub fn consumers(&self, namespace: &str) -> Vec<Consumer> {
        let Some(known) = self.namespaces.get(namespace) else {
            return Vec::new();
        };

        let mut directories: BTreeMap<&str, i64> = BTreeMap::new();
        for prefix in resolve(Some(&known.prefixes)) {
            let sum = directories.entry(&prefix.application.name).or_default();
            *sum = sum.saturating_add(prefix.size.bytes.unwrap_or(0));
        }

        let mut all = Vec::new();
        for (application, records) in &known.applications {
            let names = application.directory_names();
            let unnamed: i128 = names
                .iter()
                .filter_map(|name| directories.remove(name.as_str()))
                .map(i128::from)
                .sum();
            all.push(Consumer {
                name: format!("{}/{}", application.kind, application.name),
                bytes: i64::try_from(records.bytes + unnamed).unwrap_or(i64::MAX),
                count: i64::try_from(records.artifacts).unwrap_or(i64::MAX),
            });
        }

        all.extend(directories.into_iter().map(|(name, bytes)| Consumer {
            name: format!("Directory/{}", if name.is_empty() { namespace } else { name }),
            bytes,
            count: 0,
        }));
        all
    }

    /// The runs in progress in a namespace.
    pub fn in_flight<'a>(&'a self, namespace: &str) -> impl Iterator<Item = &'a Record> {
        resolve(self.namespaces.get(namespace).map(|known| &known.in_flight))
    }

    /// The records that a Backup references: exactly one, unless the operator crashed between two writes.
    pub fn of_backup<'a>(&'a self, uid: &str) -> impl Iterator<Item = &'a Record> {
        self.by_backup
            .candidates(uid)
            .filter(move |record| record.backups.contains_key(uid))
    }

    /// UIDs of all Backups that records refer to, once per record.
    pub fn backup_uids(&self) -> impl Iterator<Item = &str> {
        let records = self.records().filter(|record| !record.is_snapshot());
        records.flat_map(|record| record.backups.keys().map(String::as_str))
    }

    /// The records that a Backup or Snapshot with this name references.
    pub fn referenced_by<'a>(&'a self, namespace: &str, name: &str) -> impl Iterator<Item = &'a Record> {
        self.by_backup_name
            .candidates((namespace, name))
            .filter(move |record| {
                record.namespace() == namespace && record.backups.values().any(|backup| backup.name == name)
            })
    }

    /// The runs in progress whose BackupJob has this name.
    pub fn runs_named<'a>(&'a self, namespace: &str, job: &str) -> impl Iterator<Item = &'a Record> {
        self.runs_by_job_name
            .candidates((namespace, job))
            .filter(move |run| {
                run.namespace() == namespace && run.job.as_ref().is_some_and(|entry| entry.name == job)
            })
    }

    /// Whether this run's Backup is or was recorded: a Backup with the job's name that is not older than the
    /// job.
    #[must_use]
    pub fn has_backup_for(&self, namespace: &str, job: &str, created_at: Option<Timestamp>) -> bool {
        // Assume a match if a timestamp is missing, to avoid charging one run twice permanently.
        let not_older =
            |backup: Option<Timestamp>| backup.zip(created_at).is_none_or(|(backup, job)| backup >= job);

        // A Snapshot must not pass as the Backup of a BackupJob with the same name.
        let records = self
            .referenced_by(namespace, job)
            .filter(|record| !record.is_snapshot());
        let recorded = records
            .flat_map(|record| record.backups.values())
            .any(|backup| backup.name == job && not_older(backup.created_at));

        let key = (namespace.to_owned(), job.to_owned());
        let deleted = self.recent_backups.newest.get(&key);
        recorded || deleted.copied().is_some_and(not_older)
    }

    /// The records at a storage location, in all namespaces.
    pub fn at<'a>(
        &'a self,
        strategy: &StrategyKind,
        location: &Location,
    ) -> impl Iterator<Item = &'a Record> {
        self.all_at(location)
            .filter(move |record| record.subject.strategy() == Some(strategy))
    }

    /// The records at a location, whatever their strategy.
    pub fn all_at<'a>(&'a self, location: &Location) -> impl Iterator<Item = &'a Record> {
        self.by_location
            .candidates(location)
            .filter(move |record| record.location() == Some(location))
    }

    /// Records in a state that can time out.
    pub fn timed(&self) -> impl Iterator<Item = &Record> {
        resolve(Some(&self.timed))
    }

    /// Records that await a measurement.
    pub fn estimated(&self) -> impl Iterator<Item = &Record> {
        resolve(Some(&self.estimated))
    }

    /// Estimates the size of an application's next backup.
    #[must_use]
    pub fn estimate(&self, namespace: &str, application: &Application) -> Estimate {
        let Some(known) = self.namespaces.get(namespace) else {
            return Estimate::None;
        };

        let of_application = known
            .applications
            .get(application)
            .and_then(|records| records.sized.last())
            .and_then(|(_, entry)| entry.record.expected_bytes());

        match (of_application, known.sizes.last()) {
            (Some(bytes), _) => Estimate::OfApplication(bytes),
            (None, Some((bytes, _))) => Estimate::OfNamespace(*bytes),
            (None, None) => Estimate::None,
        }
    }
}

fn resolve(entries: Option<&Entries>) -> impl Iterator<Item = &Record> {
    entries.into_iter().flatten().map(|entry| &*entry.record)
}

impl Namespace {
    fn update(&mut self, entry: &Entry, update: Update) {
        let record = &*entry.record;

        update.apply_to_set(&mut self.records, entry.clone());
        self.usage.update(record, update);
        if record.state == State::InFlight {
            update.apply_to_set(&mut self.in_flight, entry.clone());
        }

        if record.is_prefix() {
            if record.state == State::Retained {
                update.apply_to_set(&mut self.prefixes, entry.clone());
            }
            return;
        }

        if record.state == State::Attributed && !record.is_snapshot() {
            for directory in record.application.directory_names() {
                let count = self.attributed.entry(directory.clone()).or_default();
                update.apply_to_count(count);
                if *count == 0 {
                    self.attributed.remove(&directory);
                }
            }
        }

        self.update_application(entry, update);
    }

    /// Updates the totals and the size estimates of the record's application.
    fn update_application(&mut self, entry: &Entry, update: Update) {
        let record = &*entry.record;
        let application = self
            .applications
            .entry(Arc::clone(&record.application))
            .or_default();

        // A listing measures only the metadata of a Velero backup, which says nothing about the next one's size.
        let is_partial = record.size.source == SizeSource::Measured && record.is_in_velero();
        if !is_partial && let Some(bytes) = record.expected_bytes() {
            update.apply_to_set(&mut self.sizes, (bytes, entry.clone()));
            update.apply_to_set(
                &mut application.sized,
                (record.times.attributed_at, entry.clone()),
            );
        }

        if record.state.is_charged() {
            application.bytes += i128::from(record.size.bytes.unwrap_or(0)) * i128::from(update.sign());
            if !record.is_size_only() {
                update.apply_to_count(&mut application.artifacts);
            }
        }

        update.apply_to_count(&mut application.count);
        if application.count == 0 {
            self.applications.remove(&record.application);
        }
    }
}
