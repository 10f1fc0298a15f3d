//! Previews a policy's retention with the operator's rules (`docs/design/retention.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_api::policy::Retention;
use holdfast_api::{Snapshot, SnapshotPolicy};
use holdfast_cache::keys::ObjectKey;
pub use holdfast_cache::retention::SAFETY_BACKUP_RETENTION;
use holdfast_cache::retention::{counted, is_recent_safety_backup, keep};
use holdfast_core::retention::{KeepReason, retain};
use jiff::Timestamp;
use serde::Serialize;

use crate::backups::snapshots::view_of;

/// What retention does with one Snapshot.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RetentionOutcome {
    pub snapshot: String,
    pub pvc: Option<String>,
    pub ended_at: Timestamp,
    /// The rules and exemptions that keep the Snapshot, such as `keepDaily`. Empty if it is pruned.
    pub kept_by: Vec<&'static str>,
}

/// A rule as `protect --keep` spells it: `daily` for `keepDaily`. The name of an exemption is unchanged.
pub fn short_name(rule: &str) -> String {
    rule.strip_prefix("keep")
        .map_or_else(|| rule.to_owned(), str::to_lowercase)
}

/// The rules in words, such as `3 latest, 14 daily`.
pub fn describe(retention: &Retention) -> String {
    let rules = retention
        .counts()
        .into_iter()
        .filter_map(|(field, count)| Some(format!("{} {}", count?, short_name(field))));
    rules.collect::<Vec<_>>().join(", ")
}

/// Applies `spec.retention` to those of `snapshots` that the policy's retention considers. The result is ordered by
/// source, newest first.
///
/// The operator may prune later than this predicts, for example while the policy is suspended.
pub fn preview<'a>(
    policy: &SnapshotPolicy,
    snapshots: impl IntoIterator<Item = &'a Snapshot>,
    now: Timestamp,
) -> Vec<RetentionOutcome> {
    let key = Some(ObjectKey::of(policy));
    let views: Vec<_> = snapshots
        .into_iter()
        .filter(|snapshot| snapshot.metadata.namespace == policy.metadata.namespace)
        .filter_map(|snapshot| view_of(snapshot).ok())
        .filter(|view| view.policy() == key)
        .map(Arc::new)
        .collect();
    let by_uid: BTreeMap<_, _> = views.iter().map(|view| (view.uid(), view)).collect();

    let status = policy.status.iter().flat_map(|status| &status.retention);
    let exempt: BTreeSet<_> = status.flat_map(|status| &status.exempt_backups).collect();

    let mut backups = counted(&views, now);
    backups.sort_by(|a, b| a.group.cmp(&b.group).then(b.ended_at.cmp(&a.ended_at)));
    let mut retained = retain(&backups, policy.spec.retention.as_ref().map(keep).as_ref());

    let outcomes = backups.iter().map(|backup| {
        let view = by_uid[backup.uid.as_str()];
        let mut reasons = retained.why.remove(&backup.uid).unwrap_or_default();
        if is_recent_safety_backup(view, now) {
            reasons.insert(KeepReason::SafetyBackup);
        }
        if exempt.contains(&backup.id) {
            reasons.insert(KeepReason::EarlierData);
        }

        RetentionOutcome {
            snapshot: view.key().name,
            pvc: view.recorded_pvc().map(str::to_owned),
            ended_at: backup.ended_at,
            kept_by: reasons.into_iter().map(KeepReason::word).collect(),
        }
    });
    outcomes.collect()
}
