//! `kubectl holdfast backup`: backs up the selected SnapshotPolicies now.

use anyhow::{Result, ensure};
use holdfast_api::SnapshotPolicy;

use crate::backups::selected_policy::SelectedPolicy;
use crate::backups::selection::Selection;
use crate::client::connect::Connection;
use crate::client::objects::Scope;
use crate::terminal::backup::{BackupOptions, back_up};
use crate::terminal::quota;
use crate::terminal::submit::Flags;

const EXAMPLES: &str = "Examples:
  kubectl holdfast backup photos
  kubectl holdfast backup photos --pin --description 'before the upgrade'
  kubectl holdfast backup -A -l tier=database
  kubectl holdfast backup photos --dry-run -o yaml";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The SnapshotPolicy, or a PVC or a workload (KIND/NAME) that it backs up.
    #[arg(required_unless_present = "selector", conflicts_with_all = ["selector", "all_namespaces"])]
    policy: Option<String>,
    #[command(flatten)]
    scope: Scope,
    /// Exempt the backup from retention.
    #[arg(long)]
    pin: bool,
    /// Text to store with the backup.
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    #[command(flatten)]
    flags: Flags,
}

/// Succeeds only if every source was backed up to every repository.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let Targets { policies, pvc } = match &args.policy {
        Some(argument) => select(connection, argument).await?,
        None => Targets {
            policies: args.scope.list(connection).await?,
            pvc: None,
        },
    };
    ensure!(
        !policies.is_empty(),
        "there is no SnapshotPolicy {}",
        args.scope.describe(connection)
    );

    let options = BackupOptions {
        pvc: pvc.as_deref(),
        pin: args.pin,
        description: args.description.as_deref(),
    };
    quota::warn_before_backups(connection, &policies).await;
    back_up(connection, &policies, &options, &args.flags).await
}

/// What to back up.
struct Targets {
    policies: Vec<SnapshotPolicy>,
    /// Set if the argument names only one of a policy's PVCs.
    pvc: Option<String>,
}

async fn select(connection: &Connection, argument: &str) -> Result<Targets> {
    let mut all = Selection::named(argument)
        .policies_of_workload(connection)
        .await?;
    if all.len() > 1 {
        let policies = all.into_iter().map(|target| target.policy).collect();
        return Ok(Targets { policies, pvc: None });
    }

    let target = match all.pop() {
        Some(target) => target,
        None => SelectedPolicy::get(connection, argument).await?,
    };
    let pvc = target.single_pvc().map(str::to_owned);
    Ok(Targets {
        policies: vec![target.policy],
        pvc,
    })
}
