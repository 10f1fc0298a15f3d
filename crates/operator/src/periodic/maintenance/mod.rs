//! Reconciles Maintenance objects: runs scheduled Jobs that compact a repository and free unused storage.
//!
//! At most one maintenance Job runs per physical repository, and never concurrently with a delete Job.

mod checks;
mod job;
mod record;
mod report;
mod schedule;
#[cfg(test)]
mod tests;

use super::driver::{self, Activity, PeriodicJob};
use crate::cache::keys::{self, ObjectKey};
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::jobs::{Blocked, Inputs, Mover, MoverJob, Owner, StartError};
use holdfast_api::{Maintenance, names};
use holdfast_core::periodic::Recurrence;
use holdfast_core::periodic::maintenance::Effort;
use holdfast_core::reasons::Reason;
use holdfast_runtime::queue::Next;
use std::sync::Arc;

/// Reconciles one Maintenance.
///
/// # Errors
/// [`Error::Conflict`] if the object has changed, or the error of an API request. Obstacles are reported in conditions.
pub async fn reconcile(ctx: &Context, key: &ObjectKey) -> Result<Next, Error> {
    if !ctx.cache.is_synced() {
        return Ok(Next::AwaitChange);
    }
    let maintenance = ctx.cache.maintenance(key);
    let Some(maintenance) = maintenance.filter(|m| m.metadata.deletion_timestamp.is_none()) else {
        return Ok(Next::AwaitChange);
    };

    if let Some(request) = schedule::invalid_request(&maintenance) {
        report::reject_request(ctx, &maintenance, request).await?;
        return Ok(MaintenanceJob::POLL.into());
    }

    let repository = keys::resolve(&maintenance.spec.repository, &key.namespace);
    let periodic = MaintenanceJob {
        repository: repository.and_then(|key| ctx.cache.repository(&key)),
        tasks: schedule::tasks(&maintenance, ctx.clock.now()),
        maintenance,
    };
    if periodic.skips_quick_run(ctx) {
        report::skip_quick_run(ctx, &periodic.maintenance).await?;
        return Ok(MaintenanceJob::POLL.into());
    }
    driver::reconcile(ctx, &periodic).await
}

/// What one reconcile observed about a Maintenance.
struct MaintenanceJob {
    maintenance: Arc<Maintenance>,
    repository: Option<Arc<RepositoryView>>,
    tasks: Result<Vec<(Effort, Recurrence)>, Blocked>,
}

impl MaintenanceJob {
    fn repository(&self) -> Result<&RepositoryView, Blocked> {
        self.repository
            .as_deref()
            .ok_or_else(|| Blocked::because(Reason::RepositoryNotFound))
    }

    /// Whether a scheduled quick run is due, and would have nothing to do.
    fn skips_quick_run(&self, ctx: &Context) -> bool {
        let now = ctx.clock.now();
        let is_scheduled = self.tasks.iter().flatten().any(|(effort, recurrence)| {
            *effort == Effort::Quick
                && !recurrence.is_requested()
                && recurrence.next_at(now).is_some_and(|at| at <= now)
        });

        is_scheduled
            && Owner::of(self.object()).jobs(ctx).is_empty()
            && self
                .repository()
                .is_ok_and(|view| checks::is_quick_run_needless(ctx, &self.maintenance, view))
    }
}

impl PeriodicJob for MaintenanceJob {
    type Object = Maintenance;
    type Task = Effort;

    const OPERATION: &'static str = names::OP_MAINTENANCE;
    const ABBREVIATION: &'static str = "maint";

    fn object(&self) -> &Maintenance {
        &self.maintenance
    }

    async fn tasks(&self, ctx: &Context) -> Result<Vec<(Effort, Recurrence)>, StartError> {
        checks::check_spec(&self.maintenance, self.repository.as_deref())?;
        let tasks = self.tasks.clone()?;
        checks::check_repository(ctx, &self.maintenance, self.repository()?).await?;
        Ok(tasks)
    }

    async fn mover(&self, ctx: &Context, effort: Effort, name: String) -> Result<Mover, StartError> {
        let repository = self.repository()?;
        checks::check_deletions(ctx, repository, effort).await?;
        if let Some(task) = self.tasks.iter().flatten().find(|(mode, _)| *mode == effort) {
            checks::check_backups(ctx, &self.maintenance, repository, task)?;
        }

        Ok(job::mover(ctx, &self.maintenance, repository, effort, name))
    }

    fn inputs(&self, _: &Context, _: &MoverJob) -> Inputs<'_> {
        Inputs {
            repository: self.repository.clone(),
            overrides: self.maintenance.spec.mover.as_ref(),
            credentials: None,
        }
    }

    fn is_recorded(&self, job_uid: &str) -> bool {
        let status = self.maintenance.status.as_ref();
        status.is_some_and(|status| status.last_recorded_job_uid.as_deref() == Some(job_uid))
    }

    async fn record(&self, ctx: &Context, job: &MoverJob) -> Result<(), Error> {
        record::record(ctx, &self.maintenance, self.repository.as_deref(), job).await
    }

    async fn report(&self, ctx: &Context, activity: Activity) -> Result<(), Error> {
        let mut status = self.maintenance.status.clone().unwrap_or_default();
        for (effort, recurrence) in self.tasks.iter().flatten() {
            record::run_mut(&mut status, *effort).next_scheduled_at = recurrence.next_at(ctx.clock.now());
        }

        let (reason, message) = match activity {
            Activity::Idle(_) => report::idle(&self.maintenance, &status),
            // A slow start does not make a Maintenance unready.
            Activity::Running(_, message) => (Reason::Running, message),
            Activity::Blocked(blocked) => (blocked.reason, blocked.message),
        };
        report::write(ctx, &self.maintenance, status, reason, &message).await
    }
}
