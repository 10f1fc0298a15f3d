//! Decides which policies `protect` creates and which it updates, and writes them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_api::policy::CopyMethod;
use holdfast_api::shared::RepositoryRef;
use holdfast_api::{SnapshotPolicy, SnapshotSchedule, names};
use holdfast_core::command::Command;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use serde::Serialize;

use super::sources::SourceChanges;
use super::state::NamespaceState;
use super::{Args, create, update};
use crate::backups::runs;
use crate::client::connect::Connection;
use crate::client::kinds::Kind;
use crate::client::manifest::Manifest;
use crate::client::object_name::ObjectName;
use crate::client::objects::{self, Object};
use crate::client::patch::{MergePatch, RequestMode};
use crate::diagnosis::{inventory, servers};
use crate::protection::copy_method;
use crate::workloads::pods::is_using;
use crate::workloads::pvc_group::{Group, backs_up};

/// An object as it will be after the command.
pub struct PlannedObject<K> {
    pub object: K,
    /// The change to the existing object, which may be empty. `None` if the object is new.
    pub patch: Option<MergePatch>,
}

impl<K: Object + Serialize> PlannedObject<K> {
    /// An object to create. Fails if its spec is invalid.
    pub fn new(object: K) -> Result<Self> {
        runs::validate(&object)?;
        Ok(Self { object, patch: None })
    }

    pub fn name(&self) -> &str {
        self.object.meta().name.as_deref().unwrap_or_default()
    }

    pub fn changes(&self) -> bool {
        self.patch.as_ref().is_none_or(|patch| !patch.is_empty())
    }

    /// The manifest to commit to Git. Reads an existing object again, to keep the fields that its type lacks.
    pub async fn manifest(&self, connection: &Connection) -> Result<Manifest> {
        let Some(patch) = &self.patch else {
            return Manifest::of(&self.object);
        };

        let stored = Kind::named(&K::kind(&()))?
            .stored(connection, self.name())
            .await?;
        Manifest::patched(stored, patch)
    }

    async fn write(&self, connection: &Connection, mode: RequestMode) -> Result<K> {
        match &self.patch {
            None => runs::create(connection, &self.object, mode).await,
            Some(patch) if patch.is_empty() => objects::get(connection, self.name()).await,
            Some(patch) => objects::patch(connection, self.name(), patch, mode).await,
        }
    }
}

/// The objects that protect one group of PVCs.
pub struct PolicyPlan {
    pub policy: PlannedObject<SnapshotPolicy>,
    /// `None` if the policy has several schedules, or shares one with other policies.
    pub schedule: Option<PlannedObject<SnapshotSchedule>>,
    pub pvcs: Vec<String>,
    /// Empty for a new policy, unless it is a copy of another.
    pub sources: SourceChanges,
    /// Whether the command takes a backup after it has written the policy.
    pub takes_backup: bool,
    /// The choices and their reasons.
    pub summary: String,
    /// The warnings that end the summary of a new policy.
    pub remarks: Vec<String>,
    /// Whether the command asks for backups as root.
    pub requests_root: bool,
    /// Set if existing backups come under other retention rules.
    pub pruning_warning: Option<String>,
}

impl PolicyPlan {
    pub fn name(&self) -> &str {
        self.policy.name()
    }

    /// The repository in which the policy can adopt earlier backups. `None` if the policy gains no PVC.
    pub fn adopts_from(&self) -> Option<&RepositoryRef> {
        if self.policy.patch.is_some() && self.sources.added.is_empty() {
            return None;
        }
        self.policy.object.spec.repository_refs().next()
    }

    /// Fails if no backup of one of the PVCs could ever start.
    fn check_readable(&self, state: &NamespaceState) -> Result<()> {
        let spec = &self.policy.object.spec;
        if spec.copy_method == CopyMethod::Direct {
            return state.check_live_read(&self.pvcs);
        }

        let mut classes = self
            .pvcs
            .iter()
            .filter_map(|pvc| copy_method::copy_class(spec, state.pvc(pvc)?));
        if let Some(cause) = classes.find_map(|class| state.classes.shared_directory(Some(class))) {
            bail!(
                "a temporary copy could overwrite live data: {cause}. Nothing was changed. Use --copy-method direct"
            );
        }
        Ok(())
    }

    /// Writes the policy and its schedule, and returns the policy.
    pub async fn write(&self, connection: &Connection, mode: RequestMode) -> Result<SnapshotPolicy> {
        let policy = self.policy.write(connection, mode).await?;
        if let Some(schedule) = &self.schedule {
            schedule.write(connection, mode).await?;
        }
        Ok(policy)
    }
}

/// The schedules of these plans, as they will be after the command.
pub fn schedules(plans: &[PolicyPlan]) -> Vec<&SnapshotSchedule> {
    let planned = plans.iter().filter_map(|plan| plan.schedule.as_ref());
    planned.map(|schedule| &schedule.object).collect()
}

/// The policies to create or update for some groups of PVCs.
pub struct Plan {
    pub policies: Vec<PolicyPlan>,
    /// Messages about the PVCs that are skipped, added or dropped.
    pub notes: Vec<String>,
}

