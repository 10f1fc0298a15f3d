//! `kubectl holdfast backup`: backs up the selected SnapshotPolicies now.

use anyhow::{Result, anyhow, ensure};
use holdfast_api::SnapshotPolicy;
use holdfast_api::terminating::TerminatingPvc;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::backups::selected_policy::SelectedPolicy;
use crate::backups::selection::Selection;
use crate::client::connect::Connection;
use crate::client::objects::{self, Scope};
use crate::terminal::backup::{BackupOptions, back_up};
use crate::terminal::output::print;
use crate::terminal::quota;
use crate::terminal::submit::Flags;
use crate::terminal::transcript::warn;
use crate::workloads::volumes::ensure_not_terminating;

const EXAMPLES: &str = "Examples:
  kubectl holdfast backup wiki
  kubectl holdfast backup wiki --pin --description 'before the upgrade'
  kubectl holdfast backup -A -l tier=database
  kubectl holdfast backup wiki --dry-run -o yaml";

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

/// Succeeds only if every source was backed up to every repository. A PVC that is being deleted stops only the backups of
/// its own policies.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let Targets { mut policies, pvc } = match &args.policy {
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

    // The operator blocks these backups too, so a user who may not list PVCs gets the same error later.
    let mut terminating =
        objects::list::<PersistentVolumeClaim>(connection, args.scope.namespace(connection), None)
            .await
            .unwrap_or_default();
    terminating.retain(|claim| {
        TerminatingPvc::of(claim).is_some_and(|claim| options.pvc.is_none_or(|name| name == claim.name))
            && policies.iter().any(|policy| has_source(policy, claim))
    });
    let is_blocked = |policy: &mut SnapshotPolicy| terminating.iter().any(|claim| has_source(policy, claim));
    for policy in policies.extract_if(.., is_blocked) {
        if options.pvc.is_none() && policy.active_pvcs().len() > 1 {
            warn(&format!(
                "no PVC of SnapshotPolicy {} was backed up. Name each of its other PVCs as pvc/NAME to back it up",
                policy.name_any()
            ));
        }
    }

    let result = if policies.is_empty() {
        Ok(String::new())
    } else {
        quota::warn_before_backups(connection, &policies).await;
        back_up(connection, &policies, &options, &args.flags).await
    };
    let Err(refusal) = ensure_not_terminating(&terminating) else {
        return result;
    };

    print(&result.map_err(|error| anyhow!("{error:#}\n{refusal}"))?)?;
    Err(refusal)
}

/// Whether the policy would back up the PVC if it were not being deleted.
fn has_source(policy: &SnapshotPolicy, pvc: &PersistentVolumeClaim) -> bool {
    policy.metadata.namespace == pvc.metadata.namespace
        && policy.active_pvcs().contains(&pvc.name_any().as_str())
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
