//! Reconciles Maintenance objects: runs scheduled Jobs that compact a repository and free unused storage.
//!
//! At most one maintenance Job runs per physical repository, and never concurrently with a delete Job. Each
//! result is recorded exactly once, before the Job is deleted.

mod act;
mod decide;
mod observe;
mod record;
mod report;
#[cfg(test)]
mod tests;

use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use holdfast_runtime::queue::Next;

/// Reconciles one Maintenance.
pub async fn reconcile(ctx: &Context, key: &ObjectKey) -> Result<Next, Error> {
    let Some(view) = ctx.cache.maintenance(key) else {
        return Ok(Next::Settled);
    };
    if view.metadata.deletion_timestamp.is_some() || !ctx.cache.is_synced() {
        return Ok(Next::Settled);
    }
    let now = ctx.clock.now();
    let observed = observe::observe(ctx, key, view, now).await?;
    let step = decide::decide(&observed, now);
    Box::pin(act::apply(ctx, &observed, step, now)).await
}
