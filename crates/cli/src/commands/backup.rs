//! `kubectl holdfast backup`: backs up the selected SnapshotPolicies now.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow, ensure};
use holdfast_api::SnapshotPolicy;
use holdfast_api::terminating::TerminatingPvc;
use holdfast_cache::keys::ObjectKey;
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
  kubectl holdfast backup wiki postgres
  kubectl holdfast backup --all
  kubectl holdfast backup wiki --pin --description 'before the upgrade'
  kubectl holdfast backup -A -l tier=database
  kubectl holdfast backup wiki --dry-run -o yaml";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// SnapshotPolicies, or PVCs or workloads (KIND/NAME) that they back up.
    #[arg(id = "policy", value_name = "POLICY", required_unless_present_any = ["selector", "all"], conflicts_with_all = ["selector", "all_namespaces"])]
    policies: Vec<String>,
    /// Back up every policy that is not suspended.
    #[arg(long, conflicts_with_all = ["policy", "selector"])]
    all: bool,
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
    let (mut policies, pvcs) = if args.policies.is_empty() {
        (args.scope.list(connection).await?, BTreeMap::new())
    } else {
        select(connection, &args.policies).await?
    };
    if args.all && policies.iter().any(|policy| !policy.spec.suspend) {
        for policy in policies.extract_if(.., |policy| policy.spec.suspend) {
            let key = ObjectKey::of(&policy);
            warn(&format!("SnapshotPolicy {key} is suspended, so it is left out."));
        }
    }
    ensure!(
        policies.len() <= 1 || args.flags.name.is_none(),
        "--name can name only one backup: select one policy"
    );
    ensure!(
        !policies.is_empty(),
        "there is no SnapshotPolicy {}",
        args.scope.describe(connection)
    );

    let options = BackupOptions {
        pvcs,
        pin: args.pin,
        description: args.description.as_deref(),
    };

    // The operator blocks these backups too, so a user who may not list PVCs gets the same error later.
    let mut terminating =
        objects::list::<PersistentVolumeClaim>(connection, args.scope.namespace(connection), None)
            .await
            .unwrap_or_default();
    let has_source = |policy: &SnapshotPolicy, claim: &PersistentVolumeClaim| {
        let name = claim.name_any();
        policy.metadata.namespace == claim.metadata.namespace
            && policy.active_pvcs().contains(&name.as_str())
            && options.pvc(policy).is_none_or(|only| *only == name)
    };
    terminating.retain(|claim| {
        TerminatingPvc::of(claim).is_some() && policies.iter().any(|policy| has_source(policy, claim))
    });
    let is_blocked = |policy: &mut SnapshotPolicy| terminating.iter().any(|claim| has_source(policy, claim));
    for policy in policies.extract_if(.., is_blocked) {
        if options.pvc(&policy).is_none() && policy.active_pvcs().len() > 1 {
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

/// The policies that the arguments select, each once, and the value of [`BackupOptions::pvcs`].
async fn select(
    connection: &Connection,
    arguments: &[String],
) -> Result<(Vec<SnapshotPolicy>, BTreeMap<String, String>)> {
    let mut policies = Vec::<SnapshotPolicy>::new();
    let mut pvcs = BTreeMap::new();
    for argument in arguments {
        let mut targets = Selection::named(argument)
            .policies_of_workload(connection)
            .await?;
        if targets.is_empty() {
            targets.push(SelectedPolicy::get(connection, argument).await?);
        }

        let is_single = targets.len() == 1;
        for target in targets {
            let name = target.policy.name_any();
            let pvc = if is_single {
                target.single_pvc().map(str::to_owned)
            } else {
                None
            };
            if policies.iter().all(|policy| policy.name_any() != name) {
                pvcs.extend(pvc.map(|pvc| (name, pvc)));
                policies.push(target.policy);
            } else if pvcs.get(&name) != pvc.as_ref() {
                // Only a run of the whole policy can have several PVCs.
                pvcs.remove(&name);
            }
        }
    }
    Ok((policies, pvcs))
}
