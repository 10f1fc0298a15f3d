//! Reads the problem `BackupsStopped` of the PVCs without a policy, which the operator publishes on each PVC
//! (`docs/design/health.md#stopped-backups`).

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_api::SnapshotPolicy;
use holdfast_api::health::{PvcHealth, RecordedClocks, ScheduledBackups};
use holdfast_cache::health::{PvcState, facts};
use holdfast_cache::views::SnapshotView;
use holdfast_core::health::{Health, evaluate};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;

use super::Volume;
use crate::client::object_name::ObjectName;
use crate::diagnosis::index::Index;
use crate::diagnosis::stopped;

/// Adds each stop to the volume of its PVC. A PVC that has no other problem gets a new volume.
pub fn add<'a>(index: &Index<'a>, volumes: &mut Vec<Volume<'a>>, now: Timestamp) {
    let positions: BTreeMap<_, _> = volumes.iter().map(Volume::pvc).zip(0_usize..).collect();

    for pvc in index.inventory.pvcs_without_policy() {
        let name = ObjectName::of(pvc);
        let Some(record) = index.scheduled.get(&name) else {
            continue;
        };

        if let Some(&position) = positions.get(&name) {
            add_stop(&mut volumes[position].health, pvc, record, now);
        } else {
            volumes.extend(stopped_volume(index, pvc, record, now));
        }
    }
}

/// Adds the stop in `record`, if it is to be reported. Backups that are overdue stay so while their policy is replaced.
fn add_stop(health: &mut PvcHealth, pvc: &PersistentVolumeClaim, record: &ScheduledBackups, now: Timestamp) {
    if let Some(stop) = stopped::problem(pvc, record, health) {
        let overdue = RecordedClocks::of(&pvc.metadata).without_policy(record, now);
        health.add_problems(&overdue.problems);
        health.problems.push(stop);
    }
}

/// A volume that has only the problems of [`add_stop`]. `None` if there is no stop to report.
fn stopped_volume<'a>(
    index: &Index<'a>,
    pvc: &PersistentVolumeClaim,
    record: &ScheduledBackups,
    now: Timestamp,
) -> Option<Volume<'a>> {
    let name = ObjectName::of(pvc);
    let namespace = name.namespace.as_deref()?;

    let without_problems = without_problems(index, pvc, now);
    let mut health = PvcHealth::new(namespace, &name.name, &record.repository.name, &without_problems);
    add_stop(&mut health, pvc, record, now);
    if health.problems.is_empty() {
        return None;
    }

    let last_policy = stopped::last_policy(index, &name);
    Some(Volume {
        health,
        policy: last_policy.and_then(|policy| index.get(&policy)?.get::<SnapshotPolicy>()),
        repository: Some(ObjectName::repository(&record.repository, Some(namespace))),
        is_evaluated: true,
    })
}

/// The record on the PVC names no backup, so this asks the PVC's history.
fn without_problems(index: &Index<'_>, pvc: &PersistentVolumeClaim, now: Timestamp) -> Health {
    let backups = index.backups_of(&ObjectName::of(pvc)).iter().copied();
    let views: Vec<_> = backups.map(SnapshotView::from).map(Arc::new).collect();

    let mut health = evaluate(&facts(Some(&PvcState::of(pvc)), &views, [], now), now);
    health.problems.clear();
    health
}
