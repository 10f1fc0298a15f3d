//! Carries out a SnapshotPolicy's retention decision by annotating and deleting Snapshot objects, one at a time.

use super::decide::{PolicyDecision, PolicyFacts};
use super::{REQUEUE_LATER, REQUEUE_SOON, report, returns, sources};
use crate::cache::foreign_writes;
use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use crate::repository_state::prune;
use crate::repository_state::prune::{Prune, is_adopting, missing_deletion_policy};
use holdfast_api::SnapshotPolicy;
use holdfast_api::names::{UNDELETE, UNDELETE_BY_RETENTION};
use holdfast_api::policy::PrunedName;
use holdfast_core::retention::recreated::{self, Pruned};
use holdfast_runtime::queue::Next;
use holdfast_runtime::read;
use holdfast_runtime::write::WriteError;
use jiff::Timestamp;
use kube::Resource;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// Pruning thousands of Snapshots takes minutes, so the policy is re-read after this many.
const RECHECK_EVERY: usize = 50;
const REQUEUE_WHILE_ADOPTING: Next = Next::After(Duration::from_secs(600));

#[derive(Default)]
struct Progress {
    pruned: usize,
    conflict: bool,
    rejected: bool,
}

impl Progress {
    /// Returns whether a write succeeded. A conflict or rejection skips only that object.
    fn record<T>(&mut self, object: &impl Resource, result: Result<T, WriteError>) -> Result<bool, Error> {
        match result.map_err(Error::from) {
            Ok(_) => return Ok(true),
            Err(Error::Conflict) => self.conflict = true,
            Err(error) if error.is_rejection() => {
                tracing::warn!(object = %ObjectKey::of(object), %error, "retention cannot write an object; skipping it");
                self.rejected = true;
            }
            Err(error) => return Err(error),
        }
        Ok(false)
    }
}

fn next_reconcile(
    facts: &PolicyFacts,
    decision: &PolicyDecision,
    sources: &sources::Sources,
    progress: &Progress,
    now: Timestamp,
) -> Next {
    if progress.conflict {
        REQUEUE_SOON
    } else if let Some(delay) = sources.recheck_after(&facts.policy, now) {
        Next::After(delay)
    } else if progress.rejected
        || !decision.returning.is_empty()
        || facts.targets.iter().any(|t| t.identity.is_err())
        || decision.identity_held.is_some()
    {
        REQUEUE_LATER
    } else if is_adopting(&facts.policy) {
        REQUEUE_WHILE_ADOPTING
    } else {
        Next::AwaitChange
    }
}

/// Prunes Snapshots and updates the policy's status.
pub async fn apply(
    ctx: &Context,
    mut facts: PolicyFacts,
    decision: PolicyDecision,
    now: Timestamp,
) -> Result<Next, Error> {
    let mut progress = Progress::default();
    for entry in &decision.returning {
        if returns::is_ready(&ctx.cache, entry) {
            let patch = json!({ "metadata": { "annotations": { UNDELETE: UNDELETE_BY_RETENTION } } });
            progress.record(&**entry, ctx.writer.update(&**entry, patch).await)?;
        }
    }
    repair_snapshots(ctx, &facts, &decision, &mut progress).await?;

    let has_prunes = !decision.prune.is_empty() || !decision.inherited_prunes.is_empty();
    if has_prunes && !is_current(ctx, &facts.policy).await? {
        return Ok(REQUEUE_SOON);
    }

    record_pruned_names(ctx, &mut facts.policy, &decision).await?;
    prune_snapshots(ctx, &facts, &decision, &mut progress).await?;

    let run = report::RetentionRun {
        pruned: progress.pruned,
        completed: decision.evaluated && !decision.postponed && !progress.conflict && !progress.rejected,
    };
    let sources = Box::pin(sources::check(ctx, &facts.policy)).await;
    report::update(ctx, &facts, &decision, &sources, run, now).await?;

    Ok(next_reconcile(&facts, &decision, &sources, &progress, now))
}

