//! Charges Holdfast's own Snapshots to a namespace's backup quota, and decides whether a new backup fits
//! (`docs/design/quota.md#holdfast-snapshots`).
//!
//! The ledger (the quota accounting records) has one record per repository and snapshot ID, however many Snapshot
//! objects refer to that snapshot. Only a confirmed deletion or a complete repository listing frees a record.

mod admission;
pub mod measurement;
pub mod verdict;
mod writes;

pub use admission::{LimitUsage, Limits, Run, Runs};

use super::record::SnapshotEntry;
use super::transitions::released;
use super::{
    Application, ArtifactId, BackupEntry, Change, Identity, Ledger, Location, Reason, Record, Size, State,
    StrategyKind, Subject, shares,
};
use holdfast_api::names;
use holdfast_core::ids::{RepositoryId, SnapshotId};
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// A listing frees only records that are this much older, to allow for clock skew and slow storage.
pub const MIN_AGE: SignedDuration = SignedDuration::from_mins(5);

// Bounds on untrusted text in an Artifact, in characters.
const MAX_ID: usize = 128;
const MAX_NAME: usize = 253;
const MAX_SOURCE: usize = 2_048;

/// Identifies a snapshot by its repository's unique ID and its own ID.
#[must_use]
pub fn location(repository: &RepositoryId, snapshot: &SnapshotId) -> Location {
    Location {
        base_uri: format!("repository://{}", bounded(repository, MAX_ID)),
        key: bounded(snapshot, MAX_ID),
    }
}

/// Describes a snapshot from untrusted values.
#[must_use]
pub fn entry(
    source: &str,
    taken_at: Option<Timestamp>,
    logical_bytes: Option<i64>,
    added_bytes: Option<i64>,
) -> SnapshotEntry {
    let clamped = |bytes: i64| Size::measured(bytes).bytes;
    SnapshotEntry {
        source: bounded(source, MAX_SOURCE),
        taken_at,
        logical_bytes: logical_bytes.and_then(clamped),
        added_bytes: added_bytes.and_then(clamped),
    }
}

/// Makes untrusted text fit the Artifact schema, so that the API server cannot reject a charge.
fn bounded(text: &str, limit: usize) -> String {
    let text = if text.is_empty() { "unknown" } else { text };
    text.chars().take(limit).collect()
}

fn strategy() -> StrategyKind {
    StrategyKind {
        group: names::GROUP.to_owned(),
        kind: names::SNAPSHOT_KIND.to_owned(),
    }
}

fn application(policy: &str) -> Application {
    Application {
        group: names::GROUP.to_owned(),
        kind: names::POLICY_KIND.to_owned(),
        name: bounded(policy, MAX_NAME),
    }
}

/// A snapshot in a repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    /// From [`location`].
    pub at: Location,
    /// The source and the reported sizes.
    pub snapshot: SnapshotEntry,
    /// The source had no earlier snapshot, so the added bytes cover all of the data.
    pub first_of_source: bool,
    /// The repository's storage, such as `s3://BUCKET/PREFIX`, if known.
    pub storage: Option<String>,
}

impl Stored {
    /// The estimated stored bytes of the snapshot on its own. The added bytes of a later snapshot omit the data that
    /// its predecessor had, so its logical size is used.
    fn size_alone(&self) -> Size {
        if self.first_of_source {
            shares::reported(self.snapshot.added_bytes.or(self.snapshot.logical_bytes))
        } else {
            shares::estimated(self.snapshot.logical_bytes)
        }
    }
}

/// The state of a Snapshot object, as far as quota is concerned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stage {
    /// The backup has not started, has failed, or its data has vanished.
    NoData,
    /// The backup is waiting for quota.
    Waiting,
    /// The backup was admitted and has no result yet.
    Running,
    /// Deleting the object can delete this data.
    Owns(Stored),
    /// The object only shows data that a scan found, or that no retention rule will remove.
    Discovered(Stored),
    /// The data is in the recycle bin.
    Binned(Stored),
    /// The data is in the recycle bin after a routine prune, so only its size is charged.
    Pruned(Stored),
}

