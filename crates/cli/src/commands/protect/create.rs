//! Plans a new SnapshotPolicy and its SnapshotSchedule.

use anyhow::{Result, ensure};
use holdfast_api::policy::CopyMethod;
use holdfast_api::shared::{LabelSelector, RepositoryKind, RepositoryRef};
use holdfast_api::{SnapshotPolicy, SnapshotPolicySpec, SnapshotSchedule};
use holdfast_core::command::Command;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use super::plan::{PlannedObject, PolicyPlan};
use super::sources::SourceChanges;
use super::state::NamespaceState;
use super::{Args, NIGHTLY, choose, describe_schedule};
use crate::backups::snapshots;
use crate::client::objects;
use crate::protection::copy_method;
use crate::protection::new_policy::{fixed_settings, sources};
use crate::protection::{persistent_cache, schedule};
use crate::recovery::protection::note_missing_hooks;
use crate::workloads::pvc_group::Group;

pub const LIVE_COPY_WARNING: &str =
    "Most databases need no set-up. A backup warns if it recognizes one and cannot get a sound copy of it.";
const UNSYNCED_WRITES_WARNING: &str =
    "As after a power failure, a backup can lack recent writes that the application has not synced.";

/// Plans the policy for the group's unprotected `pvcs`.
pub fn plan(
    state: &NamespaceState,
    args: &Args,
    group: &Group,
    pvcs: &[&PersistentVolumeClaim],
) -> Result<PolicyPlan> {
    let name = args.flags.name.as_ref().unwrap_or(&group.name);
    ensure!(
        !state.has::<SnapshotPolicy>(name) && !state.has::<SnapshotSchedule>(name),
        "a policy or schedule named {name} already exists: choose another name with --name"
    );

    let pvc_names: Vec<_> = pvcs.iter().map(|pvc| pvc.name_any()).collect();
    let schedule = schedule(state, args, name)?;
    let cron = args.schedule.as_deref().unwrap_or(NIGHTLY);
    let retention = choose::retention(&args.keep, cron, None)?;
    let keeps = choose::describe_retention(&retention);
    let gap = choose::gap_note(&retention, cron);

    let reference = state.repository(args.repository.as_deref())?;
    // Central movers can read nothing else, so they use even a VolumeSnapshot that has drawbacks.
    let needs_snapshot = has_central_movers(state, &reference)
        && copy_method::may_work(CopyMethod::Snapshot, pvcs, &state.classes);
    let copy_method::Choice {
        method,
        reads,
        is_point_in_time,
    } = match args.copy_method() {
        Some(requested) => copy_method::Choice::of(requested, pvcs),
        None if needs_snapshot => copy_method::Choice::of(CopyMethod::Snapshot, pvcs),
        None => copy_method::choose(pvcs, &state.classes)?,
    };
    check_central_movers(state, &reference, &pvc_names, method, &reads)?;

    let selectors = group.labels.iter().cloned().map(|match_labels| LabelSelector {
        match_labels,
        ..LabelSelector::default()
    });
    let mut spec = SnapshotPolicySpec {
        repository: Some(reference.clone()),
        sources: sources(selectors, pvcs, &state.inventory.pvcs),
        copy_method: method,
        retention: Some(retention),
        ..fixed_settings()
    };

    let BackupUser {
        requests_root,
        description: user,
    } = choose_user(state, args, &pvc_names, &reference);
    if requests_root {
        spec.mover.get_or_insert_default().privileged_mode = Some(true);
    }
    let cache = cache_line(state, &mut spec, cron);

    let zone = args
        .timezone
        .as_deref()
        .or_else(|| default_timezone(state, &reference));
    let mut remarks = consistency_notes(is_point_in_time, pvcs.len());
    remarks.splice(..0, gap.map(str::to_owned));

    Ok(PolicyPlan {
        summary: format!(
            "Policy {name} backs up PVC {} to repository {}.\n  Reads: {reads}\n  User: {user}\n  Schedule: {} ({})\n  \
             Keeps: {keeps}\n  Verifies: weekly{cache}\n{}\n",
            pvc_names.join(", "),
            reference.name,
            describe_schedule(cron),
            zone.unwrap_or("UTC"),
            remarks.join("\n"),
        ),
        remarks,
        policy: PlannedObject::new(policy(state, name, spec, &pvc_names))?,
        schedule: Some(schedule),
        requests_root,
        pruning_warning: adoption_warning(state, args, &pvc_names),
        pvcs: pvc_names,
        sources: SourceChanges::default(),
        takes_backup: true,
    })
}

/// No flag stands for hooks, so new settings must not hide that the earlier backups of the `pvcs` had some.
fn policy(state: &NamespaceState, name: &str, spec: SnapshotPolicySpec, pvcs: &[String]) -> SnapshotPolicy {
    let mut policy = SnapshotPolicy::new(name, spec);
    policy.metadata = objects::metadata(&state.namespace, name);

    let hooks = pvcs.iter().find_map(|pvc| {
        let backups = state
            .inventory
            .iter()
            .filter(|backup| snapshots::pvc(backup) == Some(pvc.as_str()));
        snapshots::protection(backups.max_by_key(|backup| snapshots::started(backup))?)?.intended_hooks()
    });
    if let Some(hooks) = hooks {
        note_missing_hooks(&mut policy, &hooks);
    }
    policy
}

