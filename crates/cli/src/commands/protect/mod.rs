//! `kubectl holdfast protect`: creates a SnapshotPolicy and a SnapshotSchedule for PVCs, and takes the first backup.
//!
//! If a policy already backs up the PVCs, the command changes only the settings that its flags name
//! (`docs/design/plugin.md#setup-commands`).

mod all;
mod application;
mod choose;
mod create;
#[cfg(test)]
mod driver_tests;
mod manifests;
mod plan;
mod recorded;
mod restore_test;
mod root;
mod sources;
mod state;
#[cfg(test)]
mod tests;
mod update;

use anyhow::Result;
use holdfast_api::SnapshotPolicy;
use holdfast_api::policy::CopyMethod;
use holdfast_api::shared::RepositoryRef;
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use kube::ResourceExt as _;

use crate::client::any_object::AnyObject;
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::patch::RequestMode;
use crate::diagnosis::health;
use crate::diagnosis::index::Index;
use crate::protection::auto::AutoProtect;
use crate::protection::schedule::{NIGHTLY, describe_schedule};
use crate::terminal::backup::{BackupOptions, back_up};
use crate::terminal::namespaces::NamespaceFlags;
use crate::terminal::output::print;
use crate::terminal::restore_test::run_tests;
use crate::terminal::submit::{DryRun, Flags};
use crate::terminal::{prompt, quota, scan};
use crate::workloads::pvc_group::{self, Group};
use crate::workloads::volumes::ensure_not_terminating;
use plan::{Plan, PolicyPlan};
use restore_test::TestPlan;
use state::NamespaceState;

const EXAMPLES: &str = "The policy and the schedule are named after the PVC or workload. Several workloads share the policy of the first,
unless they need different settings. With --name, all arguments share one policy.
To change them, repeat the command with other flags. Without flags, a deleted policy or schedule gets its recorded settings back.
Repeating the command also adds a workload's new PVCs.

Examples:
  kubectl holdfast protect wiki
  kubectl holdfast protect statefulset/db --schedule @hourly
  kubectl holdfast protect statefulset/postgres deployment/web
  kubectl holdfast protect --all --keep daily=30,monthly=12
  kubectl holdfast protect --all -A
  kubectl holdfast protect deployment/wiki --test 'test -s /wiki/home.md'
  kubectl holdfast protect deployment/wiki --dry-run -o yaml";

#[derive(Debug, Clone, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// A PVC, or a deployment, statefulset, daemonset or pod as KIND/NAME.
    #[arg(value_name = "PVC|KIND/NAME", required_unless_present = "all", conflicts_with_all = ["all_namespaces", "system_namespaces"])]
    targets: Vec<String>,
    /// Protect each PVC that no policy backs up, with a policy for each workload. Skips PVCs and namespaces with the
    /// label kopiur.home-operations.com/unprotected=true.
    #[arg(long, conflicts_with_all = ["targets", "name"])]
    all: bool,
    #[command(flatten)]
    namespaces: NamespaceFlags,
    /// Create only the policies and schedules that need no decision. The chart's CronJob passes the Helm values autoProtect.
    #[arg(
        long,
        hide = true,
        value_name = "JSON",
        requires = "all_namespaces",
        conflicts_with = "dry_run"
    )]
    unattended: Option<AutoProtect>,
    /// NAME or clusterrepository/NAME. Needed only if there are several.
    #[arg(long)]
    repository: Option<String>,
    /// Cron expression, or a macro such as @hourly. H is a stable, arbitrary value. Defaults to "H 2 * * *".
    #[arg(long, value_name = "CRON")]
    schedule: Option<String>,
    /// Time zone of the schedule, such as Europe/Berlin. Defaults to the repository's, then UTC.
    #[arg(long, value_name = "ZONE")]
    timezone: Option<String>,
    /// Backups to keep. Defaults to latest=3,daily=14,weekly=8,monthly=6, and hourly=24 for frequent schedules. The
    /// latest backups are kept unless you add latest=0.
    #[arg(long, value_name = "PERIOD=COUNT", value_delimiter = ',')]
    keep: Vec<String>,
    /// How to read the volume. Defaults to snapshot if its storage can capture a point in time, and else direct.
    #[arg(long, value_name = "METHOD", value_enum, ignore_case = true)]
    copy_method: Option<CopyMethodArg>,
    /// Whether to back up as root, which the namespace must allow. By default, an application that starts as root gets
    /// such backups only if the namespace allows them.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    privileged: Option<bool>,
    #[command(flatten)]
    test: restore_test::TestArgs,
    /// Do not ask for confirmation, even if existing backups may be pruned. This never allows root in a namespace.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    flags: Flags,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum CopyMethodArg {
    Snapshot,
    Clone,
    Direct,
}

