//! Applies the safeguards that limit a SnapshotPolicy's retention: the daily limit on lost history, the exemption after
//! a source shrinks, and the repository's minimum age (`docs/design/retention.md#pruning`).

use super::{Decision, Facts, counts, decide, ended_at, group};
use crate::facts::deletes_data;
use crate::views::SnapshotView;
use holdfast_api::shared::Origin;
use holdfast_api::{conditions, names};
use holdfast_core::deletion::breaker::strictest;
use holdfast_core::retention::KeepReason;
use holdfast_core::retention::mass::{Evaluated, Fate, Hold, PruneBudget};
use holdfast_core::retention::shrink::{Backup, SizeHistory};
use jiff::Timestamp;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The minimum age of the backup that a rollback takes first.
const SAFETY_BACKUP_AGE: jiff::SignedDuration = jiff::SignedDuration::from_hours(7 * 24);

/// The state that the operator stores for one source in one repository.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    budget: PruneBudget,
    sizes: SizeHistory,
}

/// Histories by [`key`].
pub type Histories = BTreeMap<String, History>;

/// Identifies a Snapshot's history, using only fields that a tenant cannot edit. `None` if it has no data.
#[must_use]
pub fn key(view: &SnapshotView) -> Option<String> {
    let status = view.status.as_ref().filter(|s| s.snapshot.is_some())?;
    let unique_id = status.resolved.as_ref().and_then(|r| r.unique_id.clone());
    let repository = unique_id.or_else(|| view.recorded_repository().map(|key| key.to_string()));
    let source = view
        .source()
        .map(|s| format!("{}@{}:{}", s.username, s.hostname, s.path));
    Some(format!(
        "{}|{}|{}",
        view.key().namespace,
        repository.unwrap_or_default(),
        source.unwrap_or_default()
    ))
}

/// Estimates the histories for a preview that cannot read the stored ones. Assumes no recent loss.
#[must_use]
pub fn estimate(mut facts: Facts, now: Timestamp) -> Histories {
    facts.threshold = 0;
    facts.thresholds.clear();
    let mut histories = decide(&facts, now).histories;
    let status = facts.policy.status.as_ref();
    if status.is_some_and(|s| conditions::is_true(&s.conditions, conditions::MASS_PRUNE_HELD)) {
        histories
            .values_mut()
            .for_each(|history| history.budget.revoke_allowed());
    }
    histories
}

/// The Snapshots of each history, and those that can displace them because only their user or host differs.
fn members<'a>(
    views: impl Iterator<Item = &'a Arc<SnapshotView>>,
) -> BTreeMap<String, Vec<&'a SnapshotView>> {
    let mut groups: BTreeMap<_, (BTreeSet<String>, Vec<&SnapshotView>)> = BTreeMap::new();
    for view in views {
        let (keys, views) = groups.entry(group(view)).or_default();
        keys.extend(key(view));
        views.push(view);
    }
    let mut members: BTreeMap<_, Vec<&SnapshotView>> = BTreeMap::new();
    for (keys, views) in groups.into_values() {
        for key in keys {
            members.entry(key).or_default().extend_from_slice(&views);
        }
    }
    members
}

/// Returns the UIDs of the Snapshots that are exempt because their source shrank.
pub(super) fn exempt_after_shrink(
    facts: &Facts,
    decision: &mut Decision,
    now: Timestamp,
) -> BTreeSet<String> {
    let backup = |view: &&SnapshotView| {
        Some(Backup {
            id: view.snapshot_id()?.to_owned(),
            ended_at: ended_at(view, now)?,
            bytes: view.status.as_ref()?.stats.as_ref()?.size_bytes.try_into().ok()?,
        })
    };
    let mut exempt = BTreeMap::new();
    for (key, mut views) in members(facts.snapshots.iter().filter(|view| counts(view))) {
        let sizes = &mut decision.histories.entry(key).or_default().sizes;
        sizes.update(views.iter().filter_map(backup).collect(), now);
        views.retain(|view| view.snapshot_id().is_some_and(|id| sizes.is_exempt(id)));
        exempt.extend(views.iter().map(|view| (view.key().name, view.uid().to_owned())));
    }
    let names: Vec<&str> = exempt.keys().map(String::as_str).collect();
    decision.shrank = (!names.is_empty()).then(|| format!(
        "A backup was less than a tenth of the size of an earlier one, so retention keeps Snapshot {}. Check \
         whether the volume lost data. The exemption ends when you delete the Snapshot, or when backups have \
         been at least half its size for seven days.",
        names.join(" and ")
    ));
    exempt.into_values().collect()
}

