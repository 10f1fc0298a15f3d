//! Puts into words what the dry run of a rollback has found in the live volume.

use holdfast_api::restore::ExpectedChanges;
use holdfast_core::command::Command;
use holdfast_core::units;

use super::plan::VolumePlan;
use crate::backups::snapshots;
use crate::client::clock;
use crate::client::text::printable;
use crate::terminal::transcript::tell;
use crate::terminal::{restore_check, style};

/// Prints the backup that one PVC gets, and the current data that it loses.
pub fn describe(plan: &VolumePlan, namespace: &str) {
    tell!(
        "This returns PVC {namespace}/{} to the backup of {:.0} ({}, {}){}.{}",
        plan.volume.pvc,
        plan.backup_time,
        style::ago(plan.backup_time, clock::now()),
        plan.backup_bytes.map_or("size unknown".to_owned(), units::bytes),
        plan.volume.source.origin_note,
        plan.volume.source.other_pvc_note(&plan.volume.pvc)
    );

    match &plan.changes {
        Some(changes) => {
            let current = units::bytes(changes.current_bytes);
            tell!("  The PVC has {current} now. {}", describe_changes(changes));
            if !changes.deleted_examples.is_empty() {
                tell!("  Files to delete: {}", name_deleted_files(changes));
            }
            if changes.undo_needs_room && plan.safety_backup.is_some() {
                tell!("  The volume is full, so an undo needs a larger PVC.");
            }
        }
        None if plan.volume.is_block => tell!("  The whole block volume is OVERWRITTEN."),
        None => tell!(
            "  The check could not inspect the volume while it is in use. How many files the rollback DELETES and \
             REPLACES is unknown."
        ),
    }
}

/// A sentence about the current files that the rollback deletes or replaces.
fn describe_changes(changes: &ExpectedChanges) -> String {
    let deletes = format!(
        "DELETES {} ({})",
        units::count(changes.deleted_files, "file"),
        units::bytes(changes.deleted_bytes)
    );
    let replaces = format!(
        "REPLACES at least {}",
        units::count(changes.replaced_files, "file")
    );

    match (changes.deleted_files, changes.replaced_files) {
        (0, 0) => "The check found no file to delete, and none that differs in size or time.".to_owned(),
        (_, 0) => format!("The rollback {deletes}."),
        (0, _) => format!("The rollback {replaces}."),
        (_, _) => format!("The rollback {deletes} and {replaces}."),
    }
}

/// Names the first files that the rollback deletes, and counts the others.
fn name_deleted_files(changes: &ExpectedChanges) -> String {
    let names = printable(&changes.deleted_examples.join(", "));
    let total = usize::try_from(changes.deleted_files).unwrap_or_default();
    match total.saturating_sub(changes.deleted_examples.len()) {
        0 => names,
        others => format!("{names} and {others} more"),
    }
}

/// A line with the command that restores excluded files from the safety backup, if the restored backup may lack any.
pub fn offer_excluded_files(plan: &VolumePlan, namespace: &str) -> Option<String> {
    let volume = &plan.volume;
    if volume.is_block {
        return None;
    }
    let may_delete = plan
        .changes
        .as_ref()
        .is_none_or(|changes| changes.deleted_files > 0);
    let omitted = (plan.has_omissions && may_delete).then(|| "those that the backup lacks".to_owned());
    let rules = restore_check::excluded_rules(&volume.source).or(omitted)?;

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