impl Args {
    /// Whether a flag chooses a setting of the policy or its schedule.
    fn has_settings(&self) -> bool {
        self.repository.is_some()
            || self.schedule.is_some()
            || self.timezone.is_some()
            || !self.keep.is_empty()
            || self.copy_method.is_some()
            || self.privileged.is_some()
            || self.flags.name.is_some()
            || self.test.is_set()
    }

    /// The value of `--copy-method`.
    fn copy_method(&self) -> Option<CopyMethod> {
        Some(match self.copy_method? {
            CopyMethodArg::Snapshot => CopyMethod::Snapshot,
            CopyMethodArg::Clone => CopyMethod::Clone,
            CopyMethodArg::Direct => CopyMethod::Direct,
        })
    }
}

/// Plans a policy and a schedule for each target, checks them all with a server-side dry run, writes them, and takes
/// a backup with each new or changed policy.
///
/// # Errors
/// Changes nothing if a target or flag is invalid, if admission rejects the dry run, or if root access stays undecided.
/// If a backup or a restore test fails, the written objects remain.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    if args.all {
        return Box::pin(all::run(connection, args)).await;
    }

    let flags = &args.flags;
    let mut state = NamespaceState::read(connection).await?;
    let groups = resolve_targets(connection, &state, args).await?;
    let pvcs = groups.iter().flat_map(|group| &group.pvcs);
    ensure_not_terminating(pvcs.filter_map(|name| state.pvc(name)))?;

    if let Some(output) = consider_earlier_backups(connection, &mut state, args, &groups).await? {
        return Ok(output);
    }

    let Plan {
        policies: mut plans,
        notes,
    } = application::plan(&state, args, &groups)?;
    for note in &notes {
        flags.say(note)?;
    }
    if plans.is_empty() {
        flags.say("There is nothing more to protect.")?;
        return Ok(String::new());
    }
    let tests = TestPlan::read(connection, &state, args, &plans).await?;

    if flags.dry_run != Some(DryRun::Client) {
        check_admission(connection, &plans, &tests).await?;
    }

    if flags.dry_run.is_none() {
        confirm_new_sources(&plans, &groups, args)?;
        confirm_shared_schedules(&plans, &groups, args)?;
        confirm_pruning(&state, &plans, args)?;
    }

    // This question is the last, because a yes changes the namespace.
    if root::obtain_consent(connection, &state, &plans, args).await? == root::Consent::Declined {
        plans = plan_without_root(&mut state, args, &groups)?;
    }

    if flags.dry_run.is_some() {
        return manifests::preview(connection, &state, &plans, &tests, flags).await;
    }
    Box::pin(apply(connection, &state, &plans, &tests, flags)).await
}

/// The PVCs of each target. With `--name`, all targets form one group.
async fn resolve_targets(connection: &Connection, state: &NamespaceState, args: &Args) -> Result<Vec<Group>> {
    let mut groups = Vec::new();
    for target in &args.targets {
        groups.push(pvc_group::resolve(connection, target, &state.inventory.pvcs).await?);
    }

    if args.flags.name.is_some() {
        groups = groups.into_iter().reduce(Group::merge).into_iter().collect();
    }
    Ok(groups)
}

/// Completes `state` with the groups' earlier backups, and brings back the settings that those record. Returns the
/// command's output if nothing else is left to do.
async fn consider_earlier_backups(
    connection: &Connection,
    state: &mut NamespaceState,
    args: &Args,
    groups: &[Group],
) -> Result<Option<String>> {
    if let Some(output) = Box::pin(resume_stopped(connection, state, args, groups)).await? {
        return Ok(Some(output));
    }

    // Planning fails if a flag or target is invalid, which the user should learn before the wait.
    let provisional = application::plan(state, args, groups)?;
    let repository = provisional.policies.iter().find_map(PolicyPlan::adopts_from);
    if !wait_for_earlier_backups(connection, state, repository, args).await? {
        return Ok(None);
    }

    *state = NamespaceState::read(connection).await?;
    Box::pin(resume_stopped(connection, state, args, groups)).await
}

