//! Says why a recovery has left out PVCs, and prints the commands that restore them.

use std::collections::BTreeMap;

use holdfast_core::command::Command;

use super::context::Recovery;
use super::describe::{self, LACKS_DATA, OVERWRITE_EFFECT};
use super::tally::Subject;
use crate::backups::choice;
use crate::client::text::printable;
use crate::recovery::plan::{Action, Plan, Step};

/// Adds the PVCs on which the recovery has not worked to its tally.
pub fn count_left_out(recovery: &Recovery<'_>, plans: &[Plan<'_>]) {
    let tally = &recovery.tally;
    let mut to_overwrite = BTreeMap::<_, Vec<_>>::new();
    for plan in plans {
        let namespace = plan.name();
        let undecided = plan.candidates();
        for Step { choice, action, .. } in &plan.steps {
            let subject = Subject::Pvc(namespace, choice.pvc);
            if let Some(candidates) = undecided.iter().find(|candidates| candidates.covers(choice.pvc)) {
                let offer = candidates
                    .offer(|backups| choice::restore_commands(backups, namespace, action.destination()));
                let mut reason = format!("It needs your decision.\n{offer}");
                if action.overwrites() {
                    let accept = Command::new("accept")
                        .arg(format!("pvc/{}", choice.pvc))
                        .namespace(namespace);
                    reason += &format!("\nTo keep the current data instead:\n    {accept}");
                }
                tally.fail(subject, reason);
                continue;
            }
            match *action {
                Action::Skip(reason) => tally.skip(subject, reason),
                Action::Blocked(reason) => tally.fail(subject, reason),
                Action::AskToOverwrite if choice.doubts.is_empty() => {
                    let is_named = recovery.overwrite_flag(namespace, choice.pvc).is_some();
                    to_overwrite
                        .entry(is_named)
                        .or_default()
                        .push((namespace, choice.pvc));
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
            tally.fail(Subject::Pvc(namespace, pvc), describe::no_choice(plan, pvc));
        }
        if !plan.other_paths.is_empty() {
            let reason = format!(
                "The backups of {} name no PVC. To restore one:\n    {}",
                printable(&recovery.layout.names(&plan.other_paths)),
                Command::new("restore snapshot/NAME --to PVC").namespace(namespace)
            );
            // Next to the backups of PVCs, they are the history from before a migration, or of another machine.
            if plan.steps.is_empty() {
                tally.fail(Subject::Namespace(namespace, 0), reason);
            } else {
                tally.skip(Subject::Namespace(namespace, 0), reason);
            }
        }
    }
    for (is_named, pvcs) in to_overwrite {
        let remedy = how_to_overwrite(recovery, &pvcs, is_named);
        for (namespace, pvc) in pvcs {
            tally.fail(Subject::Pvc(namespace, pvc), &remedy);
        }
    }
}

/// The ways to decide about existing PVCs, which are given with their namespaces. `is_named` is set if the user has
/// already named them.
fn how_to_overwrite(recovery: &Recovery<'_>, pvcs: &[(&str, &str)], is_named: bool) -> String {
    let titles: Vec<_> = pvcs
        .iter()
        .map(|(namespace, pvc)| recovery.layout.title(namespace, pvc))
        .collect();
    let overwrite = recovery
        .repeat(None, true)
        .option("--overwrite-pvc", titles.join(","));
    if is_named {
        return format!(
            "Overwriting takes a safety backup, so confirm that the original is permanently gone:\n    {overwrite}"
        );
    }
    let (namespace, pvc) = match *pvcs {
        [only] => only,
        [(first, _), ..] if pvcs.iter().all(|(namespace, _)| *namespace == first) => (first, "NAME"),
        _ => ("NAMESPACE", "NAME"),
    };
    format!(
        "{LACKS_DATA} {OVERWRITE_EFFECT} To overwrite, if data is missing and the original is permanently gone:\n    {overwrite}\n\
         To keep the current data instead:\n    {}",
        Command::new("accept")
            .arg(format!("pvc/{pvc}"))
            .namespace(namespace)
    )
}
