//! Finds the PVCs that lack a recent backup, and the schedules that the operator has failed to run.

use std::collections::BTreeSet;

use holdfast_api::schedule::OverduePvc;
use holdfast_api::{Snapshot, SnapshotPolicy, SnapshotSchedule, conditions, names};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;
use kube::api::ObjectMeta;

use super::checks::MAX_WAIT;
use super::{Finding, Severity, fixes};
use crate::backups::backup_source::BackupSource;
use crate::backups::snapshots;
use crate::client::kinds::kubectl_argument;
use crate::diagnosis::inventory::Inventory;
use crate::protection::schedule::schedules;

/// How long a PVC whose policy has no schedule may be without its first backup.
const FIRST_BACKUP: SignedDuration = SignedDuration::from_hours(24);

/// The errors `BackupsOverdue` and `NoBackup` for each PVC, and `NotReconciled` for each missed run.
pub fn findings(inventory: &Inventory, operator_namespace: &str, now: Timestamp) -> Vec<Finding> {
    let all_schedules = inventory.typed::<SnapshotSchedule>();
    let missed = all_schedules
        .iter()
        .filter_map(|schedule| missed_run(schedule, operator_namespace, now));
    let mut findings: Vec<_> = missed.collect();
    let without_backup = pvcs_without_backup(inventory, now);
    for policy in inventory.typed::<SnapshotPolicy>() {
        for (pvc, repository) in overdue(&policy, &all_schedules) {
            let message = format!(
                "PVC {pvc} has had no successful backup to repository {repository} for at least two scheduled runs."
            );
            findings.push(of_pvc(
                &policy,
                pvc,
                Some(repository),
                Reason::BackupsOverdue,
                &message,
            ));
        }
        let is_scheduled = all_schedules.iter().any(|schedule| schedules(schedule, &policy));
        if is_scheduled || policy.spec.suspend || is_new(&policy.metadata, now) {
            continue;
        }
        for pvc in policy.reported_pvcs() {
            if without_backup.contains(&(policy.namespace(), pvc.to_owned())) {
                let message = format!("PVC {pvc} has no backup, and no SnapshotSchedule runs its policy.");
                findings.push(of_pvc(&policy, pvc, None, Reason::NoBackup, &message));
            }
        }
    }
    findings
}

/// The names of each PVC and repository of the policy that one of its schedules reports as overdue.
pub fn overdue<'a>(policy: &SnapshotPolicy, all: &'a [SnapshotSchedule]) -> BTreeSet<(&'a str, &'a str)> {
    let own = all.iter().filter(|schedule| schedules(schedule, policy));
    own.flat_map(|schedule| &schedule.status)
        .flat_map(|status| &status.overdue)
        .filter(|entry| policy.metadata.name.as_ref() == Some(&entry.policy))
        .map(|OverduePvc { pvc, repository, .. }| (pvc.as_str(), repository.as_str()))
        .collect()
}

fn is_new(metadata: &ObjectMeta, now: Timestamp) -> bool {
    let created = metadata.creation_timestamp.as_ref();
    created.is_none_or(|created| now.duration_since(created.0) < FIRST_BACKUP)
}

/// The namespace and name of each PVC that is older than [`FIRST_BACKUP`] and has no restore point.
fn pvcs_without_backup(inventory: &Inventory, now: Timestamp) -> BTreeSet<(Option<String>, String)> {
    let old = inventory.pvcs.iter().filter(|pvc| !is_new(&pvc.metadata, now));
    let mut pvcs: BTreeSet<_> = old.map(|pvc| (pvc.namespace(), pvc.name_any())).collect();
    for snapshot in inventory.iter::<Snapshot>() {
        if snapshots::is_restore_point(snapshot)
            && let Some(pvc) = snapshots::pvc(snapshot)
        {
            pvcs.remove(&(snapshot.namespace(), pvc.to_owned()));
        }
    }
    pvcs
}

fn of_pvc(
    policy: &SnapshotPolicy,
    pvc: &str,
    repository: Option<&str>,
    reason: Reason,
    message: &str,
) -> Finding {
    let namespace = policy.metadata.namespace.as_deref();
    let name = policy.name_any();
    let object = kubectl_argument("SnapshotPolicy", names::GROUP, &name, namespace);
    let source = BackupSource {
        namespace,
        policy: Some(&name),
        pvc: Some(pvc),
        repository,
    };
    let mut finding = Finding::new(Severity::Error, &object, reason, message);
    finding.source = Some(source.describe());
    finding.command(
        Command::new("backup")
            .object(&object)
            .comment("takes a new backup"),
    )
}

/// Detects an operator whose pods are ready but do no work, as when no replica can become the leader.
fn missed_run(schedule: &SnapshotSchedule, operator_namespace: &str, now: Timestamp) -> Option<Finding> {
    let status = schedule.status.as_ref()?;
    let ready = conditions::get(&status.conditions, conditions::READY)?;
    let due = status.next_schedule.as_ref()?.at;
    if ready.reason != Reason::Scheduled || now.duration_since(due) <= MAX_WAIT {
        return None;
    }
    let namespace = schedule.metadata.namespace.as_deref();
    let object = kubectl_argument("SnapshotSchedule", names::GROUP, &schedule.name_any(), namespace);
    let message = format!("The operator has not started the backup that was due at {due}.");
    let finding = Finding::new(Severity::Error, &object, Reason::NotReconciled, &message);
    Some(finding.command(fixes::operator_logs(operator_namespace)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::inventory::tests::{condition, now};
    use serde_json::json;

    #[test]
    fn each_pvc_is_judged_separately() {
        let scheduled = |at: &str| json!({ "nextSchedule": { "at": at }, "conditions": [condition("Ready", "True", "Scheduled", "")] });
        let overdue = json!({ "overdue": [{ "policy": "app", "pvc": "db", "repository": "vault" }] });
        for (status, expected) in [
            (None, Some("NoBackup PVC db, policy app")),
            (
                Some(overdue),
                Some("BackupsOverdue PVC db, policy app, repository vault"),
            ),
            (Some(scheduled("2026-03-20T11:59:00Z")), None),
            (Some(scheduled("2026-03-20T02:00:00Z")), Some("NotReconciled ")),
        ] {
            let mut inventory = Inventory::default();
            inventory.insert_policy(&["db", "web", "new"]);
            for (pvc, day) in [("db", 1), ("web", 1), ("new", 20)] {
                inventory.insert("PersistentVolumeClaim", pvc, day, json!({}), json!({}));
            }
            inventory.insert_backup("web", 20, true);
            if let Some(status) = status {
                let spec = json!({ "policyRef": { "name": "app" }, "schedule": { "cron": "0 2 * * *" } });
                inventory.insert("SnapshotSchedule", "nightly", 1, spec, status);
            }
            let found = findings(&inventory, "ops", now()).into_iter();
            let found = found.map(|one| format!("{} {}", one.reason, one.source.unwrap_or_default()));
            assert_eq!(found.collect::<Vec<_>>(), expected.as_slice());
        }
    }
}
