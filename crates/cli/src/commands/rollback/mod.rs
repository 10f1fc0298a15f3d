//! `kubectl holdfast rollback`: stops the workloads that use some PVCs, backs the PVCs up, restores their backups
//! exactly, and starts the workloads again (`docs/design/rollback.md`).
//!
//! Only [`execute`] changes a workload or a volume. The other modules check everything that can be known before. Each
//! run does what its own arguments say, and never continues an earlier one.

mod conflicts;
mod effects;
mod execute;
mod first_reading;
mod gitops;
mod leftovers;
mod lock;
mod permissions;
mod plan;
mod rest;
pub mod select;
#[cfg(test)]
mod tests;

use anyhow::{Result, ensure};
use holdfast_core::command::Command;
use jiff::SignedDuration;
use kube::ResourceExt as _;
use tokio::time::Instant;

use self::execute::Rollback;
use self::leftovers::Leftovers;
use self::lock::Lock;
use self::plan::VolumePlan;
use self::rest::Rest;
use self::select::Volume;
use crate::backups::restore_user::RestoreUser;
use crate::backups::runs;
use crate::backups::selection::Selection;
use crate::client::connect::Connection;
use crate::client::failure::{Code, failure};
use crate::rollbacks::rollback_state::RollbackRun;
use crate::rollbacks::workload::{self, Workload};
use crate::terminal::transcript::{self, tell};
use crate::terminal::{interrupt, prompt, restore_check, submit};

const EXAMPLES: &str = "Examples:
  kubectl holdfast rollback wiki --at 2d           # all PVCs of the policy, to the last run that is two days old
  kubectl holdfast rollback db --pvc data-db-1     # one of the policy's PVCs
  kubectl holdfast rollback snapshot/wiki-x7k2p    # to one backup; a safety backup undoes its rollback
  kubectl holdfast rollback web postgres --at 2h   # two policies in one stop
  kubectl holdfast rollback snapshot/a snapshot/b  # two PVCs in one stop";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    backup: Selection,
    /// Further policies, workloads, PVCs or Snapshots, which are rolled back in the same stop.
    #[arg(value_name = "OTHER", conflicts_with_all = ["pvc", "repository"])]
    others: Vec<String>,
    /// Replace the files of this existing PVC instead of the one that was backed up, as after a PVC was renamed.
    #[arg(long, value_name = "PVC", conflicts_with = "others")]
    to: Option<String>,
    /// Do not back up the current files first. The rollback then cannot be undone, and files that backups exclude are
    /// lost for good.
    #[arg(long)]
    no_safety_backup: bool,
    #[command(flatten)]
    user: RestoreUser,
    /// How long to wait in all, such as 30m. Unlimited by default. A timeout does not scale the workload up again.
    #[arg(long, value_name = "DURATION")]
    timeout: Option<SignedDuration>,
    /// Only check the rollback, and show what it would do. The check runs a Job that reads the volumes.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "server", value_parser = ["server"], value_name = "MODE")]
    dry_run: Option<String>,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
}

/// Plans a rollback, asks for confirmation, and carries it out.
///
/// # Errors
/// An error before the confirmation changes nothing. After a failed step, the workloads are started again only if all
/// volumes are known to be unchanged. After a timeout or a lost connection, they stay stopped until the command is run
/// again.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let options = Options {
        no_safety_backup: args.no_safety_backup,
        user: &args.user,
        yes: args.yes,
        deadline: args.timeout.and_then(submit::deadline),
    };
    let volumes = select::volumes(connection, args).await?;
    let planned = plan(connection, &options, volumes).await?;

    if args.backup.at.is_none() {
        planned.check_newest_backup(&args.backup.source)?;
    }

    // In the console, the command then ends at its question.
    transcript::update(|transcript| transcript.review = (!args.yes).then(Vec::new));
    planned.describe();
    planned.suggest_single_files(&args.user);
    if args.dry_run.is_some() {
        return Ok("The checks have passed. Nothing was changed (dry run).\n".to_owned());
    }

    let pvcs = execute::pvcs(&planned.plans).join(", ");
    let question = match planned.rest.pvcs.as_slice() {
        [] => format!("Roll back {pvcs}?"),
        others => format!(
            "Roll back {pvcs}, and keep the current data of {}?",
            others.join(", ")
        ),
    };
    prompt::confirm(&question, args.yes).inspect_err(|_| {
        transcript::update(|transcript| transcript.needs_confirmation = true);
    })?;
    planned.execute().await
}

