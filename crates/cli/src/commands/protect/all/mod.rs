//! `kubectl holdfast protect --all`: protects every unprotected PVC of one namespace or, with `-A`, of the cluster.
//!
//! The command keeps no state and changes no setting of a policy, so it can be repeated. A failure affects only its own
//! policy or namespace (`docs/design/plugin.md#whole-cluster`).

mod plan;
#[cfg(test)]
mod tests;
mod unattended;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use futures::StreamExt as _;
use holdfast_api::schedule::ScheduleTimes;
use holdfast_api::{Snapshot, SnapshotPolicy, names};
use holdfast_core::command::Command;
use holdfast_core::units;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use tokio::time::Instant;

use super::plan::PolicyPlan;
use super::restore_test::TestPlan;
use super::state::NamespaceState;
use super::{Args, NIGHTLY, choose, describe_schedule, manifests, recorded, root};
use crate::backups::restore_user::{allow_root, allow_root_command};
use crate::client::connect::Connection;
use crate::client::failure::{Code, code_of, failure};
use crate::client::objects;
use crate::client::patch::RequestMode;
use crate::diagnosis::inventory;
use crate::recovery::protection::LostPolicy;
use crate::terminal::output::print;
use crate::terminal::submit::{DryRun, Flags};
use crate::terminal::{backup, namespaces, prompt, quota};
use crate::workloads::pvc_group;
use plan::NamespacePlan;

/// Maximum number of namespaces that are read at once.
const CONCURRENT_READS: usize = 8;

/// The errors of the namespaces that could not be read, by name.
type UnreadableNamespaces = BTreeMap<String, Vec<String>>;

/// Shows one plan, asks, writes the policies and their schedules, and takes the first backups.
///
/// # Errors
/// Changes nothing if a flag is invalid or the user declines. Fails with [`Code::Partial`] if some PVCs were protected
/// and others were not.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    if let Some(settings) = &args.unattended {
        return unattended::run(connection, args, settings).await;
    }

    let flags = &args.flags;
    let settings = describe_settings(args)?;

    let mut unreadable = UnreadableNamespaces::new();
    let mut plans = if args.namespaces.all_namespaces {
        read_cluster(connection, args, &mut unreadable).await?
    } else {
        vec![read(connection, args).await?]
    };

    for plan in &mut plans {
        if let Err(error) = finalize_plan(&connection.in_namespace(plan.namespace()), args, plan).await {
            plan.policies.clear();
            plan.problems.push(format!("{error:#}"));
        }
    }

    let notes = by_message(plans.iter().map(|plan| (plan.namespace(), &plan.notes)));
    if !notes.is_empty() {
        flags.say(&format!("{notes}\n"))?;
    }

    let output = Box::pin(review_and_apply(connection, args, &mut plans, &settings)).await?;
    let resumed = Box::pin(resume_stopped(connection, args, &mut plans)).await;
    let protected = resumed.succeeded + count_policies(&plans);

    let mut problems = unreadable;
    for plan in plans {
        problems.insert(plan.state.namespace, plan.problems);
    }
    let failed: usize = problems.values().map(Vec::len).sum();
    if failed == 0 {
        report_success(connection, args, protected)?;
        return Ok(output);
    }

    let details = by_message(problems.iter().map(|(name, all)| (name.as_str(), all)));
    if failed == resumed.declined {
        return Err(failure(Code::NotConfirmed, details));
    }
    if protected == 0 {
        bail!("no PVC was protected.\n{details}");
    }
    print(&output)?;
    let message = format!("some PVCs stay without a backup. You can repeat the command.\n{details}");
    Err(failure(Code::Partial, message))
}

/// Shows the planned policies, asks, and writes them. Returns the output of a dry run, which is otherwise empty.
async fn review_and_apply(
    connection: &Connection,
    args: &Args,
    plans: &mut [NamespacePlan],
    settings: &str,
) -> Result<String> {
    if count_policies(plans) == 0 {
        return Ok(String::new());
    }

    let flags = &args.flags;
    let table = plan::describe(plans);
    flags.say(&format!("{}\n\n{settings}\n", table.trim_end()))?;
    let with_root = decide_root_access(args, plans)?;
    if flags.dry_run.is_some() {
        return preview(connection, plans, flags).await;
    }

    // The answer about root may have left out every policy.
    if count_policies(plans) > 0 {
        confirm(args, plans)?;
        Box::pin(apply(connection, plans, &with_root, flags)).await?;
    }
    Ok(String::new())
}

