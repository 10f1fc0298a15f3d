//! `kubectl holdfast rollback`: stops the workloads that use some PVCs, backs the PVCs up, restores their backups
//! exactly, and starts the workloads again (`docs/design/plugin.md#rollback`).
//!
//! Only [`execute`] changes a workload or a volume. The other modules check everything that can be known before.

mod conflicts;
mod execute;
mod gitops;
mod permissions;
mod plan;
mod resume;
mod select;
#[cfg(test)]
mod tests;

use anyhow::Result;
use jiff::SignedDuration;

use self::execute::Rollback;
use self::select::Volume;
use crate::client::connect::Connection;
use crate::client::failure::{Code, failure};
use crate::client::restore_user::RestoreUser;
use crate::client::rollback_plan::{Request, RollbackPlan};
use crate::client::source::Selection;
use crate::client::workload::{self, Workload};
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
    /// How long to wait in all, such as 30m. Unlimited by default. Run the command again to resume.
    #[arg(long, value_name = "DURATION")]
    timeout: Option<SignedDuration>,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
}

/// Plans a rollback or finds an interrupted one, asks for confirmation, and carries it out.
///
/// # Errors
/// An error before the confirmation changes nothing. After a failed step, the workloads are started again only if all
/// volumes are known to be unchanged. After a timeout or a lost connection, they stay stopped until the command is run
/// again.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let deadline = args.timeout.and_then(submit::deadline);
    let mut request = Request::new(&args.backup, &args.user);
    request
        .flags
        .extend(args.no_safety_backup.then(|| "--no-safety-backup".to_owned()));
    permissions::check_rbac(connection, !args.no_safety_backup).await?;
    let volumes = select::volumes(connection, &args.backup).await?;
    let pvcs = Vec::from_iter(volumes.iter().map(|volume| volume.pvc.as_str()));
    let workloads = workload::find(connection, &pvcs).await?;
    conflicts::check(connection, &workloads, &pvcs).await?;
    let plan = match resume::earlier_plan(connection, &workloads, &pvcs)? {
        Some(earlier) if resume::continues(connection, earlier, &request).await? => {
            tell!("Resuming an interrupted rollback.");
            earlier.clone()
        }
        earlier => {
            if args.yes {
                volumes.iter().try_for_each(reject_dump)?;
            }
            let volumes = plan::volumes(connection, args, &volumes, earlier, deadline).await?;
            RollbackPlan { request, volumes }
        }
    };
    permissions::check_admission(connection, &workloads, &plan).await?;
    describe(connection, &volumes, &workloads, &plan);
    prompt::confirm(&format!("Roll back {}?", pvcs.join(", ")), args.yes)?;
    Rollback {
        connection,
        workloads,
        plan,
        deadline,
        // A single Restore checks its volume itself before it writes.
        checks_after_stop: volumes.len() > 1 && volumes.iter().any(|volume| volume.is_exclusive),
    }
    .run()
    .await
}

/// Fails if the backup may contain only a dump. Hooks that pause an application have a counterpart that resumes it.
fn reject_dump(volume: &Volume) -> Result<()> {
    let mut hooks = volume.source.policy.iter().flat_map(|policy| &policy.spec.hooks);
    let may_dump = hooks.any(|hooks| !hooks.before_snapshot.is_empty() && hooks.after_snapshot.is_empty());
    let Some(rules) = restore_check::excluded_rules(&volume.source).filter(|_| may_dump && !volume.is_block)
    else {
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

fn describe(connection: &Connection, volumes: &[Volume], workloads: &[Workload], plan: &RollbackPlan) {
    let policy = volumes.first().and_then(|volume| volume.source.policy.as_ref());
    let mut others = policy.map(|policy| policy.reported_pvcs()).unwrap_or_default();
    others.retain(|pvc| !plan.pvcs().contains(pvc));
    if !others.is_empty() {
        transcript::warn(&format!(
            "the policy's other PVCs keep their current data: {}.",
            others.join(", ")
        ));
    }
    for planned in &plan.volumes {
        let pvc = &planned.pvc;
        let effect = if volumes.iter().any(|volume| volume.pvc == *pvc && volume.is_block) {
            "The whole block volume is OVERWRITTEN."
        } else {
            "Files are OVERWRITTEN, and files that are not in the backup are DELETED."
        };
        tell!(
            "This returns PVC {}/{pvc} to the backup of {:.0}. {effect}",
            connection.namespace,
            planned.backup_time
        );
    }
    for workload in workloads {
        tell!("  All pods of {} are stopped meanwhile.", workload.title());
    }
    match plan.undone_by() {
        Some(_) => tell!("  A safety backup keeps the current data for a week."),
        None => tell!("  There is no safety backup, so this cannot be undone."),
    }
}
