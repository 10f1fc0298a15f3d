//! Finds an operator that has stopped or is paused, and the work that it has left undone.

use std::collections::BTreeSet;

use holdfast_api::{SnapshotSchedule, conditions};
use holdfast_core::health::MAX_WAIT;
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use kube::ResourceExt as _;

use super::GRACE;
use crate::client::any_object::AnyObject;
use crate::client::object_name::ObjectName;
use crate::client::operator::DEPLOYMENT;
use crate::diagnosis::Finding;
use crate::diagnosis::Severity::{Error, Warning};
use crate::diagnosis::health::Volume;
use crate::diagnosis::inventory::Inventory;
use crate::diagnosis::operator::{Liveness, Operator};
use crate::diagnosis::remedies::{self, kubectl};

/// The finding for the Deployment, and one for each object that the operator should have reconciled by now.
pub fn findings(inventory: &Inventory, volumes: &[Volume<'_>], now: Timestamp) -> Vec<Finding> {
    let unevaluated = volumes.iter().filter(|volume| !volume.is_evaluated);
    let policies: BTreeSet<_> = unevaluated
        .filter_map(|volume| volume.policy)
        .map(ObjectName::of)
        .collect();

    let unreconciled = inventory
        .objects
        .iter()
        .filter_map(|object| not_reconciled(object, &policies, now));
    let missed = inventory.iter().filter_map(|schedule| missed_run(schedule, now));

    let logs = kubectl::operator_logs(&inventory.operator.namespace);
    let effects = unreconciled
        .chain(missed)
        .map(|finding| finding.with([logs.clone()]));
    of_deployment(&inventory.operator)
        .into_iter()
        .chain(of_ports(&inventory.operator))
        .chain(effects)
        .collect()
}

/// Only warnings: any pod can cause a refused scrape, and the protection does not depend on the audit webhook.
fn of_ports(operator: &Operator) -> impl Iterator<Item = Finding> {
    let object = ObjectName::new::<Deployment>(Some(&operator.namespace), DEPLOYMENT);
    let problems = [
        (Reason::ScrapeRefused, &operator.refused_scrape),
        (Reason::AuditWebhookUnreachable, &operator.audit_problem),
    ];
    let problems = problems.into_iter();
    problems
        .filter_map(move |(reason, message)| Some(Finding::new(Warning, &object, reason, message.as_ref()?)))
}

fn of_deployment(operator: &Operator) -> Option<Finding> {
    let namespace = &operator.namespace;
    let object = ObjectName::new::<Deployment>(Some(namespace), DEPLOYMENT);
    let (severity, problem) = match operator.liveness? {
        Liveness::Stopped => (
            Error,
            "The operator is not running, so no backup starts and every status may be out of date.",
        ),
        Liveness::Unknown => (
            Warning,
            "You may not check whether the operator is running, so every status may be out of date: ask to be \
             added to the Helm value rbac.pluginUsers, which lets you get its Lease.",
        ),
        Liveness::Running if operator.pauses_deletions => {
            let paused = Finding::new(
                Warning,
                &object,
                Reason::DeletionsPaused,
                "Deletions are paused in all repositories.",
            );
            return Some(paused.with(remedies::resume_deletions(namespace)));
        }
        Liveness::Running => return None,
    };

    let advice = format!("If the operator is not in namespace {namespace}, add --operator-namespace.");
    let describe = kubectl::describe(format!("deployments,pods,leases -n {namespace}"), "");
    Some(
        Finding::new(severity, &object, Reason::OperatorUnavailable, problem)
            .explain([advice])
            .with([describe]),
    )
}

/// Reports an object without a status, or without the health of its PVCs. `policies` have a PVC that is not evaluated.
fn not_reconciled(object: &AnyObject, policies: &BTreeSet<ObjectName>, now: Timestamp) -> Option<Finding> {
    let name = object.object_name();

    let edits = object
        .managed_fields()
        .iter()
        .filter(|entry| entry.subresource.is_none());
    let changed = edits
        .filter_map(|entry| entry.time.clone())
        .chain(object.creation_timestamp())
        .max();
    let is_late = changed.is_some_and(|at| now.duration_since(at.0) > GRACE);

    let repository_lacks_health = conditions::is_true(object.conditions(), conditions::READY)
        && object
            .repository_status()
            .is_some_and(|status| status.pvc_health.is_none());
    let message = if object.lacks_status() && is_late {
        &Reason::NotReconciled.message()
    } else if policies.contains(&name) || repository_lacks_health {
        "The operator has not reported the current health of this object's PVCs."
    } else {
        return None;
    };

    let severity = if is_late { Error } else { Warning };
    Some(Finding::new(severity, &name, Reason::NotReconciled, message))
}

/// Detects a leader that does no work.
fn missed_run(schedule: &SnapshotSchedule, now: Timestamp) -> Option<Finding> {
    let status = schedule.status.as_ref()?;
    let ready = conditions::get(&status.conditions, conditions::READY)?;
    let due = status.next_schedule.as_ref()?.at;
    if ready.reason != Reason::Scheduled || now.duration_since(due) <= MAX_WAIT {
        return None;
    }

    let message = format!("The operator has not started the backup that was due at {due}.");
    Some(Finding::new(
        Error,
        &ObjectName::of(schedule),
        Reason::NotReconciled,
        &message,
    ))
}