/// How to roll back, apart from the choice of backups.
pub struct Options<'a> {
    pub no_safety_backup: bool,
    pub user: &'a RestoreUser,
    /// Whether the rollback runs without a question, so that nobody reads its warnings first.
    pub yes: bool,
    pub deadline: Option<Instant>,
}

/// A rollback that has passed its checks and changed nothing yet.
pub struct Planned<'a> {
    connection: &'a Connection,
    run: RollbackRun,
    lock: Lock,
    plans: Vec<VolumePlan>,
    rest: Rest,
    workloads: Vec<Workload>,
    leftovers: Leftovers,
    deadline: Option<Instant>,
}

/// Runs every check that is possible while the application runs. Asks nothing and changes nothing.
pub async fn plan<'a>(
    connection: &'a Connection,
    options: &Options<'_>,
    volumes: Vec<Volume>,
) -> Result<Planned<'a>> {
    let mut run = RollbackRun::new(options.user);
    if options.no_safety_backup {
        run.skip_safety_backup();
    }
    if let Some(pvc) = volumes.iter().find_map(Volume::other_target) {
        run.write_to(pvc);
    }

    permissions::check_rbac(connection, options).await?;

    let pvcs: Vec<&str> = volumes.iter().map(|volume| volume.pvc.as_str()).collect();
    let workloads = workload::find(connection, &pvcs).await?;
    conflicts::check_volumes(connection, &workloads, &pvcs).await?;
    let lock = Lock::check(connection, &run.id, &workloads, &pvcs).await?;
    conflicts::check(connection, &workloads, &pvcs).await?;
    let leftovers = Leftovers::find(connection, &workloads, &pvcs).await?;

    if options.yes {
        volumes.iter().try_for_each(reject_dump)?;
    }

    let plans = plan::volumes(connection, options, &run.id, volumes, &workloads).await?;
    permissions::check_admission(connection, &workloads, &plans).await?;

    let chosen = plans.iter().map(|plan| &plan.volume.source.selection);
    Ok(Planned {
        connection,
        run: chosen.fold(run, RollbackRun::with_backup),
        rest: Rest::find(connection, &plans, &workloads).await?,
        lock,
        plans,
        workloads,
        leftovers,
        deadline: options.deadline,
    })
}

