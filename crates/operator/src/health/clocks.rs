//! Keeps the clocks that decide when a PVC's backups are overdue. A policy's status has them, and the PVC has a copy from
//! which a re-created policy continues (`docs/design/health.md#overdue-backups`).

use crate::cache::Cache;
use crate::cache::health::PvcState;
use crate::cache::keys::ObjectKey;
use holdfast_api::health::{OverdueClock, PvcHealth, RecordedClock, RecordedClocks};
use holdfast_api::{SnapshotPolicy, SnapshotSchedule};
use holdfast_core::health::overdue::Clocks;
use jiff::Timestamp;
use kube::ResourceExt as _;

/// The key of a schedule's clock. It omits inherited defaults, which come and go with the repository object.
pub fn times_of(schedule: &SnapshotSchedule) -> String {
    let times = &schedule.spec.schedule;
    let fields = [
        Some(times.cron.as_str()),
        times.timezone.as_deref(),
        times.jitter.as_deref(),
    ];
    fields.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

/// The clocks of a PVC in the named repository. `previous` is its entry in the policy's status.
pub fn read(
    cache: &Cache,
    policy: &SnapshotPolicy,
    repository: &str,
    pvc: Option<&PvcState>,
    previous: Option<&PvcHealth>,
) -> Clocks {
    let name = policy.name_any();
    let recorded: Vec<&OverdueClock> = match previous {
        Some(entry) => entry.overdue_clocks.iter().collect(),
        None => pvc
            .into_iter()
            .flat_map(|pvc| pvc.overdue_clocks.of_policy(&name))
            .filter(|entry| entry.repository == repository)
            .map(|entry| &entry.clock)
            .collect(),
    };
    let mut clocks: Clocks = recorded
        .into_iter()
        .map(|clock| (clock.times.clone(), clock.into()))
        .collect();

    for schedule in cache.schedules_of(policy) {
        let times = times_of(&schedule);
        if schedule.spec.schedule.suspend {
            clocks.remove(&times);
        } else if let Some(clock) = clocks.get_mut(&times)
            && clock.absent_since.is_some()
        {
            // A schedule has returned even if it is deleted again before it gets a status.
            let created_at = schedule.creation_timestamp().map(|time| time.0);
            clock.absent_since = clock.absent_since.max(created_at);
        }
    }
    clocks
}

/// When the last of the clocks' schedules disappeared. `None` if one of them was still there, or if there are no clocks.
pub fn unscheduled_since<'a>(clocks: impl IntoIterator<Item = &'a OverdueClock>) -> Option<Timestamp> {
    let times: Option<Vec<_>> = clocks.into_iter().map(|clock| clock.absent_since).collect();
    times?.into_iter().max()
}

/// The clocks that the PVC should record: those that its policies publish, and those of policies that may return.
pub fn to_record(cache: &Cache, key: &ObjectKey, pvc: &PvcState) -> RecordedClocks {
    let policies = cache.policies_of_pvc(key);
    if policies.is_empty() && pvc.needs_no_backups {
        return RecordedClocks::default();
    }

    let mut entries = pvc.overdue_clocks.entries.clone();
    for policy in policies.iter().filter_map(|policy| cache.policy(policy)) {
        if let Some(published) = published(&policy, &key.name) {
            entries.retain(|entry| entry.policy != policy.name_any());
            entries.extend(published);
        }
    }

    // The clocks of absent policies come first, and are the first to make room.
    let excess = entries.len().saturating_sub(RecordedClocks::LIMIT);
    entries.drain(..excess);
    RecordedClocks { entries }
}

/// The clocks of the named PVC in the policy's status. `None` until the policy has evaluated the PVC.
fn published(policy: &SnapshotPolicy, pvc: &str) -> Option<Vec<RecordedClock>> {
    let health = policy.status.as_ref()?.health.as_ref()?;
    let mut entries = health.pvcs.iter().filter(|entry| entry.pvc == pvc).peekable();
    entries.peek()?;

    let clocks = entries.flat_map(|entry| {
        entry.overdue_clocks.iter().map(|clock| RecordedClock {
            policy: policy.name_any(),
            repository: entry.repository.clone(),
            clock: clock.clone(),
        })
    });
    Some(clocks.collect())
}
