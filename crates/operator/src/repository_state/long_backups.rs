//! Records in a repository's `status.longBackups` which unfinished backups have uploaded data that maintenance would
//! discard (`docs/design/backups.md#long-backups`).
//!
//! rustic's `keep_pack` option is no alternative, because it would keep the data of every large, mistaken backup for
//! days.

use super::status;
use crate::cache::keys::ObjectKey;
use crate::cache::views::{JobView, RepositoryView, SnapshotView};
use crate::context::Context;
use holdfast_api::repository::Engine;
use holdfast_core::reasons::Reason;
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;
use std::collections::BTreeMap;

/// A backup is long once it has run for this time.
pub const LONG: SignedDuration = SignedDuration::from_hours(1);
/// How often a running backup renews its entry.
const RENEWAL_INTERVAL: SignedDuration = SignedDuration::from_mins(15);
/// How long an entry counts: at least a day after the backup's interruption.
const LIFETIME: SignedDuration = SignedDuration::from_hours(24).saturating_add(RENEWAL_INTERVAL);
/// Bounds the status and its updates. A further backup gets its entry when another is removed.
const MAX_ENTRIES: usize = 32;

type Entries = BTreeMap<String, Timestamp>;

/// The `NAMESPACE/PVC` of a long backup that is running or was recently interrupted.
#[must_use]
pub fn find(repository: &RepositoryView, now: Timestamp) -> Option<&String> {
    let mut entries = repository.status.long_backups.iter();
    entries.find_map(|(pvc, at)| (now.duration_since(*at) < LIFETIME).then_some(pvc))
}

/// Whether the Job is older than [`LONG`].
#[must_use]
pub fn is_long(job: &JobView, now: Timestamp) -> bool {
    let created = job.creation_timestamp().map_or(now, |time| time.0);
    now.duration_since(created) > LONG
}

/// Adds or renews the entry of a backup whose Job is unfinished, if the backup is long.
pub async fn renew(ctx: &Context, view: &SnapshotView, job: &JobView, now: Timestamp) {
    if job.uploads_to().is_none() || !is_long(job, now) {
        return;
    }

    update(ctx, view, |entries, pvc, engine| {
        // A Kopia backup's checkpoints keep its data. Those that a Job of format 2 saves of a device do not.
        let is_at_risk = engine == Engine::Restic || ctx.cache.pvc(pvc).is_some_and(|pvc| pvc.is_block);
        let is_due = match entries.get(&pvc.to_string()) {
            Some(at) => now.duration_since(*at).abs() >= RENEWAL_INTERVAL,
            None => entries.len() < MAX_ENTRIES,
        };
        if is_at_risk && is_due {
            entries.insert(pvc.to_string(), now);
        }
    })
    .await;
}

/// Removes the PVC's entry after a success, and all entries if the `failure` shows that the repository needs space.
pub async fn finish(ctx: &Context, view: &SnapshotView, failure: Option<Reason>) {
    update(ctx, view, |entries, pvc, _| match failure {
        None => _ = entries.remove(&pvc.to_string()),
        Some(Reason::RepositoryFull) => entries.clear(),
        Some(_) => {}
    })
    .await;
}

/// Removes the expired entries and applies `change`, which gets the backup's PVC and engine. Sends no request unless
/// the cached entries change. An error is only logged, because it must not delay the backup.
async fn update(ctx: &Context, view: &SnapshotView, change: impl Fn(&mut Entries, &ObjectKey, Engine)) {
    let key = view.recorded_repository();
    let Some(repository) = key.and_then(|key| ctx.cache.repository(&key)) else {
        return;
    };

    let pvc = ObjectKey::new(view.key().namespace, view.recorded_pvc().unwrap_or_default());
    let apply = |entries: &mut Entries| {
        entries.retain(|_, at| ctx.clock.now().duration_since(*at) < LIFETIME);
        change(entries, &pvc, repository.spec.engine);
    };

    let mut expected = repository.status.long_backups.clone();
    apply(&mut expected);
    if expected != repository.status.long_backups {
        let written = status::update_latest(ctx, &repository, |status| apply(&mut status.long_backups));
        if let Err(error) = Box::pin(written).await {
            tracing::warn!(repository = %repository.key, %error, "cannot update status.longBackups");
        }
    }
}
