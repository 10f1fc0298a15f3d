//! The SnapshotSchedule controller: creates Snapshot objects on a cron schedule, as a CronJob creates Jobs.
//!
//! Each scheduled time (slot) is recorded in the status first and determines the Snapshot's name, so a crash cannot cause a
//! duplicate run (`docs/design/backups.md#schedules`).

mod act;
mod cleanup;
mod create;
mod defaults;
mod history;
mod observe;
mod replace;
mod report;
mod retries;

use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use holdfast_api::names::SCHEDULE_FINALIZER;
use holdfast_core::reasons::Reason;
use holdfast_core::schedule::decide;
use holdfast_runtime::queue::Next;
use kube::ResourceExt;
use std::time::Duration;

/// Gives the cache time to see a write.
const REQUEUE_SOON: Next = Next::After(Duration::from_secs(1));

/// Reconciles one SnapshotSchedule.
///
/// # Errors
/// Fails if an API request fails, the schedule has changed or leadership is lost. An invalid spec goes to the conditions.
pub async fn reconcile(ctx: &Context, key: &ObjectKey) -> Result<Next, Error> {
    let Some(schedule) = ctx.cache.schedule(key) else {
        ctx.metrics.schedule_stalled(key, None);
        return Ok(Next::AwaitChange);
    };
    if schedule.metadata.deletion_timestamp.is_some() {
        return cleanup::finalize(ctx, key).await;
    }

    if !ctx.cache.is_synced() {
        return Ok(Next::AwaitChange);
    }
    if !schedule.finalizers().iter().any(|f| f == SCHEDULE_FINALIZER) {
        ctx.writer.add_finalizer(&*schedule, SCHEDULE_FINALIZER).await?;
        return Ok(REQUEUE_SOON);
    }

    let now = ctx.clock.now();
    let observed = observe::observe(ctx, key, schedule);
    let timetable = observed.timetable.as_ref().map_err(String::clone);
    let plan =
        timetable.and_then(|times| decide(&observed.facts, times, now).map_err(|e| e.at("spec.schedule")));
    tracing::debug!(?plan, "planned the schedule");

    let applied = match plan {
        Ok(plan) => act::apply(ctx, key, &observed, plan, now).await,
        Err(message) => return report::stalled(ctx, &observed, Reason::InvalidSchedule, &message, now).await,
    };

    // No Snapshot exists that could report this.
    if let Err(error) = &applied
        && error.is_rejection()
    {
        let message = format!("The scheduled backup cannot start: {error}");
        report::stalled(ctx, &observed, Reason::ApiRequestRejected, &message, now).await?;
    }
    applied
}
