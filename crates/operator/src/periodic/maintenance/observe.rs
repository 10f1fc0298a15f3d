//! Gathers the schedules, repository state and Job of a Maintenance.

use crate::cache::keys::{self, ObjectKey, RepositoryKey};
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::jobs::{self, MoverJob, Owner};
use crate::repository_state::{access, lock};
use holdfast_api::maintenance::{
    CronSpec, FULL_CRON, Maintenance, MaintenanceSchedule, QUICK_CRON, RunStatus,
};
use holdfast_api::repository::Engine;
use holdfast_api::{conditions, names, shared, validate};
use holdfast_core::periodic::maintenance::{
    DeletionQueue, Effort, Facts, MaintenanceReason, Repository, Request, Track,
};
use holdfast_core::schedule::ScheduleError;
use jiff::Timestamp;
use std::sync::Arc;

pub struct Observed {
    pub key: ObjectKey,
    pub view: Arc<Maintenance>,
    /// Validation errors.
    pub spec_errors: Vec<String>,
    pub repository: Option<Arc<RepositoryView>>,
    pub job: Option<MoverJob>,
    /// Input to the scheduling decision, or why a schedule is invalid.
    pub facts: Result<Facts, String>,
    /// Explains why the repository is unusable.
    pub message: Option<String>,
    /// The value of an invalid `run-requested` annotation, and the error.
    pub bad_request: Option<(String, String)>,
}

pub async fn observe(
    ctx: &Context,
    key: &ObjectKey,
    view: Arc<Maintenance>,
    now: Timestamp,
) -> Result<Observed, Error> {
    let repository_key = keys::resolve(&view.spec.repository, &key.namespace);
    let repository = repository_key
        .as_ref()
        .and_then(|repository_key| ctx.cache.repository(repository_key));
    let (state, message) = state(ctx, key, repository.as_deref()).await?;
    let queue = match &repository {
        Some(repository) => queue(ctx, repository, now).await?,
        None => DeletionQueue::default(),
    };
    let (request, bad_request) = match requested(&view) {
        Ok(request) => (request, None),
        Err(bad) => (None, Some(bad)),
    };
    let uid = view.metadata.uid.clone().unwrap_or_default();
    let tracks =
        track(&view, Effort::Quick, &uid).and_then(|quick| Ok((quick, track(&view, Effort::Full, &uid)?)));
    let facts = tracks.map(|(quick, full)| Facts {
        created_at: created(&view),
        quick,
        full,
        request,
        repository: state,
        another: repository_key
            .as_ref()
            .is_some_and(|repository_key| has_older_duplicate(ctx, key, &view, repository_key)),
        queue,
        quick_frees: repository
            .as_ref()
            .is_none_or(|repository| match repository.spec.engine {
                Engine::Kopia => false,
                Engine::Restic | Engine::Unknown => true,
            }),
    });
    Ok(Observed {
        job: Owner::of(&*view)
            .find(ctx, Some(names::OP_MAINTENANCE), None)
            .await?,
        key: key.clone(),
        spec_errors: spec_errors(&view, repository.as_deref()),
        repository,
        facts,
        message,
        bad_request,
        view,
    })
}

fn created(view: &Maintenance) -> Timestamp {
    let created = view.metadata.creation_timestamp.as_ref();
    created.map_or(Timestamp::MAX, |t| t.0)
}

/// Whether an older Maintenance in a valid namespace targets the same physical repository.
fn has_older_duplicate(
    ctx: &Context,
    key: &ObjectKey,
    view: &Maintenance,
    repository_key: &RepositoryKey,
) -> bool {
    let own = (created(view), key.clone());
    access::maintenances(ctx, repository_key)
        .iter()
        .any(|other| (created(other), ObjectKey::of(&**other)) < own)
}

/// Checks whether a Job can run on the repository. The message adds detail to the reason.
async fn state(
    ctx: &Context,
    key: &ObjectKey,
    repository: Option<&RepositoryView>,
) -> Result<(Repository, Option<String>), Error> {
    let unusable = |cause, message| Ok((Repository::Unusable(cause), message));
    let Some(view) = repository else {
        return unusable(MaintenanceReason::RepositoryNotFound, None);
    };
    let namespace = view.maintenance_namespace(&ctx.settings.namespace);
    if !access::may_maintain(ctx, view, &key.namespace) {
        let message = format!(
            "Maintenance of {} runs in namespace {namespace}, which must be allowed to use the repository. \
             Create the Maintenance in that namespace.",
            view.key
        );
        return unusable(MaintenanceReason::NamespaceNotAllowed, Some(message));
    }
    if view.is_read_only() {
        return unusable(MaintenanceReason::RepositoryReadOnly, None);
    }
    if view.spec.suspend {
        return unusable(MaintenanceReason::RepositorySuspended, None);
    }
    if !access::is_initialized(view) || view.metadata.deletion_timestamp.is_some() {
        return unusable(MaintenanceReason::RepositoryNotReady, None);
    }
    // A slow repository is still maintained, because maintenance may speed it up.
    let reached = conditions::get(&view.status.conditions, conditions::BACKEND_REACHABLE);
    if reached
        .is_some_and(|c| c.status == "False" && c.reason == MaintenanceReason::BackendUnreachable.reason())
    {
        return unusable(MaintenanceReason::BackendUnreachable, None);
    }
    if let Err(blocked) = jobs::check_prerequisites(ctx, view, namespace, false).await? {
        return unusable(blocked.reason.into(), Some(blocked.message));
    }
    Ok((Repository::Usable, None))
}

