//! Finds the obstacles that keep a Maintenance from running.

use crate::cache::keys::ObjectKey;
use crate::cache::views::{JobView, RepositoryView};
use crate::context::Context;
use crate::jobs::{self, Blocked, StartError, blocked};
use crate::repository_state::{access, lock, long_backups};
use holdfast_api::repository::Engine;
use holdfast_api::{Maintenance, conditions, validate};
use holdfast_core::periodic::Recurrence;
use holdfast_core::periodic::maintenance::Effort;
use holdfast_core::reasons::Reason;
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;

/// How long backups can postpone the runs that free storage.
const MAX_POSTPONEMENT: SignedDuration = SignedDuration::from_hours(7 * 24);
/// For how long after a successful run quick runs can be skipped. The operator cannot see every client that writes.
const MAX_SKIP: SignedDuration = SignedDuration::from_hours(24);

/// Blocks if the spec is invalid, or sets a field that the repository's engine does not support.
pub fn check_spec(maintenance: &Maintenance, repository: Option<&RepositoryView>) -> Result<(), Blocked> {
    let mut errors: Vec<String> = validate::maintenance(&maintenance.spec)
        .iter()
        .map(ToString::to_string)
        .collect();
    if maintenance.spec.ownership.is_some() && repository.is_some_and(|r| r.spec.engine == Engine::Restic) {
        errors.push(
            "spec.ownership requires engine Kopia, because restic repositories do not record a \
             maintenance owner. Remove the field and make sure that only one client runs maintenance"
                .to_owned(),
        );
    }

    if errors.is_empty() {
        return Ok(());
    }
    Err(Blocked::new(Reason::InvalidSpec, errors.join("; ")))
}

/// Checks that a Job can run on the repository, and that no older Maintenance targets the same physical repository.
pub async fn check_repository(
    ctx: &Context,
    maintenance: &Maintenance,
    view: &RepositoryView,
) -> Result<(), StartError> {
    let namespace = view.maintenance_namespace(&ctx.settings.namespace);
    if !access::may_maintain(ctx, view, &ObjectKey::of(maintenance).namespace) {
        let message = format!(
            "Maintenance of {} runs in namespace {namespace}, which must be allowed to use the repository. \
             Create the Maintenance in that namespace.",
            view.key
        );
        return Err(blocked(Reason::NamespaceNotAllowed, message));
    }

    if view.is_read_only() {
        return Err(Blocked::because(Reason::RepositoryReadOnly).into());
    }
    if view.spec.suspend {
        let message = "The repository has spec.suspend set. Unset it to resume maintenance.";
        return Err(blocked(Reason::Suspended, message));
    }
    if !access::is_initialized(view) || view.metadata.deletion_timestamp.is_some() {
        return Err(Blocked::because(Reason::RepositoryNotReady).into());
    }

    // A slow repository is still maintained, because maintenance may speed it up.
    let reached = conditions::get(&view.status.conditions, conditions::BACKEND_REACHABLE);
    if reached.is_some_and(|c| c.status == "False" && c.reason == Reason::BackendUnreachable) {
        return Err(Blocked::because(Reason::BackendUnreachable).into());
    }
    jobs::check_prerequisites(ctx, view, namespace).await?;

    let others = access::maintenances(ctx, &view.key);
    if others
        .iter()
        .any(|other| creation_order(other) < creation_order(maintenance))
    {
        return Err(Blocked::because(Reason::DuplicateMaintenance).into());
    }
    Ok(())
}

/// Whether nothing is known to have been written since the last run (`docs/design/runtime.md#periodic-jobs`). Restic's
/// quick run is always needed, because it deletes the files that an earlier run has marked.
pub fn is_quick_run_needless(ctx: &Context, maintenance: &Maintenance, repository: &RepositoryView) -> bool {
    let status = maintenance.status.iter();
    let mut runs = status.flat_map(|status| status.quick.iter().chain(&status.full));
    let last_success = runs.clone().filter_map(|run| run.last_run_at).max();
    let has_succeeded = last_success.is_some_and(|at| ctx.clock.now().duration_since(at) < MAX_SKIP)
        && runs.all(|run| run.consecutive_failures == 0);

    // The backups of other clusters and tools are among those that no policy has adopted.
    let catalogs = repository.status.catalog.iter();
    let mut unadopted = catalogs.flat_map(|c| {
        [
            c.discovered_backup_count,
            c.over_limit_count,
            c.without_namespace_count,
        ]
    });
    let may_have_other_writers = repository.spec.server.is_some() || unadopted.any(|count| count > Some(0));

    repository.spec.engine == Engine::Kopia
        && has_succeeded
        && !may_have_other_writers
        && repository
            .unique_id()
            .is_some_and(|id| ctx.cache.is_unchanged_since_maintenance(id.as_str()))
}

