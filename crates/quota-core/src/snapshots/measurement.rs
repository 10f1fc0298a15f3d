//! Decides when a repository is scanned to replace estimated charges (`docs/design/quota.md#estimates`).

use super::location;
use crate::Ledger;
use holdfast_core::ids::{RepositoryId, SnapshotId};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;

const MIN_INTERVAL: SignedDuration = SignedDuration::from_mins(1);
const MAX_INTERVAL: SignedDuration = SignedDuration::from_hours(24);

/// For each namespace with estimated charges in a repository, when the oldest of them was recorded. `storage` is that of
/// [`super::Listing`].
#[must_use]
pub fn estimated_since(
    ledger: &Ledger,
    repository: &RepositoryId,
    storage: Option<&str>,
) -> BTreeMap<String, Timestamp> {
    let base_uri = location(repository, &SnapshotId::default()).base_uri;
    let records = ledger
        .estimated()
        .filter(|record| super::location_in(record, &base_uri, storage).is_some());

    let mut oldest = BTreeMap::new();
    for record in records {
        let recorded_at = record.times.last_backup_at.unwrap_or_default();
        let since = oldest.entry(record.namespace().to_owned()).or_insert(recorded_at);
        *since = recorded_at.min(*since);
    }
    oldest
}

/// The time from the last scan to the next, for charges that have been estimated `since` then. It doubles with each scan
/// that leaves them unmeasured, from a minute to a day.
#[must_use]
pub fn interval(since: Timestamp, last_scan: Timestamp) -> SignedDuration {
    last_scan.duration_since(since).clamp(MIN_INTERVAL, MAX_INTERVAL)
}
