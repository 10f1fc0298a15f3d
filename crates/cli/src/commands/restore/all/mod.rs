//! `kubectl holdfast restore --all`: brings back the missing PVCs and their protection in one namespace or, with `-A`, in
//! the cluster (`docs/design/plugin.md#recovery`).
//!
//! The command keeps no state. It only creates what is missing, and a Restore that fails leaves no PVC, so it can be
//! repeated. A failure affects only its own namespace.

mod namespace;
pub mod plan;
mod protect;
mod questions;
mod read;
mod restores;
mod takeover;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use holdfast_api::{Restore, Snapshot};
use holdfast_core::command::Command;

use self::namespace::NamespaceRecovery;
use self::plan::Action;
use self::questions::Consent;
use self::read::Backups;
use super::Args;
use crate::backups::restore_user::{allow_root, allow_root_command};
use crate::client::connect::Connection;
use crate::client::failure::{Code, failure};
use crate::client::objects;
use crate::recovery::protection::NamespaceObjects;
use crate::terminal::{namespaces, output};

/// Shows the plan, asks, creates the namespaces, restores the PVCs and protects them.
///
/// # Errors
/// Creates nothing if there is no backup or the user declines. Fails with [`Code::Partial`] if a PVC stays missing,
/// unless the user chose to leave it out, or if a confirmed policy cannot be created.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let is_cluster = args.namespaces.all_namespaces;
    let mut problems = Problems::new(args);
    let mut backups = Backups::read(connection, args).await?;
    let mut snapshots = std::mem::take(&mut backups.snapshots);
    for name in backups.unplaced.keys() {
        snapshots.entry(name.clone()).or_default();
    }
    let existing = read_namespaces(connection, snapshots, &mut problems).await?;
    let recoveries = existing.iter().map(|objects| {
        let unplaced = backups.unplaced.get(&objects.namespace);
        NamespaceRecovery::new(objects, unplaced.map_or(&[], Vec::as_slice), args.backup.at)
    });
    let mut recoveries: Vec<_> = recoveries.collect();
    let last = questions::last_backup(&recoveries, args);
    if is_cluster {
        recoveries.retain(|recovery| recovery.has_work() || recovery.plan.has_no_choice());
    }
    if recoveries.is_empty() {
        args.flags.say("Every PVC that has backups exists.")?;
        return problems.into_result();
    }
    args.flags.say(&namespace::describe(&recoveries, args))?;
    if args.flags.dry_run.is_some() {
        return preview(connection, args, &recoveries).await;
    }
    if is_cluster {
        questions::choose_namespaces(&mut recoveries, last, &backups, args, &mut problems)?;
    }
    let mut consent = ask(connection, args, &backups, &mut recoveries, &mut problems).await?;

    let created = create_namespaces(connection, args, &backups, &recoveries, &consent, &mut problems).await?;
    recoveries.retain(|recovery| recovery.unplaced.is_empty());
    recoveries.extend(plan_created(&created, args, &mut problems)?);
    questions::confirm_settings(&recoveries, args, &mut consent)?;
    let report = Box::pin(restore(connection, args, &recoveries, &consent, &mut problems)).await?;

    let mut paragraphs = report.describe(connection, args).await;
    let mut commands = String::new();
    for takeover in takeover::plan(&recoveries, &backups.repositories) {
        let is_confirmed = consent.is_original_gone && takeover.follows_from_answer(is_cluster, &existing);
        if !(is_confirmed && takeover.apply(connection).await) {
            commands.push_str(&format!("\n    {}", takeover.command()));
        }
    }
    if !commands.is_empty() && (consent.is_original_gone || !report.is_waiting()) {
        paragraphs.push(format!(
            "Another cluster took these backups. If it is permanently gone, let this cluster prune them and maintain \
             the repository:{commands}"
        ));
    }
    for paragraph in paragraphs {
        args.flags.say(&format!("\n{paragraph}"))?;
    }
    report.offer_commands(args)?;
    problems.into_result()
}

/// The command with the flags that choose the backups and the restored volumes, but without its namespace.
fn repeat(args: &Args) -> Command {
    Command::new("restore --all")
        .options("--at", args.backup.at)
        .options("--repository", args.backup.repository.as_ref())
        .options("--storage-class", args.storage_class.as_ref())
}

