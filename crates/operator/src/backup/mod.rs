//! Reconciles Snapshots that are not being deleted: runs one backup Job for each and records the result.
//!
//! The finalizer is added first, and the repository and source are recorded before the Job is created. A finished
//! Snapshot never runs again, and neither does a Snapshot whose status was lost.

mod act;
mod decide;
pub mod exec;
mod first_reading;
pub mod hooks;
mod known;
mod observe;
mod order;
pub mod overlap;
mod progress;
mod protection;
mod provenance;
mod quota;
pub mod safety;
mod split;
#[cfg(test)]
mod tests;
pub mod verdict;

use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::jobs::StartError;
use holdfast_runtime::queue::Next;
use std::sync::Arc;

/// Reconciles the backup of one Snapshot. Returns `None` if there is nothing left to do.
///
/// # Errors
/// [`Error::Conflict`] if the object has changed, or the error of an API request. Obstacles are reported in conditions.
pub async fn reconcile(ctx: &Context, view: Arc<SnapshotView>) -> Result<Option<Next>, Error> {
    let now = ctx.clock.now();
    let step = match Box::pin(split::reconcile(ctx, &view)).await {
        Ok(true) => return Ok(Some(Next::AwaitChange)),
        Ok(false) => decide::decide(&observe::facts(ctx, Arc::clone(&view), now).await?, now),
        Err(StartError::Blocked(blocked)) => decide::BackupStep::Blocked(blocked),
        Err(StartError::Failed(error)) => return Err(error),
    };

    holdfast_runtime::log::step(&step);
    Box::pin(act::apply(ctx, &view, step, now)).await
}
