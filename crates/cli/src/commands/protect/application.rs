//! Plans the policies for several workloads whose data must match (`docs/design/plugin.md#applications`). Performs no I/O.

use std::collections::BTreeSet;

use anyhow::Result;
use holdfast_api::shared::schedule_seed;
use holdfast_api::{Snapshot, SnapshotPolicy};
use holdfast_core::command::Command;
use holdfast_core::schedule::cron;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use super::Args;
use super::plan::{self, Plan, PolicyPlan};
use super::state::NamespaceState;
use crate::backups::{order, snapshots};
use crate::workloads::pvc_group::{Group, backs_up};

/// Like [`plan::for_groups`], but new workloads share a policy if they can, and otherwise a start time.
pub fn plan(state: &NamespaceState, args: &Args, groups: &[Group]) -> Result<Plan> {
    if groups.iter().filter(|group| group.is_workload).count() < 2 {
        return plan::for_groups(state, args, groups);
    }

    let groups = join(state, args, groups)?;
    let mut planned = plan::for_groups(state, args, &groups)?;
    let workloads = groups.iter().filter(|group| group.is_workload);
    let pvcs: Vec<_> = workloads
        .flat_map(|group| &group.pvcs)
        .filter_map(|name| state.pvc(name))
        .collect();
    let separate = policies_of(&planned, &pvcs);
    if separate.len() < 2 {
        return Ok(planned);
    }

    // The value of `H` depends on a schedule's name, so the schedules get the value of the first existing one.
    let schedules = separate.into_iter().flat_map(|plan| &plan.schedule);
    if let Some(first) = schedules.min_by_key(|schedule| schedule.patch.is_none()) {
        let times = &first.object.spec.schedule;
        let fixed = cron::substitute(&times.cron, &schedule_seed(&first.object));
        let new = Args {
            schedule: Some(fixed.unwrap_or_else(|_| times.cron.clone())),
            timezone: times.timezone.clone(),
            ..args.clone()
        };
        let changed = Args {
            schedule: args.schedule.as_ref().and(new.schedule.clone()),
            ..args.clone()
        };
        planned = plan::with_new_settings(state, &changed, &new, &groups)?;
    }
    planned
        .policies
        .iter_mut()
        .for_each(|plan| avoid_jitter(state, plan));

    let note = explain(&policies_of(&planned, &pvcs), args, &state.namespace);
    planned.notes.push(note);
    Ok(planned)
}

/// Whether the policy's first run may have read files before it had captured a database, of which it did not know yet.
pub fn has_only_unordered_run(state: &NamespaceState, policy: &SnapshotPolicy) -> bool {
    let name = policy.name_any();
    let mut own: Vec<_> = state.inventory.iter::<Snapshot>().collect();
    own.retain(|backup| snapshots::policy(backup) == Some(&name) && snapshots::is_available(backup));
    let is_first = |backup: &Snapshot| snapshots::stats(backup).is_some_and(|stats| stats.first_of_source);

    own.iter().filter(|backup| is_first(backup)).any(|database| {
        // A live database is captured when its backup ends.
        let captured = database
            .status
            .as_ref()
            .and_then(|status| status.data_time.or(status.timing.as_ref()?.end_time));
        let mut later = own
            .iter()
            .filter(|other| snapshots::pvc(other) == snapshots::pvc(database) && !is_first(other));
        let mut run = own
            .iter()
            .filter(|other| snapshots::run(other) == snapshots::run(database));
        later.next().is_none()
            && run.any(|files| order::comes_first(database, files) && snapshots::data_time(files) < captured)
    })
}

