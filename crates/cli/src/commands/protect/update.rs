//! Plans the changes that the flags of `protect` make to an existing policy and its schedule.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use holdfast_api::policy::{CopyMethod, SnapshotPolicySpec};
use holdfast_api::protection::Manager;
use holdfast_api::{SnapshotPolicy, SnapshotSchedule};
use holdfast_core::command::Command;
use holdfast_core::units;
use kube::ResourceExt as _;
use serde::Serialize;

use super::plan::{PlannedObject, PolicyPlan};
use super::sources::SourceChanges;
use super::state::NamespaceState;
use super::{Args, NIGHTLY, choose, create, describe_schedule};
use crate::backups::retention;
use crate::client::clock;
use crate::client::objects::{self, Object};
use crate::client::patch::MergePatch;
use crate::protection::repositories;
use crate::protection::schedule;

/// Plans the update of an existing policy. Only its sources and the settings that the flags name are changed.
pub fn plan(
    state: &NamespaceState,
    args: &Args,
    current: &SnapshotPolicy,
    sources: SourceChanges,
) -> Result<PolicyPlan> {
    let name = current.name_any();
    let schedule = schedule(state, args, current)?;
    let cron = schedule
        .as_ref()
        .map_or(NIGHTLY, |schedule| &schedule.object.spec.schedule.cron);

    let mut policy = with_flags(state, args, current)?;
    sources.apply(state, &mut policy.spec);
    let cache = if args.schedule.is_some() || args.repository.is_some() {
        create::cache_line(state, &mut policy.spec, cron)
    } else {
        String::new()
    };
    let policy = updated(args, current, policy)?;

    let pvcs: Vec<_> = policy
        .object
        .active_pvcs()
        .into_iter()
        .map(str::to_owned)
        .collect();
    let new = &policy.object.spec;
    let changes_retention = current.spec.retention != new.retention;
    let changed = changed_settings(&current.spec, new, &sources, schedule.as_ref());

    let mut summary = headline(&name, &pvcs, &changed);
    if let Some(schedule) = schedule.as_ref().filter(|schedule| schedule.changes()) {
        summary.push_str(&schedule_line(&schedule.object));
    }
    summary.push_str(&cache);
    if let Some(retention) = &new.retention
        && (changes_retention || args.schedule.is_some())
    {
        let keeps = choose::describe_retention(retention);
        summary.push_str(&format!("\n  Keeps: {keeps}"));
        summary.extend(choose::gap_note(retention, cron).map(|note| format!("\n{note}")));
    }
    summary.push_str(&suspension_notes(state, current));

    let may_prune = changes_retention
        && !args.keep.is_empty()
        && (state.has_backups(&name) || state.may_adopt_backups(current));
    let mut warnings = Vec::new();
    if may_prune {
        summary.push_str("\nNo backup is taken now, because it could displace an earlier one.");
        warnings.push(pruning_warning(state, &policy.object));
    }
    warnings.extend(create::adoption_warning(state, args, &sources.added));

    // A user who has left a long first backup may repeat the command, which must not upload everything again.
    let is_running = state.has_running_backup(&name);
    if is_running {
        let status = Command::new("status").namespace(&state.namespace);
        summary.push_str(&format!(
            "\nA backup is still running. To watch it:\n    {status}"
        ));
    }
    let needs_first_backup = !is_running && state.lacks_backups(current);

    Ok(PolicyPlan {
        takes_backup: !new.suspend && !may_prune && (policy.changes() || needs_first_backup),
        sources,
        summary,
        remarks: Vec::new(),
        requests_root: args.privileged == Some(true),
        pruning_warning: (!warnings.is_empty()).then(|| warnings.join("\n")),
        policy,
        schedule,
        pvcs,
    })
}

fn headline(name: &str, pvcs: &[String], changed: &[&str]) -> String {
    if changed.is_empty() {
        format!("The backup settings of policy {name} are unchanged.")
    } else {
        format!(
            "Policy {name} of PVC {} gets new settings: {}.",
            pvcs.join(", "),
            changed.join(", ")
        )
    }
}

fn schedule_line(schedule: &SnapshotSchedule) -> String {
    let times = &schedule.spec.schedule;
    let when = describe_schedule(&times.cron);
    match &times.timezone {
        Some(zone) => format!("\n  Schedule: {when} ({zone})"),
        None => format!("\n  Schedule: {when}"),
    }
}