/// Deletes the pruned Snapshots, and then annotates those that Kopiur pruned. Stops if the policy changes.
async fn prune_snapshots(
    ctx: &Context,
    facts: &PolicyFacts,
    decision: &PolicyDecision,
    progress: &mut Progress,
) -> Result<(), Error> {
    let all_prunes = decision.prune.iter().chain(&decision.inherited_prunes);
    for (index, planned) in all_prunes.enumerate() {
        let view = &planned.view;
        let recheck = (index > 0 && index % RECHECK_EVERY == 0) || index == decision.prune.len();
        if recheck && !is_current(ctx, &facts.policy).await? {
            progress.conflict = true;
            break;
        }

        if missing_deletion_policy(&facts.policy, view).is_some() {
            // The repair may have been rejected, and pruning would then delete data that must be kept.
            progress.conflict |= !progress.rejected;
        } else if index < decision.prune.len() {
            let result = prune::delete(ctx, view, prune::BY_RETENTION, Some(planned)).await;
            if progress.record(&**view, result)? {
                progress.pruned += 1;
            }
        } else {
            progress.record(&**view, annotate_terminating(ctx, planned).await)?;
        }
    }

    Ok(())
}

/// Removes stale prune annotations and writes the default deletion policy into Snapshots that lack one.
async fn repair_snapshots(
    ctx: &Context,
    facts: &PolicyFacts,
    decision: &PolicyDecision,
    progress: &mut Progress,
) -> Result<(), Error> {
    for view in &decision.stale_prunes {
        if !decision.prune.iter().any(|p| p.view.uid() == view.uid()) {
            progress.record(&**view, prune::unmark(ctx, view).await)?;
        }
    }

    for view in &facts.snapshots {
        if let Some(default) = missing_deletion_policy(&facts.policy, view) {
            let patch = json!({ "spec": { "deletionPolicy": default } });
            progress.record(&**view, ctx.writer.update(&**view, patch).await)?;
        }
    }
    Ok(())
}

/// Records the names of unscheduled Snapshots before pruning, so that no backup runs if a GitOps tool re-creates them.
async fn record_pruned_names(
    ctx: &Context,
    policy: &mut Arc<SnapshotPolicy>,
    decision: &PolicyDecision,
) -> Result<(), Error> {
    let views = decision.prune.iter().map(|p| &p.view);
    let unscheduled = views.filter(|view| view.schedule_owner().is_none());
    let names: Vec<String> = unscheduled.map(|view| view.key().name).collect();

    let retention = policy.status.as_ref().and_then(|s| s.retention.clone());
    let known: Vec<_> = retention
        .unwrap_or_default()
        .recently_pruned_manual_snapshots
        .into_iter()
        .map(|PrunedName { name, at }| Pruned { name, at })
        .collect();

    let updated = recreated::record_prunes(&known, &names, ctx.clock.now());
    if !names.is_empty() && updated != known {
        let updated = updated
            .into_iter()
            .map(|Pruned { name, at }| PrunedName { name, at });
        let patch = json!({ "retention": { "recentlyPrunedManualSnapshots": updated.collect::<Vec<_>>() } });
        *policy = Arc::new(ctx.writer.update_status(&**policy, patch).await?);
    }
    Ok(())
}

/// Confirms with an uncached read that the decision still applies. The policy watch can lag behind the Snapshot watch, and
/// the prunes after an adoption would then pass as routine.
async fn is_current(ctx: &Context, policy: &SnapshotPolicy) -> Result<bool, Error> {
    let key = ObjectKey::of(policy);
    let cached = ctx.cache.policy(&key);
    let contested =
        cached.is_some_and(|p| foreign_writes::recent_writer(&p.metadata, ctx.clock.now()).is_some());
    if contested || ctx.foreign.alive().is_some() {
        return Ok(false);
    }

    let latest = read::find(&ctx.api(&key.namespace), &key.name).await?;
    Ok(latest.is_some_and(|latest| {
        crate::repository_state::adoption::is_unchanged(policy, &latest)
            && !is_adopting(&latest)
            && last_adopted_at(&latest) == last_adopted_at(policy)
            && completed_generation(&latest) == completed_generation(policy)
    }))
}

fn last_adopted_at(policy: &SnapshotPolicy) -> Option<Timestamp> {
    policy.status.as_ref()?.adoption.as_ref()?.last_adopted_at
}

fn completed_generation(policy: &SnapshotPolicy) -> Option<i64> {
    policy.status.as_ref()?.retention.as_ref()?.completed_generation
}

/// Annotates a Snapshot that is already terminating. The same time goes into the status first, which tenants cannot forge.
async fn annotate_terminating(ctx: &Context, planned: &Prune) -> Result<(), WriteError> {
    let now = ctx.clock.now();
    let status = json!({ "deletion": { "pruneConfirmedAt": now } });
    let view = ctx.writer.update_status(&*planned.view, status).await?;
    let patch = prune::annotations(prune::BY_RETENTION, Some(planned), now);
    ctx.writer.update(&view, patch).await.map(drop)
}