/// Combines the deletion state of all objects that share the physical repository, taking the most
/// restrictive.
async fn queue(ctx: &Context, repository: &RepositoryView, now: Timestamp) -> Result<DeletionQueue, Error> {
    let Some(id) = repository.unique_id() else {
        return Ok(DeletionQueue::default());
    };
    let objects = ctx.cache.repositories_of(&ctx.cache.queue_of(&repository.key));
    let verifications = objects
        .iter()
        .filter_map(|view| view.status.catalog.as_ref()?.next_deletion_check_at);
    let held = |view: &RepositoryView| {
        view.protection().latest_held_deletion_at.is_some()
            || conditions::is_true(&view.status.conditions, conditions::MASS_DELETION_HELD)
    };
    Ok(DeletionQueue {
        paused: ctx.settings.deletions_paused,
        held: objects.iter().any(|view| held(view)),
        recheck_at: verifications.min().map(|at| at.max(now)),
        deleting: lock::is_deleting(ctx, id).await?,
        other_running: !ctx
            .cache
            .jobs(|job| lock::is_running(job, id, lock::Operation::Maintenance))
            .is_empty(),
    })
}

/// The cron spec and time zone of a maintenance mode.
fn cron_spec(view: &Maintenance, effort: Effort) -> (CronSpec, Option<String>) {
    let MaintenanceSchedule {
        quick,
        full,
        timezone,
    } = view.spec.schedule.clone().unwrap_or_default();
    let (own, default) = match effort {
        Effort::Quick => (quick, QUICK_CRON),
        Effort::Full => (full, FULL_CRON),
    };
    let own = own.unwrap_or_else(|| CronSpec {
        cron: default.to_owned(),
        jitter: None,
        timezone: None,
    });
    (own, timezone)
}

/// The value of `status.<mode>.observedSchedule`.
pub fn observed_schedule(view: &Maintenance, effort: Effort) -> String {
    let (spec, timezone) = cron_spec(view, effort);
    let CronSpec {
        cron,
        jitter,
        timezone: _, // Unsupported.
    } = spec;
    let jitter = jitter.map(|j| format!(" jitter {j}")).unwrap_or_default();
    format!("{cron}{jitter} {}", timezone.as_deref().unwrap_or("UTC"))
}

/// Returns `status.quick` or `status.full`.
pub fn run_status(view: &Maintenance, effort: Effort) -> RunStatus {
    let status = view.status.clone().unwrap_or_default();
    let own = match effort {
        Effort::Quick => status.quick,
        Effort::Full => status.full,
    };
    own.unwrap_or_default()
}

fn track(view: &Maintenance, effort: Effort, uid: &str) -> Result<Track, String> {
    let (CronSpec { cron, jitter, .. }, timezone) = cron_spec(view, effort);
    let timetable =
        shared::timetable(&cron, timezone.as_deref(), jitter.as_deref(), uid).map_err(|error| {
            let field = format!("spec.schedule.{}", effort.as_str());
            // Both modes share the time zone field.
            let text = error.to_string();
            if matches!(error, ScheduleError::TimeZone(_)) {
                text
            } else {
                text.replacen("spec.schedule", &field, 1)
            }
        })?;
    let status = run_status(view, effort);
    let with = status.observed_schedule.as_deref();
    Ok(Track {
        timetable,
        pinned: status.next_scheduled_at,
        last: status.last_handled_at,
        changed: with.is_some_and(|with| with != observed_schedule(view, effort)),
        next_attempt_at: status.next_attempt_at,
    })
}

/// The unhandled manual run request. The error holds the annotation value and the problem.
fn requested(view: &Maintenance) -> Result<Option<Request>, (String, String)> {
    let annotation = |name: &str| view.metadata.annotations.as_ref()?.get(name);
    let Some(value) = annotation(names::RUN_REQUESTED) else {
        return Ok(None);
    };
    let status = view.status.as_ref();
    let handled = status.and_then(|s| s.manual_run.as_ref());
    if handled.is_some_and(|run| run.requested_at == *value) {
        return Ok(None);
    }
    let bad = |cause: &str| (value.clone(), cause.to_owned());
    let at: Timestamp = value
        .parse()
        .map_err(|_| bad("it is not an RFC 3339 time such as 2026-01-31T12:00:00Z"))?;
    let effort = match annotation(names::RUN_MODE).map(String::as_str) {
        None | Some("full") => Effort::Full,
        Some("quick") => Effort::Quick,
        Some(_) => return Err(bad("the run-mode annotation must be quick or full")),
    };
    Ok(Some(Request { effort, at }))
}

fn spec_errors(view: &Maintenance, repository: Option<&RepositoryView>) -> Vec<String> {
    let mut errors: Vec<String> = validate::maintenance(&view.spec)
        .iter()
        .map(ToString::to_string)
        .collect();
    if view.spec.ownership.is_some() && repository.is_some_and(|r| r.spec.engine == Engine::Restic) {
        errors.push(
            "spec.ownership requires engine Kopia, because restic repositories do not record a \
             maintenance owner. Remove the field and make sure that only one client runs maintenance"
                .to_owned(),
        );
    }
    errors
}
