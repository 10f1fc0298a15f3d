//! Says why a recovery has left out PVCs, and prints the commands that restore them.

use holdfast_core::command::Command;

use super::context::Recovery;
use super::describe::{self, LACKS_DATA, OVERWRITE_EFFECT};
use super::tally::Subject;
use crate::backups::candidates::Candidates;
use crate::client::text::printable;
use crate::recovery::plan::{Action, Plan, Step};
use crate::rollbacks::lease;

/// An existing PVC that lacks its data, and that was not overwritten.
struct ExistingPvc<'a> {
    namespace: &'a str,
    name: &'a str,
}

/// Adds the PVCs on which the recovery has not worked to its tally.
pub async fn count_left_out(recovery: &Recovery<'_>, plans: &[Plan<'_>]) {
    let tally = &recovery.tally;
    let mut existing = Vec::new();
    for plan in plans {
        let namespace = plan.name();
        let undecided = plan.candidates();
        for step @ Step { choice, action, .. } in &plan.steps {
            let subject = Subject::Pvc {
                namespace,
                name: choice.pvc,
            };
            let connection = recovery.connection.in_namespace(namespace);
            if *action == Action::AskToOverwrite && lease::is_running(&connection, choice.pvc).await {
                tally.fail(subject, "A rollback of it is running. Wait until that has ended.");
                continue;
            }
            if let Some(candidates) = undecided.iter().find(|candidates| candidates.covers(choice.pvc)) {
                tally.fail(subject, how_to_choose(candidates, namespace, *action));
                continue;
            }

            match *action {
                Action::Skip(reason) => tally.skip(subject, reason),
                Action::Blocked(reason) => tally.fail(subject, reason),
                Action::Terminating(pvc) => tally.fail(subject, describe::being_deleted(pvc)),
                Action::AskToOverwrite if choice.concern.is_none() => {
                    existing.push(ExistingPvc {
                        namespace,
                        name: choice.pvc,
                    });
                }
                Action::AskToRestore | Action::AskToOverwrite => {
                    let remarks = printable(&step.remarks().join(" "));
                    let command = step.command();
                    tally.fail(
                        subject,
                        format!("It needs your decision. {remarks} To restore it:\n    {command}"),
                    );
                }
                Action::Keep | Action::Restore | Action::Overwrite | Action::Wait(_) => {}
            }
        }

        for pvc in &plan.without_choice {
            tally.fail(
                Subject::Pvc { namespace, name: pvc },
                describe::no_choice(plan, pvc),
            );
        }

        count_other_paths(recovery, plan);
    }

    count_not_overwritten(recovery, existing);
}

/// The command for each candidate. The text is the same for all PVCs of the application.
fn how_to_choose(candidates: &Candidates, namespace: &str, action: Action<'_>) -> String {
    let offer = candidates.offer(|backups| action.commands(backups, namespace));
    let mut text = format!("It needs your decision.\n{offer}");

    if action.overwrites() {
        text += "\nTo keep the current data instead:";
        for pvc in candidates.pvcs() {
            let accept = Command::new("accept")
                .arg(format!("pvc/{pvc}"))
                .namespace(namespace);
            text += &format!("\n    {accept}");
        }
    }
    text
}

/// Reports the backups whose source is not a PVC.
fn count_other_paths(recovery: &Recovery<'_>, plan: &Plan<'_>) {
    if plan.other_paths.is_empty() {
        return;
    }

    let namespace = plan.name();
    let reason = format!(
        "The backups of {} name no PVC. To restore one:\n    {}",
        printable(&recovery.layout.names(&plan.other_paths)),
        Command::new("restore snapshot/NAME --to PVC").namespace(namespace)
    );
    let subject = Subject::Namespace {
        name: namespace,
        pvcs: 0,
    };

    // Next to the backups of PVCs, they are the history from before a migration, or of another machine.
    if plan.steps.is_empty() {
        recovery.tally.fail(subject, reason);
    } else {
        recovery.tally.skip(subject, reason);
    }
}

/// Reports the PVCs with a remedy that depends on whether `--overwrite-pvc` already names them.
fn count_not_overwritten(recovery: &Recovery<'_>, pvcs: Vec<ExistingPvc<'_>>) {
    let (named, unnamed): (Vec<_>, Vec<_>) = pvcs
        .into_iter()
        .partition(|pvc| recovery.overwrite_flag(pvc.namespace, pvc.name).is_some());

    let decide = how_to_decide(recovery, &unnamed);
    for ExistingPvc { namespace, name } in unnamed {
        recovery.tally.fail(Subject::Pvc { namespace, name }, &decide);
    }

    let confirm = format!(
        "Overwriting takes a safety backup, so confirm that the original is permanently gone:\n    {}",
        overwrite_command(recovery, &named)
    );
    for ExistingPvc { namespace, name } in named {
        recovery.tally.fail(Subject::Pvc { namespace, name }, &confirm);
    }
}

fn overwrite_command(recovery: &Recovery<'_>, pvcs: &[ExistingPvc<'_>]) -> Command {
    let titles: Vec<_> = pvcs
        .iter()
        .map(|pvc| recovery.layout.title(pvc.namespace, pvc.name))
        .collect();
    recovery
        .repeat_with_original_gone()
        .option("--overwrite-pvc", titles.join(","))
}

/// The commands that overwrite the PVCs, and that keep their current data.
fn how_to_decide(recovery: &Recovery<'_>, pvcs: &[ExistingPvc<'_>]) -> String {
    let overwrite = overwrite_command(recovery, pvcs);
    let namespace = match pvcs {
        [first, others @ ..] if others.iter().all(|pvc| pvc.namespace == first.namespace) => first.namespace,
        _ => "NAMESPACE",
    };
    let pvc = match pvcs {
        [only] => only.name,
        _ => "NAME",
    };

    format!(
        "{LACKS_DATA} {OVERWRITE_EFFECT} To overwrite, if data is missing and the original is permanently gone:\n    {overwrite}\n\
         To keep the current data instead:\n    {}",
        Command::new("accept")
            .arg(format!("pvc/{pvc}"))
            .namespace(namespace)
    )
}
