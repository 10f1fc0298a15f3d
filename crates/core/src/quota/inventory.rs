//! Compares a bucket listing with the quota ledger (one record per stored backup) to measure sizes and to
//! free quota for data that no longer exists (`docs/design.md` 4.1 and 4.5).
//!
//! - Only a complete listing counts, and only for records within its scope.
//! - A record is released (no longer charged) only if an earlier listing found its data, two consecutive
//!   listings missed it, and no new Backup has referenced it since.
//! - Releasing more than ten records or more than half the bytes in scope, or releasing on an empty listing,
//!   requires an administrator's approval.
//! - Evaluating a listing twice is harmless, and memory use does not grow with the number of objects.

use super::identity::Location;
use super::ledger::{Change, Ledger};
use super::record::{ListingEntry, Reason, Record, Size, State, Times};
use super::string_enum;
use super::transitions::released;
use jiff::{SignedDuration, Timestamp};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The most records released without approval.
pub const MAX_AUTOMATIC_RELEASES: usize = 10;
/// Consecutive complete listings that must miss a record before it is released.
const REQUIRED_MISSES: u32 = 2;
/// Bounds the namespaces tracked per listing, because any bucket writer can invent keys.
const MAX_NAMESPACES: usize = 10_000;
/// Maximum age of `lastSeenInListing` before an otherwise unchanged record is updated.
const SEEN_REFRESH: SignedDuration = SignedDuration::from_hours(7 * 24);

/// A path template that maps object keys, relative to the prefix, to namespaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    segments: Vec<Segment>,
    namespace: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Segment {
    Literal(String),
    Namespace,
    Any,
}

/// Why a layout is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LayoutError {
    /// The path does not end with `{artifact...}`.
    #[error("spec.layout.path must end with {{artifact...}}, which matches the rest of the object key")]
    MissingArtifact,
    /// A segment is empty or an unknown placeholder.
    #[error(
        "spec.layout.path has the invalid segment {0:?}: use literal text, {{namespace}}, \
         {{application}} or {{any}}, separated by '/'"
    )]
    BadSegment(String),
    /// The namespace is named twice, or not at all.
    #[error(
        "spec.layout must specify the namespace exactly once: use either {{namespace}} in path or the \
     namespace field"
    )]
    Namespace,
}

impl Layout {
    /// Parses `spec.layout` of a BackupStore. Fails in the same cases as the CRD's validation.
    pub fn parse(path: &str, namespace: Option<&str>) -> Result<Self, LayoutError> {
        let before = path
            .strip_suffix("{artifact...}")
            .ok_or(LayoutError::MissingArtifact)?;
        let mut segments = Vec::new();
        for text in before.split_terminator('/') {
            segments.push(match text {
                "{namespace}" => Segment::Namespace,
                "{application}" | "{any}" => Segment::Any,
                literal if !literal.is_empty() && !literal.contains(['{', '}']) => {
                    Segment::Literal(literal.to_owned())
                }
                _ => return Err(LayoutError::BadSegment(text.to_owned())),
            });
        }
        if !before.is_empty() && !before.ends_with('/') {
            return Err(LayoutError::BadSegment(before.to_owned()));
        }
        let named = segments.iter().filter(|s| **s == Segment::Namespace).count();
        if named + usize::from(namespace.is_some()) != 1 {
            return Err(LayoutError::Namespace);
        }
        Ok(Self {
            segments,
            namespace: namespace.map(str::to_owned),
        })
    }

    /// The namespace of a key relative to the prefix, or `None` if the key does not match.
    #[must_use]
    pub fn namespace_of<'a>(&'a self, key: &'a str) -> Option<&'a str> {
        let mut rest = key;
        let mut namespace = self.namespace.as_deref();
        for segment in &self.segments {
            let (part, after) = rest.split_once('/')?;
            match segment {
                Segment::Literal(literal) if literal != part => return None,
                Segment::Literal(_) | Segment::Any => {}
                Segment::Namespace => namespace = Some(part),
            }
            rest = after;
        }
        namespace.filter(|_| !rest.is_empty())
    }
}

