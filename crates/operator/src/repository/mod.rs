//! Reconciles Repository and ClusterRepository objects: connects to or creates the backup repository with a Job,
//! probes its health and scans it for snapshots.
//!
//! Once a repository's unique ID is recorded, the repository is never created again, so that lost storage cannot
//! be mistaken for an empty repository.

mod act;
mod decide;
mod health;
mod index_blobs;
mod managed_maintenance;
mod object_lock;
mod observe;
mod probe;
mod reason;
mod report;
mod sharing;
#[cfg(test)]
mod tests;

use crate::cache::keys::RepositoryKey;
use crate::context::{Context, Error};
use crate::jobs::{self, Progress};
use holdfast_core::reasons::Reason;
use holdfast_runtime::queue::Next;
use std::time::Duration;

const REPLACED_JOB_DELAY: Duration = Duration::from_secs(2);
const REJECTED_MAINTENANCE_DELAY: Duration = Duration::from_secs(60);

/// Reconciles one Repository or ClusterRepository.
///
/// # Errors
/// Fails if an API request fails, the object has changed or leadership is lost. Storage errors go to the conditions.
pub async fn reconcile(ctx: &Context, key: &RepositoryKey) -> Result<Next, Error> {
    if !ctx.cache.is_synced() {
        return Ok(Next::AwaitChange);
    }

    let view = ctx.cache.repository(key);
    ctx.metrics
        .repository(key, view.as_ref().map(|view| &view.status));
    let Some(view) = view else {
        ctx.metrics.forget_repository(key);
        ctx.metrics.object_lock(key, None);
        ctx.last_success.forget(key);
        return Ok(Next::AwaitChange);
    };

    let view = crate::repository_state::acknowledgement::reject_initial(ctx, view).await?;
    object_lock::export_metrics(ctx, &view);

    let overlaps = observe::overlaps(ctx, &view);
    let maintenance = managed_maintenance::reconcile(ctx, &view, &overlaps).await?;
    let configured = maintenance
        .with_owner(view.status.maintenance_owner.as_ref())
        .is_configured;
    ctx.metrics.maintenance_configured(key, configured);
    let rejected = maintenance.reason == Reason::MaintenanceApplyFailed;

    let facts = observe::facts(ctx, view, overlaps, maintenance).await?;
    for job in facts.bootstrap.iter().chain(&facts.list) {
        if jobs::monitor(ctx, job, Some(&facts.view), None).await? == Progress::Replaced {
            return Ok(Next::After(REPLACED_JOB_DELAY));
        }
    }

    let now = ctx.clock.now();
    let step = decide::decide(&facts, now);
    let step = Box::pin(sharing::check(ctx, &facts.view, step, now)).await?;
    holdfast_runtime::log::step(&step);
    let next = Box::pin(act::apply(ctx, &facts, step, now)).await?;

    // No watch event signals that a rejected Maintenance would now be accepted.
    Ok(match next {
        Next::AwaitChange if rejected => Next::After(REJECTED_MAINTENANCE_DELAY),
        Next::AwaitChange | Next::After(_) | Next::Failed => next,
    })
}