async fn read_namespaces(
    connection: &Connection,
    snapshots: BTreeMap<String, Vec<Snapshot>>,
    problems: &mut Problems,
) -> Result<Vec<NamespaceObjects>> {
    let mut all = Vec::new();
    for (name, snapshots) in snapshots {
        let objects = read::objects(&connection.in_namespace(&name), snapshots).await;
        all.extend(problems.tolerate(&name, objects)?);
    }
    Ok(all)
}

/// The Restores of `--dry-run`. A namespace that does not exist has none yet.
async fn preview(
    connection: &Connection,
    args: &Args,
    recoveries: &[NamespaceRecovery<'_>],
) -> Result<String> {
    let mut manifests = Vec::new();
    for recovery in recoveries {
        let connection = connection.in_namespace(recovery.name());
        for step in recovery
            .plan
            .steps
            .iter()
            .filter(|step| step.action == Action::Restore)
        {
            manifests.push(restores::manifest(&connection, args, &step.choice).await?);
        }
    }
    args.flags.preview(connection, &manifests).await
}

/// Asks the questions that come before the first change.
async fn ask(
    connection: &Connection,
    args: &Args,
    backups: &Backups,
    recoveries: &mut Vec<NamespaceRecovery<'_>>,
    problems: &mut Problems,
) -> Result<Consent> {
    let is_original_gone = questions::is_original_gone(recoveries, backups, args)?;
    let root = questions::allow_root(recoveries, is_original_gone, args, problems)?;
    for recovery in recoveries.iter() {
        let name = recovery.name();
        // A check would still run without the root access that the user has just allowed.
        if !args.yes && (recovery.objects.allows_root || !root.contains(name)) {
            let checked = restores::check(&connection.in_namespace(name), args, &recovery.plan).await;
            problems.tolerate(name, checked)?;
        }
    }
    questions::resolve_doubts(recoveries, args)?;
    questions::confirm_plan(recoveries, args)?;
    Ok(Consent {
        is_original_gone,
        settings: BTreeMap::new(),
        root,
    })
}

/// Creates the missing namespaces, and reads them once their backups have Snapshots.
async fn create_namespaces(
    connection: &Connection,
    args: &Args,
    backups: &Backups,
    recoveries: &[NamespaceRecovery<'_>],
    consent: &Consent,
    problems: &mut Problems,
) -> Result<Vec<NamespaceObjects>> {
    let mut names = BTreeSet::new();
    for recovery in recoveries.iter().filter(|recovery| !recovery.unplaced.is_empty()) {
        let name = recovery.name();
        let allows_root = consent.root.contains(name);
        let created = read::create_namespace(&connection.in_namespace(name), allows_root).await;
        if let Some(is_new) = problems.tolerate(name, created)? {
            if is_new {
                args.flags.say(&format!("namespace/{name} created"))?;
            }
            names.insert(name.to_owned());
        }
    }
    backups.place(connection, args, &names).await?;
    let mut snapshots = BTreeMap::new();
    for name in names {
        let listed = objects::list::<Snapshot>(connection, Some(&name), None).await;
        if let Some(mut listed) = problems.tolerate(&name, listed)? {
            listed.retain(|snapshot| args.backup.matches(snapshot));
            snapshots.insert(name, listed);
        }
    }
    read_namespaces(connection, snapshots, problems).await
}

/// Plans the new namespaces. The plan showed only their newest backups, so the history can raise new doubts.
fn plan_created<'a>(
    created: &'a [NamespaceObjects],
    args: &Args,
    problems: &mut Problems,
) -> Result<Vec<NamespaceRecovery<'a>>> {
    let mut recoveries = Vec::new();
    for objects in created {
        let recovery = NamespaceRecovery::new(objects, &[], args.backup.at);
        let remarks = recovery.plan.remarks(recovery.name(), true);
        if objects.snapshots.is_empty() {
            let doctor = Command::new("doctor").all_namespaces();
            let message =
                format!("The repository has not listed the backups. To find out why:\n    {doctor}");
            problems.add(recovery.name(), message);
        } else if !remarks.is_empty() {
            args.flags
                .say(&format!("Namespace {}: {}", recovery.name(), remarks.trim_end()))?;
        }
        recoveries.push(recovery);
    }
    questions::resolve_doubts(&mut recoveries, args)?;
    Ok(recoveries)
}