fn creation_order(maintenance: &Maintenance) -> (Timestamp, ObjectKey) {
    let created = maintenance.creation_timestamp().map_or(Timestamp::MAX, |t| t.0);
    (created, ObjectKey::of(maintenance))
}

/// Blocks any run while a delete Job is active or waits for exclusive access, and a run that frees storage while
/// deletions are paused. A held deletion blocks nothing, because its backup still has its manifest.
pub async fn check_deletions(
    ctx: &Context,
    repository: &RepositoryView,
    effort: Effort,
) -> Result<(), StartError> {
    // Data that was deleted by accident is recoverable until maintenance removes it.
    if ctx.settings.deletions_paused && frees_storage(repository, effort) {
        return Err(Blocked::because(Reason::DeletionsPaused).into());
    }

    if lock::is_deleting(ctx, repository.unique_id().unwrap_or_default()).await? {
        let message = "Maintenance waits for a delete Job that is running or pending.";
        return Err(blocked(Reason::RepositoryBusy, message));
    }
    Ok(())
}

/// Whether the run removes the data of deleted snapshots.
fn frees_storage(repository: &RepositoryView, effort: Effort) -> bool {
    match repository.spec.engine {
        Engine::Kopia => effort == Effort::Full,
        Engine::Restic | Engine::Unknown => true,
    }
}

/// Blocks a scheduled run that would discard the data of a long backup, or that could only wait for a backup's lock
/// (`docs/design/backups.md#long-backups`).
pub fn check_backups(
    ctx: &Context,
    maintenance: &Maintenance,
    repository: &RepositoryView,
    (effort, recurrence): &(Effort, Recurrence),
) -> Result<(), Blocked> {
    let mut problems = repository.status.conditions.iter();
    let is_full = problems.any(|condition| condition.reason == Reason::RepositoryFull);
    if is_full || recurrence.is_requested() || !frees_storage(repository, *effort) {
        return Ok(());
    }

    let now = ctx.clock.now();
    let last_run = last_reclaiming_run(maintenance, repository).unwrap_or(recurrence.created_at);
    // Restic's quick runs must not extend the wait of a full run that is already due.
    let since = last_run.min(recurrence.next_at(now).unwrap_or(now));
    let limit = since.checked_add(MAX_POSTPONEMENT).unwrap_or(now);

    let objects = ctx.cache.repositories_of(&ctx.cache.queue_of(&repository.key));
    let long_backup = objects.iter().find_map(|view| long_backups::find(view, now));
    let (reason, message) = match (long_backup, lock_holder(ctx, repository, limit)) {
        (Some(pvc), _) if now < limit => (
            Reason::RepositoryBusy,
            format!("Maintenance waits for the unfinished backup of PVC {pvc}, to keep its uploaded data."),
        ),
        (_, Some(job)) if now < limit => (
            Reason::RepositoryBusy,
            format!("Maintenance waits for backup Job {job} to finish."),
        ),
        (_, Some(job)) => (
            Reason::WaitingForBackup,
            format!(
                "Maintenance has not run since {since:.0}, and backup Job {job} holds a lock on the repository. \
                 To free storage before that backup finishes, delete its Snapshot."
            ),
        ),
        (_, None) => return Ok(()),
    };
    Err(Blocked::new(reason, message))
}

/// When a run that removes unused data last succeeded.
fn last_reclaiming_run(maintenance: &Maintenance, repository: &RepositoryView) -> Option<Timestamp> {
    let status = maintenance.status.as_ref()?;
    [(Effort::Quick, &status.quick), (Effort::Full, &status.full)]
        .into_iter()
        .filter(|(effort, _)| frees_storage(repository, *effort))
        .filter_map(|(_, run)| run.as_ref()?.last_run_at)
        .max()
}

/// A backup Job whose restic lock excludes maintenance.
///
/// After `limit`, only a long backup counts. Short ones may overlap forever, and only the maintenance Job's own lock can
/// keep new ones out.
fn lock_holder(ctx: &Context, repository: &RepositoryView, limit: Timestamp) -> Option<ObjectKey> {
    if repository.spec.engine != Engine::Restic {
        return None;
    }

    // A tenant can edit the labels of its Jobs, but not the status of their Snapshots.
    let is_genuine = |job: &JobView| {
        let snapshot = jobs::backup::snapshot_of(ctx, job);
        snapshot.is_some_and(|view| {
            view.recorded_unique_id() == repository.unique_id()
                && !jobs::backup::is_untrusted(ctx, &view, job)
        })
    };

    let now = ctx.clock.now();
    ctx.cache.uploading_job(repository.uid(), |job| {
        (now < limit || long_backups::is_long(job, now)) && is_genuine(job)
    })
}
