//! Runs `protect --all -A` for the chart's CronJob. It creates the policies and schedules that need no decision, and
//! leaves the others to a user (`docs/design/plugin.md#automatic-protection`).

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use holdfast_api::{DeletedSnapshot, Snapshot, SnapshotPolicy, names};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::backups::{catalog, snapshots};
use crate::client::any_object::AnyObject;
use crate::client::connect::Connection;
use crate::client::patch::RequestMode;
use crate::client::text::printable;
use crate::client::{clock, objects};
use crate::commands::protect::Args;
use crate::commands::protect::plan::PolicyPlan;
use crate::commands::protect::state::NamespaceState;
use crate::diagnosis::inventory;
use crate::protection::auto::AutoProtect;
use crate::protection::new_policy::keep_arguments;
use crate::terminal::output::print;
use crate::workloads::namespaces;
use crate::workloads::pvc_group::backs_up;

/// Keeps one namespace from using up the deadline of the chart's Job.
const NAMESPACE_TIMEOUT: Duration = Duration::from_secs(30);

/// What a run has attempted in all namespaces.
#[derive(Default)]
struct Attempts {
    /// A policy was created, or a namespace already has all its policies.
    any_succeeded: bool,
    any_failed: bool,
}

/// Protects the selected namespaces one at a time, and prints what it creates and what it leaves out.
///
/// # Errors
/// If a value is invalid, the namespaces cannot be listed, the repository does not exist or allows none of them, or every
/// attempt fails and no namespace is protected. Any other problem of a namespace is only printed, and `doctor` reports
/// its PVCs after a day.
pub async fn run(connection: &Connection, args: &Args, settings: &AutoProtect) -> Result<String> {
    let args = &Args {
        repository: Some(settings.repository_argument()),
        schedule: settings.schedule.clone(),
        keep: keep_arguments(&settings.retention),
        ..args.clone()
    };
    super::describe_settings(args).context("correct the Helm value autoProtect.schedule")?;

    let repository = AnyObject::named(connection, &settings.repository_argument())
        .await
        .context("cannot read the repository in the Helm value autoProtect.repository")?;

    let mut selected = namespaces::labels(connection).await?;
    selected.retain(|name, labels| settings.selects(name, labels) && !inventory::is_opted_out(labels));
    let is_allowed = selected.iter().any(|(name, labels)| {
        repository
            .get()
            .is_some_and(|repository| catalog::may_use(repository, name, Some(labels)))
    });
    ensure!(
        is_allowed || selected.is_empty(),
        "repository {} allows none of the selected namespaces: correct its spec.allowedNamespaces, or the Helm value \
         autoProtect.namespaceSelector",
        settings.repository
    );

    let mut attempts = Attempts::default();
    for name in selected.into_keys() {
        let connection = connection.in_namespace(&name);
        let result = tokio::time::timeout(
            NAMESPACE_TIMEOUT,
            Box::pin(protect(&connection, args, settings, &mut attempts)),
        )
        .await;
        let result = result.context("the API server did not answer in time").flatten();
        attempts.any_failed |= result.is_err();
        for line in result.unwrap_or_else(|error| vec![format!("{error:#}")]) {
            print(&format!("Namespace {name}: {}\n", printable(&line)))?;
        }
    }

    ensure!(
        attempts.any_succeeded || !attempts.any_failed,
        "every attempt to protect a PVC failed, for the reasons above"
    );
    Ok(String::new())
}