impl Stage {
    fn stored(&self) -> Option<&Stored> {
        match self {
            Self::Owns(stored) | Self::Discovered(stored) | Self::Binned(stored) | Self::Pruned(stored) => {
                Some(stored)
            }
            Self::NoData | Self::Waiting | Self::Running => None,
        }
    }
}

/// An observed Snapshot object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotFact {
    pub uid: String,
    pub name: String,
    /// `metadata.resourceVersion`.
    pub version: String,
    /// `metadata.creationTimestamp`.
    pub created_at: Option<Timestamp>,
    /// Name of the SnapshotPolicy. Used only for display and size estimates.
    pub policy: String,
    /// Derived from the status, which tenants cannot edit.
    pub stage: Stage,
    /// For a safety backup without a pin, the time until which it shares the recycle bin's allowance.
    pub safety_until: Option<Timestamp>,
}

impl SnapshotFact {
    fn is_recent_safety_backup(&self, now: Timestamp) -> bool {
        self.safety_until.is_some_and(|until| now < until)
    }
}

/// A namespace and its Snapshot objects.
#[derive(Debug, Clone, Copy)]
pub struct Tenant<'a> {
    pub namespace: &'a str,
    /// Whether a ResourceQuota has a backup key. Without one, existing records are only kept up to date.
    pub limited: bool,
    /// Every Snapshot object, including terminating ones.
    pub snapshots: &'a [SnapshotFact],
    /// If set, `snapshots` holds only the objects with these names. All others must be recorded and not running.
    pub only: Option<&'a BTreeSet<String>>,
}

impl Tenant<'_> {
    /// The records that the given Snapshots can change, possibly repeated.
    fn records(self, ledger: &Ledger) -> Vec<&Record> {
        let Some(names) = self.only else {
            return ledger.of_namespace(self.namespace).collect();
        };

        let mut records: Vec<&Record> = names
            .iter()
            .flat_map(|name| ledger.referenced_by(self.namespace, name))
            .collect();
        for fact in self.snapshots {
            if let Some(stored) = fact.stage.stored() {
                records.extend(record_at(ledger, self.namespace, &stored.at));
            }
        }

        records
    }
}

fn record_at<'a>(ledger: &'a Ledger, namespace: &str, at: &Location) -> Option<&'a Record> {
    ledger
        .at(&strategy(), at)
        .find(|record| record.namespace() == namespace && record.state != State::Unknown)
}

/// Whether any namespace has a record of the snapshot.
fn is_recorded(ledger: &Ledger, at: &Location) -> bool {
    ledger.at(&strategy(), at).next().is_some()
}

fn new_record(namespace: &str, policy: &str, stored: &Stored, now: Timestamp) -> Record {
    let identity = Identity {
        namespace: namespace.to_owned(),
        strategy: strategy(),
        artifact_id: ArtifactId::At(stored.at.clone()),
    };

    let mut record = Record::new(
        identity.record_name(),
        Subject::Artifact(identity),
        application(policy),
        State::Retained,
        Reason::SnapshotRetained,
        now,
    );
    record.storage = stored.storage.clone();
    record.times.last_backup_at = Some(now);
    record
}

/// The record in the charged state that its references imply.
fn charged(record: &Record) -> Record {
    let mut next = if record.backups.is_empty() && record.is_binned() {
        record.moved(State::Retained, record.reason)
    } else if record.backups.is_empty() {
        record.moved(State::Retained, Reason::SnapshotRetained)
    } else {
        record.moved(State::Attributed, Reason::ReferencedBySnapshot)
    };

    next.times.released_at = None;
    next.written_off_by = None;
    next
}

pub(super) fn is_releasable(record: &Record) -> bool {
    !matches!(record.state, State::Released | State::Unknown)
}

