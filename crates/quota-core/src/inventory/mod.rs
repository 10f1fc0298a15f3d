//! Updates the quota ledger (one record per stored backup) from a complete bucket listing: measures sizes,
//! charges tenants for the rest of their directories, and frees the quota of deleted data
//! (`docs/design/quota.md#inventory`).
//!
//! - Bytes that no backup names, such as WAL, are charged through one prefix record per directory.
//! - A record that the store covers is released (no longer charged) when two consecutive listings that began after its
//!   backup ended show none of its data. Other records never change.
//! - Evaluating a listing twice is harmless.

mod listing;
mod scope;

pub use listing::{CompletedListing, Directory, ListingAccumulator, Sum};
pub use scope::{COZYSTACK_DRIVERS, Layout, LayoutError, Scope};

use super::identity::Location;
use super::ledger::{Change, Ledger};
use super::record::{ListingEntry, Reason, Record, Size, State, Times};
use super::transitions::released;
use jiff::{SignedDuration, Timestamp};

/// Consecutive complete listings that must miss a record before it is released. One listing can race with an upload.
const REQUIRED_MISSES: u32 = 2;
/// Maximum age of `lastSeenInListing` before an otherwise unchanged record is updated.
const SEEN_REFRESH: SignedDuration = SignedDuration::from_hours(7 * 24);

/// Computes the ledger changes for a complete listing. The changes are independent, so they can be written in any order.
#[must_use]
pub fn evaluate(ledger: &Ledger, complete: &CompletedListing, now: Timestamp) -> Vec<Change> {
    let updated = ledger
        .records()
        .filter_map(|record| observe(record, complete, now));

    new_prefixes(ledger, complete, now)
        .into_iter()
        .chain(updated)
        .filter(|record| ledger.get(&record.name) != Some(record))
        .map(Change::write)
        .collect()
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
                records.extend(observe(&record, complete, now));
            }
        }
    }

    records
}

/// The record after this listing, or `None` if the listing does not change it.
fn observe(record: &Record, complete: &CompletedListing, now: Timestamp) -> Option<Record> {
    let covered = if record.is_prefix() {
        complete.scope.covers(record)
    } else {
        complete.covered.contains(&record.name)
    };
    if !covered {
        return None;
    }

    match listed_size(record, complete) {
        Some(size) => found(record, size, complete),
        None if record.state == State::Released => None,
        None => missed(record, complete, now),
    }
}

/// The size to charge for a record, or `None` if its data was not listed.
fn listed_size(record: &Record, complete: &CompletedListing) -> Option<Size> {
    let before = if record.state == State::Released {
        0
    } else {
        record.size.bytes.unwrap_or(0)
    };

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
    complete
        .found_by_time
        .contains(&record.name)
        .then_some(Size::IN_PREFIX)
}

/// The updated record when the listing contains its data; `None` if unchanged.
fn found(record: &Record, measured: Size, complete: &CompletedListing) -> Option<Record> {
    let started = complete.started_at;
    let superseded = record
        .listing
        .as_ref()
        .is_some_and(|evaluated| evaluated.last_started_at > started);
    if superseded {
        return None;
    }

    let size = size_to_charge(record, measured, complete);
    let after_release = record.times.released_at.is_none_or(|at| at < started);
    let next = match record.state {
        State::InFlight | State::Unknown => return None,
        // Writing off a directory must not exempt data that is added later.
        State::WrittenOff if record.is_prefix() && size.bytes > record.size.bytes => recharged(record),
        State::Attributed | State::PendingPurge | State::Retained | State::WrittenOff => record.clone(),
        State::Released if after_release => recharged(record),
        State::Released => return None,
    };

    let shared = complete.shared.contains(&record.name);
    let unchanged =
        next.state == record.state && size == record.size && shared == record.shared_across_namespaces;
    if unchanged && was_recently_found(record, complete) {
        return None;
    }

    Some(Record {
        size,
        shared_across_namespaces: shared,
        times: Times {
            last_seen_in_listing: Some(complete.completed_at),
            ..next.times
        },
        listing: Some(Box::new(ListingEntry {
            store: complete.scope.store.clone(),
            last_started_at: started,
            consecutive_misses: 0,
        })),
        ..next
    })
}

/// The measured size, unless it is smaller and a recent Backup may have written more than this listing charges.
fn size_to_charge(record: &Record, measured: Size, complete: &CompletedListing) -> Size {
    let recent_from = complete
        .recent_from
        .get(record.namespace())
        .unwrap_or(&complete.started_at);
    let has_recent_backup = record.times.last_backup_at.is_some_and(|at| at >= *recent_from);

    match record.size.bytes {
        Some(before) if has_recent_backup && measured.bytes.unwrap_or(0) < before => record.size,
        Some(_) | None => measured,
    }
}

/// Whether the record already says that this store has its data. An unchanged record is rewritten only once per
/// [`SEEN_REFRESH`], or each listing would write every Artifact.
fn was_recently_found(record: &Record, complete: &CompletedListing) -> bool {
    let found_here = record
        .listing
        .as_ref()
        .is_some_and(|entry| entry.store == complete.scope.store && entry.consecutive_misses == 0);
    let recent = record
        .times
        .last_seen_in_listing
        .is_some_and(|at| complete.completed_at.duration_since(at) < SEEN_REFRESH);

    found_here && recent
}

/// The updated record when the listing lacks its data; `None` if the miss does not count.
fn missed(record: &Record, complete: &CompletedListing, now: Timestamp) -> Option<Record> {
    let scope = &complete.scope;
    let started = complete.started_at;
    let earlier_misses = match record.listing.as_deref() {
        Some(entry) if entry.last_started_at >= started => return None,
        Some(entry) if entry.store == scope.store => entry.consecutive_misses,
        // Several stores can cover a record. The one that last found the data, or else the first one, decides.
        Some(entry) if scope.all_stores.contains(&entry.store) => return None,
        Some(_) | None => 0,
    };

    let predates_listing = record.times.recorded_at.is_some_and(|at| at < started)
        && record.times.last_backup_at.is_none_or(|at| at < started);
    if !predates_listing || record.state == State::Unknown {
        return None;
    }

    let consecutive_misses = earlier_misses.saturating_add(1);
    let mut next = if consecutive_misses >= REQUIRED_MISSES {
        released(record, Reason::NoLongerListed, now)
    } else {
        record.clone()
    };
    next.listing = Some(Box::new(ListingEntry {
        store: scope.store.clone(),
        last_started_at: started,
        consecutive_misses,
    }));

    Some(next)
}

/// Charges a released or written-off record again.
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
