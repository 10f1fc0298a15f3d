//! Reports stopped backups, with one finding for each object that was deleted or is suspended.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_api::{Snapshot, SnapshotPolicy, SnapshotSchedule};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;

use crate::client::object_name::ObjectName;
use crate::diagnosis::health::{self, Volume};
use crate::diagnosis::index::Index;
use crate::diagnosis::{Finding, Step, stopped};
use crate::protection::schedule;

/// Adds the findings, and removes those in which a policy, schedule or repository reports the same stop.
pub fn add(index: &Index<'_>, volumes: &[Volume<'_>], findings: &mut Vec<Finding>) {
    let mut groups = BTreeMap::<_, Vec<Finding>>::new();
    // The owners of the stops, including the accepted ones.
    let mut owners = BTreeSet::new();
    for volume in volumes {
        if volume.health.stopped_since.is_some() {
            owners.extend(volume.policy.map(ObjectName::of));
        }
        if let Some(problem) = volume.health.problem(Reason::BackupsStopped) {
            let mut finding = Finding::new(
                problem.severity.into(),
                &volume.pvc(),
                Reason::BackupsStopped,
                &problem.message,
            );
            (finding.related, finding.cause) = (volume.related(), health::cause(problem));
            let owner = owner(index, volume, finding.cause).unwrap_or_else(|| volume.pvc());
            owners.insert(owner.clone());
            groups.entry((owner, finding.cause)).or_default().push(finding);
        }
    }
    findings.retain(|finding| {
        // The next backup and the next verification wait for a suspended repository.
        let waits_for_repository = (finding.object.is::<Snapshot>() || finding.object.is::<SnapshotPolicy>())
            && finding.reason.is(Reason::RepositoryNotReady);
        let owner = match &finding.related.policy {
            Some(policy) if finding.object.is::<SnapshotSchedule>() || waits_for_repository => policy,
            Some(_) | None => &finding.object,
        };
        let describes_stop = waits_for_repository
            || finding.reason.is(Reason::NoSchedule)
            || finding.reason.is(Reason::Suspended)
            || (finding.reason.is(Reason::PolicyNotReady) && index.get(owner).is_none());
        !(describes_stop && owners.contains(owner))
    });
    for ((owner, _), mut group) in groups {
        group.sort_by_key(|finding| finding.severity);
        let pvcs: BTreeSet<_> = group.iter().map(|finding| finding.object.name.clone()).collect();
        let mut group = group
            .into_iter()
            .map(|finding| with_remedy(finding, &owner, &pvcs));
        findings.extend(group.next().map(|first| Finding {
            affected: group.collect(),
            ..first
        }));
    }
}

/// The suspended object, or else the PVC's last policy, which may not exist.
fn owner(index: &Index<'_>, volume: &Volume<'_>, cause: Option<Reason>) -> Option<ObjectName> {
    let Some(policy) = volume.policy else {
        let (_, record) = stopped::record(index.backups_of(&volume.pvc()))?;
        return Some(ObjectName::new::<SnapshotPolicy>(
            Some(&volume.health.namespace),
            &record.policy,
        ));
    };
    if cause != Some(Reason::Suspended) || policy.spec.suspend {
        return Some(ObjectName::of(policy));
    }
    let schedules = index.inventory.iter::<SnapshotSchedule>();
    let schedules: Vec<_> = schedules
        .filter(|schedule| schedule::schedules(schedule, policy))
        .collect();
    if schedules.iter().all(|schedule| schedule.spec.schedule.suspend) {
        schedules.first().map(|schedule| ObjectName::of(*schedule))
    } else {
        volume.repository.clone()
    }
}

fn with_remedy(finding: Finding, owner: &ObjectName, pvcs: &BTreeSet<String>) -> Finding {
    let restart = if finding.cause == Some(Reason::Suspended) {
        Command::new("resume").object(owner).into()
    } else {
        Step::new(
            Command::new("protect")
                .args(pvcs)
                .namespace(finding.namespace().unwrap_or_default()),
            "brings back the recorded settings",
        )
    };
    let accept = match &finding.related.policy {
        Some(policy) if finding.cause != Some(Reason::PvcNotProtected) => Step::new(
            Command::new("accept").object(policy),
            "or accepts this until scheduled backups resume",
        ),
        Some(_) | None => Step::new(
            Command::new("accept").object(&finding.object),
            "or, if this PVC needs no backups",
        ),
    };
    finding.with([restart, accept])
}
