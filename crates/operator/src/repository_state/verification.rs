//! Schedules the scans that verify that deleted snapshots stay deleted. A kopia backup that overlaps a delete Job can
//! bring them back (`docs/design/deletion.md#batches`).

use super::batch_log::{Batch, BatchLog};
use super::{lock, status};
use crate::cache::keys::name_repository;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use holdfast_core::deletion::verification::{self, ConcurrentWriter};
use jiff::Timestamp;
use std::collections::{HashMap, HashSet};

/// Returns when the next verification scan is due, if the latest complete scan started at `last_scan`.
#[must_use]
pub fn next_scan(
    ctx: &Context,
    view: &RepositoryView,
    log: &BatchLog,
    last_scan: Option<Timestamp>,
    now: Timestamp,
) -> Option<Timestamp> {
    verification::next(&end_times(ctx, &records_of(view, log), now), last_scan)
}

/// Postpones a due verification scan if a backup that overlapped the delete Job is running or has just finished.
/// Returns the new due time, or `None` to scan now.
pub async fn postpone(
    ctx: &Context,
    view: &RepositoryView,
    now: Timestamp,
) -> Result<Option<Timestamp>, Error> {
    let Some(unique_id) = view.unique_id().filter(|_| lock::is_exclusive(ctx, view)) else {
        return Ok(None);
    };
    let log = match BatchLog::load(ctx, unique_id).await {
        // The scan reports the ConfigMap in the repository's status.
        Err(Error::Corrupt { .. }) => return Ok(None),
        result => result?,
    };
    let last = view.status.catalog.as_ref().and_then(|c| c.last_scan_started_at);
    let next = next_scan(ctx, view, &log, last, now).filter(|at| *at > now);
    if next.is_some() {
        status::update(ctx, view, |s| {
            s.catalog.get_or_insert_default().next_deletion_check_at = next
        })
        .await?;
    }
    Ok(next)
}

fn records_of<'a>(view: &RepositoryView, log: &'a BatchLog) -> Vec<&'a Batch> {
    let name = name_repository(&view.key);
    let own = log.0.iter().filter(|record| record.repository == name);
    own.filter(|record| !record.confirmed.is_empty()).collect()
}

/// When each delete Job, or the last backup that overlapped it, finished. A backup Job that is gone finished long ago.
fn end_times(ctx: &Context, records: &[&Batch], now: Timestamp) -> Vec<Timestamp> {
    let uids = records.iter().flat_map(|record| &record.concurrent_backups);
    let uids: HashSet<&str> = uids.map(String::as_str).collect();
    let mut states = HashMap::new();
    if !uids.is_empty() {
        for job in ctx.cache.jobs(|job| uids.contains(job.uid())) {
            let ended = job.ended_at().filter(|_| job.is_terminal() || job.is_stopped());
            states.insert(
                job.uid().to_owned(),
                ended.map_or(ConcurrentWriter::Running, ConcurrentWriter::Ended),
            );
        }
    }
    let end_time = |record: &&Batch| {
        let backups = record.concurrent_backups.iter();
        let backups: Vec<_> = backups.filter_map(|uid| states.get(uid).copied()).collect();
        Some(verification::settled_at(record.confirmed_at?, &backups, now))
    };
    records.iter().filter_map(end_time).collect()
}
