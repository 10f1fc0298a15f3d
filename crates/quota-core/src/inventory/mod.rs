//! Updates the quota ledger (one record per stored backup) from a complete bucket listing: measures sizes,
//! charges tenants for the rest of their directories, and frees the quota of deleted data
//! (`docs/design/quota.md#inventory`).
//!
//! - Bytes that no backup names, such as WAL, are charged through one prefix record per directory.
//! - A backup without a usable key exists as long as its application's directory holds objects from its time.
//! - A record is released (no longer charged) only if a listing found its data or that of its successors, two
//!   consecutive listings missed it, and no new Backup has referenced it since. Large releases need approval.
//! - Evaluating a listing twice is harmless.

mod listing;
mod pruned;
mod release;
mod scope;

pub use listing::{CompletedListing, Directory, ListingAccumulator, Sum};
pub use release::{HeldReason, HeldRelease, ReleaseThreshold, approve, pending_release};
pub use scope::{Layout, LayoutError, Scope};

use super::identity::Location;
use super::ledger::{Change, Ledger};
use super::record::{ListingEntry, Reason, Record, Size, State, Times};
use super::transitions::released;
use jiff::{SignedDuration, Timestamp};

/// Maximum age of `lastSeenInListing` before an otherwise unchanged record is updated.
const SEEN_REFRESH: SignedDuration = SignedDuration::from_hours(7 * 24);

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
    let scope = &complete.scope;
    let mut records = new_prefixes(ledger, complete, now);
    let mut reason = None;
    for namespace in ledger.namespaces() {
        let mut updated: Vec<Record> = ledger
            .of_namespace(namespace)
            .filter_map(|record| observe(record, complete))
            .collect();
        reason = reason.or(release::release_missing(
            &mut updated,
            scope,
            complete.all.objects == 0,
            now,
        ));
        let measured = ledger
            .of_namespace(namespace)
            .filter(|record| is_measured_failure(record, &updated, complete));
        records.extend(measured.map(|record| released(record, Reason::Superseded, now)));
        records.extend(pruned::before_first_listing(
            ledger.of_namespace(namespace),
            &updated,
            complete,
        ));
        records.append(&mut updated);
    }
    let missing: Vec<&Record> = records
        .iter()
        .filter(|record| release::is_releasable(record, scope))
        .collect();
    let held = reason.map(|reason| release::hold(&missing, reason));
    let changes = records
        .into_iter()
        .filter(|record| ledger.get(&record.name) != Some(record))
        .map(|record| Change::Write(Box::new(record)))
        .collect();
    Outcome { changes, held }
}

/// Records for the directories that have bytes to charge for the first time.
fn new_prefixes(ledger: &Ledger, complete: &CompletedListing, now: Timestamp) -> Vec<Record> {
    let mut records = Vec::new();
    for (namespace, directories) in &complete.directories {
        for (path, directory) in directories {
            let at = Location {
                base_uri: complete.scope.base_uri.clone(),
                key: path.clone(),
            };
            let record = Record::prefix(namespace, at, &directory.application, now);
            if directory.sum.bytes > directory.recent_bytes && ledger.get(&record.name).is_none() {
                records.extend(observe(&record, complete));
            }
        }
    }
    records
}

/// The record after this listing, or `None` if the listing says nothing about it.
fn observe(record: &Record, complete: &CompletedListing) -> Option<Record> {
    if record.reason == Reason::FailedRun && !is_matched(record, complete) {
        return None;
    }
    let size = listed_size(record, complete);
    if size.is_none() && record.state == State::Released {
        return None;
    }
    if size != Some(Size::IN_PREFIX) && !complete.scope.covers(record) {
        return None;
    }
    let next = match size {
        Some(size) => found(record, size, complete),
        None => missed(record, complete),
    };
    Some(next.unwrap_or_else(|| record.clone()))
}

/// The size to charge for a record, or `None` if its data was not listed.
fn listed_size(record: &Record, complete: &CompletedListing) -> Option<Size> {
    let before = record
        .size
        .bytes
        .filter(|_| record.state != State::Released)
        .unwrap_or(0);
    if record.is_prefix() {
        let directory = complete
            .directories
            .get(record.namespace())?
            .get(&record.location()?.key)?;
        // Recent objects are charged by the next listing. They may have replaced charged ones, so they still
        // prevent a decrease.
        let bytes = before
            .max(directory.sum.bytes - directory.recent_bytes)
            .min(directory.sum.bytes);
        return (directory.sum.objects > 0).then(|| Size::measured(bytes));
    }
    if let Some(sum) = complete.found.get(&record.name) {
        return Some(Size::measured(sum.bytes));
    }
    // The directory's charge replaces a reported size only if the listed objects can account for it.
    let sum = complete.found_by_time.get(&record.name)?;
    (sum.bytes >= before).then_some(Size::IN_PREFIX)
}

