//! Decides which policies `protect --all` creates or extends in a namespace, and describes them. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use holdfast_api::health::ScheduledBackups;
use holdfast_api::protection::Manager;
use holdfast_api::terminating::TerminatingPvc;
use holdfast_api::{Snapshot, SnapshotPolicy, SnapshotSchedule};
use holdfast_core::command::Command;
use holdfast_quota_core::amount;
use kube::ResourceExt as _;

use crate::backups::runs::{self, Run as _};
use crate::backups::snapshots;
use crate::client::patch::MergePatch;
use crate::client::text::printable;
use crate::commands::protect::plan::{self, Plan, PlannedObject, PolicyPlan};
use crate::commands::protect::sources::SourceChanges;
use crate::commands::protect::state::NamespaceState;
use crate::commands::protect::{Args, create, recorded, update};
use crate::protection::new_policy::keep_arguments;
use crate::protection::persistent_cache;
use crate::protection::schedule;
use crate::recovery::protection::LostPolicy;
use crate::terminal::output::{Column, cell, table};
use crate::workloads::pvc_group::Group;

/// What the command does in one namespace.
pub struct NamespacePlan {
    pub state: NamespaceState,
    /// The PVCs of each workload, whether they are protected or not.
    workloads: Vec<Group>,
    pub policies: Vec<PolicyPlan>,
    /// Whether some PVCs get their recorded settings back instead of a new policy or schedule.
    pub has_stopped: bool,
    /// What is skipped and needs no action.
    pub notes: Vec<String>,
    /// Why some PVCs stay unprotected.
    pub problems: Vec<String>,
}

impl NamespacePlan {
    pub fn new(state: NamespaceState, workloads: Vec<Group>, args: &Args) -> Self {
        let mut this = Self {
            state,
            workloads,
            policies: Vec::new(),
            has_stopped: false,
            notes: Vec::new(),
            problems: Vec::new(),
        };
        this.plan(args);
        this
    }

    pub fn namespace(&self) -> &str {
        &self.state.namespace
    }

    /// Whether there is nothing to do and nothing to report.
    pub fn is_empty(&self) -> bool {
        !self.has_stopped && self.policies.is_empty() && self.notes.is_empty() && self.problems.is_empty()
    }

    /// Replaces the plan. A group of PVCs that cannot be protected does not affect the others.
    pub fn plan(&mut self, args: &Args) {
        let state = &self.state;
        self.policies.clear();
        self.notes.clear();
        self.problems.clear();

        // The deletion may be intended, so it does not fail the command.
        let used: BTreeSet<_> = self.workloads.iter().flat_map(|group| &group.pvcs).collect();
        let terminating = used
            .into_iter()
            .filter_map(|name| TerminatingPvc::of(state.pvc(name)?));
        self.notes.extend(terminating.map(TerminatingPvc::paragraph));

        let lost = recorded::find(state, args, |_| true);
        self.has_stopped = !lost.is_empty();
        let groups = groups(state, &self.workloads, &lost);
        if let Some(name) = self.missing_repository(args) {
            if !groups.is_empty() {
                self.notes.push(format!(
                    "Skipped, because repository {name} is not available there."
                ));
            }
            return;
        }

        let mut taken: BTreeSet<_> = lost.iter().map(|lost| lost.record.policy.clone()).collect();
        for group in groups {
            let planned = match extend(state, args, &group, &mut taken) {
                Some(planned) => Ok(planned),
                None => new_policy(state, args, group, &mut taken),
            };
            match planned {
                Ok(Plan { policies, notes }) => {
                    self.policies.extend(policies);
                    self.notes.extend(notes);
                }
                Err(error) => self.problems.push(format!("{error:#}")),
            }
        }

        self.suggest_applications();
        self.plan_first_backups(args);
    }

