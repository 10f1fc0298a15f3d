//! Says why a recovery has left out PVCs, and prints the commands that restore them.

use holdfast_core::command::Command;

use super::context::Recovery;
use super::describe::{self, LACKS_DATA, OVERWRITE_EFFECT};
use super::tally::Subject;
use crate::backups::closer::{CLOSER_MATCH, CloserMatch, OLDER_BACKUP};
use crate::backups::history::Candidates;
use crate::backups::{choice, snapshots};
use crate::client::text::printable;
use crate::recovery::plan::{Action, Plan, Step};

/// An existing PVC that lacks its data, and that was not overwritten.
struct ExistingPvc<'a> {
    namespace: &'a str,
    name: &'a str,
}

/// Adds the PVCs on which the recovery has not worked to its tally.
pub fn count_left_out(recovery: &Recovery<'_>, plans: &[Plan<'_>]) {
    let tally = &recovery.tally;
    let mut existing = Vec::new();
    for plan in plans {
        let namespace = plan.name();
        let undecided = plan.candidates();
        for Step { choice, action, .. } in &plan.steps {
            let subject = Subject::Pvc {
                namespace,
                name: choice.pvc,
            };
            if let Some(candidates) = undecided.iter().find(|candidates| candidates.covers(choice.pvc)) {
                tally.fail(subject, how_to_choose(candidates, namespace, choice.pvc, *action));
                continue;
            }

            match *action {
                Action::Skip(reason) => tally.skip(subject, reason),
                Action::Blocked(reason) => tally.fail(subject, reason),
                Action::Terminating(pvc) => tally.fail(subject, pvc.paragraph()),
                Action::AskToOverwrite if let Some(closer) = &choice.closer => {
                    tally.fail(subject, offer_closer_match(plan, closer));
                }
                Action::AskToOverwrite if choice.doubts.is_empty() => {
                    existing.push(ExistingPvc {
                        namespace,
                        name: choice.pvc,
                    });
                }
                Action::AskToRestore | Action::AskToOverwrite => {
                    let remarks = printable(&choice.remarks().join(" "));
                    let commands = choice.commands(namespace, action.destination());
                    tally.fail(
                        subject,
                        format!("It needs your decision. {remarks} To restore it:{commands}"),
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

/// The commands that choose between the earlier and the newer data of a PVC.
fn how_to_choose(candidates: &Candidates<'_>, namespace: &str, pvc: &str, action: Action<'_>) -> String {
    let offer =
        candidates.offer(|backups| choice::restore_commands(backups, namespace, action.destination()));
    let mut text = format!("It needs your decision.\n{offer}");

    if action.overwrites() {
        let accept = Command::new("accept")
            .arg(format!("pvc/{pvc}"))
            .namespace(namespace);
        text += &format!("\nTo keep the current data instead:\n    {accept}");
    }
    text
}

/// The commands that roll back to a deleted run, and to the planned one. The text is the same for all PVCs of the run.
fn offer_closer_match(plan: &Plan<'_>, closer: &CloserMatch) -> String {
    let (deleted, planned): (Vec<_>, Vec<_>) = plan
        .choices(Action::overwrites)
        .into_iter()
        .filter_map(|choice| {
            Some((
                closer.backup_of(choice.pvc)?.argument.clone(),
                snapshots::argument(choice.snapshot),
            ))
        })
        .unzip();
    let rollback = |backups: Vec<String>| Command::new("rollback").args(backups).namespace(plan.name());

    format!(
        "It needs your decision. {} Choose the backup to restore:\n    {}\n    {}",
        closer.describe(),
        rollback(deleted).comment(CLOSER_MATCH),
        rollback(planned).comment(OLDER_BACKUP)
    )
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