/// The part of a bucket that a listing covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scope {
    /// Name of the BackupStore.
    pub store: String,
    /// Scheme and bucket, such as `s3://shared-archive`.
    pub place: String,
    /// Common prefix of the listed keys.
    pub prefix: String,
    /// How keys map to namespaces.
    pub layout: Layout,
    /// Strategy kinds in scope; empty means all.
    pub strategy_kinds: BTreeSet<String>,
}

impl Scope {
    /// Whether this record's data, if it exists, appears in the listing.
    #[must_use]
    pub fn covers(&self, record: &Record) -> bool {
        let Some(identity) = record.subject.identity() else {
            return false;
        };
        let kinds = &self.strategy_kinds;
        identity.location().is_some_and(|at| self.contains(at))
            && (kinds.is_empty() || kinds.contains(&identity.strategy.kind))
    }

    fn contains(&self, at: &Location) -> bool {
        at.place == self.place && at.key.starts_with(&self.prefix)
    }
}

/// An object count and total size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Sum {
    /// Number of objects.
    pub objects: i64,
    /// Total size in bytes.
    pub bytes: i64,
}

impl Sum {
    fn add(&mut self, bytes: i64) {
        self.objects = self.objects.saturating_add(1);
        self.bytes = self.bytes.saturating_add(bytes.max(0));
    }
}

/// A listing in progress.
#[derive(Debug, Clone)]
pub struct ListingAccumulator {
    scope: Scope,
    started_at: Timestamp,
    /// Record names by object key. Several namespaces may reference one key.
    names: HashMap<String, Vec<String>>,
    found: BTreeMap<String, Sum>,
    unaccounted: BTreeMap<String, Sum>,
    unaccounted_elsewhere: Sum,
    all: Sum,
}

impl ListingAccumulator {
    /// Starts a listing.
    #[must_use]
    pub fn begin(ledger: &Ledger, scope: Scope, started_at: Timestamp) -> Self {
        let mut names: HashMap<String, Vec<String>> = HashMap::new();
        // Include all strategy kinds: data of an out-of-scope record is not unaccounted.
        for record in ledger.records() {
            if let Some(at) = record.subject.identity().and_then(|identity| identity.location())
                && scope.contains(at)
            {
                names.entry(at.key.clone()).or_default().push(record.name.clone());
            }
        }
        Self {
            scope,
            started_at,
            names,
            found: BTreeMap::new(),
            unaccounted: BTreeMap::new(),
            unaccounted_elsewhere: Sum::default(),
            all: Sum::default(),
        }
    }

    /// Adds one object, given its full key and size in bytes.
    pub fn object(&mut self, key: &str, bytes: i64) {
        self.all.add(bytes);
        let mut matched = false;
        // An artifact may be the object itself or any parent directory.
        let mut path = key.trim_end_matches('/');
        loop {
            for name in self.names.get(path).into_iter().flatten() {
                matched = true;
                match self.found.get_mut(name) {
                    Some(sum) => sum.add(bytes),
                    None => {
                        let mut sum = Sum::default();
                        sum.add(bytes);
                        self.found.insert(name.clone(), sum);
                    }
                }
            }
            match path.rsplit_once('/') {
                Some((directory, _)) => path = directory,
                None => break,
            }
        }
        if !matched {
            let below = key.strip_prefix(&self.scope.prefix).unwrap_or(key);
            let namespace = self.scope.layout.namespace_of(below).unwrap_or_default();
            if let Some(sum) = self.unaccounted.get_mut(namespace) {
                sum.add(bytes);
            } else {
                let sum = if self.unaccounted.len() < MAX_NAMESPACES {
                    self.unaccounted.entry(namespace.to_owned()).or_default()
                } else {
                    &mut self.unaccounted_elsewhere
                };
                sum.add(bytes);
            }
        }
    }

    /// Objects and bytes so far.
    #[must_use]
    pub fn progress(&self) -> Sum {
        self.all
    }

    /// Completes the listing. Call only after the last page.
    #[must_use]
    pub fn finish(self, completed_at: Timestamp) -> CompletedListing {
        CompletedListing {
            scope: self.scope,
            started_at: self.started_at,
            completed_at,
            found: self.found,
            unaccounted: self.unaccounted,
            unaccounted_elsewhere: self.unaccounted_elsewhere,
            all: self.all,
        }
    }
}

