//! The SnapshotPolicy controller: applies retention by deleting the Snapshot objects that the policy no longer keeps.
//!
//! The deletion controller then moves their data to the recycle bin. A policy without `spec.retention` never
//! prunes (`docs/design/retention.md#pruning`).

mod act;
mod adoption;
mod cleanup;
pub mod decide;
mod exempt;
mod report;
mod restorable;
mod returns;
mod sources;
#[cfg(test)]
mod tests;

use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use decide::{decide, observe};
use holdfast_api::names::POLICY_FINALIZER;
use holdfast_runtime::queue::Next;
use kube::ResourceExt;
use std::time::Duration;

/// Gives the cache time to see a write.
const REQUEUE_SOON: Next = Next::After(Duration::from_secs(1));
/// For problems whose resolution may not trigger an event on the policy.
const REQUEUE_LATER: Next = Next::After(Duration::from_secs(60));

/// Reconciles one SnapshotPolicy.
///
/// # Errors
/// Fails if an API request fails, the policy has changed or leadership is lost. A rejected prune is only retried.
pub async fn reconcile(ctx: &Context, key: &ObjectKey) -> Result<Next, Error> {
    let policy = ctx.cache.policy(key);
    if policy.is_some() {
        ctx.metrics.declare_policy(&key.namespace, &key.name);
    } else {
        ctx.metrics.remove_policy_counters(&key.namespace, &key.name);
    }
    let status = policy.as_ref().and_then(|p| p.status.as_ref());
    let last_backup = status.and_then(|s| s.last_successful_snapshot);
    ctx.metrics.last_backup(&key.namespace, &key.name, last_backup);

    let Some(policy) = policy else {
        return Ok(Next::AwaitChange);
    };
    if !ctx.cache.is_synced() {
        return Ok(Next::AwaitChange);
    }

    let has_finalizer = policy.finalizers().iter().any(|f| f == POLICY_FINALIZER);
    if policy.metadata.deletion_timestamp.is_some() {
        if has_finalizer {
            return cleanup::finalize(ctx, key, &policy).await;
        }
        return Ok(Next::AwaitChange);
    }
    if !has_finalizer {
        // An uninstallation removes all finalizers, after which Snapshots can disappear without requesting a scan.
        if !adoption::forget_scans(ctx, &policy).await? {
            ctx.writer.add_finalizer(&*policy, POLICY_FINALIZER).await?;
        }
        return Ok(REQUEUE_SOON);
    }

    let now = ctx.clock.now();
    let next_for_adoption = match adoption::request_scan(ctx, key, &policy, now).await {
        Ok(true) => return Ok(REQUEUE_SOON),
        Ok(false) => Next::AwaitChange,
        Err(Error::NotLeader) => return Err(Error::NotLeader),
        Err(error) => {
            tracing::warn!(policy = %key, %error, "cannot request a scan for adoption; continuing with retention");
            REQUEUE_LATER
        }
    };

    // Read the policy again, together with its Snapshots: an adoption may have completed in the meantime.
    let policy = ctx.cache.policy(key);
    let Some(policy) = policy.filter(|p| p.metadata.deletion_timestamp.is_none()) else {
        return Ok(REQUEUE_SOON);
    };

    let facts = observe(&ctx.cache, key, policy);
    let decision = decide(&facts, now);
    tracing::debug!(reason = %decision.reason, backups = decision.active, prunes = decision.prune.len(), "evaluated retention");
    let next = act::apply(ctx, facts, decision, now).await?;
    Ok(if next == Next::AwaitChange {
        next_for_adoption
    } else {
        next
    })
}
