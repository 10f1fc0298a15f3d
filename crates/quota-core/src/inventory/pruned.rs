//! Recognizes backups whose data a driver's retention deleted before the bucket was first listed.
//!
//! Cozystack keeps Backup objects after their data is pruned. Without this rule, installing Holdfast on an
//! existing cluster would count every backup ever taken, because only data that was once listed is released.

use super::{CompletedListing, listed_size, missed};
use crate::capability::Pruning;
use crate::{Application, ListingEntry, Record, Size};
use jiff::Timestamp;
use std::collections::BTreeMap;

/// Marks as missing the backups that a driver probably pruned before Holdfast first listed the bucket. Such a
/// backup has no size, appeared in no listing, and is older than all listed backups of its series.
/// `observed` holds the namespace's records as updated by this listing.
pub(super) fn before_first_listing<'a>(
    records: impl Iterator<Item = &'a Record>,
    observed: &'a [Record],
    complete: &CompletedListing,
) -> Vec<Record> {
    let mut oldest = BTreeMap::new();
    for record in observed
        .iter()
        .filter(|record| listed_size(record, complete).is_some())
    {
        if let Some(series) = series(record) {
            let time = oldest.entry(series).or_insert(record.backup_time());
            *time = (*time).min(record.backup_time());
        }
    }
    let presumed_listed = ListingEntry {
        store: complete.scope.store.clone(),
        last_started_at: Timestamp::MIN,
        consecutive_misses: 0,
        found: true,
    };
    records
        .filter(|record| record.listing.is_none() && record.size == Size::UNKNOWN)
        .filter(|record| {
            series(record)
                .and_then(|series| oldest.get(&series))
                .is_some_and(|oldest| record.backup_time() < *oldest)
        })
        .filter_map(|record| {
            let record = Record {
                size: Size::IN_PREFIX,
                listing: Some(Box::new(presumed_listed.clone())),
                ..record.clone()
            };
            missed(&record, complete)
        })
        .collect()
}

/// The application, server and directory that successive backups share; `None` if the driver does not prune.
fn series(record: &Record) -> Option<(&Application, &str, &str)> {
    let at = record.location()?;
    let directory = at.key.rsplit_once('/').map_or("", |(directory, _)| directory);
    let prunes = matches!(
        record.effective.capabilities.pruning,
        Pruning::Driver | Pruning::DriverOnNextRun | Pruning::Ttl
    );
    prunes.then_some((&*record.application, at.base_uri.as_str(), directory))
}