/// The result of a complete listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompletedListing {
    /// The part of the bucket that was listed.
    pub scope: Scope,
    /// When the listing started.
    pub started_at: Timestamp,
    /// When the listing completed.
    pub completed_at: Timestamp,
    /// Totals by record name.
    pub found: BTreeMap<String, Sum>,
    /// Objects without a record, by namespace. Keys that do not match the layout are under the empty string.
    pub unaccounted: BTreeMap<String, Sum>,
    /// Objects without a record in namespaces beyond the tracking limit.
    pub unaccounted_elsewhere: Sum,
    /// Totals of all listed objects.
    pub all: Sum,
}

string_enum! {
    /// Why freeing quota requires an administrator's approval.
    HeldReason {
        /// More than ten records.
        ManyRecords => "ManyRecords",
        /// More than half the bytes of the scope.
        HalfTheBytes => "HalfTheBytes",
        /// The listing was empty.
        EmptyListing => "EmptyListing",
    }
}

/// Records whose data is missing but which stay charged until an administrator approves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldRelease {
    /// The machine-readable reason.
    pub reason: HeldReason,
    /// A hash of `names`, so that an approval covers exactly these records.
    pub token: String,
    /// Record names, sorted.
    pub names: Vec<String>,
    /// Total charged size in bytes.
    pub bytes: i64,
}

/// The effect of a complete listing on the ledger.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Outcome {
    /// Ledger changes to persist.
    pub changes: Vec<Change>,
    /// The release that awaits approval, if any.
    pub held: Option<HeldRelease>,
}

/// Computes the ledger changes for a complete listing.
#[must_use]
pub fn evaluate(ledger: &Ledger, complete: &CompletedListing, now: Timestamp) -> Outcome {
    let mut outcome = Outcome::default();
    let mut missing = Vec::new();
    let mut charged = 0_i64;
    for record in ledger.records().filter(|record| complete.scope.covers(record)) {
        if record.state.is_charged() {
            charged = charged.saturating_add(record.size.bytes.unwrap_or(0));
        }
        let next = match complete.found.get(&record.name) {
            Some(sum) => found(record, *sum, complete),
            None => missed(record, complete),
        };
        let next = next.unwrap_or_else(|| record.clone());
        if is_releasable(&next, &complete.scope) {
            missing.push(next.clone());
        }
        if next != *record {
            outcome.changes.push(Change::Write(Box::new(next)));
        }
    }
    match hold(&missing, charged, complete.all.objects == 0) {
        Some(held) => outcome.held = Some(held),
        None => {
            for record in &missing {
                let change = Change::Write(Box::new(released(record, Reason::NoLongerListed, now)));
                match outcome
                    .changes
                    .iter_mut()
                    .find(|existing| existing.name() == record.name)
                {
                    Some(existing) => *existing = change,
                    None => outcome.changes.push(change),
                }
            }
        }
    }
    outcome
}

/// Derives the release that awaits approval from the records alone.
#[must_use]
pub fn pending_release(ledger: &Ledger, scope: &Scope) -> Option<HeldRelease> {
    let covered = || ledger.records().filter(|record| scope.covers(record));
    let missing: Vec<Record> = covered()
        .filter(|record| is_releasable(record, scope))
        .cloned()
        .collect();
    let charged = covered()
        .filter(|record| record.state.is_charged())
        .fold(0_i64, |sum, record| {
            sum.saturating_add(record.size.bytes.unwrap_or(0))
        });
    // A releasable record that is still charged was held earlier, so it stays held even below the thresholds.
    hold(&missing, charged, !missing.is_empty())
}

/// Releases the held records. Returns `None` if `token` does not match the pending release.
#[must_use]
pub fn approve(ledger: &Ledger, scope: &Scope, token: &str, now: Timestamp) -> Option<Vec<Change>> {
    let held = pending_release(ledger, scope).filter(|held| held.token == token)?;
    let records = held.names.iter().filter_map(|name| ledger.get(name));
    Some(
        records
            .map(|record| Change::Write(Box::new(released(record, Reason::NoLongerListed, now))))
            .collect(),
    )
}