/// Protects one namespace, and returns the lines to print.
async fn protect(
    connection: &Connection,
    args: &Args,
    settings: &AutoProtect,
    attempts: &mut Attempts,
) -> Result<Vec<String>> {
    let namespace = Some(connection.namespace.as_str());
    let mut pvcs: Vec<PersistentVolumeClaim> = objects::list(connection, namespace, None).await?;
    pvcs.retain(inventory::needs_backups);
    if pvcs.is_empty() {
        return Ok(Vec::new());
    }
    if !may_have_work(connection, &pvcs).await? {
        attempts.any_succeeded = true;
        return Ok(Vec::new());
    }

    let plan = super::read(connection, args).await?;
    let mut lines = [plan.notes, plan.problems].concat();
    for mut planned in plan.policies {
        let is_automatic = planned.policy.patch.is_none() || may_lack_schedule(&planned.policy.object);
        if !is_automatic {
            continue;
        }
        let Some(schedule) = &mut planned.schedule else {
            continue;
        };

        // The role cannot create Snapshots, so the schedule takes the first backup.
        schedule.object.spec.schedule.run_on_create = true;
        planned
            .policy
            .object
            .labels_mut()
            .insert(names::AUTO_PROTECTED_LABEL.to_owned(), "true".to_owned());

        let pvcs = planned.pvcs.join(", ");
        if let Err(reason) = check(&plan.state, &planned, settings, clock::now()) {
            lines.push(format!("Skipped PVC {pvcs}: {reason:#}"));
            continue;
        }

        let created = create(connection, &planned).await;

        attempts.any_succeeded |= created.is_ok();
        attempts.any_failed |= created.is_err();
        lines.push(match created {
            Ok(_) => format!("Policy {} now backs up PVC {pvcs}.", planned.name()),
            Err(error) => format!("Cannot protect PVC {pvcs}: {error:#}"),
        });
    }
    Ok(lines)
}

/// Writes the objects after a dry run, so that a rejected schedule cannot leave a policy that never runs.
async fn create(connection: &Connection, planned: &PolicyPlan) -> Result<SnapshotPolicy> {
    planned.write(connection, RequestMode::DryRun).await?;
    planned.write(connection, RequestMode::Persist).await
}

/// Whether a PVC may lack a policy or schedule. This check avoids listing the Snapshots and pods of a protected
/// namespace on every run.
async fn may_have_work(connection: &Connection, pvcs: &[PersistentVolumeClaim]) -> Result<bool> {
    let namespace = Some(connection.namespace.as_str());
    let mut policies: Vec<SnapshotPolicy> = objects::list(connection, namespace, None).await?;
    policies.retain(|policy| !may_lack_schedule(policy));
    Ok(pvcs
        .iter()
        .any(|pvc| !policies.iter().any(|policy| backs_up(&policy.spec, pvc))))
}

/// Whether an earlier run may have been interrupted after it created the policy.
fn may_lack_schedule(policy: &SnapshotPolicy) -> bool {
    policy.labels().contains_key(names::AUTO_PROTECTED_LABEL)
        && policy
            .status
            .as_ref()
            .is_none_or(|status| status.last_successful_snapshot.is_none())
}

/// Fails with the reason why the policy has to wait, or needs a user's decision. Performs no I/O.
fn check(state: &NamespaceState, planned: &PolicyPlan, settings: &AutoProtect, now: Timestamp) -> Result<()> {
    let mut created = planned
        .pvcs
        .iter()
        .filter_map(|pvc| state.pvc(pvc)?.creation_timestamp());
    ensure!(
        created.all(|time| now.duration_since(time.0) >= settings.grace_period),
        "the grace period of {:#} has not ended",
        settings.grace_period
    );

    for (repository, listing) in state.inventory.listings(&state.namespace) {
        ensure!(
            listing.is_complete(),
            "the backups in repository {repository} are not all listed yet"
        );
    }
    ensure!(
        !has_earlier_backups(state, planned),
        "it has earlier backups, which a user may want to restore first"
    );

    let mut policies_of_workload = planned.pvcs.iter().filter_map(|pvc| {
        let workload = state.inventory.workload_of(&state.namespace, pvc)?;
        state
            .inventory
            .policy_of_workload(&state.namespace, &workload.name)
    });
    ensure!(
        policies_of_workload.all(|policy| policy.intended_hooks().is_none()),
        "its workload's policy has hooks, which a second policy would lack"
    );
    Ok(())
}

/// Whether a backup, even a deleted one, is of one of the PVCs or of a policy with this name, which a recovery needs.
fn has_earlier_backups(state: &NamespaceState, planned: &PolicyPlan) -> bool {
    let listed = state
        .inventory
        .iter::<Snapshot>()
        .filter_map(|snapshot| Some((snapshots::pvc(snapshot), snapshots::identity(snapshot)?)));
    let deleted = state
        .inventory
        .iter::<DeletedSnapshot>()
        .map(|entry| (entry.spec.snapshot.pvc.as_deref(), &entry.spec.snapshot.identity));
    planned.pruning_warning.is_some()
        || listed.chain(deleted).any(|(pvc, identity)| {
            identity.username == planned.name() || planned.pvcs.iter().any(|name| pvc == Some(name.as_str()))
        })
}
