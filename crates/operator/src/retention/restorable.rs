//! Reports on a SnapshotPolicy that a restore of its backups would wait for root movers to be allowed
//! (`docs/design/backups.md#choice-of-user`).

use super::decide::{PolicyFacts, TargetFacts};
use crate::context::Context;
use crate::jobs::central;
use crate::jobs::pod::privileged;
use holdfast_api::conditions::{ConditionStatus, RESTORABLE};
use holdfast_core::reasons::Reason;
use holdfast_runtime::condition_set::ConditionSet;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use std::collections::BTreeMap;

pub fn set_condition(ctx: &Context, facts: &PolicyFacts, conditions: &mut Vec<Condition>, now: Timestamp) {
    let newest = newest_backups(facts);
    let needs_root = |facts: &&TargetFacts| {
        newest
            .get(facts.target.pvc_name())
            .is_some_and(|(_, needs_root)| *needs_root)
    };
    let mut list = ConditionSet::new(conditions, &facts.policy.metadata, now);
    match facts
        .targets
        .iter()
        .filter(needs_root)
        .find_map(|target| problem(ctx, target))
    {
        Some(message) => {
            list.set(
                RESTORABLE,
                ConditionStatus::False,
                Reason::RestoreNeedsRoot,
                &message,
            );
        }
        None => {
            list.clear(RESTORABLE);
        }
    }
}

/// For each PVC, the start of its newest backup and whether restoring that needs root.
fn newest_backups(facts: &PolicyFacts) -> BTreeMap<&str, (Timestamp, bool)> {
    let regular = facts.snapshots.iter().filter(|view| !view.is_safety_backup());
    let backups = regular.filter_map(|view| {
        let status = view.status.as_ref()?;
        let start = status.timing.as_ref()?.start_time?;
        Some((
            view.recorded_pvc()?,
            (start, status.stats.as_ref()?.restore_needs_root),
        ))
    });
    let mut newest = BTreeMap::new();
    for (pvc, backup) in backups {
        let known = newest.entry(pvc).or_insert(backup);
        *known = backup.max(*known);
    }
    newest
}

fn problem(ctx: &Context, facts: &TargetFacts) -> Option<String> {
    let target = &facts.target;
    let repository = ctx.cache.repository(&target.repository_key()?)?;
    let policy_namespace = target.policy.metadata.namespace.as_deref();
    let mut missing: Vec<_> = policy_namespace
        .into_iter()
        .chain(central::namespace(ctx, &repository))
        .collect();
    missing.retain(|name| {
        !ctx.cache
            .namespace_view(name)
            .is_some_and(|view| view.allows_root)
    });
    (!missing.is_empty()).then(|| {
        format!(
            "A restore of PVC {} would wait, because only root can keep the owners of its files. Have an administrator \
             run `{}`. Otherwise, each restore has to name a user who gets all files.",
            target.pvc_name(),
            privileged::allow_command(&missing)
        )
    })
}
