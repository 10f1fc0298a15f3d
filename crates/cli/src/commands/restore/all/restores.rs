//! Checks, creates and waits for the Restores of one namespace.
//!
//! Two commands that run at once give a PVC's Restore the same name, so the second waits for that of the first.

use std::time::Duration;

use anyhow::{Context as _, Result};
use holdfast_api::Restore;
use holdfast_core::reasons::Reason;
use holdfast_protocol::browse::digest;
use kube::ResourceExt as _;
use tokio::time::Instant;

use super::plan::{Action, RecoveryPlan, RecoveryStep};
use crate::backups::choice::Choice;
use crate::backups::runs::{self, Run as _};
use crate::backups::source::SelectedBackup;
use crate::client::connect::Connection;
use crate::client::objects;
use crate::commands::restore::{Args, new_pvc};
use crate::terminal::restore_check::BlockedTime;
use crate::terminal::transcript::tell;
use crate::terminal::{restore_check, submit, transcript};

/// How long a volume or a pod may fail to start before `-A` continues with the next namespace.
const MAX_STARTUP: Duration = Duration::from_mins(5);

/// Runs each Restore as a dry run, and prints why it would be refused or how its files would differ from the originals.
pub async fn check(connection: &Connection, args: &Args, plan: &RecoveryPlan<'_>) -> Result<()> {
    let mut manifests = Vec::new();
    for step in plan.candidates() {
        let restore = manifest(connection, args, &step.choice).await?;
        manifests.push(restore_check::dry_run_of(connection, &restore));
    }
    let checks = restore_check::run(connection, manifests, args.flags.deadline()).await?;
    for (step, check) in plan.candidates().zip(&checks) {
        match restore_check::refusal(check, step.choice.pvc) {
            Some(refusal) => transcript::warn(&refusal),
            None => warn_about_differences(check, step.choice.pvc),
        }
    }
    Ok(())
}

fn warn_about_differences(restore: &Restore, pvc: &str) {
    let sentences = [
        restore_check::omissions(restore),
        restore_check::owner_change(restore),
    ];
    for sentence in sentences.into_iter().flatten() {
        transcript::warn(&format!("PVC {pvc}: {sentence}"));
    }
}

/// The Restore that creates the PVC.
pub async fn manifest(connection: &Connection, args: &Args, choice: &Choice<'_>) -> Result<Restore> {
    let mut spec = SelectedBackup::read(connection, choice.snapshot).await?.spec;
    args.user.apply(&mut spec);
    spec.target.pvc = Some(new_pvc(connection, args, choice.pvc, None).await?);
    Ok(Restore {
        metadata: args.flags.metadata(&connection.namespace, choice.pvc),
        spec,
        status: None,
    })
}

/// Creates the Restores, and returns each with the name of its PVC. `earlier` are the namespace's other Restores.
pub async fn start<'a>(
    connection: &Connection,
    args: &Args,
    steps: &[RecoveryStep<'a>],
    earlier: &[Restore],
) -> Result<Vec<(&'a str, Restore)>> {
    let mut started = Vec::new();
    for step in steps {
        let restore = match step.action {
            Action::Restore => {
                let mut restore = manifest(connection, args, &step.choice).await?;
                restore.metadata =
                    objects::metadata(&connection.namespace, &restore_name(step.choice.pvc, earlier));
                create_or_join(connection, &restore).await?
            }
            Action::Wait(running) => running.clone(),
            Action::Ask | Action::Declined | Action::Exists | Action::Terminating => continue,
        };
        started.push((step.choice.pvc, restore));
    }
    Ok(started)
}

/// Waits for the Restores. Returns those that have not failed, and adds the others to `problems`.
pub async fn finish(
    connection: &Connection,
    args: &Args,
    started: Vec<(&str, Restore)>,
    deadline: Option<Instant>,
    problems: &mut Vec<String>,
) -> Result<Vec<Restore>> {
    let mut restores = Vec::new();
    for (pvc, mut restore) in started {
        if args.flags.wait {
            restore = wait(connection, args, restore, deadline).await?;
            if let Some(refusal) = restore_check::refusal(&restore, pvc) {
                problems.push(refusal);
                continue;
            }
            warn_about_differences(&restore, pvc);
        }
        restores.push(restore);
    }
    Ok(restores)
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

/// Waits until the Restore ends. Deletes one that needs another user, so that a repeated command can name one.
///
/// With `-A`, a Restore that stays blocked is left to continue later, so that it holds up no other namespace.
async fn wait(
    connection: &Connection,
    args: &Args,
    restore: Restore,
    deadline: Option<Instant>,
) -> Result<Restore> {
    let mut blocked = BlockedTime::default();
    let mut progressed = Instant::now();
    let gives_up = |restore: &Restore| {
        if !runs::has_reason(restore, &[Reason::WaitingForVolume, Reason::PodNotStarted]) {
            progressed = Instant::now();
        }
        let is_stuck = blocked.needs_fix(restore) || progressed.elapsed() > MAX_STARTUP;
        restore_check::needs_user(restore) || (args.namespaces.all_namespaces && is_stuck)
    };
    let waited = submit::wait_unless(connection, restore, deadline, true, gives_up).await;
    let restore = waited.context("the Restores continue, and repeating the command waits for them")?;
    if restore.outcome().is_none() && restore_check::needs_user(&restore) {
        objects::delete::<Restore>(connection, &restore.name_any()).await?;
    }
    Ok(restore)
}
