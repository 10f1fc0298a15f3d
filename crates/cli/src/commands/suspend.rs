//! `kubectl holdfast suspend` and `resume`: set the `suspend` field of policies, schedules and repositories.

use anyhow::{Result, bail, ensure};
use holdfast_api::{
    ClusterRepository, Repository, RepositoryReplication, RepositoryReplicationSpec, RepositorySpec,
    SnapshotPolicy, SnapshotPolicySpec, SnapshotSchedule, SnapshotScheduleSpec,
};
use holdfast_core::command::{Command, Operand as _};
use kube::api::ListParams;
use kube::{Resource as _, ResourceExt as _};

use crate::backups::selected_policy::SelectedPolicy;
use crate::client::any_object::AnyObject;
use crate::client::connect::{Connection, list_matching};
use crate::client::kinds::Kind;
use crate::client::objects::{self, Scope};
use crate::client::patch::MergePatch;
use crate::terminal::output::{self, Output, print};
use crate::terminal::prompt;

const EXAMPLES: &str = "Examples:
  kubectl holdfast suspend wiki                # no backups and no pruning
  kubectl holdfast suspend schedule/wiki       # manual backups still run
  kubectl holdfast suspend repository/backups  # no backups and no deletions
  kubectl holdfast resume -A -l tier=database  # all matching policies";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Name of a SnapshotPolicy, or KIND/NAME such as schedule/NAME, repository/NAME or deployment/NAME.
    #[arg(required_unless_present = "selector", conflicts_with_all = ["selector", "all_namespaces"])]
    object: Option<String>,
    #[command(flatten)]
    scope: Scope,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// Which of the two commands runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Suspend,
    Resume,
}

/// Patches the selected objects one at a time, and stops at the first error.
pub async fn run(connection: &Connection, args: &Args, action: Action) -> Result<String> {
    let selected = match &args.object {
        Some(argument) => vec![named(connection, argument).await?],
        None => policies(connection, &args.scope).await?,
    };
    ensure!(
        !selected.is_empty(),
        "there is no SnapshotPolicy {}",
        args.scope.describe(connection)
    );

    let mut patched = Vec::new();
    for object in selected {
        let kind = object.kind;
        let namespace = object.meta().namespace.as_deref();
        let patch = patch(kind, action)?;
        if !kind.namespaced {
            prompt::warn_of_shared_change(&object.name_any());
        }
        patched.push(
            kind.patch(connection, namespace, &object.name_any(), &patch)
                .await?,
        );

        if !args.output.is_structured() {
            let verb = match action {
                Action::Suspend => "Suspended",
                Action::Resume => "Resumed",
            };
            let name = object.object_name();
            print(&format!("{verb} {}\n", name.arguments()))?;
            if action == Action::Suspend && args.object.is_some() {
                print(&format!(
                    "To resume it: {}\n",
                    Command::new("resume").object(&name)
                ))?;
            }
        }
    }

    if args.output.is_structured() {
        return args.output.serialize(&output::list(&patched));
    }
    Ok(String::new())
}

/// The named object, or else the policy of the named PVC or workload.
async fn named(connection: &Connection, argument: &str) -> Result<AnyObject> {
    let found = AnyObject::named(connection, argument).await;
    if found.is_err()
        && let Some(target) = SelectedPolicy::through_pvcs(connection, argument).await?
    {
        return AnyObject::named(connection, &target.whole()?.name_any()).await;
    }
    found
}

/// The selected policies, including those that cannot be decoded.
async fn policies(connection: &Connection, scope: &Scope) -> Result<Vec<AnyObject>> {
    let kind = Kind::named("policy")?;
    let namespace = scope.namespace(connection);
    let params = ListParams::default().labels(scope.selector.as_deref().unwrap_or_default());
    let found = list_matching(&kind.api(connection, namespace), params)
        .await
        .map_err(|error| objects::failed("list", &kind.resource.plural, namespace, error))?;
    Ok(found
        .into_iter()
        .map(|object| AnyObject::decode(kind, object))
        .collect())
}

fn patch(kind: &Kind, action: Action) -> Result<MergePatch> {
    let suspend = action == Action::Suspend;
    Ok(if kind.is::<SnapshotPolicy>() {
        MergePatch::flag(|spec: &mut SnapshotPolicySpec| &mut spec.suspend, suspend)
    } else if kind.is::<SnapshotSchedule>() {
        MergePatch::flag(
            |spec: &mut SnapshotScheduleSpec| &mut spec.schedule.suspend,
            suspend,
        )
    } else if kind.is::<Repository>() || kind.is::<ClusterRepository>() {
        MergePatch::flag(|spec: &mut RepositorySpec| &mut spec.suspend, suspend)
    } else if kind.is::<RepositoryReplication>() {
        MergePatch::flag(|spec: &mut RepositoryReplicationSpec| &mut spec.suspend, suspend)
    } else {
        bail!(
            "a {} cannot be suspended: name a policy, schedule or repository",
            kind.name
        )
    })
}
