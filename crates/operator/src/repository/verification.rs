//! Detects deleted snapshots that reappear in a repository, for example after a bucket rollback or a concurrent kopia
//! backup (`docs/design.md` 3.6).
//!
//! Each repository scan is compared with the deletions of the last 24 hours. Reappeared snapshots are stored in a
//! ConfigMap and counted in the repository's status; the deletion controller then decides whether to delete them again.

use super::batch_log::{self, BatchLog, Record};
use super::{lock, status};
use crate::cache::naming::name_repository;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use holdfast_api::conditions;
use holdfast_api::repository::{ReappearedStatus, RepositoryStatus};
use holdfast_core::deletion::verification::{self, ConcurrentWriter};
use jiff::Timestamp;
use std::collections::{HashMap, HashSet};

/// The result of comparing one scan with recent deletions.
pub struct Verification {
    started: Timestamp,
    reappeared: u32,
    has_new: bool,
    next: Option<Timestamp>,
}

/// Finds and stores the reappeared snapshots. `unowned` are the listed IDs that no Snapshot object records.
pub async fn verify(
    ctx: &Context,
    view: &RepositoryView,
    log: &BatchLog,
    mut unowned: HashSet<&str>,
    started: Timestamp,
) -> Result<Verification, Error> {
    let now = ctx.clock.now();
    let records = records_of(view, log);
    let mut take = |applies: &dyn Fn(&Record) -> bool| -> Vec<_> {
        let deleted = records.iter().filter(|r| applies(r)).flat_map(|r| r.deleted());
        deleted
            .filter(|entry| unowned.remove(entry.snapshot.as_str()))
            .cloned()
            .collect()
    };
    let mut entries = take(&|record| record.reappeared);
    let new = take(&|record| record.confirmed_at.is_some_and(|at| at < started));
    entries.extend_from_slice(&new);
    // An obsolete record may stay until it expires, because every scan checks it again.
    if !entries.is_empty() {
        batch_log::set_reappeared(ctx, view, &entries, now).await?;
    }
    if !new.is_empty() {
        ctx.metrics.reappeared(&view.key, new.len() as u64);
    }
    Ok(Verification {
        started,
        reappeared: u32::try_from(entries.len()).unwrap_or(u32::MAX),
        has_new: !new.is_empty(),
        next: verification::next(&end_times(ctx, &records, now), Some(started)),
    })
}

impl Verification {
    /// Records the result and the time of the next verification.
    pub fn report(&self, status: &mut RepositoryStatus, now: Timestamp) {
        let catalog = status.catalog.get_or_insert_default();
        catalog.second_look_at = self.next;
        catalog.looked_at = Some(self.started);
        let protection = status.deletion_protection.as_ref();
        let reappeared = match (self.reappeared, protection.and_then(|p| p.reappeared.clone())) {
            (0, None) => return,
            (0, Some(_)) => {
                let message = "The reappeared snapshots are no longer listed, or now have Snapshot objects.";
                return clear(status, "NotListed", message, None, now);
            }
            (count, Some(known)) if !self.has_new => ReappearedStatus { count, ..known },
            // A new time, so that an earlier approval does not cover the new snapshots.
            (count, known) => ReappearedStatus {
                count,
                found_at: Timestamp::from_second(now.as_second()).unwrap_or(now),
                held: known.is_some_and(|known| known.held),
                attempts: None,
                next_attempt_at: None,
            },
        };
        status.deletion_protection.get_or_insert_default().reappeared = Some(reappeared);
    }
}

/// Removes the reappeared snapshots from the status and sets their condition to False.
pub fn clear(
    status: &mut RepositoryStatus,
    reason: &str,
    message: &str,
    generation: Option<i64>,
    now: Timestamp,
) {
    status.deletion_protection.get_or_insert_default().reappeared = None;
    let (list, kind) = (&mut status.conditions, conditions::DELETED_SNAPSHOTS_REAPPEARED);
    conditions::set(list, kind, false, reason, message, generation, now);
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
    let log = BatchLog::load(ctx, unique_id).await?;
    let last = view.status.catalog.as_ref().and_then(|c| c.looked_at);
    let next = verification::next(&end_times(ctx, &records_of(view, &log), now), last).filter(|at| *at > now);
    if next.is_some() {
        status::update(ctx, view, |s| {
            s.catalog.get_or_insert_default().second_look_at = next
        })
        .await?;
    }
    Ok(next)
}

fn records_of<'a>(view: &RepositoryView, log: &'a BatchLog) -> Vec<&'a Record> {
    let name = name_repository(&view.key);
    log.0.iter().filter(|record| record.repository == name).collect()
}

/// When each delete Job, or the last backup that overlapped it, finished. A backup Job that is gone finished long ago.
fn end_times(ctx: &Context, records: &[&Record], now: Timestamp) -> Vec<Timestamp> {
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
    let end_time = |record: &&Record| {
        let backups = record.concurrent_backups.iter();
        let backups: Vec<_> = backups.filter_map(|uid| states.get(uid).copied()).collect();
        Some(verification::settled_at(record.confirmed_at?, &backups, now))
    };
    records.iter().filter_map(end_time).collect()
}