/// Starts the Restores of all namespaces before it waits for any, and protects each namespace once its Restores end.
async fn restore(
    connection: &Connection,
    args: &Args,
    recoveries: &[NamespaceRecovery<'_>],
    consent: &Consent,
    problems: &mut Problems,
) -> Result<protect::Report> {
    let mut started = Vec::new();
    for recovery in recoveries {
        let name = recovery.name();
        for problem in recovery.plan.left_out(name) {
            problems.add(name, problem);
        }
        let created = start(&connection.in_namespace(name), args, recovery, consent).await;
        started.extend(
            problems
                .tolerate(name, created)?
                .map(|created| (recovery, created)),
        );
    }
    let deadline = args.flags.deadline();
    let mut report = protect::Report::default();
    let mut all = Vec::new();
    for (recovery, created) in started {
        let name = recovery.name();
        let connection = connection.in_namespace(name);
        let mut failed = Vec::new();
        let finished = restores::finish(&connection, args, created, deadline, &mut failed).await;
        let finished = problems.tolerate(name, finished)?.unwrap_or_default();
        for problem in failed {
            problems.add(name, problem);
        }
        if !args.flags.output.is_structured() && !finished.is_empty() {
            output::print(&args.flags.report(&finished)?)?;
        }
        all.extend(finished);
        let declined = recovery
            .plan
            .steps
            .iter()
            .filter(|step| step.action == Action::Declined);
        for choice in declined.map(|step| &step.choice) {
            let commands = choice.commands(name);
            args.flags.say(&format!(
                "\nPVC {} was left out. To restore it:{commands}",
                choice.pvc
            ))?;
        }
        let protected = protect::run(&connection, args, recovery, consent, &mut report, problems);
        let protected = Box::pin(protected).await;
        problems.tolerate(name, protected)?;
    }
    if args.flags.output.is_structured() {
        output::print(&args.flags.report(&all)?)?;
    }
    Ok(report)
}

/// Allows root if the user has agreed, and creates the namespace's Restores. Creates none if root cannot be allowed,
/// because a repeated command could not correct the owners of the files.
async fn start<'a>(
    connection: &Connection,
    args: &Args,
    recovery: &NamespaceRecovery<'a>,
    consent: &Consent,
) -> Result<Vec<(&'a str, Restore)>> {
    let name = recovery.name();
    if consent.root.contains(name)
        && !recovery.objects.allows_root
        && let Err(error) = allow_root(connection, false).await
    {
        let command = allow_root_command(name);
        bail!("cannot allow root: {error:#}. Have an administrator run:\n    {command}");
    }
    restores::start(connection, args, &recovery.plan.steps, &recovery.objects.restores).await
}

/// What the command could not recover.
struct Problems {
    /// Whether the command covers all namespaces.
    is_cluster: bool,
    /// The namespaces that have each message.
    messages: BTreeMap<String, BTreeSet<String>>,
}

impl Problems {
    fn new(args: &Args) -> Self {
        Self {
            is_cluster: args.namespaces.all_namespaces,
            messages: BTreeMap::new(),
        }
    }

    fn add(&mut self, namespace: &str, message: String) {
        self.messages
            .entry(message)
            .or_default()
            .insert(namespace.to_owned());
    }

    /// Records the error of one namespace, so that the others continue. Without `-A`, returns the error.
    fn tolerate<T>(&mut self, namespace: &str, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(error) if self.is_cluster => {
                self.add(namespace, format!("{error:#}"));
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    fn into_result(self) -> Result<String> {
        if self.messages.is_empty() {
            return Ok(String::new());
        }
        let lines = self
            .messages
            .iter()
            .map(|(message, names)| match self.is_cluster {
                true => format!("\nNamespace {}: {message}", namespaces::list(names)),
                false => format!("\n{message}"),
            });
        let message = format!(
            "the recovery is incomplete. No existing PVC was changed, and you can repeat the command.{}",
            lines.collect::<String>()
        );
        Err(failure(Code::Partial, message))
    }
}
