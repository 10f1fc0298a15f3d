//! Checks and creates the Restores of the missing PVCs.
//!
//! Two commands that run at once give a PVC's Restore the same name, so the second waits for that of the first.

use std::cell::Cell;

use anyhow::Result;
use futures::future::join_all;
use holdfast_api::Restore;
use holdfast_protocol::browse::digest;
use kube::ResourceExt as _;

use super::Recovery;
use crate::backups::choice::Choice;
use crate::backups::selection::SelectedBackup;
use crate::backups::{runs, snapshots};
use crate::client::connect::Connection;
use crate::client::objects;
use crate::commands::restore::Args;
use crate::recovery::plan::{Action, Plan};
use crate::terminal::transcript::{self, tell};
use crate::terminal::{progress, restore_check};

/// The most PVCs that are checked before the last question. The user waits for a Job for each, and every Restore repeats
/// the check.
const MAX_CHECKS: usize = 16;

/// Runs each Restore as a dry run, and prints why it would be refused or how its files would differ from the originals.
pub async fn check(recovery: &Recovery<'_>, plans: &[Plan<'_>]) -> Result<()> {
    let mut wanted = Vec::new();
    // A check would still run without the root access that the user has just allowed.
    for plan in plans
        .iter()
        .filter(|plan| plan.objects.allows_root || !recovery.consent.root.contains(plan.name()))
    {
        wanted.extend(
            plan.choices(|action| action == Action::Restore)
                .into_iter()
                .map(|choice| (plan.name(), choice)),
        );
    }
    if wanted.len() > MAX_CHECKS {
        return Ok(());
    }
    let done = &Cell::new(0);
    let checks = wanted.iter().map(|(namespace, choice)| async move {
        let title = recovery.layout.title(namespace, choice.pvc);
        let connection = recovery.connection.in_namespace(namespace);
        if let Err(error) = Box::pin(check_one(&connection, recovery.args, choice, &title)).await {
            transcript::warn(&format!("cannot check PVC {title}: {error:#}"));
        }
        done.update(|count| count + 1);
    });
    progress::overall(
        "Checking",
        wanted.len(),
        || (done.get(), String::new()),
        join_all(checks),
    )
    .await
    .map(drop)
}

async fn check_one(connection: &Connection, args: &Args, choice: &Choice<'_>, title: &str) -> Result<()> {
    let request = restore_check::dry_run_of(connection, &manifest(connection, args, choice).await?);
    for check in restore_check::run(connection, vec![request], args.flags.deadline()).await? {
        match restore_check::refusal(&check, title) {
            Some(refusal) => transcript::warn(&refusal),
            None => warn_about_differences(&check, title),
        }
    }
    Ok(())
}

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
        restore_check::omissions(restore),
        restore_check::owner_change(restore),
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
    let base: String = pvc.chars().take(40).collect();
    let mut number = 0;
    loop {
        let hash = digest(format!("{pvc} {number}").as_bytes());
        let name = format!("{}-{}", base.trim_end_matches(['-', '.']), &hash[..8]);
        if earlier.iter().all(|restore| restore.name_any() != name) {
            return name;
        }
        number += 1;
    }
}

/// Creates the Restore, or returns the one that another command has created for the same PVC since the plan was made.
async fn create_or_join(connection: &Connection, restore: &Restore) -> Result<Restore> {
    let error = match runs::create(connection, restore, false).await {
        Ok(created) => return Ok(created),
        Err(error) => error,
    };
    let pvc = |restore: &Restore| restore.spec.target.pvc.as_ref().map(|pvc| pvc.name.clone());
    match objects::find::<Restore>(connection, &restore.name_any()).await {
        Ok(Some(other)) if pvc(&other) == pvc(restore) => {
            tell!(
                "Waiting for {}, which another command has started.",
                runs::title(&other)
            );
            Ok(other)
        }
        Ok(_) | Err(_) => Err(error),
    }
}