/// The names of the settings that an update changes.
fn changed_settings(
    old: &SnapshotPolicySpec,
    new: &SnapshotPolicySpec,
    sources: &SourceChanges,
    schedule: Option<&PlannedObject<SnapshotSchedule>>,
) -> Vec<&'static str> {
    let settings = [
        ("sources", !sources.is_empty()),
        ("repository", old.repository != new.repository),
        ("copyMethod", old.copy_method != new.copy_method),
        ("retention", old.retention != new.retention),
        ("mover", old.mover != new.mover),
        ("schedule", schedule.is_some_and(PlannedObject::changes)),
    ];
    settings
        .into_iter()
        .filter_map(|(setting, changes)| changes.then_some(setting))
        .collect()
}

/// Plans a copy of the `first` policy and its schedule, for added PVCs that need another copy method.
pub fn plan_copy(
    state: &NamespaceState,
    args: &Args,
    first: &SnapshotPolicy,
    sources: SourceChanges,
) -> Result<PolicyPlan> {
    let name = state.free_name(&first.name_any(), &BTreeSet::new());
    let mut spec = with_flags(state, args, first)?.spec;
    spec.sources.clear();
    sources.apply(state, &mut spec);

    let mut new_schedule = schedule::nightly(&state.namespace, &name);
    let mut schedules = state.inventory.iter::<SnapshotSchedule>();
    if let Some(existing) = schedules.find(|existing| schedule::schedules(existing, first)) {
        new_schedule.spec.schedule.clone_from(&existing.spec.schedule);
    }
    choose::set_times(
        &mut new_schedule.spec.schedule,
        args.schedule.as_deref(),
        args.timezone.as_deref(),
    )?;

    Ok(PolicyPlan {
        summary: format!("Policy {name} backs up PVC {}.", sources.added.join(", ")),
        remarks: Vec::new(),
        takes_backup: !spec.suspend,
        requests_root: args.privileged == Some(true),
        pruning_warning: create::adoption_warning(state, args, &sources.added),
        policy: PlannedObject::new(SnapshotPolicy {
            metadata: objects::metadata(&state.namespace, &name),
            spec,
            status: None,
        })?,
        schedule: Some(PlannedObject::new(new_schedule)?),
        pvcs: sources.added.clone(),
        sources,
    })
}

/// Lines that name the policy and its schedules if they are suspended, which `protect` does not change.
fn suspension_notes(state: &NamespaceState, policy: &SnapshotPolicy) -> String {
    let mut notes = String::new();
    if policy.spec.suspend {
        notes += &suspension_note(&state.namespace, "policy", &policy.name_any());
    }

    for schedule in state.inventory.iter::<SnapshotSchedule>() {
        if schedule.spec.schedule.suspend && schedule::schedules(schedule, policy) {
            notes += &suspension_note(&state.namespace, "schedule", &schedule.name_any());
        }
    }
    notes
}

fn suspension_note(namespace: &str, kind: &str, name: &str) -> String {
    let resume = Command::new("resume")
        .arg(format!("{kind}/{name}"))
        .namespace(namespace);
    format!("\nThe {kind} {name} is suspended, so it takes no backups. To resume it:\n    {resume}")
}

/// Says what the new retention rules of `policy` do to its backups.
fn pruning_warning(state: &NamespaceState, policy: &SnapshotPolicy) -> String {
    let outcomes = retention::preview(
        policy,
        state.inventory.iter(),
        &state.inventory.pvcs,
        clock::now(),
    );
    let pruned = outcomes.iter().filter(|outcome| outcome.kept_by.is_empty());
    let extent = if outcomes.is_empty() {
        " once the policy has adopted them".to_owned()
    } else {
        format!(
            ": now {} of {}",
            pruned.count(),
            units::count(outcomes.len() as u64, "backup")
        )
    };

    format!(
        "--keep replaces the retention rules of policy {}. Backups that the new rules do not keep are pruned{extent}.",
        policy.name_any()
    )
}

/// The policy with the settings that the flags name.
fn with_flags(state: &NamespaceState, args: &Args, current: &SnapshotPolicy) -> Result<SnapshotPolicy> {
    let mut policy = current.clone();
    if let Some(argument) = &args.repository {
        set_repository(state, argument, &mut policy)?;
    }
    if let Some(requested) = args.copy_method() {
        set_copy_method(&mut policy.spec, requested);
    }

    let rules = current.spec.retention.as_ref();
    if !args.keep.is_empty() {
        let latest = rules.and_then(|rules| rules.keep_latest);
        policy.spec.retention = Some(choose::retention(&args.keep, NIGHTLY, latest)?);
    } else if let Some(schedule) = &args.schedule
        && rules == Some(&choose::retention(&[], NIGHTLY, None)?)
    {
        // The default rules follow the schedule. This only ever adds a rule, so it prunes nothing.
        policy.spec.retention = Some(choose::retention(&[], schedule, None)?);
    }

    if let Some(wanted) = args.privileged
        && wanted != is_privileged(current)
    {
        policy.spec.mover.get_or_insert_default().privileged_mode = Some(wanted);
    }
    Ok(policy)
}

