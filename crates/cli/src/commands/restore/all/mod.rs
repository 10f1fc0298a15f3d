//! `kubectl holdfast restore --all`: brings back every PVC of the namespace that has backups but does not exist.
//!
//! The command keeps no state. It only creates PVCs, and a Restore that fails leaves none, so it can be repeated.
//! Two commands that run at once give a PVC's Restore the same name, so the second waits for that of the first.

mod next_steps;
pub mod plan;

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use holdfast_api::{Repository, Restore, Snapshot, names};
use holdfast_protocol::browse::digest;
use kube::ResourceExt as _;

use self::plan::{Action, RecoveryPlan, RecoveryStep};
use super::Args;
use crate::client::connect::Connection;
use crate::client::failure::{Code, failure};
use crate::client::objects;
use crate::client::recovery::{self, Choice};
use crate::client::restore_user::allows_root;
use crate::client::runs::{self, Run as _};
use crate::client::source::SelectedBackup;
use crate::terminal::transcript::tell;
use crate::terminal::{output, prompt, restore_check, scan, submit, transcript};

/// Shows the plan, asks, creates the Restores and waits for them.
///
/// # Errors
/// Creates no PVC if there is no backup or the user declines. Fails with [`Code::Partial`] if a PVC stays missing,
/// unless the user chose to leave it out.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let flags = &args.flags;
    let namespace = connection.namespace.as_str();
    let snapshots = read_backups(connection, args).await?;
    // In this order, a Restore that finishes meanwhile is seen either running or with its PVC.
    let earlier = objects::list(connection, Some(namespace), None).await?;
    let pvcs = objects::list(connection, Some(namespace), None).await?;
    let mut plan = RecoveryPlan::new(&snapshots, args.backup.at, &pvcs, &earlier);
    let allows_root = allows_root(connection).await;
    flags.say(&plan.describe(namespace, allows_root, args.storage_class.as_deref()))?;
    if flags.dry_run.is_some() {
        let mut manifests = Vec::new();
        for step in plan.steps.iter().filter(|step| step.action == Action::Restore) {
            manifests.push(manifest(connection, args, &step.choice).await?);
        }
        return flags.preview(connection, &manifests).await;
    }
    if !args.yes {
        check(connection, args, &plan).await?;
    }
    confirm(&mut plan.steps, args.yes)?;
    let mut problems = plan.left_out(namespace);
    let restores = restore(connection, args, &plan.steps, &earlier, &mut problems).await?;
    if !restores.is_empty() || flags.output.is_structured() {
        output::print(&flags.report(&restores)?)?;
    }
    for step in plan.steps.iter().filter(|step| step.action == Action::Declined) {
        flags.say(&format!(
            "\nPVC {} was left out. To restore it:{}",
            step.choice.pvc,
            step.choice.commands(namespace)
        ))?;
    }
    if !problems.is_empty() {
        let message = format!(
            "some PVCs are still missing. No existing PVC was changed, and you can repeat the command.\n{}",
            problems.join("\n")
        );
        return Err(failure(Code::Partial, message));
    }
    let policies = objects::list(connection, Some(namespace), None).await?;
    let kept = plan.steps.iter().filter(|step| step.action != Action::Declined);
    let kept: Vec<_> = kept.map(|step| &step.choice).collect();
    for paragraph in next_steps::describe(&kept, &policies, namespace) {
        flags.say(&format!("\n{paragraph}"))?;
    }
    Ok(String::new())
}

/// Lists the Snapshots once the scans have ended, because a part of the list could lack the newest run.
async fn read_backups(connection: &Connection, args: &Args) -> Result<Vec<Snapshot>> {
    let namespace = connection.namespace.as_str();
    for repository in objects::list::<Repository>(connection, Some(namespace), None).await? {
        scan::wait(connection, repository, args.flags.deadline()).await?;
    }
    let mut all = objects::list::<Snapshot>(connection, Some(namespace), None).await?;
    all.retain(|snapshot| args.backup.matches(snapshot));
    ensure!(
        !all.is_empty(),
        "found no backup in namespace {namespace}. To connect to a repository, run `kubectl holdfast init URL \
         --existing --password-file FILE`. If a ClusterRepository has the backups, request a scan with `kubectl \
         annotate kopiacrepo/NAME {}=$(date +%s) --overwrite`",
        names::SCAN_REQUESTED_AT
    );
    Ok(all)
}

/// Runs each Restore as a dry run, and prints why it would be refused or how its files would differ from the originals.
async fn check(connection: &Connection, args: &Args, plan: &RecoveryPlan<'_>) -> Result<()> {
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

/// Asks about each doubtful PVC, and then about the whole plan. `--yes` answers only the last question.
fn confirm(steps: &mut [RecoveryStep<'_>], yes: bool) -> Result<()> {
    for step in steps.iter_mut() {
        if step.action == Action::Ask && !yes && prompt::is_possible() {
            let backup = recovery::describe(step.choice.snapshot);
            step.action =
                match prompt::ask(&format!("Restore PVC {} from {backup} anyway?", step.choice.pvc))? {
                    true => Action::Restore,
                    false => Action::Declined,
                };
        }
    }
    let new = steps.iter().filter(|step| step.action == Action::Restore);
    let new: Vec<_> = new.map(|step| step.choice.pvc).collect();
    prompt::confirm(&format!("Create PVC {}?", new.join(", ")), yes || new.is_empty())
}

async fn manifest(connection: &Connection, args: &Args, choice: &Choice<'_>) -> Result<Restore> {
    let mut spec = SelectedBackup::read(connection, choice.snapshot).await?.spec;
    args.user.apply(&mut spec);
    spec.target.pvc = Some(super::new_pvc(connection, args, choice.pvc, None).await?);
    Ok(Restore {
        metadata: args.flags.metadata(&connection.namespace, choice.pvc),
        spec,
        status: None,
    })
}

/// Runs all Restores at once. Returns those that have not failed, and adds the others to `problems`.
async fn restore(
    connection: &Connection,
    args: &Args,
    steps: &[RecoveryStep<'_>],
    earlier: &[Restore],
    problems: &mut Vec<String>,
) -> Result<Vec<Restore>> {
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
    let deadline = args.flags.deadline();
    let mut restores = Vec::new();
    for (pvc, mut restore) in started {
        if args.flags.wait {
            restore = wait(connection, restore, deadline).await?;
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
async fn wait(connection: &Connection, restore: Restore, deadline: Option<Instant>) -> Result<Restore> {
    let waited = submit::wait_unless(connection, restore, deadline, true, restore_check::needs_user).await;
    let restore = waited.context("the Restores continue, and repeating the command waits for them")?;
    if restore.outcome().is_none() {
        objects::delete::<Restore>(connection, &restore.name_any()).await?;
    }
    Ok(restore)
}