    /// Names the workloads of each Helm release that gets a new policy. Only the user knows whether their data must match.
    fn suggest_applications(&mut self) {
        let mut releases = BTreeMap::<_, (Vec<_>, bool)>::new();
        for group in self.workloads.iter().filter(|group| !group.pvcs.is_empty()) {
            if let Some((release, workload)) = &group.release {
                let (workloads, is_new) = releases.entry(release).or_default();
                workloads.push(workload);
                let mut planned = self.policies.iter().flat_map(|plan| &plan.pvcs);
                *is_new |= planned.any(|pvc| group.pvcs.contains(pvc));
            }
        }

        for (release, (workloads, is_new)) in releases {
            if is_new && workloads.len() > 1 {
                self.notes.push(format!(
                    "The workloads of Helm release {} get separate policies, which back up at different times. If their \
                     data must match, protect them together:\n    {}",
                    printable(release),
                    Command::new("protect").args(workloads).namespace(&self.state.namespace)
                ));
            }
        }
    }

    /// Adds the existing policies that an earlier `protect` left without a backup.
    fn plan_first_backups(&mut self, args: &Args) {
        let state = &self.state;
        for policy in state
            .inventory
            .iter()
            .filter(|policy| lacks_first_backup(state, args, policy))
        {
            let name = policy.name_any();
            if self.policies.iter().any(|planned| planned.name() == name) {
                continue;
            }
            if has_running_backup(state, &name) {
                self.notes
                    .push(format!("The first backup of policy {name} has not finished yet."));
                continue;
            }

            match resume(state, args, policy) {
                Ok(planned) => self.policies.push(planned),
                Err(error) => self.problems.push(format!("{error:#}")),
            }
        }
    }

    /// The value of `--repository`, if `-A` skips the namespace because it lacks that repository or may not use it.
    pub fn missing_repository<'a>(&self, args: &'a Args) -> Option<&'a str> {
        let name = args.repository.as_deref()?;
        let reference = self.state.repository(Some(name)).ok()?;
        let is_missing = self.state.find_repository(&reference).is_none();
        (args.namespaces.all_namespaces && is_missing).then_some(name)
    }

    /// Whether a planned policy runs as root, and the namespace does not allow that yet.
    pub fn needs_root(&self) -> bool {
        !self.state.allows_root && self.policies.iter().any(|policy| policy.requests_root)
    }

    /// Leaves out the policies that run as root, for this reason.
    pub fn drop_root_policies(&mut self, problem: String) {
        self.policies.retain(|policy| !policy.requests_root);
        self.problems.push(problem);
    }
}

fn has_running_backup(state: &NamespaceState, policy: &str) -> bool {
    let mut backups = state.inventory.iter::<Snapshot>();
    backups.any(|backup| snapshots::policy(backup) == Some(policy) && backup.outcome().is_none())
}

/// Fails if the backups would only wait for their repository. A dry run may be for one that is applied later.
fn check_repository(state: &NamespaceState, args: &Args) -> Result<()> {
    if args.namespaces.all_namespaces && args.repository.is_none() && !state.has_repository() {
        bail!(
            "there is no repository. To create one for every namespace:\n    {}",
            Command::new("init s3://BUCKET/PREFIX --cluster")
        );
    }

    let reference = state.repository(args.repository.as_deref())?;
    let repository = state.find_repository(&reference);
    match repository.and_then(|repository| runs::obstacle(repository.conditions())) {
        Some(ready) if args.flags.dry_run.is_none() => bail!(
            "repository {} is not ready: {}",
            reference.name,
            printable(&ready.message)
        ),
        Some(_) | None => Ok(()),
    }
}