/// Merges the workloads that would each get a new policy with the same copy method and the same root setting.
fn join(state: &NamespaceState, args: &Args, groups: &[Group]) -> Result<Vec<Group>> {
    let mut joined: Vec<(Option<_>, Group)> = Vec::new();
    for group in groups {
        let settings = match &plan::for_groups(state, args, std::slice::from_ref(group))?.policies[..] {
            [only] if group.is_workload && only.policy.patch.is_none() => {
                Some((only.policy.object.spec.copy_method, only.requests_root))
            }
            _ => None,
        };

        let mut group = group.clone();
        if let Some((_, first)) = joined
            .iter_mut()
            .find(|(other, _)| other.is_some() && *other == settings)
        {
            *first = std::mem::take(first).merge(group);
            continue;
        }
        if settings.is_some() {
            // A Deployment and a StatefulSet can have the same name.
            group.name = state.free_name(
                &group.name,
                &joined.iter().map(|(_, it)| it.name.clone()).collect(),
            );
        }
        joined.push((settings, group));
    }
    Ok(joined.into_iter().map(|(_, group)| group).collect())
}

/// The planned policies that back up one of the `pvcs`.
fn policies_of<'a>(planned: &'a Plan, pvcs: &[&PersistentVolumeClaim]) -> Vec<&'a PolicyPlan> {
    let is_wanted = |plan: &&PolicyPlan| pvcs.iter().any(|pvc| backs_up(&plan.policy.object.spec, pvc));
    planned.policies.iter().filter(is_wanted).collect()
}

/// A repository's default jitter would delay each new schedule by another time.
fn avoid_jitter(state: &NamespaceState, plan: &mut PolicyPlan) {
    let repositories = plan.policy.object.spec.repository_refs();
    let mut defaults = repositories.filter_map(|it| {
        state
            .find_repository(it)?
            .repository_spec()?
            .schedule_defaults
            .as_ref()
    });
    if defaults.any(|defaults| defaults.jitter.is_some())
        && let Some(schedule) = plan.schedule.as_mut().filter(|schedule| schedule.patch.is_none())
    {
        schedule.object.spec.schedule.jitter = Some("0s".to_owned());
    }
}

/// Says why the `plans` are separate and, if only their existence keeps them so, how to join them.
fn explain(plans: &[&PolicyPlan], args: &Args, namespace: &str) -> String {
    let names = |wanted: &dyn Fn(&PolicyPlan) -> bool| -> Vec<_> {
        plans
            .iter()
            .filter(|plan| wanted(plan))
            .map(|plan| plan.name())
            .collect()
    };
    let method = |plan: &PolicyPlan| format!("{:?}", plan.policy.object.spec.copy_method);
    let methods: BTreeSet<_> = plans.iter().map(|plan| method(plan)).collect();
    let as_root = names(&|plan| super::update::is_privileged(&plan.policy.object));
    let existing = names(&|plan| plan.policy.patch.is_some());

    let mut steps = String::new();
    let cause = if methods.len() > 1 {
        let each: Vec<_> = plans
            .iter()
            .map(|plan| format!("{} for {}", method(plan), plan.name()))
            .collect();
        format!(
            "a policy has one copy method, and they need {}",
            each.join(" and ")
        )
    } else if (1..plans.len()).contains(&as_root.len()) {
        format!("only policy {} backs up as root", as_root.join(", "))
    } else {
        let first = existing.first().copied().unwrap_or(plans[0].name());
        let others = names(&|plan| plan.name() != first).join(" ");
        let protect = Command::new("protect")
            .args(&args.targets)
            .option("--name", first);
        // Only by default does deleting a policy or schedule keep its backups.
        let cascades = names(&|plan| {
            plan.policy.object.spec.deletion.is_some()
                || plan
                    .schedule
                    .as_ref()
                    .is_none_or(|it| it.object.spec.deletion.is_some())
        });
        if cascades.is_empty() {
            steps = format!(
                " To join them, under the settings of policy {first}:\n    kubectl delete kopiasched,kopiasp {others} -n {namespace}\n    {}",
                protect.namespace(namespace)
            );
        }
        format!("policy {} already exists", existing.join(", "))
    };

    format!(
        "The workloads have the separate policies {}, because {cause}. Only the PVCs of one policy are captured in order, \
         so a restored row can lack its file.{steps}",
        names(&|_| true).join(", ")
    )
}