/// Computes the changes that make a namespace's records match its Snapshot objects.
#[must_use]
pub fn sync(ledger: &Ledger, tenant: Tenant<'_>, now: Timestamp) -> Vec<Change> {
    writes::guarded(ledger, desired_records(ledger, tenant, now).into_values())
}

/// The records of a namespace's snapshots as its Snapshot objects imply them.
fn desired_records(ledger: &Ledger, tenant: Tenant<'_>, now: Timestamp) -> BTreeMap<Location, Record> {
    let mut desired = DesiredRecords::without_references(ledger, tenant, now);
    for fact in tenant.snapshots {
        desired.add(fact);
    }

    desired.finish()
}

/// The intermediate state of [`desired_records`].
struct DesiredRecords<'a> {
    ledger: &'a Ledger,
    tenant: Tenant<'a>,
    now: Timestamp,
    records: BTreeMap<Location, Record>,
    /// The stored records that refer to each Snapshot, by its UID.
    by_uid: BTreeMap<&'a String, Vec<&'a Record>>,
    /// The snapshots that need a size estimate, with their [`Stored::size_alone`].
    without_size: BTreeMap<Location, Size>,
    /// Names of the records whose snapshot is now charged under another ID.
    renamed: BTreeSet<String>,
    safety_backups: BTreeSet<&'a Location>,
}

impl<'a> DesiredRecords<'a> {
    /// Starts from the stored records, less everything that [`Self::add`] derives from the tenant's objects.
    fn without_references(ledger: &'a Ledger, tenant: Tenant<'a>, now: Timestamp) -> Self {
        let mut records = BTreeMap::new();
        let mut by_uid: BTreeMap<_, Vec<_>> = BTreeMap::new();

        for record in tenant.records(ledger) {
            if record.is_snapshot()
                && record.state != State::Unknown
                && let Some(at) = record.location()
            {
                let mut next = record.clone();
                // Keep only the references of the Snapshots that this comparison does not cover.
                next.backups
                    .retain(|_, entry| tenant.only.is_some_and(|names| !names.contains(&entry.name)));
                if next.is_binned() {
                    // Data that has left the bin without being deleted gets no discount.
                    next.reason = Reason::SnapshotRetained;
                }
                records.insert(at.clone(), next);

                for uid in record.backups.keys() {
                    by_uid.entry(uid).or_default().push(record);
                }
            }
        }

        Self {
            ledger,
            tenant,
            now,
            records,
            by_uid,
            without_size: BTreeMap::new(),
            renamed: BTreeSet::new(),
            safety_backups: BTreeSet::new(),
        }
    }

    /// Creates or updates the record of one object's data.
    fn add(&mut self, fact: &'a SnapshotFact) {
        let Some(stored) = fact.stage.stored() else {
            return;
        };

        // Pinning gives a snapshot a new ID.
        let mut previous = self.by_uid.get(&fact.uid).cloned().unwrap_or_default();
        previous.retain(|old| old.location() != Some(&stored.at));

        let needs_record = self.tenant.limited || !previous.is_empty();
        if needs_record && !is_recorded(self.ledger, &stored.at) {
            self.records
                .entry(stored.at.clone())
                .or_insert_with(|| new_record(self.tenant.namespace, &fact.policy, stored, self.now));
        }
        let Some(record) = self.records.get_mut(&stored.at) else {
            return;
        };

        if record.size.bytes.is_none() {
            record.snapshot = Some(Box::new(stored.snapshot.clone()));
            if let Some(old) = previous
                .iter()
                .find(|old| is_releasable(old) && old.size.bytes.is_some())
            {
                record.size = old.size;
            } else {
                self.without_size.insert(stored.at.clone(), stored.size_alone());
            }
        }

        if record.state.is_charged() {
            match fact.stage {
                Stage::Binned(_) => record.reason = Reason::SnapshotBinned,
                Stage::Pruned(_) => record.reason = Reason::SnapshotPruned,
                Stage::Owns(_) => self.renamed.extend(previous.iter().map(|old| old.name.clone())),
                Stage::Discovered(_) | Stage::NoData | Stage::Waiting | Stage::Running => {}
            }
        }

        if matches!(fact.stage, Stage::Owns(_)) {
            let entry = BackupEntry {
                name: fact.name.clone(),
                created_at: fact.created_at,
                reported: None,
            };
            record.backups.insert(fact.uid.clone(), entry);
            record.times.attributed_at = record.times.attributed_at.or(fact.created_at);
            if fact.is_recent_safety_backup(self.now) {
                self.safety_backups.insert(&stored.at);
            }
        }
    }

