//! Accounts for the data of a backup that recorded no snapshot: a scan finds a complete snapshot, and maintenance
//! deletes an incomplete one (`docs/design/backups.md#failed-backups`).

use crate::cache::keys::{ObjectKey, QueueKey};
use crate::cache::views::{JobView, RepositoryView, SnapshotView};
use crate::context::Context;
use crate::repository_state::{lock, scan, status};
use holdfast_api::names;
use holdfast_protocol::work::{Abandoned, SourceId};
use jiff::SignedDuration;
use std::collections::BTreeSet;
use std::sync::Arc;

/// How long the next backup can resume from a checkpoint. kopia keeps unreferenced data for as long anyway. This also
/// protects the checkpoints of backups that start after the maintenance Job, whatever the nodes' clock skew.
const RESUME_WINDOW: SignedDuration = SignedDuration::from_hours(24);

/// Keeps the job spec within [`holdfast_protocol::WORK_LIMIT`].
const MAX_ACTIVE_SOURCES: usize = 5_000;

/// Requests a scan after a backup Job that failed or lost its owner. Any of its pods may have saved a snapshot, which
/// only a scan discovers and charges. A failure is logged, because a scan also runs daily under a quota.
pub async fn request_scan(ctx: &Context, job: &JobView) {
    let Some(id) = job.annotation(names::BACKUP_REPOSITORY_ID) else {
        return;
    };

    let now = ctx.clock.now();
    let namespace = job.key().namespace;
    for repository in ctx.cache.repositories_of(&QueueKey::Physical(id.into())) {
        if repository.key.namespace().is_some_and(|other| other != namespace) {
            continue;
        }

        let requested =
            status::update_latest(ctx, &repository, |status| scan::schedule(ctx, status, now)).await;
        if let Err(error) = requested {
            tracing::warn!(repository = %repository.key, %error, "cannot request a scan");
        }
    }
}

/// Selects the incomplete snapshots that a maintenance Job may delete. `None` if too many backups are running.
#[must_use]
pub fn abandoned(ctx: &Context, repository: &RepositoryView) -> Option<Abandoned> {
    let unique_id = repository.unique_id()?;
    let jobs = ctx
        .cache
        .jobs(|job| lock::is_running(job, unique_id, lock::Operation::Backup));
    let sources = jobs.iter().filter_map(|job| source_of(ctx, job));
    let active_sources: BTreeSet<String> = sources.map(|source| source.digest()).collect();

    (active_sources.len() <= MAX_ACTIVE_SOURCES).then(|| Abandoned {
        saved_before: ctx.clock.now() - RESUME_WINDOW,
        active_sources,
    })
}

/// The Snapshot that a backup Job names as its owner.
#[must_use]
pub fn snapshot_of(ctx: &Context, job: &JobView) -> Option<Arc<SnapshotView>> {
    let job_namespace = job.key().namespace;
    let namespace = job.tenant(&ctx.settings.namespace).unwrap_or(&job_namespace);
    ctx.cache
        .snapshot(&ObjectKey::new(namespace, job.annotation(names::JOB_OWNER)?))
}

/// `None` if the backup has succeeded, or if its Snapshot is gone and the Job is therefore being deleted.
fn source_of(ctx: &Context, job: &JobView) -> Option<SourceId> {
    let snapshot = snapshot_of(ctx, job)?;
    let identity = snapshot.status.as_ref()?.resolved.as_ref()?.identity.clone()?;
    Some(SourceId {
        username: identity.username,
        hostname: identity.hostname,
        path: identity.source_path,
    })
}
