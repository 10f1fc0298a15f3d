//! Repositories: connected or created once, by a bootstrap Job, and looked at again when that is called for.
//!
//! **Promises.** A repository is never created again once a unique id was recorded. Whatever is missing is named
//! in a condition and looked for again without a restart. The password is never read beyond the question
//! whether it is there.
//!
//! **Assumes.** The breaker's part of the status belongs to the wave controller; both write against the
//! resourceVersion they judged.

mod act;
mod decide;
mod health;
mod observe;
mod report;

pub use act::access;
pub use decide::{probe, slowness};
pub use health::ask;
pub use report::patch_status;
#[cfg(test)]
mod tests;

use crate::cache::keys::RepositoryKey;
use crate::context::{Context, Error};
use crate::controllers::maintenance::provided;
use crate::runtime::queue::Next;
use holdfast_core::maintenance::managed;
use std::time::Duration;

/// How soon it is tried again to make a Maintenance that the API server did not take.
const REFUSED_AGAIN: Duration = Duration::from_secs(60);

/// One pass over one repository object.
///
/// # Errors
/// [`Error`].
pub async fn reconcile(ctx: &Context, key: &RepositoryKey) -> Result<Next, Error> {
    if !ctx.cache.is_synced() {
        return Ok(Next::Settled);
    }
    let Some(view) = ctx.cache.repository(key) else {
        ctx.metrics.forget_repository(key.into(), key.name());
        return Ok(Next::Settled);
    };
    let overlaps = observe::overlaps(ctx, &view);
    let maintenance = provided::provide(ctx, &view, !overlaps.is_empty()).await?;
    let configured = maintenance.is_configured();
    ctx.metrics
        .maintenance_configured(key.into(), key.name(), configured);
    let refused = maintenance.reason == managed::Reason::MaintenanceApplyFailed;
    let facts = observe::facts(ctx, view, overlaps, maintenance).await?;
    let now = ctx.clock.now();
    let step = decide::decide(&facts, now);
    let next = act::apply(ctx, &facts, step, now).await?;
    // No event tells that it would be taken now.
    Ok(match next {
        Next::Settled if refused => Next::After(REFUSED_AGAIN),
        Next::Settled | Next::After(_) | Next::Failed => next,
    })
}