    /// Estimates the missing sizes, and gives each charged record the state that its references imply.
    fn finish(mut self) -> BTreeMap<Location, Record> {
        let mut records = self.records;
        self.without_size.retain(|at, _| records[at].size.bytes.is_none());
        shares::estimate(
            self.ledger,
            self.tenant.namespace,
            &mut records,
            self.without_size,
            &self.safety_backups,
            &self.renamed,
        );

        let strategy = strategy();
        for (at, record) in records.iter_mut().filter(|(_, record)| record.state.is_charged()) {
            // Two namespaces that share a repository can record a snapshot at the same moment.
            let duplicate = self
                .ledger
                .at(&strategy, at)
                .any(|other| other.state.is_charged() && other.name < record.name);
            let renamed = record.backups.is_empty() && self.renamed.contains(&record.name);

            *record = if duplicate || renamed {
                released(record, Reason::ChargedToOtherArtifact, self.now)
            } else if self.safety_backups.contains(at) {
                charged(record).moved(State::Attributed, Reason::SafetyBackup)
            } else {
                charged(record)
            };
        }

        records
    }
}

/// Frees the snapshots that a delete Job confirmed to be absent from their repository.
#[must_use]
pub fn deleted(ledger: &Ledger, confirmed: &BTreeSet<Location>, now: Timestamp) -> Vec<Change> {
    let strategy = strategy();
    let records: Vec<&Record> = confirmed
        .iter()
        .flat_map(|at| ledger.at(&strategy, at))
        .filter(|record| is_releasable(record))
        .collect();

    let freed = records
        .iter()
        .map(|record| released(record, Reason::SnapshotDeleted, now));
    writes::guarded(ledger, freed.chain(shares::hand_over(ledger, &records)))
}

/// The location of the record's snapshot, if it is in this repository and not in another copy of it.
fn location_in<'a>(record: &'a Record, base_uri: &str, storage: Option<&str>) -> Option<&'a Location> {
    let at = record.location()?;
    let is_in_storage = record.storage.is_none() || record.storage.as_deref() == storage;
    (record.is_snapshot() && is_in_storage && at.base_uri == base_uri).then_some(at)
}

/// A complete listing of a repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listing {
    /// The repository's unique ID.
    pub repository: RepositoryId,
    /// See [`Stored::storage`]. A copy of a repository has the same unique ID but says nothing about the original.
    pub storage: Option<String>,
    /// The tenant namespace in which the scan ran, if any. Its users can falsify the listing, so the listing changes
    /// no other namespace's records.
    pub only_namespace: Option<String>,
    /// When the scan started.
    pub started_at: Timestamp,
    /// The snapshots by [`location`].
    pub snapshots: BTreeMap<Location, Listed>,
}

impl Listing {
    fn may_change(&self, namespace: &str) -> bool {
        self.only_namespace
            .as_deref()
            .is_none_or(|only| only == namespace)
    }

