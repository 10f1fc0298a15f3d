//! `kubectl holdfast suspend` and `resume`: set the `suspend` field of policies, schedules and repositories.

use anyhow::{Result, bail, ensure};
use kube::ResourceExt as _;
use kube::api::{ListParams, Patch, PatchParams};
use serde_json::json;

use crate::client::MANAGER;
use crate::client::connect::{Connection, list_matching};
use crate::client::kinds::Kind;
use crate::client::objects::{self, Scope};
use crate::terminal::output::{self, Output, print};

const EXAMPLES: &str = "Examples:
  kubectl holdfast suspend photos                  # no backups and no pruning
  kubectl holdfast suspend schedule/photos-nightly # manual backups still run
  kubectl holdfast suspend repository/backups      # no backups and no deletions
  kubectl holdfast resume -A -l tier=database      # all matching policies";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Name of a SnapshotPolicy, or KIND/NAME such as schedule/NAME or repository/NAME.
    #[arg(required_unless_present = "selector", conflicts_with_all = ["selector", "all_namespaces"])]
    object: Option<String>,
    #[command(flatten)]
    scope: Scope,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// Runs `suspend`, or `resume` if `suspend` is false.
pub async fn run(connection: &Connection, args: &Args, suspend: bool) -> Result<String> {
    let (kind, selected) = match &args.object {
        Some(argument) => Kind::get(connection, argument)
            .await
            .map(|(kind, object)| (kind, vec![object]))?,
        None => {
            let kind = Kind::named("policy")?;
            let namespace = args.scope.namespace(connection);
            let params = ListParams::default().labels(args.scope.selector.as_deref().unwrap_or_default());
            let found = list_matching(&kind.api(connection, namespace), params).await;
            (
                kind,
                found.map_err(|error| objects::failed("list", &kind.resource.plural, namespace, error))?,
            )
        }
    };
    ensure!(
        !selected.is_empty(),
        "there is no SnapshotPolicy {}",
        args.scope.describe(connection)
    );
    let patch = Patch::Merge(match kind.name.as_str() {
        "SnapshotSchedule" => json!({ "spec": { "schedule": { "suspend": suspend } } }),
        "SnapshotPolicy" | "Repository" | "ClusterRepository" | "RepositoryReplication" => {
            json!({ "spec": { "suspend": suspend } })
        }
        other => bail!("a {other} cannot be suspended: name a policy, schedule or repository"),
    });
    let params = PatchParams::apply(MANAGER);
    let mut patched = Vec::new();
    for object in selected {
        let namespace = object.metadata.namespace.as_deref();
        let result = kind
            .api(connection, namespace)
            .patch(&object.name_any(), &params, &patch)
            .await;
        patched
            .push(result.map_err(|error| objects::failed("patch", &kind.resource.plural, namespace, error))?);
        if !args.output.is_structured() {
            let verb = if suspend { "Suspended" } else { "Resumed" };
            print(&format!("{verb} {}\n", kind.argument(&object)))?;
        }
    }
    if args.output.is_structured() {
        return args.output.serialize(&output::list(&patched));
    }
    Ok(String::new())
}