/// Whether the policy sets `spec.mover.privilegedMode`.
pub fn is_privileged(policy: &SnapshotPolicy) -> bool {
    policy.spec.mover.as_ref().and_then(|mover| mover.privileged_mode) == Some(true)
}

/// Replaces the repository only before the first backup, because restores search the policy's current repository.
fn set_repository(state: &NamespaceState, argument: &str, policy: &mut SnapshotPolicy) -> Result<()> {
    let name = policy.name_any();
    let namespace = &state.namespace;
    let wanted = state.repository(Some(argument))?;

    let all: Vec<_> = policy.spec.repository_refs().cloned().collect();
    if all
        .iter()
        .any(|reference| reference.name == wanted.name && reference.kind == wanted.kind)
    {
        return Ok(());
    }

    if policy.spec.repository.is_some() && !state.has_backups(&name) && !state.may_adopt_backups(policy) {
        policy.spec.repository = Some(wanted);
        policy.spec.credential_projection = None;
        return Ok(());
    }

    let command =
        |patch: MergePatch| format!("kubectl patch kopiasp/{name} -n {namespace} --type=merge -p '{patch}'");
    let both = match repositories::add(&policy.spec, &wanted) {
        Some(patch) => format!("To back up there too:\n    {}", command(patch)),
        None => format!(
            "A policy with hooks has one repository. To back up there too, create a copy of it:\n    \
             kubectl get kopiasp/{name} -n {namespace} -o yaml"
        ),
    };
    bail!(
        "the backups of policy {name} are not in {argument}. Nothing was changed. {both}\n\
         To back up only there, as when the old storage is gone (this deletes no backup):\n    {}\n\
         Then take a backup:\n    {}",
        command(repositories::move_to(&policy.spec, &wanted)),
        Command::new("backup").arg(&name).namespace(namespace)
    )
}

/// Updates the policy's own schedule, or creates one if the policy has none.
fn schedule(
    state: &NamespaceState,
    args: &Args,
    policy: &SnapshotPolicy,
) -> Result<Option<PlannedObject<SnapshotSchedule>>> {
    let name = policy.name_any();
    let mut schedules = state.inventory.typed::<SnapshotSchedule>();
    schedules.retain(|schedule| schedule::schedules(schedule, policy));

    match schedules.as_slice() {
        [] => create::schedule(state, args, &name).map(Some),
        [only] if only.spec.policy_ref.is_some() => {
            let mut new = only.clone();
            choose::set_times(
                &mut new.spec.schedule,
                args.schedule.as_deref(),
                args.timezone.as_deref(),
            )?;
            updated(args, only, new).map(Some)
        }
        others => {
            ensure!(
                args.schedule.is_none() && args.timezone.is_none(),
                "policy {name} has several schedules, or shares one with other policies. Nothing was changed. To edit \
                 them:\n    kubectl edit snapshotschedules.{} {} -n {}",
                holdfast_api::names::GROUP,
                others
                    .iter()
                    .map(|schedule| schedule.name_any())
                    .collect::<Vec<_>>()
                    .join(" "),
                state.namespace
            );
            Ok(None)
        }
    }
}

/// Plans the patch from `current` to `new`. Fails if `new` is invalid, or if another tool would undo the change.
fn updated<K: Object + Serialize>(args: &Args, current: &K, new: K) -> Result<PlannedObject<K>> {
    let patch = MergePatch::between(current, &new);
    if !patch.is_empty()
        && args.flags.dry_run.is_none()
        && let Some(tool) = Manager::of(current.meta()).map(Manager::name)
    {
        bail!(
            "{tool} manages {} {} and would undo the change. Nothing was changed. To print the manifests to \
             commit, add --dry-run -o yaml",
            K::kind(&()),
            current.name_any()
        );
    }

    Ok(PlannedObject {
        patch: Some(patch),
        ..PlannedObject::new(new)?
    })
}

/// Also resets `readOnly` between the live volume and a copy, because the field has another meaning for each.
fn set_copy_method(spec: &mut SnapshotPolicySpec, method: CopyMethod) {
    if (spec.copy_method == CopyMethod::Direct) != (method == CopyMethod::Direct) {
        for source in &mut spec.sources {
            source.read_only = true;
        }
    }
    spec.copy_method = method;
}
