//! Decides whether the quota of backups missing from a bucket is freed automatically or needs approval.
//!
//! Thresholds apply per namespace. Retention is exempt: a backup may disappear while a newer backup of the
//! same application is still listed. So are failed runs and requested deletions whose data no listing
//! ever found. Otherwise, an empty listing always needs approval.

use super::Scope;
use crate::transitions::released;
use crate::{Application, Change, Ledger, Reason, Record, State};
use holdfast_core::hash::hex_digest_of;
use jiff::Timestamp;
use std::collections::BTreeMap;

/// Consecutive complete listings that must miss a record before it is released.
const REQUIRED_MISSES: u32 = 2;

/// The most that one listing may release in a namespace without approval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReleaseThreshold {
    /// Number of records.
    pub records: u32,
    /// Percentage of the namespace's charged bytes in the store.
    pub percent: u32,
}

impl Default for ReleaseThreshold {
    fn default() -> Self {
        Self {
            records: 10,
            percent: 50,
        }
    }
}

holdfast_core::causes! {
    /// Why freeing quota requires an administrator's approval.
    HeldReason {
        /// The record threshold is exceeded.
        ArtifactThresholdExceeded => ThresholdExceeded,
        /// The percentage threshold is exceeded.
        PercentThresholdExceeded => ThresholdExceeded,
        /// The listing was empty.
        EmptyListing => EmptyListing,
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

/// Releases the missing records of one namespace in place. Returns the reason if any need approval instead.
pub(super) fn release_missing(
    records: &mut [Record],
    scope: &Scope,
    empty: bool,
    now: Timestamp,
) -> Option<HeldReason> {
    let mut newest: BTreeMap<Application, Option<Timestamp>> = BTreeMap::new();
    for record in records.iter().filter(|record| misses(record, scope) == Some(0)) {
        let time = newest.entry((*record.application).clone()).or_default();
        *time = (*time).max(record.backup_time());
    }
    // More misses mean that the record is already held, which a later backup must not undo.
    let is_retention = |record: &Record| {
        !empty
            && !record.is_prefix()
            && misses(record, scope) == Some(REQUIRED_MISSES)
            && newest
                .get(&*record.application)
                .is_some_and(|newest| *newest > record.backup_time())
    };
    let is_expected = |record: &Record| {
        let never_found = record.times.last_seen_in_listing.is_none();
        is_retention(record) || (never_found && (record.job.is_some() || record.is_deletion_requested()))
    };
    let unexpected: Vec<&Record> = records
        .iter()
        .filter(|record| is_releasable(record, scope) && !is_expected(record))
        .collect();
    let reason = exceeded(&unexpected, charged_bytes(records.iter()), scope.threshold)
        .or((empty && !unexpected.is_empty()).then_some(HeldReason::EmptyListing));
    for record in records {
        if is_releasable(record, scope) && (reason.is_none() || is_expected(record)) {
            *record = released(record, Reason::NoLongerListed, now);
        }
    }
    reason
}

/// Derives the release that awaits approval from the records alone. The reason is approximate, because it
/// depends on the listing.
#[must_use]
pub fn pending_release(ledger: &Ledger, scope: &Scope) -> Option<HeldRelease> {
    let missing: Vec<&Record> = ledger
        .records()
        .filter(|record| is_releasable(record, scope) && scope.covers(record))
        .collect();
    let reason = exceeded(&missing, 0, scope.threshold).unwrap_or(HeldReason::EmptyListing);
    (!missing.is_empty()).then(|| hold(&missing, reason))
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

/// The consecutive misses of an unreleased record in this store.
fn misses(record: &Record, scope: &Scope) -> Option<u32> {
    let entry = record.listing.as_ref()?;
    let is_stored = !matches!(record.state, State::InFlight | State::Released | State::Unknown);
    (is_stored && entry.store == scope.store).then_some(entry.consecutive_misses)
}

pub(super) fn is_releasable(record: &Record, scope: &Scope) -> bool {
    misses(record, scope).is_some_and(|misses| misses >= REQUIRED_MISSES)
}

fn charged_bytes<'a>(records: impl Iterator<Item = &'a Record>) -> i64 {
    records
        .filter(|record| record.state.is_charged())
        .filter_map(|record| record.size.bytes)
        .fold(0, i64::saturating_add)
}

/// Written-off records do not count towards the thresholds.
fn exceeded(missing: &[&Record], total_bytes: i64, threshold: ReleaseThreshold) -> Option<HeldReason> {
    let count = missing.iter().filter(|record| record.state.is_charged()).count();
    let bytes = i128::from(charged_bytes(missing.iter().copied()));
    if u32::try_from(count).unwrap_or(u32::MAX) > threshold.records {
        Some(HeldReason::ArtifactThresholdExceeded)
    } else if bytes * 100 > i128::from(total_bytes) * i128::from(threshold.percent) {
        Some(HeldReason::PercentThresholdExceeded)
    } else {
        None
    }
}

pub(super) fn hold(missing: &[&Record], reason: HeldReason) -> HeldRelease {
    let mut names: Vec<String> = missing.iter().map(|record| record.name.clone()).collect();
    names.sort_unstable();
    let token = hex_digest_of(&names, 8);
    HeldRelease {
        reason,
        token,
        names,
        bytes: charged_bytes(missing.iter().copied()),
    }
}
