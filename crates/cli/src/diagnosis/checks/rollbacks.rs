//! Finds the applications that a rollback has stopped and not started again.

use holdfast_api::names;
use holdfast_api::restore::RestorePhase;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_core::health::MAX_WAIT;
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use kube::{Resource as _, ResourceExt as _};

use crate::client::any_object::AnyObject;
use crate::diagnosis::inventory::Inventory;
use crate::diagnosis::{Finding, Severity, Step};
use crate::rollbacks::rollback_state::Unfinished;

/// A warning for each rollback that may still be in progress, and an error for each other one.
pub fn findings(inventory: &Inventory, now: Timestamp) -> Vec<Finding> {
    inventory
        .rollbacks
        .iter()
        .map(|stopped| finding(inventory, stopped, now))
        .collect()
}

/// The command that repeats the unfinished rollback to which the Restore belongs, if there is one.
pub fn repeat(inventory: &Inventory, restore: &AnyObject) -> Option<Step> {
    inventory
        .rollbacks
        .iter()
        .find(|stopped| belongs_to(restore, stopped))
        .map(command)
}

fn finding(inventory: &Inventory, stopped: &Unfinished, now: Timestamp) -> Finding {
    let mut runs = inventory.objects.iter().filter(|run| belongs_to(run, stopped));
    let is_active = now.duration_since(stopped.run.started_at) <= MAX_WAIT || runs.clone().any(is_unfinished);
    let has_failed = stopped.is_running || runs.any(AnyObject::has_failed);
    let severity = if is_active && !has_failed {
        Severity::Warning
    } else {
        Severity::Error
    };

    // Repeating the rollback would replace what the application has written since it was started.
    let inspect = stopped.is_running.then(|| {
        let line = format!(
            "kubectl get kopiarestore -l {} -n {}",
            names::ROLLBACK,
            stopped.namespace
        );
        Step::new(
            line,
            "the workload runs again, so first check whether its restores completed",
        )
    });
    let clear_annotation = stopped.is_running.then(|| {
        let line = format!(
            "kubectl annotate {} {}= --overwrite",
            stopped.workload,
            names::ROLLBACK
        );
        Step::new(line, "instead, if you have checked the data that it now runs on")
    });

    let reason = Reason::RollbackUnfinished;
    Finding::new(severity, &stopped.workload, reason, &reason.message())
        .with(inspect)
        .with([command(stopped)])
        .with(clear_annotation)
}

fn is_unfinished(run: &AnyObject) -> bool {
    run.snapshot_phase()
        .is_some_and(|phase| phase != SnapshotPhase::Succeeded)
        || run
            .restore_phase()
            .is_some_and(|phase| phase != RestorePhase::Completed)
}

fn belongs_to(run: &AnyObject, stopped: &Unfinished) -> bool {
    run.meta().namespace == stopped.workload.namespace
        && run.labels().get(names::ROLLBACK) == Some(&stopped.run.id)
}

fn command(stopped: &Unfinished) -> Step {
    Step::new(stopped.run.command(&stopped.namespace), "")
}
