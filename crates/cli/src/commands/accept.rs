//! `kubectl holdfast accept`: records that a PVC lost its data, was removed or has no backups on purpose, so that
//! `doctor` stops reporting it. It changes only labels and annotations (`docs/design/plugin.md#data-loss`).

use anyhow::{Result, bail, ensure};
use holdfast_api::{Snapshot, names};
use holdfast_core::units;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::backups::choice;
use crate::backups::snapshots;
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::objects::{self, Scope};
use crate::client::patch::MergePatch;
use crate::diagnosis::inventory::Inventory;
use crate::diagnosis::losses;

const EXAMPLES: &str = "Deletes nothing. A later loss is reported again, unless you add --always.

Examples:
  kubectl holdfast accept pvc/data-db-1       # was emptied or re-created on purpose
  kubectl holdfast accept pvc/spool --always  # is often nearly empty
  kubectl holdfast accept pvc/old-name        # was renamed or removed
  kubectl holdfast accept pvc/scratch         # has no policy, and needs none";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The PVC, as NAME or pvc/NAME.
    pvc: String,
    /// Also accept every later drop in the PVC's size. Re-creating the PVC is still an error.
    #[arg(long)]
    always: bool,
}

/// Accepts what `doctor` reports about the PVC. Can be repeated.
///
/// # Errors
/// If neither the PVC nor a backup of it exists, or a policy names a PVC that is missing.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let name = match args.pvc.split_once('/') {
        None => args.pvc.as_str(),
        Some(("pvc" | "persistentvolumeclaim" | "persistentvolumeclaims", name)) => name,
        Some(_) => bail!("{} is not a PVC: name one as pvc/NAME", args.pvc),
    };
    let scope = Scope {
        all_namespaces: false,
        selector: None,
    };
    let inventory = Inventory::read(connection, &scope).await?;
    ensure!(
        inventory.has_all_pvcs,
        "you may not list the PVCs in namespace {}",
        connection.namespace
    );
    let Some(pvc) = inventory.pvcs.iter().find(|pvc| pvc.name_any() == name) else {
        return retire(connection, &inventory, name).await;
    };
    let (accepted, text) = accept(&inventory, pvc, args.always);
    let patch = MergePatch::between(pvc, &accepted);
    if !patch.is_empty() {
        let patch = patch.if_uid(&pvc.uid().unwrap_or_default());
        objects::patch::<PersistentVolumeClaim>(connection, name, &patch, false).await?;
    }
    Ok(text)
}

/// The PVC with the labels and annotations that accept its state, and the text that describes their effect.
fn accept(
    inventory: &Inventory,
    pvc: &PersistentVolumeClaim,
    always: bool,
) -> (PersistentVolumeClaim, String) {
    let (name, namespace) = (pvc.name_any(), pvc.namespace().unwrap_or_default());
    let mut accepted = pvc.clone();
    let mut lines = Vec::new();
    let mut losses = losses::find(inventory).into_iter();
    if let Some(loss) = losses.find(|loss| loss.pvc == name && !loss.is_restored) {
        let value = loss.accepted_at.to_string();
        accepted
            .annotations_mut()
            .insert(names::LOSS_ACCEPTED.to_owned(), value);
        lines.push(format!(
            "Accepted the loss of data in PVC {name}. Nothing was deleted. The last backup with that data is {}.",
            choice::describe(loss.last_good)
        ));
    }
    let label = if always {
        Some((
            names::SIZE_VARIES_LABEL,
            "may vary in size. A much smaller backup is no longer an error",
        ))
    } else if inventory.policy_of(&namespace, &name).is_none() {
        Some((
            names::UNPROTECTED_LABEL,
            "stays unprotected. No policy backs it up, and its existing backups stay",
        ))
    } else {
        None
    };
    if let Some((label, effect)) = label {
        accepted.labels_mut().insert(label.to_owned(), "true".to_owned());
        lines.push(format!(
            "PVC {name} {effect}. To undo this:\n    kubectl label pvc/{name} -n {namespace} {label}-"
        ));
    }
    if lines.is_empty() {
        lines.push(format!("PVC {name} has no loss to accept."));
    }
    (accepted, lines.join("\n") + "\n")
}

/// Annotates the backups of a PVC that does not exist.
async fn retire(connection: &Connection, inventory: &Inventory, name: &str) -> Result<String> {
    let namespace = &connection.namespace;
    // The policy's backups would keep failing, and deleting it later would replace the annotated Snapshots.
    if let Some(policy) = inventory.policy_of(namespace, name) {
        let policy_name = policy.name_any();
        let step = match policy.reported_pvcs().len() {
            1 => "Correct the PVC's name in spec.sources, or delete the policy and its schedule",
            _ => "Remove the PVC from spec.sources",
        };
        bail!(
            "PVC {name} does not exist, but policy {policy_name} still backs it up. {step}, and then repeat this \
             command:\n    kubectl edit kopiasp/{policy_name} -n {namespace}"
        );
    }
    let mut backups: Vec<&Snapshot> = inventory.iter().collect();
    backups.retain(|s| snapshots::pvc(s) == Some(name) && snapshots::is_restore_point(s));
    ensure!(
        !backups.is_empty(),
        "namespace {namespace} has neither a PVC {name} nor a backup of one: {}",
        objects::alternatives::<PersistentVolumeClaim>(connection, name).await
    );
    // The newest backup decides, so an interrupted command leaves the PVC reported.
    backups.sort_by_key(|s| snapshots::started(s));
    let patch = MergePatch::annotation(names::LOSS_ACCEPTED, format!("{:.0}", clock::now()));
    for backup in backups.iter().filter(|s| !snapshots::is_retired(s)) {
        objects::patch::<Snapshot>(connection, &backup.name_any(), &patch, false).await?;
    }
    Ok(format!(
        "Accepted that PVC {name} is gone. Nothing was deleted: it still has {}.\n",
        units::count(backups.len(), "restore point")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use losses::tests::{Event, after};

    #[test]
    fn accepting_ends_the_error_or_the_warning_of_an_existing_pvc() {
        for (middle, always) in [
            (Event::Recreate, false),
            (Event::Recreate, true),
            (Event::Backup(0), false),
        ] {
            let mut inventory = after(&[Event::Backup(1000), middle]);
            let (accepted, text) = accept(&inventory, &inventory.pvcs[0], always);
            assert!(text.contains("snapshot/db-2"), "{text}");
            assert_eq!(accepted.labels().len(), usize::from(always));
            inventory.pvcs[0] = accepted;
            assert!(losses::findings(&inventory).is_empty());
            assert!(
                accept(&inventory, &inventory.pvcs[0], false)
                    .1
                    .contains("no loss")
            );

            inventory.objects.remove(0);
            inventory.pvcs[0] = accept(&inventory, &inventory.pvcs[0], false).0;
            assert!(inventory.uncovered_pvcs().is_empty());
        }
    }
}
