//! Decides which policies `protect` creates and which it updates, and writes them.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use holdfast_api::policy::CopyMethod;
use holdfast_api::{SnapshotPolicy, SnapshotSchedule, names};
use kube::ResourceExt as _;
use serde::Serialize;

use super::state::NamespaceState;
use super::{Args, create, update};
use crate::backups::runs;
use crate::client::connect::Connection;
use crate::client::kinds::Kind;
use crate::client::manifest::Manifest;
use crate::client::objects::{self, Object};
use crate::client::patch::MergePatch;
use crate::diagnosis::inventory;
use crate::workloads::pvc_group::Group;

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

    async fn write(&self, connection: &Connection, dry_run: bool) -> Result<K> {
        match &self.patch {
            None => runs::create(connection, &self.object, dry_run).await,
            Some(patch) if patch.is_empty() => objects::get(connection, self.name()).await,
            Some(patch) => objects::patch(connection, self.name(), patch, dry_run).await,
        }
    }
}

/// The objects that protect one group of PVCs.
pub struct PolicyPlan {
    pub policy: PlannedObject<SnapshotPolicy>,
    /// `None` if the policy has several schedules, or shares one with other policies.
    pub schedule: Option<PlannedObject<SnapshotSchedule>>,
    pub pvcs: Vec<String>,
    /// The choices and their reasons.
    pub summary: String,
    /// The warnings that end the summary of a new policy, one per line.
    pub remarks: String,
    /// Whether the command asks for backups as root.
    pub requests_root: bool,
    /// Set if existing backups come under other retention rules.
    pub pruning_warning: Option<String>,
}

impl PolicyPlan {
    pub fn name(&self) -> &str {
        self.policy.name()
    }

    /// Fails if no backup of one of the PVCs could ever start.
    fn check_readable(&self, state: &NamespaceState) -> Result<()> {
        if self.policy.object.spec.copy_method == CopyMethod::Direct {
            state.check_live_read(&self.pvcs)?;
        }
        Ok(())
    }

    /// Writes the policy and its schedule, and returns the policy.
    pub async fn write(&self, connection: &Connection, dry_run: bool) -> Result<SnapshotPolicy> {
        let policy = self.policy.write(connection, dry_run).await?;
        if let Some(schedule) = &self.schedule {
            schedule.write(connection, dry_run).await?;
        }
        Ok(policy)
    }
}

/// Plans a new policy for the unprotected PVCs of each group. If a group has none, plans an update of its policies.
/// Also returns a note for each PVC that gets no new policy.
pub fn for_groups(
    state: &NamespaceState,
    args: &Args,
    groups: &[Group],
) -> Result<(Vec<PolicyPlan>, Vec<String>)> {
    let namespace = &state.namespace;
    let policies = state.inventory.typed::<SnapshotPolicy>();
    let mut plans = Vec::new();
    let mut notes = Vec::new();
    let mut unprotected = state.unprotected();
    let mut to_update = BTreeSet::new();
    for group in groups {
        let mut pvcs = Vec::new();
        let mut protected = Vec::new();
        for name in &group.pvcs {
            let pvc = state.pvc(name).with_context(|| {
                format!("there is no PVC {name} in namespace {namespace}: list them with `kubectl get pvc -n {namespace}`")
            })?;
            let covering = policies
                .iter()
                .filter(|policy| policy.reported_pvcs().contains(&name.as_str()));
            let covering: Vec<_> = covering.map(|policy| policy.name_any()).collect();
            if let Some(policy) = covering.first() {
                notes.push(format!("Policy {policy} already backs up PVC {name}."));
                protected.push((name, covering));
            } else if inventory::is_opted_out(pvc) {
                notes.push(format!(
                    "Skipped PVC {name}, which is labelled as unprotected. To remove the label:\n    kubectl label \
                     pvc/{name} -n {namespace} {}-",
                    names::UNPROTECTED_LABEL
                ));
            } else if !unprotected.remove(name) {
                notes.push(format!(
                    "Skipped PVC {name}, which is temporary, stores a repository or was named twice."
                ));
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
        if pvcs.is_empty() {
            for (pvc, covering) in protected {
                to_update.insert(policy_to_update(args, pvc, &covering)?);
            }
        } else {
            let plan = create::plan(state, args, group, &pvcs)?;
            plan.check_readable(state)?;
            plans.push(plan);
        }
    }
    for policy in policies
        .iter()
        .filter(|policy| to_update.contains(&policy.name_any()))
    {
        let plan = update::plan(state, args, policy)?;
        if args.copy_method.is_some() {
            plan.check_readable(state)?;
        }
        plans.push(plan);
    }
    Ok((plans, notes))
}

/// The only one of the PVC's policies, or the one that `--name` selects.
fn policy_to_update(args: &Args, pvc: &str, policies: &[String]) -> Result<String> {
    let chosen = match &args.flags.name {
        Some(name) => policies.iter().find(|policy| *policy == name),
        None if policies.len() == 1 => policies.first(),
        None => None,
    };
    chosen.cloned().with_context(|| {
        format!(
            "PVC {pvc} is already protected. To change its policy, use --name {}",
            policies.join(" or --name ")
        )
    })
}