/// Prints the last line of a run that has planned or resumed this number of `policies`.
fn report_success(connection: &Connection, args: &Args, policies: usize) -> Result<()> {
    if policies == 0 {
        return args.flags.say("There is nothing more to protect.");
    }
    if args.flags.dry_run.is_some() {
        return Ok(());
    }

    let scope = (!args.namespaces.all_namespaces).then_some(connection.namespace.as_str());
    let status = Command::new("status").scope(scope);
    args.flags
        .say(&format!("\nTo see the last good backup of each PVC: {status}"))
}

/// The numbers of stopped policies that were resumed, and that the user did not confirm.
#[derive(Default)]
struct Resumed {
    succeeded: usize,
    declined: usize,
}

/// Brings back the recorded settings of the stopped PVCs and starts their backups.
async fn resume_stopped(connection: &Connection, args: &Args, plans: &mut [NamespacePlan]) -> Resumed {
    let mut resumed = Resumed::default();
    for plan in plans.iter_mut().filter(|plan| plan.has_stopped) {
        let connection = &connection.in_namespace(plan.namespace());

        for lost in recorded::find(&plan.state, args, |_| true) {
            match resume_policy(connection, &plan.state, args, &lost).await {
                Ok(()) => resumed.succeeded += 1,
                Err(error) => {
                    if code_of(&error) == Code::NotConfirmed.number() {
                        resumed.declined += 1;
                    }
                    plan.problems.push(format!("{error:#}"));
                }
            }
        }
    }
    resumed
}

async fn resume_policy(
    connection: &Connection,
    state: &NamespaceState,
    args: &Args,
    lost: &LostPolicy<'_>,
) -> Result<()> {
    let Some(policy) = recorded::apply(connection, state, args, lost).await? else {
        return Ok(());
    };

    let snapshot = backup::start(connection, &policy, &args.flags).await?;
    print(&args.flags.report(&[snapshot])?)
}

/// The number of planned policies.
fn count_policies(plans: &[NamespacePlan]) -> usize {
    plans.iter().map(|plan| plan.policies.len()).sum()
}

/// The settings that all new policies share. Fails if a flag is invalid, so that no namespace has to report that.
fn describe_settings(args: &Args) -> Result<String> {
    let schedule = args.schedule.as_deref();
    let zone = args.timezone.as_deref();
    choose::set_times(&mut ScheduleTimes::default(), schedule, zone)?;

    let cron = schedule.unwrap_or(NIGHTLY);
    Ok(format!(
        "New policies get these settings:\n  Schedule: {} ({})\n  Keeps: {}\n  Verifies: weekly",
        describe_schedule(cron),
        zone.unwrap_or("UTC, unless the repository sets a time zone"),
        choose::describe_retention(&choose::retention(&args.keep, cron, None)?),
    ))
}

/// One line for each distinct message, which starts with the namespaces that have it.
fn by_message<'a>(all: impl Iterator<Item = (&'a str, &'a Vec<String>)>) -> String {
    let mut messages = BTreeMap::<&str, BTreeSet<String>>::new();
    for (namespace, namespace_messages) in all {
        for message in namespace_messages {
            messages.entry(message).or_default().insert(namespace.to_owned());
        }
    }

    let lines = messages
        .iter()
        .map(|(message, names)| format!("Namespace {}: {message}", namespaces::list(names)));
    lines.collect::<Vec<_>>().join("\n")
}

async fn read(connection: &Connection, args: &Args) -> Result<NamespacePlan> {
    let mut state = NamespaceState::read(connection).await?;
    // The CronJob cannot ask for root. A backup without it fails if it cannot read a file.
    state.avoids_root = args.unattended.is_some() && !state.allows_root;

    let workloads = pvc_group::of_workloads(connection, &state.inventory.pvcs).await?;
    Ok(NamespacePlan::new(state, workloads, args))
}

/// Plans each namespace that has something to protect, without the system namespaces that the user leaves out. Adds
/// the namespaces that cannot be read to `unreadable`.
async fn read_cluster(
    connection: &Connection,
    args: &Args,
    unreadable: &mut UnreadableNamespaces,
) -> Result<Vec<NamespacePlan>> {
    let pvcs: Vec<PersistentVolumeClaim> = objects::list(connection, None, None).await?;
    let wanted = pvcs.iter().filter(|pvc| inventory::needs_backups(pvc));
    let names: BTreeSet<String> = wanted.filter_map(|pvc| pvc.namespace()).collect();

    let reads = names.into_iter().map(|name| async move {
        let plan = read(&connection.in_namespace(&name), args).await;
        (name, plan)
    });
    let mut reads = futures::stream::iter(reads).buffered(CONCURRENT_READS);

    let mut plans = Vec::new();
    let mut has_repository = false;
    while let Some((name, plan)) = reads.next().await {
        has_repository |= plan
            .as_ref()
            .is_ok_and(|plan| plan.missing_repository(args).is_none());
        match plan {
            Ok(plan) if plan.is_empty() => {}
            Ok(plan) => plans.push(plan),
            Err(error) => {
                unreadable.insert(name, vec![format!("{error:#}")]);
            }
        }
    }

    if !has_repository && let Some(name) = plans.first().and_then(|plan| plan.missing_repository(args)) {
        bail!(
            "no namespace with PVCs can use repository {name}. Write a ClusterRepository as clusterrepository/NAME"
        );
    }

    let affected = plans
        .iter()
        .filter(|plan| !plan.policies.is_empty() || !plan.problems.is_empty())
        .map(NamespacePlan::namespace)
        .chain(unreadable.keys().map(String::as_str));
    let excluded = args
        .namespaces
        .excluded_system_namespaces(affected, "Protect", args.yes, &args.flags)?;
    plans.retain(|plan| !excluded.contains(plan.namespace()));
    unreadable.retain(|name, _| !excluded.contains(name));
    Ok(plans)
}

