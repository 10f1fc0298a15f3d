//! Puts into words what the dry run of a rollback has found in the live volume.

use holdfast_api::restore::{AffectedFiles, ExpectedChanges};
use holdfast_core::command::Command;
use holdfast_core::units;

use super::plan::VolumePlan;
use crate::backups::snapshots;
use crate::client::text::printable;
use crate::terminal::restore_check;
use crate::terminal::transcript::{self, tell};

/// Prints how much the rollback of one PVC deletes and reads.
pub fn describe(plan: &VolumePlan) {
    let amount = match &plan.changes {
        Some(changes) => {
            tell!(
                "  The rollback deletes {} ({}).",
                units::count(changes.deleted_files, "file"),
                units::bytes(changes.deleted_bytes)
            );
            format!("all current files ({})", units::bytes(changes.current_bytes))
        }
        None if plan.volume.is_block => "the whole block volume".to_owned(),
        None => {
            tell!(
                "  The check could not inspect the volume while it is in use. How much the rollback deletes, and what an \
                 undo cannot bring back, is unknown."
            );
            "all current files".to_owned()
        }
    };

    if plan.safety_backup.is_some() {
        tell!(
            "  The safety backup reads {amount}, even if little has changed. The restore can read as much again."
        );
    } else {
        tell!("  The restore can read {amount}, even if little has changed.");
    }
}

/// Warns of everything that the rollback of `pvc` destroys and its safety backup cannot store.
pub fn warn_of_losses(pvc: &str, changes: &ExpectedChanges) {
    let kinds = [
        (
            &changes.lost_attributes,
            "with extended attributes or ACLs",
            "cannot bring those back",
        ),
        (
            &changes.lost_hard_links,
            "with hard links",
            "may bring them back as separate copies",
        ),
        (
            &changes.lost_special_files,
            "of a special type (named pipe or device)",
            "cannot bring them back",
        ),
    ];

    for (files, property, consequence) in kinds {
        if let Some(AffectedFiles { count, example }) = files {
            transcript::warn(&format!(
                "PVC {pvc}: The rollback changes or deletes {} {property}, such as {}. An undo {consequence}.",
                units::count(*count, "file"),
                printable(example)
            ));
        }
    }
}

/// A line with the command that restores excluded files from the safety backup, if the policy excludes any.
pub fn offer_excluded_files(plan: &VolumePlan, namespace: &str) -> Option<String> {
    let volume = &plan.volume;
    if volume.is_block {
        return None;
    }
    let rules = restore_check::excluded_rules(&volume.source)?;

    let command = Command::new("restore")
        .arg(snapshots::argument(plan.safety_backup.as_ref()?))
        .option("--path", "PATH")
        .namespace(namespace);
    let condition = if volume.is_exclusive {
        ", while no pod uses the PVC"
    } else {
        ""
    };
    Some(format!(
        "To get back excluded files ({rules}) of PVC {} within a week{condition}: {command}\n",
        volume.pvc
    ))
}