/// Sends every planned object as a dry run, so that a rejected schedule cannot leave a policy that never runs.
async fn check_admission(connection: &Connection, plans: &[PolicyPlan], tests: &TestPlan) -> Result<()> {
    let mut admitted = Vec::new();
    for plan in plans {
        admitted.push(plan.write(connection, RequestMode::DryRun).await?);
    }
    tests.write(connection, &admitted, RequestMode::DryRun).await?;

    quota::warn_before_protecting(connection, &admitted, &plan::schedules(plans)).await;
    Ok(())
}

fn plan_without_root(state: &mut NamespaceState, args: &Args, groups: &[Group]) -> Result<Vec<PolicyPlan>> {
    state.avoids_root = true;
    Ok(application::plan(state, args, groups)?.policies)
}

/// Brings back the recorded settings of the groups' stopped PVCs, and updates `state`. Returns the command's output if
/// nothing else is left to do.
async fn resume_stopped(
    connection: &Connection,
    state: &mut NamespaceState,
    args: &Args,
    groups: &[Group],
) -> Result<Option<String>> {
    let is_named = |pvc: &String| groups.iter().any(|group| group.pvcs.contains(pvc));
    if state.unprotected().iter().any(is_named) {
        recorded::wait_for_records(connection, state, args).await?;
    }

    let stopped = recorded::find(state, args, is_named);
    if stopped.is_empty() {
        return Ok(None);
    }

    let mut unprotected = state.unprotected();
    let mut policies = Vec::new();
    for lost in &stopped {
        policies.extend(recorded::apply(connection, state, args, lost).await?);
        unprotected.retain(|pvc| is_named(pvc) && !lost.backups.contains_key(pvc.as_str()));
    }

    if args.flags.dry_run.is_some() {
        return Ok(Some(String::new()));
    }
    if unprotected.is_empty() && !args.has_settings() {
        return take_backups(connection, &policies, &args.flags).await.map(Some);
    }

    // Only the status names the PVCs that a policy selects.
    for lost in stopped {
        health::wait_for_policy_status(connection, &lost.record.policy).await?;
    }
    *state = NamespaceState::read(connection).await?;
    Ok(None)
}

/// Writes the planned objects, takes the backups, and then runs the restore tests.
async fn apply(
    connection: &Connection,
    state: &NamespaceState,
    plans: &[PolicyPlan],
    tests: &TestPlan,
    flags: &Flags,
) -> Result<String> {
    let deadline = flags.deadline();
    let mut written = Vec::new();
    let mut to_back_up = Vec::new();
    for plan in plans {
        let policy = plan.write(connection, RequestMode::Persist).await?;
        flags.say(&plan.summary)?;
        if plan.takes_backup {
            to_back_up.push(policy.clone());
        }
        written.push(policy);
    }

    tests.write(connection, &written, RequestMode::Persist).await?;
    tests.summaries().try_for_each(|summary| flags.say(&summary))?;

    let backups = take_backups(connection, &to_back_up, flags).await?;
    if tests.policies().is_empty() {
        return Ok(backups);
    }
    print(&backups)?;

    for policy in tests.policies() {
        let report = if flags.wait {
            run_tests(connection, policy, None, deadline).await?
        } else {
            format!(
                "To run the restore test after the backup:\n    {}",
                Command::new("verify").arg(policy).namespace(&state.namespace)
            )
        };
        flags.say(report.trim_end())?;
    }
    Ok(String::new())
}

/// Waits until the repository has listed the backups that a policy with new PVCs could adopt, so that
/// [`confirm_pruning`] knows about them. Returns whether `state` may now be outdated.
async fn wait_for_earlier_backups(
    connection: &Connection,
    state: &NamespaceState,
    repository: Option<&RepositoryRef>,
    args: &Args,
) -> Result<bool> {
    if args.yes || args.flags.dry_run.is_some() {
        return Ok(false);
    }
    let Some(seen) = repository.and_then(|reference| state.find_repository(reference)) else {
        return Ok(false);
    };

    // A scan may have been requested or completed while the Snapshots were listed.
    let current = AnyObject::read(connection, seen.kind, &seen.name_any()).await?;
    // A repository that has never connected may not do so for long, and the policy can wait for it.
    if !current.has_connected() {
        return Ok(false);
    }

    let has_changed = current.resource_version() != seen.resource_version();
    Ok(scan::wait_for(connection, current, args.flags.deadline()).await? || has_changed)
}

