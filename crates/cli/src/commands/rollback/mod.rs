//! `kubectl holdfast rollback`: stops the workloads that use some PVCs, backs the PVCs up, restores their backups
//! exactly, and starts the workloads again (`docs/design/plugin.md#rollback`).
//!
//! Only [`execute`] changes a workload or a volume. The other modules check everything that can be known before. Each
//! run does what its own arguments say, and never continues an earlier one.

mod conflicts;
mod execute;
mod gitops;
mod leftovers;
mod lock;
mod permissions;
mod plan;
mod select;
#[cfg(test)]
mod tests;

use anyhow::Result;
use jiff::SignedDuration;

use self::execute::Rollback;
use self::leftovers::Leftovers;
use self::lock::Lock;
use self::plan::VolumePlan;
use self::select::Volume;
use crate::backups::restore_user::RestoreUser;
use crate::backups::runs;
use crate::backups::source::Selection;
use crate::client::connect::Connection;
use crate::client::failure::{Code, failure};
use crate::rollbacks::rollback_state::RollbackRun;
use crate::rollbacks::workload::{self, Workload};
use crate::terminal::transcript::{self, tell};
use crate::terminal::{prompt, restore_check, submit};

const EXAMPLES: &str = "Examples:
  kubectl holdfast rollback wiki --at 2d           # all PVCs of the policy, to the last run that is two days old
  kubectl holdfast rollback db --pvc data-db-1     # one of the policy's PVCs
  kubectl holdfast rollback snapshot/wiki-x7k2p    # to one backup; a safety backup undoes its rollback";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    backup: Selection,
    /// Do not back up the current files first. The rollback then cannot be undone.
    #[arg(long)]
    no_safety_backup: bool,
    #[command(flatten)]
    user: RestoreUser,
    /// How long to wait in all, such as 30m. Unlimited by default. After a timeout, the workload stays stopped.
    #[arg(long, value_name = "DURATION")]
    timeout: Option<SignedDuration>,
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
    let deadline = args.timeout.and_then(submit::deadline);
    let run = RollbackRun::new(&args.backup, &args.user, args.no_safety_backup);
    permissions::check_rbac(connection, !args.no_safety_backup).await?;
    let volumes = select::volumes(connection, &args.backup).await?;
    let names: Vec<String> = volumes.iter().map(|volume| volume.pvc.clone()).collect();
    let pvcs: Vec<&str> = names.iter().map(String::as_str).collect();
    let workloads = workload::find(connection, &pvcs).await?;
    let mut lock = Lock::check(connection, &run.id, &workloads, &pvcs).await?;
    conflicts::check(connection, &workloads, &pvcs).await?;
    let leftovers = Leftovers::find(connection, &workloads, &pvcs).await?;
    if args.yes {
        volumes.iter().try_for_each(reject_dump)?;
    }
    let plans = plan::volumes(connection, args, &run.id, volumes, deadline).await?;
    permissions::check_admission(connection, &workloads, &plans).await?;
    describe(connection, &plans, &workloads, &leftovers);
    prompt::confirm(&format!("Roll back {}?", pvcs.join(", ")), args.yes)?;

    // The lock is taken only now, because it cannot be renewed during the prompt.
    let result = async {
        lock.acquire().await?;
        let work = async {
            let rollback = Rollback::prepare(connection, &lock, &run, &plans, &workloads, deadline).await?;
            rollback.run().await
        };
        tokio::select! {
            result = Box::pin(work) => result,
            error = lock.keep() => Err(error),
        }
    }
    .await;
    lock.release().await;
    result
}

/// Fails if the backup may contain only a dump. Hooks that pause an application have a counterpart that resumes it.
fn reject_dump(volume: &Volume) -> Result<()> {
    let mut hooks = volume.source.policy.iter().flat_map(|policy| &policy.spec.hooks);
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
             it with `kubectl holdfast cat POLICY FILE`. If the application does not need the excluded files, run \
             the command in a terminal without --yes"
        ),
    ))
}

fn describe(connection: &Connection, plans: &[VolumePlan], workloads: &[Workload], leftovers: &Leftovers) {
    let policy = plans.first().and_then(|plan| plan.volume.source.policy.as_ref());
    let mut others = policy.map(|policy| policy.reported_pvcs()).unwrap_or_default();
    others.retain(|pvc| plans.iter().all(|plan| plan.volume.pvc != *pvc));
    if !others.is_empty() {
        transcript::warn(&format!(
            "the policy's other PVCs keep their current data: {}.",
            others.join(", ")
        ));
    }
    for VolumePlan {
        volume, backup_time, ..
    } in plans
    {
        let effect = if volume.is_block {
            "The whole block volume is OVERWRITTEN."
        } else {
            "Files are OVERWRITTEN, and files that are not in the backup are DELETED."
        };
        tell!(
            "This returns PVC {}/{} to the backup of {backup_time:.0}. {effect}",
            connection.namespace,
            volume.pvc
        );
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
        tell!("  A safety backup keeps the current data for a week.");
    } else {
        tell!("  There is no safety backup, so this cannot be undone.");
    }
}