    /// The records whose snapshot is in the listing if it exists, with their locations.
    fn covered<'a>(&self, ledger: &'a Ledger) -> Vec<(&'a Location, &'a Record)> {
        let base_uri = location(&self.repository, &SnapshotId::default()).base_uri;

        ledger
            .namespaces()
            .filter(|namespace| self.may_change(namespace))
            .flat_map(|namespace| ledger.of_namespace(namespace))
            .filter_map(|record| Some((location_in(record, &base_uri, self.storage.as_deref())?, record)))
            .collect()
    }

    /// Whether the snapshot was recorded so long before the scan that the scan cannot have missed it.
    fn must_include(&self, record: &Record) -> bool {
        record
            .times
            .last_backup_at
            .is_some_and(|at| self.started_at.duration_since(at) > MIN_AGE)
    }

    fn is_later_than(&self, record: &Record) -> bool {
        record.times.last_backup_at < Some(self.started_at)
    }

    /// Whether the record has the old or the new ID of a pin during the scan. After a failed write, the old ID may have no record.
    fn has_missed_pin(&self, at: &Location, record: &Record) -> bool {
        if record.reason == Reason::ChargedToOtherArtifact {
            return record.times.released_at >= Some(self.started_at) && self.snapshots.contains_key(at);
        }

        let Some(new) = &record.snapshot else { return false };
        let is_old_id =
            |old: &Listed| old.snapshot.source == new.source && old.snapshot.taken_at == new.taken_at;
        new.taken_at.is_some()
            && !self.is_later_than(record)
            && !self.snapshots.contains_key(at)
            && self.snapshots.values().any(is_old_id)
    }

    /// Whether a listed snapshot was released before the scan, and no other record has taken over its charge.
    fn has_reappeared(&self, ledger: &Ledger, at: &Location, record: &Record) -> bool {
        let released_before_scan = record
            .times
            .released_at
            .is_some_and(|released_at| released_at < self.started_at);

        released_before_scan
            && ledger
                .at(&strategy(), at)
                .all(|other| other.state == State::Released)
    }
}

/// One snapshot of a [`Listing`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// The source and the logical size.
    pub snapshot: SnapshotEntry,
    /// The stored bytes that no newer snapshot of the namespace has, if the scan measured them.
    pub stored_bytes: Option<i64>,
    /// The namespace to charge if the snapshot has no record yet.
    pub namespace: Option<String>,
    /// See [`SnapshotFact::policy`].
    pub policy: String,
}

/// Corrects sizes, charges snapshots that have no record, and frees those that are no longer stored.
#[must_use]
pub fn listed(ledger: &Ledger, listing: &Listing, now: Timestamp) -> Vec<Change> {
    let covered = listing.covered(ledger);

    // A pin during the scan has moved a charge to an ID that the scan does not know. The sizes of a namespace add up
    // only if all of them are applied, so none is.
    let pinned_in: BTreeSet<&str> = covered
        .iter()
        .filter(|(at, record)| listing.has_missed_pin(at, record))
        .map(|(_, record)| record.namespace())
        .collect();

    let mut records = Vec::new();
    let mut freed = Vec::new();
    let mut unsettled = Vec::new();
    for (at, record) in covered {
        let is_pinned = pinned_in.contains(record.namespace());
        match listing.snapshots.get(at) {
            Some(found) if !is_releasable(record) && listing.has_reappeared(ledger, at, record) => {
                let mut reappeared = measured(charged(record), found);
                reappeared.times.last_backup_at = Some(now);
                records.push(reappeared);
            }
            None if is_releasable(record) && listing.must_include(record) => {
                freed.push(released(record, Reason::SnapshotDeleted, now));
            }
            // The snapshot is too young to be freed, or a pin keeps the sizes from being applied. An estimate asks for
            // another scan.
            None if record.state.is_charged() && (listing.is_later_than(record) || is_pinned) => unsettled
                .push(Record {
                    size: shares::estimated(record.size.bytes),
                    ..record.clone()
                }),
            _ if is_pinned => {}
            Some(found) => records.push(measured(record.clone(), found)),
            None if record.state.is_charged() => records.push(record.clone()),
            None => {}
        }
    }

    for (at, found) in &listing.snapshots {
        if let Some(namespace) = &found.namespace
            && listing.may_change(namespace)
            && !is_recorded(ledger, at)
        {
            let stored = Stored {
                at: at.clone(),
                snapshot: found.snapshot.clone(),
                first_of_source: false,
                storage: listing.storage.clone(),
            };
            let record = new_record(namespace, &found.policy, &stored, now);
            records.push(measured(record, found));
        }
    }

    // A snapshot that was deleted during the scan passes its bytes on, but its own record stays as it is.
    charge_later_backups(&mut records, listing);
    writes::repeatable(
        ledger,
        records
            .into_iter()
            .filter(is_releasable)
            .chain(unsettled)
            .chain(freed),
    )
}

