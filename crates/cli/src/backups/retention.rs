//! Previews a policy's retention with the operator's rules (`docs/design/retention.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_api::policy::Retention;
use holdfast_api::{Snapshot, SnapshotPolicy};
use holdfast_cache::health::PvcState;
use holdfast_cache::keys::ObjectKey;
use holdfast_cache::retention::{Facts, Input};
use holdfast_cache::views::SnapshotView;
use holdfast_core::retention::KeepReason;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde::Serialize;

use crate::backups::snapshots;

/// What retention does with one Snapshot.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RetentionOutcome {
    pub snapshot: String,
    pub pvc: Option<String>,
    pub ended_at: Timestamp,
    /// The rules and exemptions that keep the Snapshot, such as `keepDaily`. Empty if it is pruned.
    pub kept_by: BTreeSet<KeepReason>,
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

/// Retention's input for the policy, and the Snapshots in it. `snapshots` and `pvcs` can include any others.
pub fn input<'a>(
    policy: &SnapshotPolicy,
    snapshots: impl IntoIterator<Item = &'a Snapshot>,
    pvcs: &[PersistentVolumeClaim],
    now: Timestamp,
) -> (Input, Vec<Arc<SnapshotView>>) {
    let key = ObjectKey::of(policy);
    let views: Vec<_> = snapshots
        .into_iter()
        .filter(|s| {
            s.metadata.namespace == policy.metadata.namespace && snapshots::policy(s) == Some(&key.name)
        })
        .map(|snapshot| Arc::new(SnapshotView::from(snapshot)))
        .collect();

    let pvc = |name: &str| pvc_state(pvcs, &key.namespace, name);
    (Input::new(Facts::of(policy, &views), pvc, now), views)
}

/// The acceptances and the volume of a PVC, unless it is missing or being deleted.
pub fn pvc_state(all: &[PersistentVolumeClaim], namespace: &str, name: &str) -> Option<Arc<PvcState>> {
    let pvc = all.iter().find(|pvc| {
        (pvc.metadata.namespace.as_deref(), pvc.metadata.name.as_deref()) == (Some(namespace), Some(name))
    })?;
    pvc.metadata
        .deletion_timestamp
        .is_none()
        .then(|| Arc::new(PvcState::of(pvc)))
}

/// Applies `spec.retention` to the [`input`]. The result is ordered by source, newest first.
///
/// The operator may prune later than this predicts, for example while the policy is suspended.
pub fn preview<'a>(
    policy: &SnapshotPolicy,
    snapshots: impl IntoIterator<Item = &'a Snapshot>,
    pvcs: &[PersistentVolumeClaim],
    now: Timestamp,
) -> Vec<RetentionOutcome> {
    let (mut input, views) = input(policy, snapshots, pvcs, now);
    let by_uid: BTreeMap<_, _> = views.iter().map(|view| (view.uid(), view)).collect();
    input
        .backups
        .sort_by(|a, b| a.group.cmp(&b.group).then(b.ended_at.cmp(&a.ended_at)));
    let mut retained = input.retain();

    let outcomes = input.backups.iter().map(|backup| {
        let view = by_uid[backup.uid.as_str()];
        RetentionOutcome {
            snapshot: view.key().name,
            pvc: view.recorded_pvc().map(str::to_owned),
            ended_at: backup.ended_at,
            kept_by: retained.why.remove(&backup.uid).unwrap_or_default(),
        }
    });
    outcomes.collect()
}
