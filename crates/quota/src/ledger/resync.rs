//! Compares all cached Backups and BackupJobs with their Artifact objects to catch up on missed events.
//!
//! Runs when a replica becomes leader and whenever the cache finishes syncing. Objects that are up to date
//! cause no API request. Existing objects are queued before deletions.

use super::jobs::{is_untracked, run_fact};
use super::{Item, backup_fact, due};
use crate::QuotaContext;
use crate::cache::Kind;
use crate::cache::views::JobView;
use holdfast_quota_core::runs::{self, JobStart, Phase, ResultLookup};
use holdfast_quota_core::tenancy::nearest_existing_ancestor;
use holdfast_quota_core::transitions;
use holdfast_quota_core::{Ledger, State};
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Whether the Backups that predate quota accounting have been recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Startup {
    /// They still have to be recorded.
    First,
    /// An earlier leader recorded them.
    Subsequent,
}

/// UIDs of recorded Backups that no longer exist. Empty until Backups have synced.
pub fn missing_backups(ctx: &QuotaContext) -> BTreeSet<Arc<str>> {
    if !ctx.cache.is_synced(&Kind::Backup) {
        return BTreeSet::new();
    }

    let exists = |uid: &str| ctx.cache.has_backup(uid);
    let gone = ctx
        .ledger
        .read(|ledger| transitions::missing_backups(ledger, exists));
    gone.into_iter().map(Arc::from).collect()
}

/// Queues every item whose record is out of date and returns their number. On a first start with many Backups,
/// new records are charged immediately and their Artifacts are created in the background.
pub fn resync(ctx: &QuotaContext, startup: Startup) -> usize {
    let now = ctx.clock.now();
    ctx.backlog.start_resync(now);

    let mut pending = 0;
    let mut track = |item: Item| {
        let namespace = ctx.namespace_of(&item);
        ctx.backlog.track_initial(&item, namespace);
        ctx.items.add(item);
        pending += 1;
    };

    let backups = ctx.cache.backups();
    // A second import could change a record while its Artifact is being created.
    let import = startup == Startup::First
        && backups.len() >= ctx.settings.import_threshold
        && ctx.ledger.unwritten() == 0;
    for view in backups {
        let fact = backup_fact(ctx, &view);
        let changes = |ledger: &Ledger| transitions::backup_seen(ledger, &fact, now);
        // Only a reconcile warns about a negative size.
        let is_charged = if import && !fact.has_negative_size() {
            ctx.ledger.import(changes)
        } else {
            ctx.ledger.read(changes).is_empty()
        };
        if !is_charged {
            track(Item::Backup(Arc::clone(&view.uid)));
        }
    }

    for view in ctx.cache.jobs() {
        if is_out_of_date(ctx, &view, now) {
            track(Item::Job(Arc::clone(&view.uid)));
        }
    }

    for uid in missing_backups(ctx) {
        track(Item::Backup(uid));
    }
    for uid in missing_jobs(ctx, now) {
        track(Item::Job(uid.into()));
    }

    let with_records: BTreeSet<String> = ctx
        .ledger
        .read(|ledger| ledger.namespaces().map(str::to_owned).collect());
    for name in &with_records {
        if has_outdated_uid(ctx, name) {
            track(Item::Namespace(name.clone()));
        }
    }

    for namespace in crate::snapshots::namespaces(ctx) {
        track(Item::Snapshots(namespace));
    }
    for name in due(ctx) {
        track(Item::Record(name));
    }

    ctx.backlog.resynced();
    publish_all(ctx, with_records);
    pending
}

/// UIDs of deleted BackupJobs whose runs do not record the deletion yet. Empty until BackupJobs have synced.
fn missing_jobs(ctx: &QuotaContext, now: Timestamp) -> Vec<String> {
    if !ctx.cache.is_synced(&Kind::Job) {
        return Vec::new();
    }

    ctx.ledger.read(|ledger| {
        let mut gone = runs::missing_jobs(ledger, |uid| ctx.cache.has_job(uid));
        gone.retain(|uid| runs::job_deleted(ledger, uid, JobStart::Unknown, now).is_some());
        gone
    })
}

/// Whether a record of an existing namespace lacks the namespace's current UID.
fn has_outdated_uid(ctx: &QuotaContext, namespace: &str) -> bool {
    let Some(view) = ctx.cache.namespace(namespace) else {
        return false;
    };

    ctx.ledger
        .read(|ledger| !transitions::namespace_seen(ledger, namespace, &view.uid).is_empty())
}

/// Whether a BackupJob's record must change, or the job has succeeded and its Backup is not recorded.
fn is_out_of_date(ctx: &QuotaContext, view: &JobView, now: Timestamp) -> bool {
    let fact = run_fact(ctx, view, ResultLookup::NotChecked);
    let succeeded = fact.phase == Phase::Succeeded;

    let record_is_outdated = ctx.ledger.read(|ledger| {
        let in_flight = ledger
            .get(&view.uid)
            .is_some_and(|run| run.state == State::InFlight);
        (succeeded && in_flight) || !runs::run_seen(ledger, &fact, now).is_empty()
    });

    record_is_outdated || (succeeded && is_untracked(ctx, view, now))
}

fn publish_all(ctx: &QuotaContext, with_records: BTreeSet<String>) {
    let live = ctx.cache.namespaces();
    for namespace in with_records.into_iter().chain(ctx.cache.namespaces_with_quotas()) {
        if !live.contains(&namespace)
            && let Some(ancestor) = nearest_existing_ancestor(&namespace, &live)
        {
            ctx.queue_publish(ancestor.to_owned());
        }
        ctx.queue_publish_after_sync(namespace);
    }
}