/// Asks before a workload's policy gains PVCs. `protect PVC --name POLICY` states the whole change itself.
fn confirm_new_sources(plans: &[PolicyPlan], groups: &[Group], args: &Args) -> Result<()> {
    let names_workload = groups.iter().any(|group| group.is_workload);
    let adds_pvcs = plans.iter().any(|plan| !plan.sources.added.is_empty());
    if names_workload && adds_pvcs {
        prompt::confirm("Make these changes, and keep the other settings?", args.yes)?;
    }
    Ok(())
}

/// Asks before the schedule changes for PVCs that the user did not name. `--name` names all PVCs of a policy.
fn confirm_shared_schedules(plans: &[PolicyPlan], groups: &[Group], args: &Args) -> Result<()> {
    for plan in plans {
        let changes = plan
            .schedule
            .iter()
            .any(|schedule| schedule.patch.is_some() && schedule.changes());
        let mut others = plan.pvcs.clone();
        others.retain(|pvc| groups.iter().all(|group| !group.pvcs.contains(pvc)));

        if changes && !others.is_empty() && args.flags.name.is_none() {
            args.flags.say(&format!(
                "Policy {} also backs up PVC {}.",
                plan.name(),
                others.join(", ")
            ))?;
            prompt::confirm("Change the schedule of all its PVCs?", args.yes)?;
        }
    }
    Ok(())
}

/// Asks before existing backups come under other retention rules.
fn confirm_pruning(state: &NamespaceState, plans: &[PolicyPlan], args: &Args) -> Result<()> {
    let warnings: Vec<_> = plans
        .iter()
        .filter_map(|plan| plan.pruning_warning.as_deref())
        .collect();
    if warnings.is_empty() {
        return Ok(());
    }

    args.flags.say(&format!(
        "{}\nTo list the backups:\n    {}",
        warnings.join("\n"),
        Command::new("snapshots").namespace(&state.namespace)
    ))?;
    prompt::confirm("Apply the new retention rules to these backups?", args.yes)
}

async fn take_backups(connection: &Connection, policies: &[SnapshotPolicy], flags: &Flags) -> Result<String> {
    // `--name` names the policy, not its first Snapshot.
    let mut unnamed = flags.clone();
    unnamed.name = None;
    let options = BackupOptions::default();
    let mut result = Box::pin(back_up(connection, policies, &options, &unnamed)).await;

    // The backup's result matters more than an error from looking for a remedy.
    let state = NamespaceState::read(connection).await.ok();
    let mut unordered = policies.to_vec();
    unordered.retain(|policy| {
        policy.spec.hooks.is_none()
            && state
                .iter()
                .any(|state| application::has_only_unordered_run(state, policy))
    });
    if let (Ok(first), true) = (&result, flags.wait && !unordered.is_empty()) {
        flags.say(first.trim_end())?;
        flags.say(
            "These backups have found a database. Backing up again, to capture it before the other PVCs.",
        )?;
        result = Box::pin(back_up(connection, &unordered, &options, &unnamed)).await;
    }

    if result.is_err() {
        let remedy = state.and_then(|state| root::remedy_for_unreadable_files(&state, policies));
        flags.say(&format!(
            "The policy and the schedule exist, but the backup has not succeeded. {}",
            remedy.as_deref().unwrap_or(
                "To change their settings or to repeat a failed backup, run `protect` for the PVC or workload."
            )
        ))?;
    } else if let Some(state) = state {
        let warnings = [
            root::restore_warning(&state, policies),
            loss_warning(&state, policies),
        ];
        for warning in warnings.iter().flatten() {
            flags.say(warning)?;
        }
    }
    result
}

/// Names the re-created PVCs of the `policies`, because their successful backup does not have the earlier data.
fn loss_warning(state: &NamespaceState, policies: &[SnapshotPolicy]) -> Option<String> {
    let index = Index::new(&state.inventory);
    let names: Vec<String> = policies.iter().map(|policy| policy.name_any()).collect();
    let pvcs: Vec<String> = health::volumes(&index, clock::now())
        .iter()
        .filter(|volume| {
            volume
                .policy
                .is_some_and(|policy| names.contains(&policy.name_any()))
        })
        .filter(|volume| volume.health.problem(Reason::PvcRecreated).is_some())
        .map(|volume| volume.health.pvc.clone())
        .collect();

    (!pvcs.is_empty()).then(|| {
        format!(
            "PVC {} was re-created, and may lack the data of its earlier backups. To see how to check this:\n    {}",
            pvcs.join(", "),
            Command::new("doctor").namespace(&state.namespace)
        )
    })
}
