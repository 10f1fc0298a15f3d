//! Reads the state of a repository's scans.

use holdfast_api::repository::CatalogStatus;
use jiff::{SignedDuration, Timestamp};

use crate::client::any_object::AnyObject;

/// The operator schedules a scan within this time when it removes a Snapshot and keeps the data. A later scan only
/// follows up on deleted data, and no command waits for it.
const IMMINENT: SignedDuration = SignedDuration::from_mins(2);

/// The value of the repository's `status.catalog`.
pub fn catalog(repository: &AnyObject) -> CatalogStatus {
    let catalog = repository
        .repository_status()
        .and_then(|status| status.catalog.clone());
    catalog.unwrap_or_default()
}

/// When the operator requested the scan that is running or about to start, if there is one.
pub fn imminent_request(catalog: &CatalogStatus, now: Timestamp) -> Option<Timestamp> {
    let due = catalog.scan_due.as_ref()?;
    (due.at.duration_since(now) <= IMMINENT).then_some(due.since)
}
