//! `kubectl holdfast backup`: creates a Snapshot for each selected SnapshotPolicy and waits for the backups.

use anyhow::{Result, ensure};
use holdfast_api::{Snapshot, SnapshotPolicy, names};
use kube::ResourceExt as _;
use serde_json::{Value, json};

use crate::connect::Connection;
use crate::objects::{self, Scope};
use crate::submit::{self, Flags};
use crate::target::Target;

const EXAMPLES: &str = "Examples:
  kubectl holdfast backup photos
  kubectl holdfast backup photos --pin --description 'before the upgrade'
  kubectl holdfast backup -A -l tier=database
  kubectl holdfast backup photos --dry-run -o yaml";

/// Arguments of `backup`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Name of the SnapshotPolicy.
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

/// Runs `backup`. Succeeds only if every source was backed up to every repository.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let policies: Vec<SnapshotPolicy> = match &args.policy {
        Some(name) => vec![objects::get(connection, &Target::policy(name, &connection.namespace)?).await?],
        None => args.scope.list(connection).await?,
    };
    ensure!(
        !policies.is_empty(),
        "there is no SnapshotPolicy {}",
        args.scope.describe(connection)
    );
    let manifests = policies
        .iter()
        .map(|policy| manifest(policy, args))
        .collect::<Result<Vec<_>>>()?;
    if args.flags.dry_run.is_some() {
        return args.flags.preview::<Snapshot>(connection, &manifests).await;
    }
    let mut created: Vec<Snapshot> = Vec::new();
    for manifest in &manifests {
        created.push(submit::create(connection, manifest, false).await?);
    }
    if !args.flags.wait {
        return args.flags.report(&created);
    }
    let (deadline, mut finished) = (args.flags.deadline(), Vec::new());
    for snapshot in created {
        let namespace = snapshot.namespace();
        let siblings = format!(
            "{}={}",
            names::REQUESTED_BY_LABEL,
            snapshot.uid().unwrap_or_default()
        );
        finished.push(submit::wait(connection, snapshot, deadline, true).await?);
        // The operator adds a Snapshot for each further source and repository of the policy.
        for sibling in objects::list(connection, namespace.as_deref(), Some(&siblings)).await? {
            finished.push(submit::wait(connection, sibling, deadline, true).await?);
        }
    }
    args.flags.report(&finished)
}

fn manifest(policy: &SnapshotPolicy, args: &Args) -> Result<Value> {
    let (name, namespace) = (policy.name_any(), policy.namespace().unwrap_or_default());
    ensure!(
        !policy.spec.suspend,
        "SnapshotPolicy {name} is suspended: run `kubectl holdfast resume {name} -n {namespace}` first"
    );
    let mut spec = json!({ "policyRef": { "name": name } });
    if args.pin {
        spec["pin"] = json!(true);
    }
    if let Some(description) = &args.description {
        spec["description"] = json!(description);
    }
    Ok(args.flags.manifest("Snapshot", &namespace, &name, spec))
}
