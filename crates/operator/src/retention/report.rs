//! Updates a SnapshotPolicy's status after retention has run, and publishes a Warning when a change needs approval.

use super::decide::{PolicyDecision, PolicyFacts, TargetFacts};
use super::sources::Sources;
use crate::context::{Context, Error};
use crate::identity::Resolved;
use crate::repository_state::prune::is_adopting;
use holdfast_api::conditions::{self, ConditionStatus, IDENTITY_CHANGE_HELD, Kstatus, SOURCE_SHRANK};
use holdfast_api::diff;
use holdfast_api::policy::{PolicyResolved, ResolvedIdentity, SnapshotPolicyStatus};
use holdfast_core::reasons::Reason;
use holdfast_runtime::condition_set::ConditionSet;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use std::collections::BTreeSet;

/// What one reconcile has pruned.
#[derive(Clone, Copy)]
pub struct RetentionRun {
    /// The number of deleted Snapshots.
    pub pruned: usize,
    /// Whether retention left nothing undone.
    pub completed: bool,
}

/// Patches the status if it changes, and publishes a warning for each new problem.
pub async fn update(
    ctx: &Context,
    facts: &PolicyFacts,
    decision: &PolicyDecision,
    sources: &Sources,
    run: RetentionRun,
    now: Timestamp,
) -> Result<(), Error> {
    let RetentionRun { pruned, completed } = run;
    let policy = &*facts.policy;
    let before = policy.status.clone().unwrap_or_default();
    let mut status = before.clone();
    status.observed_generation = policy.metadata.generation;
    let selected: BTreeSet<_> = facts
        .targets
        .iter()
        .filter(|facts| facts.target.is_selected())
        .map(|facts| facts.target.pvc_name().to_owned())
        .collect();
    status.selected_pvcs = selected.into_iter().collect();

    let retention = status.retention.get_or_insert_default();
    // Avoid one status update for each of thousands of adopted Snapshots.
    if !is_adopting(policy) {
        status.last_successful_snapshot = decision.last_success.or(before.last_successful_snapshot);
        retention.active_snapshot_count = i64::try_from(decision.active - pruned).ok();
    }
    if pruned > 0 {
        retention.last_prune_at = Some(now);
        retention.last_prune_deleted = i64::try_from(pruned).ok();
    }
    if completed {
        retention.completed_generation = policy.metadata.generation;
        retention.applied_rules.clone_from(&policy.spec.retention);
    }
    retention.sizes.clone_from(&decision.sizes);

    let mut identities = identities(facts, &before).into_iter();
    status.resolved = identities.next();
    status.resolved_in_other_repositories = identities.collect();
    set_conditions(&mut status.conditions, facts, decision, now);
    super::restorable::set_condition(ctx, facts, &mut status.conditions, now);
    sources.set_condition(&mut status.conditions, policy.metadata.generation, now);

    let Some(patch) = diff::merge_patch(&before, &status) else {
        return Ok(());
    };
    ctx.writer.update_status(policy, patch).await?;

    for (condition, reason, message, action) in [
        (
            IDENTITY_CHANGE_HELD,
            Reason::IdentityChangeHeld,
            &decision.identity_held,
            "AllowIdentityChange",
        ),
        (
            SOURCE_SHRANK,
            Reason::SourceShrank,
            &decision.shrank,
            "CheckSource",
        ),
    ] {
        if let Some(message) = message
            && !conditions::is_true(&before.conditions, condition)
        {
            ctx.events.warn(policy, reason, message, action).await;
        }
    }
    Ok(())
}

/// The recorded identity must not change while the repository's unique ID is unknown. The status must not reveal
/// that ID to a namespace without access, whose own Repository could then claim it.
fn connected_identity(facts: &TargetFacts) -> Option<&Resolved> {
    facts
        .identity
        .as_ref()
        .ok()
        .filter(|i| i.unique_id.is_some() && !facts.namespace_excluded)
}

/// One status entry for each repository.
fn identities(facts: &PolicyFacts, before: &SnapshotPolicyStatus) -> Vec<PolicyResolved> {
    let mut entries: Vec<PolicyResolved> = Vec::new();
    for identity in facts.targets.iter().filter_map(connected_identity) {
        if let Some(entry) = entries.iter_mut().find(|e| e.unique_id == identity.unique_id) {
            entry.other_source_paths.extend(identity.source_path.clone());
        } else {
            let previous = before.resolved_in(identity.unique_id.as_ref());
            entries.push(resolved(identity, previous.cloned().unwrap_or_default()));
        }
    }

    // Keep earlier entries while a repository is unresolved, because it is unknown which of them is that repository's.
    if entries.len() < facts.policy.spec.repository_refs().count().max(1) {
        for old in before
            .resolved
            .iter()
            .chain(&before.resolved_in_other_repositories)
        {
            if entries.iter().all(|entry| entry.unique_id != old.unique_id) {
                entries.push(old.clone());
            }
        }
    }
    entries
}

fn resolved(identity: &Resolved, before: PolicyResolved) -> PolicyResolved {
    let name = identity.in_force.named();
    let approvals = identity.allowed_by.as_ref();
    // A repository annotation that predates the policy's first identity must not allow a later change.
    let preexisting = match before.identity {
        None => identity.repository_annotation.clone(),
        Some(_) => None,
    };

    PolicyResolved {
        identity: Some(ResolvedIdentity {
            username: name.username.clone(),
            hostname: name.hostname.clone(),
        }),
        unique_id: identity.unique_id.clone(),
        source_path: identity.source_path.clone(),
        other_source_paths: Vec::new(),
        last_policy_approval: approvals
            .and_then(|approvals| approvals.policy.clone())
            .or(before.last_policy_approval),
        last_repository_approval: approvals
            .and_then(|approvals| approvals.repository.clone())
            .or(preexisting)
            .or(before.last_repository_approval),
    }
}

fn set_conditions(list: &mut Vec<Condition>, facts: &PolicyFacts, decision: &PolicyDecision, now: Timestamp) {
    let generation = facts.policy.metadata.generation;
    Kstatus {
        ready: decision.ready,
        reconciling: !decision.ready && !decision.stalled,
        stalled: decision.stalled,
    }
    .set(list, decision.reason, &decision.message, generation, now);

    let mut list = ConditionSet::new(list, &facts.policy.metadata, now);

    if let Some(message) = &decision.shrank {
        list.set(
            SOURCE_SHRANK,
            ConditionStatus::True,
            Reason::SourceShrank,
            message,
        );
    } else if decision.evaluated {
        list.resolve(
            SOURCE_SHRANK,
            "Retention applies to every Snapshot: none is being kept because later backups are much smaller.",
        );
    }

    if let Some(message) = &decision.identity_held {
        list.set(
            IDENTITY_CHANGE_HELD,
            ConditionStatus::True,
            Reason::IdentityChangeHeld,
            message,
        );
    } else if facts
        .targets
        .iter()
        .any(|target| connected_identity(target).is_some())
    {
        list.resolve(IDENTITY_CHANGE_HELD, "Backups use the requested identity.");
    }
}