/// Plans the policies for the groups of PVCs.
///
/// A group's unprotected PVCs join an existing policy: the one that `--name` names, or else that of their workload. If no
/// such policy exists, they get a new one. If the whole group is already protected, the flags update its policies.
pub fn for_groups(state: &NamespaceState, args: &Args, groups: &[Group]) -> Result<Plan> {
    with_new_settings(state, args, args, groups)
}

/// Like [`for_groups`], but a new policy gets the settings in `new`.
pub fn with_new_settings(state: &NamespaceState, args: &Args, new: &Args, groups: &[Group]) -> Result<Plan> {
    let mut plans = Vec::new();
    let mut notes = Vec::new();
    // A PVC that the user names is protected even if its namespace is labelled as unprotected.
    let mut unprotected = state
        .inventory
        .pvcs_without_policy()
        .iter()
        .map(|pvc| pvc.name_any())
        .collect();
    let mut updates = BTreeMap::<String, SourceChanges>::new();

    for group in groups {
        let repositories = repositories_for(state, args, new, group);
        let pvcs = new_pvcs(state, args, group, &repositories, &mut unprotected, &mut notes)?;
        notes.extend(group.other_volumes.clone());
        notes.extend(group.pvcs.iter().find_map(|pvc| velero_note(state, pvc)));
        let existing = if pvcs.is_empty() {
            policies_to_update(state, args, group)?
        } else {
            let joined = policy_to_join(state, args, group);
            joined
                .map(|policy| (policy.name_any(), policy))
                .into_iter()
                .collect()
        };

        if existing.is_empty() && !pvcs.is_empty() {
            let plan = create::plan(state, new, group, &pvcs)?;
            plan.check_readable(state)?;
            plans.push(plan);
        }
        for (name, policy) in existing {
            let added = pvcs.iter().map(|pvc| pvc.name_any()).collect();
            updates
                .entry(name)
                .or_default()
                .add_group(state, policy, group, added);
        }
    }

    for policy in state.inventory.iter::<SnapshotPolicy>() {
        if let Some(sources) = updates.remove(&policy.name_any()) {
            plans.extend(for_existing_policy(state, args, policy, sources, &mut notes)?);
        }
    }
    Ok(Plan {
        policies: plans,
        notes,
    })
}

/// Names the Velero hook of a pod that uses the PVC, unless a policy of the PVC has hooks.
fn velero_note(state: &NamespaceState, pvc: &str) -> Option<String> {
    let pods = state.pods.iter().filter(|pod| is_using(pod, &[pvc]));
    let mut keys = pods.flat_map(|pod| pod.annotations().keys());
    let key = keys.rfind(|key| key.ends_with("hook.backup.velero.io/command"))?;
    let policies = policies_of(state, state.pvc(pvc)?);
    let note = format!("Holdfast does not run the hook {key} of PVC {pvc}. See docs/velero.md#hooks.");
    policies.iter().all(|p| p.spec.hooks.is_none()).then_some(note)
}

/// Plans the update of a policy, and a second policy if the first cannot take the new PVCs.
fn for_existing_policy(
    state: &NamespaceState,
    args: &Args,
    policy: &SnapshotPolicy,
    mut sources: SourceChanges,
    notes: &mut Vec<String>,
) -> Result<Vec<PolicyPlan>> {
    let mut plans = Vec::new();
    notes.extend(sources.adapt_copy_method(state, args, &policy.spec)?);
    if let Some(separate) = sources.split_off(state, args, policy) {
        let second = update::plan_copy(state, args, policy, separate)?;
        notes.push(format!(
            "Policy {} keeps its copy method. PVC {} gets the new policy {}, with the same hooks, schedule and retention.",
            policy.name_any(),
            second.pvcs.join(", "),
            second.name()
        ));
        notes.extend(missing_test_note(state, policy, &second));
        plans.push(second);
    }

    notes.extend(sources.describe(policy, &state.namespace));
    if plans.is_empty() || !args.all {
        plans.push(update::plan(state, args, policy, sources)?);
    }

    for plan in &plans {
        if args.copy_method.is_some() || !plan.sources.added.is_empty() {
            plan.check_readable(state)?;
        }
    }
    Ok(plans)
}

/// Says how to test the `second` policy, if the `first` has a restore test. That test is not copied: a test restores the
/// PVCs of one policy, and only the user knows which PVCs its command needs.
fn missing_test_note(state: &NamespaceState, first: &SnapshotPolicy, second: &PolicyPlan) -> Option<String> {
    let mut tests = state.inventory.restore_tests.iter();
    let test = tests.find(|test| test.policy() == first.name_any())?;

    let add = Command::new("protect")
        .args(&second.pvcs)
        .option("--test", "COMMAND")
        .namespace(&state.namespace);
    Some(format!(
        "Restore test {} does not cover policy {}. To give that policy its own test:\n    {add}",
        test.name(),
        second.name()
    ))
}

