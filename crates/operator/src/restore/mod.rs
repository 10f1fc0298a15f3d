//! Reconciles Restores: selects a snapshot, then runs a Job that writes its files to a PVC.
//!
//! - The snapshot is recorded in the status before any data is written, so a retry restores the same one.
//! - Restore Jobs only read the repository and never wait for deletions or backup quota.
//! - A finished Restore never runs again, except as a volume populator, where it runs once per PVC.
//! - A new PVC is bound only when its data is complete, and then outlives the Restore.
//! - A Restore that runs a browse session is deleted when the session ends.
//! - A whole existing volume is restored only while no other pod uses it.

mod abandoned_check;
mod act;
mod central;
mod checks;
mod credentials;
mod decide;
mod exclusive;
mod finish;
mod hand_over;
mod job;
mod new_pvc;
mod observe;
mod placement;
mod populator;
mod prime;
mod pvcs;
mod report;
mod session;
mod source;
mod test_run;
#[cfg(test)]
mod tests;
mod user;

use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use holdfast_api::one_time::Start;
use holdfast_api::{Restore, names};
use holdfast_runtime::queue::Next;
use serde_json::json;
use std::sync::Arc;

pub use test_run::watch_test_jobs;

/// Reconciles one Restore.
pub async fn reconcile(ctx: &Context, key: &ObjectKey) -> Result<Next, Error> {
    let view = ctx.cache.restore(key);
    ctx.metrics.restore_phase(key, view.as_deref());
    let Some(view) = view else {
        return Ok(Next::Settled);
    };
    if view.metadata.deletion_timestamp.is_some() || !ctx.cache.is_synced() {
        return Ok(Next::Settled);
    }
    let now = ctx.clock.now();
    let expiry = abandoned_check::expires_at(&view);
    if expiry.is_some_and(|time| time <= now) {
        ctx.writer.delete_unchanged(&*view).await?;
        return Ok(Next::Settled);
    }
    let view = record_uid(ctx, view).await?;
    let facts = observe::facts(ctx, view).await?;
    if let Some(next) = session::supervise(ctx, &facts, now).await? {
        return Ok(next);
    }
    if facts.view.is_test() && facts.spec_errors.is_empty() {
        return Box::pin(test_run::reconcile(ctx, facts, now)).await;
    }
    let step = decide::decide(&facts, now);
    let next = Box::pin(act::apply(ctx, &facts, step, now)).await?;
    Ok(expiry.map_or(next, |time| next.sooner(time.duration_since(now).into())))
}

/// Records the UID of a one-time Restore before it first acts, so that a copy of the object can be recognized.
async fn record_uid(ctx: &Context, restore: Arc<Restore>) -> Result<Arc<Restore>, Error> {
    if restore.spec.target.populator.is_some() || Start::of(&restore.metadata) != Start::NotRecorded {
        return Ok(restore);
    }
    let uid = restore.metadata.uid.as_deref().unwrap_or_default();
    let patch = json!({ "metadata": { "annotations": { names::STARTED_UID: uid } } });
    Ok(Arc::new(ctx.writer.update(&*restore, patch).await?))
}