/// Whether this listing found the record's own keys, or an earlier listing found its data.
fn is_matched(record: &Record, complete: &CompletedListing) -> bool {
    record.listing.is_some() || complete.found.contains_key(&record.name)
}

/// Whether directories now account for any leftovers of a run without a Backup, so that its record can go.
fn is_measured_failure(record: &Record, observed: &[Record], complete: &CompletedListing) -> bool {
    let is_listed_sibling = |other: &Record| {
        other.application == record.application
            && other.subject.strategy() == record.subject.strategy()
            && other
                .listing
                .as_ref()
                .is_some_and(|entry| entry.store == complete.scope.store)
    };
    // A run with an unknown outcome has failed if the bucket holds nothing from its time.
    let left_nothing = record.reason == Reason::NoBackupRecorded
        && record.job.is_some()
        && !complete.found_by_time.contains_key(&record.name);
    (record.reason == Reason::FailedRun || left_nothing)
        && !is_matched(record, complete)
        && complete.scope.namespaces.contains(record.namespace())
        && record
            .times
            .recorded_at
            .is_some_and(|at| at < complete.started_at)
        && (complete.scope.declares_driver(record)
            || complete.found_by_time.contains_key(&record.name)
            || observed.iter().any(is_listed_sibling))
}

/// The updated record when the listing contains its data; `None` if unchanged.
fn found(record: &Record, measured: Size, complete: &CompletedListing) -> Option<Record> {
    let started = complete.started_at;
    let after_release = record.times.released_at.is_none_or(|at| at < started);
    // A recent Backup may have written more than this listing charges.
    let recent_from = *complete.recent_from.get(record.namespace()).unwrap_or(&started);
    let no_new_backup = record.times.last_backup_at.is_none_or(|at| at < recent_from);
    let size = match record.size.bytes {
        Some(before) if !no_new_backup && measured.bytes.unwrap_or(0) < before => record.size,
        Some(_) | None => measured,
    };
    let next = match record.state {
        State::InFlight | State::Unknown => return None,
        // Writing off a directory must not exempt data that is added later.
        State::WrittenOff if record.is_prefix() && size.bytes > record.size.bytes => recharged(record),
        State::Attributed | State::PendingPurge | State::Retained | State::WrittenOff => record.clone(),
        State::Released if after_release => recharged(record),
        State::Released => return None,
    };
    let entry = ListingEntry {
        store: complete.scope.store.clone(),
        last_started_at: started,
        consecutive_misses: 0,
        found: true,
    };
    let known = record.listing.as_ref().is_some_and(|existing| {
        existing.store == entry.store && existing.found && existing.consecutive_misses == 0
    });
    let fresh = record
        .times
        .last_seen_in_listing
        .is_some_and(|at| complete.completed_at.duration_since(at) < SEEN_REFRESH);
    // Ignore a listing older than the last one evaluated.
    if record
        .listing
        .as_ref()
        .is_some_and(|existing| existing.last_started_at > started)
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
        listing: Some(Box::new(entry)),
        ..next
    })
}

/// The updated record when the listing lacks its data; `None` if the miss does not count.
fn missed(record: &Record, complete: &CompletedListing) -> Option<Record> {
    let entry = record.listing.as_deref()?;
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
        && entry.last_started_at < started)
        .then(|| Record {
            listing: Some(Box::new(ListingEntry {
                last_started_at: started,
                consecutive_misses: entry.consecutive_misses.saturating_add(1),
                ..entry.clone()
            })),
            ..record.clone()
        })
}

fn recharged(record: &Record) -> Record {
    let state = if record.backups.is_empty() {
        State::Retained
    } else {
        State::Attributed
    };
    let reason = if record.is_prefix() {
        Reason::UnreferencedBucketData
    } else {
        Reason::Reappeared
    };
    Record {
        written_off_by: None,
        times: Times {
            released_at: None,
            ..record.times
        },
        ..record.moved(state, reason)
    }
}