/// The updated record when the listing contains its data; `None` if unchanged.
fn found(record: &Record, sum: Sum, complete: &CompletedListing) -> Option<Record> {
    let started = complete.started_at;
    let after_release = record.times.released_at.is_none_or(|at| at < started);
    let measured = Size::measured(sum.bytes);
    // A Backup created during the listing may have written more than was listed.
    let no_new_backup = record.times.last_backup_at.is_none_or(|at| at < started);
    let size = match record.size.bytes {
        Some(before) if !no_new_backup && measured.bytes.is_some_and(|bytes| bytes < before) => record.size,
        Some(_) | None => measured,
    };
    let next = match record.state {
        State::InFlight | State::Unknown => return None,
        State::Attributed | State::PendingPurge | State::Retained | State::WrittenOff => record.clone(),
        State::Released if after_release => {
            let state = if record.backups.is_empty() {
                State::Retained
            } else {
                State::Attributed
            };
            Record {
                times: Times {
                    released_at: None,
                    ..record.times
                },
                ..record.moved(state, Reason::Reappeared)
            }
        }
        State::Released => return None,
    };
    let entry = ListingEntry {
        store: complete.scope.store.clone(),
        judged: started,
        missed: 0,
        found: true,
    };
    let known = record
        .listing
        .as_ref()
        .is_some_and(|existing| existing.store == entry.store && existing.found && existing.missed == 0);
    let fresh = record
        .times
        .last_seen_in_listing
        .is_some_and(|at| complete.completed_at.duration_since(at) < SEEN_REFRESH);
    // Ignore a listing older than the last one evaluated.
    if record
        .listing
        .as_ref()
        .is_some_and(|existing| existing.judged > started)
    {
        return None;
    }
    if known && fresh && next.state == record.state && size == record.size {
        return None;
    }
    Some(Record {
        size,
        times: Times {
            last_seen_in_listing: Some(complete.completed_at),
            ..next.times
        },
        listing: Some(entry),
        ..next
    })
}

/// The updated record when the listing lacks its data; `None` if the miss does not count.
fn missed(record: &Record, complete: &CompletedListing) -> Option<Record> {
    let entry = record.listing.as_ref()?;
    let started = complete.started_at;
    let predates_listing = record.times.recorded_at.is_some_and(|at| at < started)
        && record.times.last_backup_at.is_none_or(|at| at < started);
    let counts = match record.state {
        State::Attributed | State::PendingPurge | State::Retained | State::WrittenOff => true,
        State::InFlight | State::Released | State::Unknown => false,
    };
    (counts
        && predates_listing
        && entry.found
        && entry.store == complete.scope.store
        && entry.judged < started)
        .then(|| Record {
            listing: Some(ListingEntry {
                judged: started,
                missed: entry.missed.saturating_add(1),
                ..entry.clone()
            }),
            ..record.clone()
        })
}

/// Whether enough listings have missed the record to release it.
fn is_releasable(record: &Record, scope: &Scope) -> bool {
    let counts = match record.state {
        State::Attributed | State::PendingPurge | State::Retained | State::WrittenOff => true,
        State::InFlight | State::Released | State::Unknown => false,
    };
    counts
        && record
            .listing
            .as_ref()
            .is_some_and(|entry| entry.store == scope.store && entry.found && entry.missed >= REQUIRED_MISSES)
}

/// Decides whether a release needs approval. Written-off records do not count towards the thresholds.
fn hold(missing: &[Record], charged: i64, empty: bool) -> Option<HeldRelease> {
    if missing.is_empty() {
        return None;
    }
    let charged_records = missing.iter().filter(|record| record.state.is_charged());
    let bytes = charged_records.clone().fold(0_i64, |sum, record| {
        sum.saturating_add(record.size.bytes.unwrap_or(0))
    });
    let reason = if charged_records.count() > MAX_AUTOMATIC_RELEASES {
        HeldReason::ManyRecords
    } else if bytes > charged / 2 {
        HeldReason::HalfTheBytes
    } else if empty {
        HeldReason::EmptyListing
    } else {
        return None;
    };
    let mut names: Vec<String> = missing.iter().map(|record| record.name.clone()).collect();
    names.sort_unstable();
    let mut hasher = Sha256::new();
    for name in &names {
        hasher.update(name.as_bytes());
        hasher.update([0]);
    }
    let token = hasher
        .finalize()
        .iter()
        .take(8)
        .map(|byte| format!("{byte:02x}"))
        .collect();
    Some(HeldRelease {
        reason,
        token,
        names,
        bytes,
    })
}