/// Completes the plan with the backups that a scan is about to list, and leaves out what admission would reject.
async fn finalize_plan(connection: &Connection, args: &Args, plan: &mut NamespacePlan) -> Result<()> {
    if !plan.state.unprotected().is_empty() && plan.state.inventory.is_being_listed() {
        // The scan may have ended while the command waited for another namespace.
        plan.state = NamespaceState::read(connection).await?;
        recorded::wait_for_records(connection, &mut plan.state, args).await?;
        plan.plan(args);
    }

    let repository = plan.policies.iter().find_map(PolicyPlan::adopts_from);
    if super::wait_for_earlier_backups(connection, &plan.state, repository, args).await? {
        plan.state = NamespaceState::read(connection).await?;
        plan.plan(args);
    }

    if plan.needs_root()
        && args.privileged.is_none()
        && args.flags.dry_run.is_none()
        && root::is_forbidden(connection).await
    {
        plan.state.avoids_root = true;
        plan.plan(args);
        plan.notes.push(root::TRYING_WITHOUT_ROOT.to_owned());
    }

    if args.flags.dry_run != Some(DryRun::Client) {
        drop_rejected_policies(connection, plan).await;
    }
    Ok(())
}

/// Sends each planned policy as a dry run, and turns a rejection into a problem of the namespace.
async fn drop_rejected_policies(connection: &Connection, plan: &mut NamespacePlan) {
    let mut admitted = Vec::new();
    for policy in std::mem::take(&mut plan.policies) {
        match policy.write(connection, RequestMode::DryRun).await {
            Ok(object) => {
                admitted.push(object);
                plan.policies.push(policy);
            }
            Err(error) => plan.problems.push(format!("{error:#}")),
        }
    }

    let schedules = super::plan::schedules(&plan.policies);
    quota::warn_before_protecting(connection, &admitted, &schedules).await;
}

/// Asks once about root, and adapts the plans to the answer. Returns the namespaces in which to allow root.
fn decide_root_access(args: &Args, plans: &mut [NamespacePlan]) -> Result<BTreeSet<String>> {
    let needing = plans.iter().filter(|plan| plan.needs_root());
    let mut consent =
        args.namespaces
            .root_consent(needing.map(NamespacePlan::namespace), args.yes, &args.flags)?;

    if args.flags.dry_run.is_some() {
        consent.undecided.append(&mut consent.allowed);
        if !consent.undecided.is_empty() {
            args.flags.say(&format!(
                "Backups as root wait until namespace {} has the annotation {}: \"true\". If one user other than \
                 root owns all files, add --privileged=false instead.\n",
                namespaces::list(&consent.undecided),
                names::PRIVILEGED_MOVERS
            ))?;
        }
        return Ok(BTreeSet::new());
    }

    for plan in plans.iter_mut() {
        if consent.declined.contains(plan.namespace()) {
            plan.state.avoids_root = true;
            plan.plan(args);
        }
    }

    let mut refused: Vec<&mut NamespacePlan> = plans
        .iter_mut()
        .filter(|plan| plan.needs_root() && !consent.allowed.contains(plan.namespace()))
        .collect();
    let refused_names: Vec<_> = refused.iter().map(|plan| plan.namespace()).collect();
    let problem = format!(
        "the policies that run as root are left out, because root is not allowed. To allow it, add --allow-root={}. \
         If one user other than root owns all files, as with PostgreSQL, add --privileged=false instead.",
        refused_names.join(",")
    );
    for plan in &mut refused {
        plan.drop_root_policies(problem.clone());
    }
    Ok(consent.allowed)
}