/// The repositories that would get the backups of the group's unprotected PVCs.
fn repositories_for(state: &NamespaceState, args: &Args, new: &Args, group: &Group) -> Vec<ObjectName> {
    let name = |reference: &RepositoryRef| ObjectName::repository(reference, Some(&state.namespace));
    match (policy_to_join(state, args, group), &args.repository) {
        (Some(policy), None) => policy.spec.repository_refs().map(name).collect(),
        _ => state
            .repository(new.repository.as_deref())
            .iter()
            .map(name)
            .collect(),
    }
}

/// Takes the group's PVCs that can get a policy out of `unprotected`, and adds a note for each of the others.
fn new_pvcs<'a>(
    state: &'a NamespaceState,
    args: &Args,
    group: &Group,
    repositories: &[ObjectName],
    unprotected: &mut BTreeSet<String>,
    notes: &mut Vec<String>,
) -> Result<Vec<&'a PersistentVolumeClaim>> {
    let namespace = &state.namespace;
    let mut pvcs = Vec::new();
    for name in &group.pvcs {
        let Some(pvc) = state.pvc(name) else {
            let mut policies = state.inventory.iter::<SnapshotPolicy>();
            let is_retired = policies.any(|policy| policy.is_retired(name));
            ensure!(
                group.is_workload && is_retired,
                "there is no PVC {name} in namespace {namespace}: list them with `kubectl get pvc -n {namespace}`"
            );
            continue;
        };

        let mut stored = servers::repositories_on(&state.inventory, pvc).into_iter();
        let own_repository = stored.find(|stored| repositories.contains(stored));
        if let Some(policy) = policies_of(state, pvc).first() {
            // The flag would move the policy.
            if let Some(repository) = own_repository
                && args.repository.is_some()
                && !args.all
            {
                bail!(
                    "{}: name one with --repository",
                    servers::explain(name, repository)
                );
            }
            notes.push(format!(
                "Policy {} already backs up PVC {name}.",
                policy.name_any()
            ));
        } else if inventory::is_opted_out(pvc.labels()) {
            notes.push(format!(
                "Skipped PVC {name}, which is labelled as unprotected. To remove the label:\n    kubectl label \
                 pvc/{name} -n {namespace} {}-",
                names::UNPROTECTED_LABEL
            ));
        } else if !unprotected.remove(name) {
            notes.push(format!(
                "Skipped PVC {name}, which is temporary, stores a repository or was named twice."
            ));
        } else if let Some(repository) = own_repository {
            let cause = servers::explain(name, repository);
            ensure!(args.all, "{cause}: name one with --repository");
            notes.push(format!("{cause}. It was skipped."));
        } else if pvc.spec.as_ref().is_some_and(|spec| spec.volume_name.is_some()) {
            pvcs.push(pvc);
        } else {
            ensure!(
                args.all,
                "PVC {name} has no volume yet: start its application first"
            );
            notes.push(format!(
                "Skipped PVC {name}, which has no volume yet. Protect it once it is bound."
            ));
        }
    }
    Ok(pvcs)
}

fn policies_of<'a>(state: &'a NamespaceState, pvc: &PersistentVolumeClaim) -> Vec<&'a SnapshotPolicy> {
    let policies = state.inventory.iter::<SnapshotPolicy>();
    policies.filter(|policy| backs_up(&policy.spec, pvc)).collect()
}

/// The existing policy that gains the group's unprotected PVCs.
fn policy_to_join<'a>(state: &'a NamespaceState, args: &Args, group: &Group) -> Option<&'a SnapshotPolicy> {
    let mut policies = state.inventory.iter::<SnapshotPolicy>();
    match &args.flags.name {
        Some(name) => policies.find(|policy| policy.name_any() == *name),
        None if group.is_workload => state
            .inventory
            .policy_to_extend(&state.namespace, &group.name)
            .or_else(|| policies.find(|policy| policy.name_any() == group.name)),
        None => None,
    }
}

/// The policies of a group that is already protected, by name. Fails if a PVC has several, and `--name` selects none of
/// them.
fn policies_to_update<'a>(
    state: &'a NamespaceState,
    args: &Args,
    group: &Group,
) -> Result<BTreeMap<String, &'a SnapshotPolicy>> {
    let wanted = args.flags.name.as_ref();
    let mut chosen = BTreeMap::new();
    for pvc in group.pvcs.iter().filter_map(|name| state.pvc(name)) {
        let policies = policies_of(state, pvc);
        let policy = match (wanted, policies.as_slice()) {
            (_, []) => continue,
            (None, [only]) => Some(only),
            (_, all) => all.iter().find(|policy| policy.metadata.name.as_ref() == wanted),
        };

        let policy = *policy.with_context(|| {
            let names: Vec<_> = policies.iter().map(|policy| policy.name_any()).collect();
            format!(
                "PVC {} is already protected. To change its policy, use --name {}",
                pvc.name_any(),
                names.join(" or --name ")
            )
        })?;
        chosen.insert(policy.name_any(), policy);
    }
    Ok(chosen)
}