fn default_timezone<'a>(state: &'a NamespaceState, repository: &RepositoryRef) -> Option<&'a str> {
    let spec = state.find_repository(repository)?.repository_spec()?;
    spec.schedule_defaults.as_ref()?.timezone.as_deref()
}

fn has_central_movers(state: &NamespaceState, repository: &RepositoryRef) -> bool {
    repository.kind == RepositoryKind::ClusterRepository
        && state.inventory.central_repositories().contains(&repository.name)
}

/// Fails if the repository has central movers, which cannot use the copy method. `reads` says what that method reads.
pub fn check_central_movers(
    state: &NamespaceState,
    repository: &RepositoryRef,
    pvcs: &[String],
    method: CopyMethod,
    reads: &str,
) -> Result<()> {
    ensure!(
        method == CopyMethod::Snapshot || !has_central_movers(state, repository),
        "repository {} has central movers, which read only VolumeSnapshots, but a backup of PVC {} would read {reads}. \
         Have an administrator install a VolumeSnapshotClass, or give the namespace its own repository:\n    {}",
        repository.name,
        pvcs.join(", "),
        Command::new("init s3://BUCKET/PREFIX").namespace(&state.namespace)
    );
    Ok(())
}

/// Chooses the policy's cache, and returns the line to append to a summary.
pub fn cache_line(state: &NamespaceState, spec: &mut SnapshotPolicySpec, cron: &str) -> String {
    let choice = persistent_cache::choose(
        spec,
        cron,
        &state.inventory.known_repositories(),
        &state.inventory.quotas,
        &state.inventory.pvcs,
        &state.classes,
    );
    choice
        .map(|text| format!("\n  Cache: {text}"))
        .unwrap_or_default()
}

/// The user that a new policy's backups run as.
struct BackupUser {
    requests_root: bool,
    /// The text for the summary.
    description: &'static str,
}

fn choose_user(
    state: &NamespaceState,
    args: &Args,
    pvcs: &[String],
    repository: &RepositoryRef,
) -> BackupUser {
    let needs: Vec<Option<bool>> = pvcs.iter().map(|pvc| state.may_need_root(pvc)).collect();
    let may_need_root = needs.contains(&Some(true));
    let is_unknown = needs.contains(&None);

    // Most images that start as root give their files to one user, whom the backup finds. Only a backup can tell, so it
    // comes before any question. `--all` asks once instead, because many backups could fail.
    let tries_owner = may_need_root
        && !args.all
        && !state.allows_root
        && !args.namespaces.allow_root.contains(&state.namespace)
        && !pvcs.iter().any(|pvc| state.has_sign_of_several_owners(pvc));
    // Root can read the files of any application that is deployed later, but that alone is no reason to ask for it.
    let prefers_root = (may_need_root && !tries_owner) || (is_unknown && state.allows_root);
    // A tenant's namespace alone cannot allow root for Jobs in the operator's namespace.
    let requests_root = args
        .privileged
        .unwrap_or(prefers_root && !has_central_movers(state, repository) && !state.avoids_root);

    let description = if requests_root {
        "root"
    } else if tries_owner {
        "the owner of the files. If only root can read them all, the backup fails and says what an administrator must do"
    } else if may_need_root {
        "not root"
    } else if is_unknown && args.privileged.is_none() {
        "not root. No workload writes to the PVC yet: if it will run as root, repeat this command with --privileged"
    } else {
        "the application's user"
    };
    BackupUser {
        requests_root,
        description,
    }
}

/// A new schedule with the name of its policy.
pub fn schedule(
    state: &NamespaceState,
    args: &Args,
    policy: &str,
) -> Result<PlannedObject<SnapshotSchedule>> {
    let mut new = schedule::nightly(&state.namespace, policy);
    choose::set_times(
        &mut new.spec.schedule,
        args.schedule.as_deref(),
        args.timezone.as_deref(),
    )?;
    PlannedObject::new(new)
}

fn consistency_notes(is_point_in_time: bool, volumes: usize) -> Vec<String> {
    let warning = if is_point_in_time {
        UNSYNCED_WRITES_WARNING
    } else {
        LIVE_COPY_WARNING
    };

    let mut notes = vec![warning.to_owned()];
    if volumes > 1 {
        notes.push(format!(
            "The {volumes} volumes are not captured at one instant, but databases come first. For one instant, the \
             policy needs VolumeSnapshots and hooks that pause the application (spec.hooks)."
        ));
    }
    notes
}

/// A warning if a policy that gains these PVCs can adopt earlier backups.
pub fn adoption_warning(state: &NamespaceState, args: &Args, pvcs: &[String]) -> Option<String> {
    let earlier = state.earlier_backups(pvcs);
    // With `--yes`, the user gets no chance to follow this advice.
    let advice = if args.yes {
        String::new()
    } else {
        let restore = Command::new("restore --all").namespace(&state.namespace);
        format!(" If you are recovering from a disaster, restore first: `{restore}`.")
    };

    (earlier > 0).then(|| {
        format!(
            "PVC {} has backups that belong to no policy ({earlier}). The policy may take them over and prune \
             them, and its first backup becomes the newest.{advice}",
            pvcs.join(", ")
        )
    })
}
