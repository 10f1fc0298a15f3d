//! Reports stopped backups, with one finding for each object that was deleted, or is suspended or invalid.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_api::health::Problem;
use holdfast_api::{Snapshot, SnapshotPolicy, SnapshotSchedule};
use holdfast_core::command::Command;
use holdfast_core::health::stopped::Cause;
use holdfast_core::reasons::Reason;

use crate::backups::snapshots;
use crate::client::object_name::ObjectName;
use crate::diagnosis::health::{self, Volume};
use crate::diagnosis::index::Index;
use crate::diagnosis::{Finding, Severity, Step, remedies, stopped};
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
            let finding = finding(index, volume, problem);
            let owner = owner(index, volume, finding.cause).unwrap_or_else(|| volume.pvc());
            owners.insert(owner.clone());
            groups.entry((owner, finding.cause)).or_default().push(finding);
        }
    }

    findings.retain(|finding| !repeats_stop(index, finding, &owners));
    downgrade_leftover_schedules(index, findings);

    for ((owner, _), group) in groups {
        // The finding of an invalid schedule names the field, so the stops are its effects.
        let is_cause =
            |found: &&mut Finding| found.object == owner && found.reason.is(Reason::InvalidSchedule);
        match findings.iter_mut().find(is_cause) {
            Some(schedule) if owner.is::<SnapshotSchedule>() => schedule.affected.extend(group),
            Some(_) | None => findings.extend(merge(&owner, group)),
        }
    }
}

fn finding(index: &Index<'_>, volume: &Volume<'_>, problem: &Problem) -> Finding {
    let mut finding = Finding::new(
        problem.severity.into(),
        &volume.pvc(),
        Reason::BackupsStopped,
        &problem.message,
    );
    finding.related = volume.related();
    finding.cause = health::cause(problem);
    if volume.policy.is_none() {
        finding.related.policy = stopped::last_policy(index, &volume.pvc());
        finding = with_reconnection(index, volume, finding);
    }

    with_undeletion(index, finding)
}

/// Adds a step if all backups of the PVC were deleted too. They record the settings, and a new backup would let them
/// expire.
fn with_undeletion(index: &Index<'_>, finding: Finding) -> Finding {
    let Some(policy) = &finding.related.policy else {
        return finding;
    };

    let can_undelete = index
        .unusual_deletions_of(&finding.object)
        .iter()
        .any(|deletion| deletion.policy.as_ref() == Some(&policy.name));
    if !can_undelete || has_restore_point(index, &finding.object) {
        return finding;
    }

    let undelete = Command::new("undelete").object(policy);
    finding.with([Step::new(undelete, "first gets the deleted backups back")])
}

fn has_restore_point(index: &Index<'_>, pvc: &ObjectName) -> bool {
    index
        .backups_of(pvc)
        .iter()
        .any(|backup| snapshots::is_available(backup))
}

/// Whether the finding only describes the stop of one of the `owners`.
fn repeats_stop(index: &Index<'_>, finding: &Finding, owners: &BTreeSet<ObjectName>) -> bool {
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
    describes_stop && owners.contains(owner)
}

/// Makes the schedule of a deleted policy a warning, because the policy's PVCs report what is at risk.
fn downgrade_leftover_schedules(index: &Index<'_>, findings: &mut [Finding]) {
    let deleted: BTreeSet<_> = index
        .scheduled
        .keys()
        .filter_map(|pvc| stopped::last_policy(index, pvc))
        .filter(|policy| index.get(policy).is_none())
        .collect();

    for finding in findings {
        if finding.object.is::<SnapshotSchedule>()
            && finding.reason.is(Reason::PolicyNotReady)
            && finding
                .related
                .policy
                .as_ref()
                .is_some_and(|policy| deleted.contains(policy))
        {
            finding.severity = Severity::Warning;
        }
    }
}

/// The most severe finding of the group, with the others as its effects. One command restarts all their backups.
fn merge(owner: &ObjectName, mut group: Vec<Finding>) -> Option<Finding> {
    group.sort_by_key(|finding| finding.severity);
    let pvcs: BTreeSet<_> = group.iter().map(|finding| finding.object.name.clone()).collect();

    let mut findings = group
        .into_iter()
        .map(|finding| with_remedy(finding, owner, &pvcs));
    let first = findings.next()?;
    Some(Finding {
        affected: findings.collect(),
        ..first
    })
}

/// The suspended or invalid object, or else the PVC's last policy, which may not exist.
fn owner(index: &Index<'_>, volume: &Volume<'_>, cause: Option<Reason>) -> Option<ObjectName> {
    let Some(policy) = volume.policy else {
        return stopped::last_policy(index, &volume.pvc());
    };
    if !matches!(cause, Some(Reason::Suspended | Reason::InvalidSchedule)) || policy.spec.suspend {
        return Some(ObjectName::of(policy));
    }

    let schedules = index.inventory.iter::<SnapshotSchedule>();
    let stopped = schedules
        .filter(|schedule| schedule::schedules(schedule, policy))
        .min_by_key(|schedule| schedule.stop_cause())?;
    if stopped.stop_cause().map(Cause::reason) == cause {
        Some(ObjectName::of(stopped))
    } else {
        volume.repository.clone()
    }
}

/// Adds the first step of the remedy if the repository object is gone too, because only the backups have the settings.
fn with_reconnection(index: &Index<'_>, volume: &Volume<'_>, finding: Finding) -> Finding {
    let Some(repository) = &volume.repository else {
        return finding;
    };

    let listings = index.inventory.listings(&volume.health.namespace);
    if has_restore_point(index, &volume.pvc()) || listings.iter().any(|(name, _)| *name == repository.name) {
        return finding;
    }

    let message = format!(
        "{} {} is gone too. If GitOps deleted these objects, revert that change.",
        repository.kind, repository.name
    );
    finding.explain([message]).with([remedies::reconnect(repository)])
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
        Some(_) | None => super::opt_out(&finding.object),
    };

    finding.with([restart, accept])
}