impl Planned<'_> {
    /// Fails if `source` stands for the newest backup, and that was taken while an unfinished rollback had the workload
    /// stopped. Such a backup has the data that the user wanted to discard.
    fn check_newest_backup(&self, source: &str) -> Result<()> {
        let name = source.rsplit('/').next();
        let is_named = self.plans.iter().any(|plan| {
            let chosen = &plan.volume.source.selection;
            chosen.at.is_none() && chosen.source.rsplit('/').next() == name
        });

        let stopped = self.workloads.iter().filter(|workload| workload.replicas == 0);
        for unfinished in stopped.flat_map(|workload| &workload.rollback) {
            let predates_rollback = self
                .plans
                .iter()
                .all(|plan| plan.backup_time <= unfinished.run.started_at);
            ensure!(
                is_named || predates_rollback,
                "the newest backup was taken during an unfinished rollback, so it has the data that the rollback was to \
                 replace. Nothing was changed. To finish that rollback, run:\n    {}\nTo use the newest backup anyway, \
                 run:\n    {}",
                unfinished.run.command(&self.connection.namespace),
                self.run.command(&self.connection.namespace)
            );
        }
        Ok(())
    }

    /// Stops the workloads, takes the safety backups, restores the PVCs and starts the workloads. Fails as [`run`] does.
    pub async fn execute(mut self) -> Result<String> {
        let result = self.lock_and_run().await;
        self.lock.release().await;
        result
    }

    /// Takes the lock only now, because it cannot be renewed during a prompt.
    async fn lock_and_run(&mut self) -> Result<String> {
        self.lock.acquire().await?;
        let notice = interrupt::Notice::new("")?;
        notice.clean_up_with(self.lock.clone().release());

        tokio::select! {
            result = Box::pin(self.run_locked()) => result,
            error = self.lock.keep_alive() => Err(error),
        }
    }

    async fn run_locked(&self) -> Result<String> {
        let Self {
            connection,
            lock,
            run,
            plans,
            workloads,
            deadline,
            ..
        } = self;
        let prepare = async {
            first_reading::run(connection, plans, workloads, *deadline).await?;
            Rollback::prepare(connection, lock, run, plans, workloads, *deadline).await
        };
        let prepared = Box::pin(prepare).await;
        if prepared.is_err() {
            execute::cancel_safety_backups(connection, &execute::safety_backups(plans)).await;
        }
        Ok(prepared?.run().await? + &self.rest.report())
    }

    /// Prints what the rollback will do.
    pub fn describe(&self) {
        let Self {
            connection,
            plans,
            workloads,
            leftovers,
            ..
        } = self;
        self.rest.warn();
        rest::compare_times(plans);

        for plan in plans {
            effects::describe(plan, &connection.namespace);
        }

        if plans.iter().any(|plan| plan.changes.is_some()) {
            tell!("  Files that are written after this check are also deleted or replaced.");
        }

        for workload in workloads {
            tell!("  All pods of {} are stopped meanwhile.", workload.title());
        }

        for restore in &leftovers.restores {
            tell!(
                "  The {} of an interrupted rollback is cancelled first.",
                runs::title(restore)
            );
        }

        if plans.iter().all(|plan| plan.safety_backup.is_some()) {
            let when = if first_reading::candidates(plans, workloads).is_empty() {
                "even if little has changed"
            } else {
                "if possible before the stop"
            };
            tell!("  A safety backup reads all current data, {when}, and keeps it for a week.");
        } else {
            tell!("  There is no safety backup, so this cannot be undone.");
        }
    }

    /// Prints the command that restores single files, for the first volume that allows it while the application runs.
    fn suggest_single_files(&self, user: &RestoreUser) {
        let Some(plan) = self.plans.iter().find(|plan| !plan.volume.is_exclusive) else {
            return;
        };

        let backup = &plan.volume.source.selection;
        let command = Command::new("restore")
            .arg(&backup.source)
            .options("--pvc", &backup.pvc)
            .options("--repository", &backup.repository)
            .options("--at", backup.at)
            .options("--to", plan.volume.other_target())
            .option("--path", "FILE");
        let command = user.add_to(command).namespace(&self.connection.namespace);
        tell!(
            "To restore only a few files of PVC {}, without stopping pods or deleting files: {command}",
            plan.volume.pvc
        );
    }
}

/// Fails if the backup may contain only a dump. Hooks that pause an application have a counterpart that resumes it.
fn reject_dump(volume: &Volume) -> Result<()> {
    let Some(policy) = &volume.source.policy else {
        return Ok(());
    };

    let mut hooks = policy.intended_hooks().into_iter();
    let may_dump = hooks.any(|hooks| !hooks.before_snapshot.is_empty() && hooks.after_snapshot.is_empty());
    if !may_dump || volume.is_block {
        return Ok(());
    }
    let Some(rules) = restore_check::excluded_rules(&volume.source) else {
        return Ok(());
    };

    Err(failure(
        Code::NotConfirmed,
        format!(
            "the policy runs a hook before each backup and excludes {rules}, so the backup may contain only a \
             database dump. A rollback would delete the excluded files, so nothing was changed. To load a dump, read \
             it with `{}`. If the application does not need the excluded files, run \
             the command in a terminal without --yes",
            Command::new("cat")
                .arg(policy.name_any())
                .arg("FILE")
                .namespace(policy.namespace().unwrap_or_default())
        ),
    ))
}
