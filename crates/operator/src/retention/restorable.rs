//! Reports on a SnapshotPolicy that a restore of its backups would wait for root movers to be allowed
//! (`docs/design/restores.md#choice-of-user`).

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

/// Sets the `Restorable` condition to False, or removes it.
pub fn set_condition(ctx: &Context, facts: &PolicyFacts, conditions: &mut Vec<Condition>, now: Timestamp) {
    let newest = newest_backups(facts);
    let first_problem = facts
        .targets
        .iter()
        .filter(|candidate| {
            newest
                .get(candidate.target.pvc_name())
                .is_some_and(|backup| backup.needs_root)
        })
        .find_map(|candidate| problem(ctx, candidate));

    let mut list = ConditionSet::new(conditions, &facts.policy.metadata, now);
    match first_problem {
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

/// Backups are ordered by their start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Backup {
    start: Timestamp,
    needs_root: bool,
}

/// The newest backup of each PVC.
fn newest_backups(facts: &PolicyFacts) -> BTreeMap<&str, Backup> {
    let regular = facts.snapshots.iter().filter(|view| !view.is_safety_backup());
    let backups = regular.filter_map(|view| {
        let status = view.status.as_ref()?;
        let start = status.timing.as_ref()?.start_time?;
        let needs_root = status.stats.as_ref()?.restore_needs_root;
        Some((view.recorded_pvc()?, Backup { start, needs_root }))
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