/// Asks before changing several namespaces or an existing policy, and before existing backups come under new retention rules.
fn confirm(args: &Args, plans: &[NamespacePlan]) -> Result<()> {
    let mut policies = plans.iter().flat_map(|plan| &plan.policies);
    let extends = policies.clone().any(|policy| !policy.sources.is_empty());
    let may_prune = policies.any(|policy| policy.pruning_warning.is_some());
    if args.yes || !(may_prune || extends || args.namespaces.all_namespaces) {
        return Ok(());
    }

    let problems = by_message(plans.iter().map(|plan| (plan.namespace(), &plan.problems)));
    if !problems.is_empty() {
        args.flags.say(&format!("{problems}\n"))?;
    }

    let pvcs = plans
        .iter()
        .flat_map(|plan| &plan.policies)
        .flat_map(|policy| &policy.pvcs);
    let pruning = if may_prune {
        ", and apply the retention rules to the earlier backups"
    } else {
        ""
    };
    let question = format!("Protect {}{pruning}?", units::count(pvcs.count(), "PVC"));
    prompt::confirm(&question, args.yes)
}

/// The output of `--dry-run`.
async fn preview(connection: &Connection, plans: &[NamespacePlan], flags: &Flags) -> Result<String> {
    if !flags.output.is_structured() {
        return Ok(manifests::NOTHING_CHANGED.to_owned());
    }

    let mut text = String::new();
    for plan in plans.iter().filter(|plan| !plan.policies.is_empty()) {
        let connection = connection.in_namespace(plan.namespace());
        let tests = TestPlan::default();
        text += &manifests::render(&connection, &plan.state, &plan.policies, &tests, flags).await?;
    }
    Ok(text)
}

/// Writes every policy and starts its backup before it waits for any, so that an interruption leaves nothing undone.
async fn apply(
    connection: &Connection,
    plans: &mut [NamespacePlan],
    with_root: &BTreeSet<String>,
    flags: &Flags,
) -> Result<()> {
    let deadline = flags.deadline();
    let mut started = Vec::new();
    for plan in plans.iter_mut() {
        let connection = connection.in_namespace(plan.namespace());
        if with_root.contains(plan.namespace())
            && let Err(error) = allow_root(&connection, RequestMode::Persist).await
        {
            let command = allow_root_command(plan.namespace());
            plan.drop_root_policies(format!(
                "cannot allow root: {error:#}. Have an administrator run:\n    {command}"
            ));
        }
        started.push(start(&connection, plan, flags).await);
    }

    for (plan, started) in plans.iter_mut().zip(started) {
        if started.snapshots.is_empty() {
            continue;
        }
        flags.say(&format!("Namespace {}:", plan.namespace()))?;
        finish(
            &connection.in_namespace(plan.namespace()),
            plan,
            started,
            deadline,
            flags,
        )
        .await?;
    }
    Ok(())
}

/// The policies of a namespace whose first backups have started, and the Snapshots of those backups.
#[derive(Default)]
struct Started {
    policies: Vec<SnapshotPolicy>,
    snapshots: Vec<Snapshot>,
}

impl Started {
    async fn add(&mut self, connection: &Connection, planned: &PolicyPlan, flags: &Flags) -> Result<()> {
        let policy = planned.write(connection, RequestMode::Persist).await?;
        let snapshot = backup::start(connection, &policy, flags).await?;

        self.policies.push(policy);
        self.snapshots.push(snapshot);
        Ok(())
    }
}

/// Writes the namespace's policies and schedules, and starts their backups.
async fn start(connection: &Connection, plan: &mut NamespacePlan, flags: &Flags) -> Started {
    let mut started = Started::default();
    for planned in &plan.policies {
        if let Err(error) = started.add(connection, planned, flags).await {
            plan.problems.push(format!("{error:#}"));
        }
    }
    started
}

/// Waits for the namespace's backups and reports them. Fails only if it cannot print.
async fn finish(
    connection: &Connection,
    plan: &mut NamespacePlan,
    started: Started,
    deadline: Option<Instant>,
    flags: &Flags,
) -> Result<()> {
    let Started { policies, snapshots } = started;
    if !flags.wait {
        return print(&flags.report(&snapshots)?);
    }

    for snapshot in snapshots {
        let finished = backup::wait_for_run(connection, snapshot, deadline).await;
        match finished.and_then(|run| flags.report(&run)) {
            Ok(report) => print(&report)?,
            Err(error) => plan.problems.push(format!("{error:#}")),
        }
    }

    // The results of the backups matter more than an error from looking for a remedy.
    let Ok(state) = NamespaceState::read(connection).await else {
        return Ok(());
    };
    if let Some(remedy) = root::remedy_for_unreadable_files(&state, &policies)
        && let Some(last) = plan.problems.last_mut()
    {
        last.push_str(&format!("\n{remedy}"));
    }
    if let Some(warning) = root::restore_warning(&state, &policies) {
        flags.say(&warning)?;
    }
    Ok(())
}