/// The unprotected PVCs: a group for each workload, and one for each PVC that no workload or several workloads use.
fn groups(state: &NamespaceState, workloads: &[Group], lost: &[LostPolicy<'_>]) -> Vec<Group> {
    let mut unprotected = state.unprotected();
    unprotected.retain(|name| lost.iter().all(|lost| !lost.backups.contains_key(name.as_str())));
    // The status of a new policy does not report the selected PVCs yet.
    unprotected.retain(|name| !is_selected_by_label(state, name));

    let mut users = BTreeMap::<&String, BTreeSet<usize>>::new();
    for (index, workload) in workloads.iter().enumerate() {
        for pvc in &workload.pvcs {
            users.entry(pvc).or_default().insert(index);
        }
    }

    let mut groups = workloads.to_vec();
    for group in &mut groups {
        // A PVC that its only workload takes is removed from `unprotected`, so it gets no group of its own.
        group
            .pvcs
            .retain(|pvc| users[pvc].len() == 1 && unprotected.remove(pvc));
    }
    groups.retain(|group| !group.pvcs.is_empty());
    groups.extend(unprotected.iter().map(|pvc| Group::of_pvc(pvc)));
    groups
}

fn is_selected_by_label(state: &NamespaceState, name: &str) -> bool {
    let Some(pvc) = state.pvc(name) else {
        return false;
    };
    let mut policies = state.inventory.iter::<SnapshotPolicy>();
    policies.any(|policy| policy.spec.selector_of(pvc.labels()).is_some())
}

/// Adds the group's PVCs to the policy of their workload, as `protect PVC --name POLICY` does. Returns `None` if that policy
/// cannot include them, or if `taken` names it. `taken` lists the policies that this command already changes.
fn extend(state: &NamespaceState, args: &Args, group: &Group, taken: &mut BTreeSet<String>) -> Option<Plan> {
    if !group.is_workload || args.unattended.is_some() {
        return None;
    }
    let name = state
        .inventory
        .policy_to_extend(&state.namespace, &group.name)?
        .name_any();

    // The flags describe only new policies.
    let mut args = Args {
        repository: None,
        schedule: None,
        timezone: None,
        keep: Vec::new(),
        copy_method: None,
        privileged: None,
        ..args.clone()
    };
    args.flags.name = Some(name.clone());
    let pvcs = Group {
        is_workload: false,
        ..group.clone()
    };

    // If the policy cannot be changed, the caller plans a new one, and reports any error that remains.
    let planned = plan::for_groups(state, &args, &[pvcs]).ok()?;
    taken.insert(name).then_some(planned)
}

/// Plans a policy under a name that is neither in use nor `taken`. Only a user replaces the settings of a deleted policy.
fn new_policy(
    state: &NamespaceState,
    args: &Args,
    group: Group,
    taken: &mut BTreeSet<String>,
) -> Result<Plan> {
    let mut pvcs = group.pvcs.iter().filter_map(|name| state.pvc(name));
    let was_scheduled = pvcs.any(|pvc| ScheduledBackups::of(&pvc.metadata).is_some());
    if (args.yes || args.unattended.is_some()) && was_scheduled {
        bail!(
            "PVC {} has earlier backups, so it gets no default settings. If it has lost data, run `{}`. Otherwise run `{}`",
            group.pvcs.join(", "),
            Command::new("restore --all").namespace(&state.namespace),
            Command::new("protect")
                .args(&group.pvcs)
                .namespace(&state.namespace)
        );
    }

    let mut args = args.clone();
    let mut remark = None;
    if group.is_workload
        && let Some(policy) = state.inventory.policy_of_workload(&state.namespace, &group.name)
    {
        inherit(state, policy, &mut args);
        remark = Some(format!(
            "It copies the schedule and retention of policy {}, but no hooks.",
            policy.name_any()
        ));
    }
    check_repository(state, &args)?;

    let name = state.free_name(&group.name, taken);
    taken.insert(name.clone());
    args.flags.name = Some(name);

    let mut planned = plan::for_groups(state, &args, &[group])?;
    for policy in &mut planned.policies {
        policy.remarks.extend(remark.clone());
    }
    Ok(planned)
}

/// Gives a workload's second policy the schedule and retention of the first. If that works without root, so may the second.
fn inherit(state: &NamespaceState, first: &SnapshotPolicy, args: &mut Args) {
    let mut schedules = state.inventory.iter::<SnapshotSchedule>();
    if let Some(found) = schedules.find(|schedule| schedule::schedules(schedule, first)) {
        args.schedule = Some(found.spec.schedule.cron.clone());
        args.timezone.clone_from(&found.spec.schedule.timezone);
    }
    if let Some(retention) = &first.spec.retention {
        args.keep = keep_arguments(retention);
    }
    if !state.allows_root && state.has_backups(&first.name_any()) && !update::is_privileged(first) {
        args.privileged.get_or_insert(false);
    }
}

/// Whether the policy is in the state that an interrupted or failed `protect` leaves behind. If its PVCs have earlier
/// backups, a recovery may be in progress, and a backup of an empty volume would become the newest.
fn lacks_first_backup(state: &NamespaceState, args: &Args, policy: &SnapshotPolicy) -> bool {
    let pvcs: Vec<_> = policy.reported_pvcs().into_iter().map(str::to_owned).collect();
    // The CronJob would repeat the run for as long as one PVC fails, and displace the backups of the others.
    let is_left_to_schedule = args.unattended.is_some() && state.has_backups(&policy.name_any());
    state.lacks_backups(policy)
        && !is_left_to_schedule
        && !policy.spec.suspend
        && policy.metadata.deletion_timestamp.is_none()
        && Manager::of(&policy.metadata).is_none()
        && pvcs.iter().any(|pvc| state.pvc(pvc).is_some())
        && state.earlier_backups(&pvcs) == 0
}

/// Plans the first backup of an existing policy, and its schedule if it has none. The policy does not change.
fn resume(state: &NamespaceState, args: &Args, policy: &SnapshotPolicy) -> Result<PolicyPlan> {
    let name = policy.name_any();
    let mut schedules = state.inventory.iter();
    let schedule = if schedules.any(|schedule| schedule::schedules(schedule, policy)) {
        None
    } else {
        Some(create::schedule(state, args, &name)?)
    };

    Ok(PolicyPlan {
        policy: PlannedObject {
            object: policy.clone(),
            patch: Some(MergePatch::between(policy, policy)),
        },
        schedule,
        pvcs: policy.reported_pvcs().into_iter().map(str::to_owned).collect(),
        summary: format!("Policy {name} has no backup yet."),
        remarks: Vec::new(),
        requests_root: update::is_privileged(policy),
        pruning_warning: None,
        sources: SourceChanges::default(),
        takes_backup: true,
    })
}

/// A table of the planned PVCs of all namespaces, followed by the total size of their caches, and by each remark once.
pub fn describe(namespaces: &[NamespacePlan]) -> String {
    let mut rows = Vec::<[String; 8]>::new();
    let mut remarks = BTreeMap::<&str, Vec<String>>::new();
    let mut all_caches = 0_i64;
    for plan in namespaces {
        let repositories = plan.state.inventory.known_repositories();
        for policy in &plan.policies {
            let cache = persistent_cache::total_bytes(&policy.policy.object.spec, &repositories, 1);
            for pvc in &policy.pvcs {
                rows.push(row(&plan.state, policy, pvc, cache));
                all_caches = all_caches.saturating_add(cache);
            }
            for remark in policy.remarks.iter().chain(&policy.pruning_warning) {
                let policies = remarks.entry(remark.as_str()).or_default();
                policies.push(format!("{}/{}", plan.namespace(), policy.name()));
            }
        }
    }

    let columns = [
        "NAMESPACE",
        "POLICY",
        "ACTION",
        "PVC",
        "REPOSITORY",
        "COPY METHOD",
        "USER",
        "CACHE",
    ];
    let mut text = table(columns.map(Column::new), rows);
    if all_caches > 0 {
        let total = amount::rounded_bytes(all_caches);
        text.push_str(&format!("\nThe cache PVCs request {total} in all."));
    }
    for (remark, policies) in remarks {
        text.push_str(&format!("\nPolicy {}: {remark}", policies.join(", ")));
    }
    text
}

fn row(state: &NamespaceState, plan: &PolicyPlan, pvc: &str, cache_bytes: i64) -> [String; 8] {
    let spec = &plan.policy.object.spec;
    let repositories: Vec<_> = spec
        .repository_refs()
        .map(|reference| reference.name.as_str())
        .collect();

    let user = if update::is_privileged(&plan.policy.object) {
        "root"
    } else {
        "not root"
    };
    let action = match (&plan.policy.patch, &plan.schedule) {
        (None, _) => "create",
        (Some(_), _) if !plan.sources.is_empty() => "add PVCs",
        (Some(_), Some(_)) => "schedule and back up",
        (Some(_), None) => "back up",
    };

    [
        state.namespace.clone(),
        plan.name().to_owned(),
        action.to_owned(),
        pvc.to_owned(),
        repositories.join(","),
        format!("{:?}", spec.copy_method),
        user.to_owned(),
        cell((cache_bytes > 0).then(|| amount::rounded_bytes(cache_bytes))),
    ]
}