/// Charges the backups that ended during a scan as if they had ended after it: they take over the measured bytes of
/// their source's newest listed snapshot.
fn charge_later_backups(records: &mut [Record], listing: &Listing) {
    let source = |record: &Record| (record.namespace().to_owned(), shares::source(record));
    let find = |record: &Record| listing.snapshots.get(record.location()?);
    records.sort_by_cached_key(|record| (source(record), shares::taken_at(record)));

    for history in records.chunk_by_mut(|left, right| source(left) == source(right)) {
        if let Some(newest) = history.iter().rposition(|record| find(record).is_some())
            && find(&history[newest]).is_some_and(|found| found.stored_bytes.is_some())
        {
            shares::carry_forward(&mut history[newest..]);
        }
    }
}

/// The record with the sizes that a scan found.
fn measured(record: Record, found: &Listed) -> Record {
    let before = record.snapshot.as_deref().cloned().unwrap_or_default();
    let snapshot = SnapshotEntry {
        added_bytes: before.added_bytes,
        ..found.snapshot.clone()
    };
    let size = match found.stored_bytes {
        Some(bytes) => Size::measured(bytes),
        // The scan has no stored size. Keep the estimate, unless the listed logical size differs from the reported
        // one that the estimate was based on.
        None if snapshot.logical_bytes.is_none() || snapshot.logical_bytes == before.logical_bytes => {
            record.size
        }
        None => shares::estimated(snapshot.logical_bytes),
    };

    Record {
        size,
        snapshot: Some(Box::new(snapshot)),
        ..record
    }
}

/// The key prefixes of the repositories in a bucket whose snapshots have records. A bucket listing must not charge
/// their files again.
#[derive(Debug, Clone)]
pub(super) struct RepositoryPrefixes(BTreeSet<String>);

impl RepositoryPrefixes {
    /// `bucket` is `s3://NAME`.
    pub fn of(ledger: &Ledger, bucket: &str) -> Self {
        let prefixes = ledger
            .records()
            .filter(|record| record.is_snapshot())
            .filter_map(|record| record.storage.as_deref()?.strip_prefix(bucket)?.strip_prefix('/'));
        Self(prefixes.map(str::to_owned).collect())
    }

    /// Whether the S3 key belongs to a repository whose data is already charged through Snapshots. The key must
    /// also be a kopia or restic file name, so that other backups under the same prefix stay charged.
    pub fn contains(&self, key: &str) -> bool {
        // Velero's repositories have the same formats.
        !self.0.is_empty()
            && !key.contains("velero/kopia/")
            && !key.contains("velero/restic/")
            && key
                .char_indices()
                .any(|(end, _)| self.0.contains(&key[..end]) && is_repository_file(&key[end..]))
    }
}

/// Whether a file name has no extension, and contains a hexadecimal hash of at least 128 bits.
fn has_hash(name: &str) -> bool {
    !name.contains('.')
        && name
            .split(|c: char| !c.is_ascii_hexdigit())
            .any(|digits| digits.len() >= 32)
}

/// Whether a path, relative to a repository's root, is one that kopia or restic writes.
fn is_repository_file(path: &str) -> bool {
    let segments: Vec<&str> = path.trim_start_matches('/').split('/').collect();
    match segments[..] {
        ["data", _, name] | ["index" | "keys" | "locks" | "snapshots", name] => has_hash(name),
        [name] => name == "config" || name.starts_with("kopia.") || has_hash(name),
        _ => false,
    }
}
