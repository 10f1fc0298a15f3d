//! Reconciles Restores: selects a snapshot, then runs a Job that writes its files to a PVC
//! (`docs/design/restores.md`).
//!
//! A reconcile gathers the facts in `observe`, chooses one step in `decide`, and carries it out in `act`. Start with
//! [`Stage`]. `select` and `write` choose the steps of their stages, and `destination` has everything that differs between a
//! new PVC, an existing PVC and a volume populator.
//!
//! - The snapshot is recorded in the status before any data is written, so every attempt restores the same one.
//! - Restore Jobs only read the repository and never wait for deletions or backup quota.
//! - A Restore runs once, even if the object is re-created. A volume populator runs once for each PVC.
//! - A new PVC is bound only when its data is complete, and then outlives the Restore.
//! - A whole existing volume is restored only while no other pod uses it.
//! - An interrupted restore continues on the same volume, provided that it has the volume to itself.

mod abandoned_check;
mod act;
pub(crate) mod cancel;
mod cleanup;
mod decide;
mod destination;
mod facts;
mod finish;
mod job;
mod observe;
mod pvcs;
mod record;
mod select;
mod stage;
mod start;
mod status;
mod step;
#[cfg(test)]
mod tests;
mod write;

// Browse sessions and restore tests run the same loop, and replace some of its steps.
pub(crate) use act::apply;
pub(crate) use cleanup::release_job;
pub(crate) use decide::decide;
pub(crate) use facts::{Query, RestoreFacts, SourceLookup};
pub(crate) use job::mover;
pub(crate) use observe::observe;
pub(crate) use pvcs::Pvc;
pub(crate) use select::access::ownership_error;
pub(crate) use stage::Stage;
pub(crate) use start::lookup_job as start_lookup_job;
pub(crate) use status::update as update_status;
pub(crate) use step::RestoreStep;

use crate::context::{Context, Error};
use destination::Target;
use holdfast_api::one_time::Start;
use holdfast_api::{Restore, names};
use holdfast_runtime::queue::Next;
use serde_json::json;
use std::sync::Arc;

/// Advances a Restore by one step. Call [`record_uid`] first.
pub(crate) async fn reconcile(ctx: &Context, restore: Arc<Restore>) -> Result<Next, Error> {
    let now = ctx.clock.now();
    let expiry = abandoned_check::expires_at(&restore);
    if expiry.is_some_and(|time| time <= now) {
        ctx.writer.delete_unchanged(&*restore).await?;
        return Ok(Next::AwaitChange);
    }

    let facts = Box::pin(observe(ctx, restore)).await?;
    cancel::remember(ctx, &facts, now);
    let step = decide(&facts, now);
    let next = Box::pin(apply(ctx, &facts, step, now)).await?;
    Ok(expiry.map_or(next, |time| next.sooner(time.duration_since(now).into())))
}

/// Records the UID of a one-time Restore before it first acts, so that a copy of the object can be recognized
/// (`docs/design/restores.md#one-time-objects`). Returns the updated object.
pub(crate) async fn record_uid(ctx: &Context, restore: Arc<Restore>) -> Result<Arc<Restore>, Error> {
    if Target::of(&restore).repeats() || Start::of(&restore.metadata) != Start::NotRecorded {
        return Ok(restore);
    }

    let uid = restore.metadata.uid.as_deref().unwrap_or_default();
    let patch = json!({ "metadata": { "annotations": { names::STARTED_UID: uid } } });
    Ok(Arc::new(ctx.writer.update(&*restore, patch).await?))
}
