//! Creates the Restores of the missing PVCs.
//!
//! Two commands that run at once give a PVC's Restore the same name, so the second waits for that of the first.

use anyhow::Result;
use holdfast_api::Restore;
use holdfast_api::restore::RestoreStatus;
use holdfast_protocol::browse::digest;
use kube::ResourceExt as _;

use super::context::Recovery;
use crate::backups::selection::SelectedBackup;
use crate::backups::{runs, snapshots};
use crate::client::connect::Connection;
use crate::client::objects;
use crate::client::patch::RequestMode;
use crate::commands::restore::args::Args;
use crate::recovery::choice::Choice;
use crate::recovery::plan::{Action, Plan};
use crate::terminal::restore_check;
use crate::terminal::transcript::{self, tell};

/// The name of a Restore has this many characters of its PVC's name, and this many of a hash.
const PVC_NAME_LENGTH: usize = 40;
const HASH_LENGTH: usize = 8;

/// The output of `--dry-run`, after the plan.
pub async fn preview(recovery: &Recovery<'_>, plans: &[Plan<'_>]) -> Result<String> {
    let Recovery { connection, args, .. } = recovery;
    let mut manifests = Vec::new();
    for plan in plans {
        for choice in plan.choices(|action| action == Action::Restore) {
            manifests.push(manifest(&connection.in_namespace(plan.name()), args, choice).await?);
        }
    }

    let text = args.flags.preview(connection, &manifests).await?;
    Ok(if args.flags.output.is_structured() {
        text
    } else {
        "Nothing was changed (dry run).\n".to_owned()
    })
}

/// Prints how the restored files differ from the originals.
pub fn warn_about_differences(restore: &Restore, pvc: &str) {
    let sentences = [
        restore_check::inconsistency(restore),
        restore_check::omissions(restore),
        restore_check::owner_change(restore),
        restore.status.as_ref().and_then(RestoreStatus::directory_change),
    ];
    for sentence in sentences.into_iter().flatten() {
        transcript::warn(&format!("PVC {pvc}: {sentence}"));
    }
}

/// The Restore that creates the PVC.
async fn manifest(connection: &Connection, args: &Args, choice: &Choice<'_>) -> Result<Restore> {
    let mut spec = SelectedBackup::read(connection, choice.snapshot).await?.spec;
    args.user.apply(&mut spec);
    spec.target.pvc = Some(
        args.storage
            .request(choice.pvc, snapshots::volume(choice.snapshot)),
    );

    Ok(Restore {
        metadata: args.flags.metadata(&connection.namespace, choice.pvc),
        spec,
        status: None,
    })
}

/// Creates the PVC's Restore. `earlier` are the namespace's other Restores.
pub async fn start(
    connection: &Connection,
    args: &Args,
    choice: &Choice<'_>,
    earlier: &[Restore],
) -> Result<Restore> {
    let mut restore = manifest(connection, args, choice).await?;
    restore.metadata = objects::metadata(&connection.namespace, &restore_name(choice.pvc, earlier));
    create_or_join(connection, &restore).await
}

/// The first of a fixed sequence of names for the PVC's Restore that none of the `earlier` Restores has.
fn restore_name(pvc: &str, earlier: &[Restore]) -> String {
    let base: String = pvc.chars().take(PVC_NAME_LENGTH).collect();
    let mut number = 0;
    loop {
        let hash = digest(format!("{pvc} {number}").as_bytes());
        let name = format!("{}-{}", base.trim_end_matches(['-', '.']), &hash[..HASH_LENGTH]);
        if earlier.iter().all(|restore| restore.name_any() != name) {
            return name;
        }
        number += 1;
    }
}

/// Creates the Restore, or returns the one that another command has created for the same PVC since the plan was made.
async fn create_or_join(connection: &Connection, restore: &Restore) -> Result<Restore> {
    let error = match runs::create(connection, restore, RequestMode::Persist).await {
        Ok(created) => return Ok(created),
        Err(error) => error,
    };

    match objects::find::<Restore>(connection, &restore.name_any()).await {
        Ok(Some(other)) if new_pvc_name(&other) == new_pvc_name(restore) => {
            tell!(
                "Waiting for {}, which another command has started.",
                runs::title(&other)
            );
            Ok(other)
        }
        Ok(_) | Err(_) => Err(error),
    }
}

fn new_pvc_name(restore: &Restore) -> Option<&str> {
    Some(&restore.spec.target.pvc.as_ref()?.name)
}
