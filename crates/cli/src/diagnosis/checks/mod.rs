//! Turns an inventory into findings. Each module checks one subject, and none performs I/O.

mod auto_protect;
mod conditions;
mod coverage;
pub mod empty_starts;
mod exemptions;
mod ignore_files;
pub mod ignore_rules;
pub mod misdated;
mod moves;
mod operator;
pub mod other_clusters;
mod pruned_history;
mod pvcs;
mod quota;
pub mod repositories;
mod restore_tests;
mod rollbacks;
mod snapshot_classes;
mod stopped;
#[cfg(test)]
mod tests;

use holdfast_api::Snapshot;
use holdfast_api::audit::Counts;
use holdfast_api::conditions::MASS_DELETION_HELD;
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use jiff::{SignedDuration, Timestamp};

use super::index::Index;
use super::inventory::Inventory;
use super::{Finding, Step, causes, health};
use crate::backups::deletions;
use crate::client::object_name::ObjectName;

/// How long the operator may take to reconcile an object, or a pod to start.
const GRACE: SignedDuration = SignedDuration::from_mins(2);

/// One finding for each cause, errors first.
pub fn all(inventory: &Inventory, now: Timestamp) -> Vec<Finding> {
    let index = Index::new(inventory);
    let volumes = health::reported_volumes(&index, now);

    // The report has this order: problems of the operator, stopped applications, lost data, and then the rest.
    let checks = [
        operator::findings(inventory, &volumes, now),
        rollbacks::findings(inventory, now),
        pvcs::missing_namespaces(inventory),
        pvcs::findings(&index, &volumes),
        pvcs::waiting_for_data(&index),
        repositories::findings(inventory),
        conditions::findings(&index, &volumes, now),
        pruned_history::findings(&index),
        volumes
            .iter()
            .filter_map(|volume| exemptions::finding(&index, volume, now))
            .collect(),
        restore_tests::findings(inventory, now),
        auto_protect::failing(inventory, now).into_iter().collect(),
        auto_protect::redundant(inventory, &volumes),
        coverage::findings(&index, &volumes, now),
        empty_starts::findings(&index, now),
        volumes
            .iter()
            .filter_map(|volume| other_clusters::finding(&index, volume, now))
            .collect(),
        ignore_files::findings(&index),
        inventory
            .iter()
            .filter_map(|policy| snapshot_classes::finding(inventory, policy))
            .collect(),
        ignore_rules::findings(inventory),
        quota::findings(inventory, now),
    ];

    let mut findings: Vec<_> = checks.into_iter().flatten().collect();
    stopped::add(&index, &volumes, &mut findings);
    findings.sort_by_key(|finding| finding.severity);
    explain_holds(inventory, causes::merge(&index, findings))
}

/// Adds what happened to each finding that reports held Snapshots.
fn explain_holds(inventory: &Inventory, findings: Vec<Finding>) -> Vec<Finding> {
    // The inventory of a notification has only one of several similar Snapshots.
    let holds = deletions::explain_holds(inventory.iter::<Snapshot>(), &inventory.typed(), Counts::Omitted);

    let explained = findings.into_iter().map(|finding| {
        let is_hold =
            finding.reason.is(MASS_DELETION_HELD) || finding.reason.is(Reason::SnapshotDeletionHeld);
        let repository = finding
            .related
            .repository
            .as_ref()
            .map(|name| (name.namespace.as_deref(), name.name.as_str()));
        let hold = holds
            .iter()
            .find(|(key, _)| is_hold && repository == Some((key.namespace(), key.name())));
        finding.explain(hold.map(|(_, explanation)| explanation))
    });
    explained.collect()
}

/// The command that labels a PVC as unprotected.
fn opt_out(pvc: &ObjectName) -> Step {
    Step::new(
        Command::new("accept").object(pvc),
        "or, if this PVC needs no backups",
    )
}