/// Charges the prunes to their histories, and removes the prunes of every history that is held.
pub(super) fn limit_loss(facts: &Facts, decision: &mut Decision, now: Timestamp) {
    let prunes = decision.prune.iter().chain(&decision.inherited_prunes);
    let deleted: BTreeSet<String> = prunes
        .filter(|p| deletes_data(&p.view))
        .map(|p| p.view.uid().to_owned())
        .collect();
    let approval = facts
        .policy
        .annotations()
        .get(names::ALLOW_MASS_PRUNE)
        .map(String::as_str);
    // Under an object quota, each prune would make room to adopt and prune another snapshot.
    let status = facts.policy.status.clone().unwrap_or_default();
    let partly_adopted = status.adoption.is_some_and(|a| a.partial)
        && status.retention.is_none_or(|r| r.completed_generation.is_none());
    let limit = if partly_adopted { 1 } else { u32::MAX };
    let views = facts
        .snapshots
        .iter()
        .filter(|view| counts(view) || deleted.contains(view.uid()));
    for (history, views) in members(views) {
        let belongs = |view: &SnapshotView| key(view).as_ref() == Some(&history);
        let thresholds = views
            .iter()
            .map(|view| facts.thresholds.get(&view.recorded_repository()?).copied());
        let threshold = strictest(thresholds, facts.threshold).min(limit);
        let evaluated: Vec<_> = views
            .into_iter()
            .filter_map(|view| {
                Some(Evaluated {
                    uid: view.uid(),
                    ended_at: ended_at(view, now)?,
                    adopted: view.status.as_ref()?.origin == Some(Origin::Adopted),
                    fate: match deleted.contains(view.uid()) {
                        _ if !belongs(view) => Fate::Ignored,
                        true => Fate::Deleted,
                        // Until the annotation expires, a tenant can delete this Snapshot without being counted.
                        false if view.annotation(names::PRUNED_AT).is_some() => Fate::Ignored,
                        false => Fate::Kept,
                    },
                })
            })
            .collect();
        let budget = &mut decision.histories.entry(history.clone()).or_default().budget;
        if let Some(hold) = budget.charge(&evaluated, threshold, approval, now) {
            decision
                .held
                .get_or_insert_with(|| hold_message(facts, &hold, threshold));
            decision.prune.retain(|p| !belongs(&p.view));
            decision.inherited_prunes.retain(|p| !belongs(&p.view));
        }
    }
}

fn hold_message(facts: &Facts, hold: &Hold, threshold: u32) -> String {
    format!(
        "Retention would prune {} Snapshots and needs approval. Including the last 24 hours, prunes would \
         exceed new backups by {}, reduce the number of hours with a snapshot by {} and \
         leave {} past days without a snapshot; the threshold is {threshold}. \
         Backups continue. To prune them: kubectl -n {} annotate snapshotpolicy/{} {}=\"{}\" --overwrite. To \
         keep them, increase spec.retention until it covers all of them.",
        hold.prunes,
        hold.unreplaced,
        hold.hours,
        hold.days,
        facts.policy.namespace().unwrap_or_default(),
        facts.policy.name_any(),
        names::ALLOW_MASS_PRUNE,
        hold.approval,
    )
}

/// Postpones the prunes of snapshots below the minimum age. They were already charged, so snapshots that reach the age
/// during an outage do not look like a mass prune.
pub(super) fn spare_young(facts: &Facts, decision: &mut Decision, now: Timestamp) {
    let safety_backups = facts.snapshots.iter().filter(|view| view.is_safety_backup());
    let safety_backups: BTreeMap<&str, Timestamp> = safety_backups
        .filter_map(|view| {
            Some((
                view.uid(),
                ended_at(view, now)?.checked_add(SAFETY_BACKUP_AGE).ok()?,
            ))
        })
        .collect();
    let until = |uid: &str| {
        facts
            .protected_until
            .get(uid)
            .max(safety_backups.get(uid))
            .copied()
            .filter(|at| *at > now)
    };
    let retained = &mut decision.retained;
    let inherited = decision.inherited_prunes.iter().map(|p| p.view.uid());
    let uids = retained.prune.iter().map(String::as_str).chain(inherited);
    decision.requeue_at = uids.filter_map(until).min();
    for uid in retained.prune.extract_if(.., |uid| until(uid).is_some()) {
        retained.why.insert(uid.clone(), [KeepReason::MinimumAge].into());
        retained.keep.push(uid);
    }
    decision.prune.retain(|p| until(p.view.uid()).is_none());
    decision
        .inherited_prunes
        .retain(|p| until(p.view.uid()).is_none());
}
