//! Decides which policies `protect` creates and which it updates, and writes them.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use holdfast_api::{SnapshotPolicy, SnapshotSchedule, names};
use kube::ResourceExt as _;
use kube::api::{Patch, PatchParams};
use serde::Serialize;
use serde_json::{Value, json};

use super::state::NamespaceState;
use super::targets::Group;
use super::{Args, create, update};
use crate::client::connect::{Connection, scoped};
use crate::client::objects::{self, Object};
use crate::client::{MANAGER, runs};

/// The request that gives an object its planned spec.
#[derive(Debug, PartialEq)]
pub enum Action {
    Create,
    /// A JSON merge patch of the spec.
    Patch(Value),
    Keep,
}

/// An object as it will be after the command.
pub struct PlannedObject {
    pub manifest: Value,
    pub action: Action,
}

impl PlannedObject {
    /// An object to create. Fails if the spec is invalid.
    pub fn new(kind: &str, namespace: &str, name: &str, spec: Value) -> Result<Self> {
        let metadata = json!({ "name": name, "namespace": namespace });
        let manifest =
            json!({ "apiVersion": names::API_VERSION, "kind": kind, "metadata": metadata, "spec": spec });
        runs::validate(&manifest)?;
        Ok(Self {
            manifest,
            action: Action::Create,
        })
    }

    pub fn name(&self) -> &str {
        self.manifest["metadata"]["name"].as_str().unwrap_or_default()
    }

    pub fn changes(&self) -> bool {
        self.action != Action::Keep
    }

    async fn write<K: Object + Serialize>(&self, connection: &Connection, dry_run: bool) -> Result<K> {
        match &self.action {
            Action::Create => runs::create(connection, &self.manifest, dry_run).await,
            Action::Keep => objects::get(connection, self.name()).await,
            Action::Patch(spec) => {
                let namespace = Some(connection.namespace.as_str());
                let params = PatchParams {
                    dry_run,
                    ..PatchParams::apply(MANAGER)
                };
                scoped::<K>(connection, namespace)
                    .patch(self.name(), &params, &Patch::Merge(json!({ "spec": spec })))
                    .await
                    .map_err(|error| objects::failed("patch", &K::plural(&()), namespace, error))
            }
        }
    }
}

/// The objects that protect one group of PVCs.
pub struct PolicyPlan {
    pub policy: PlannedObject,
    /// `None` if the policy has several schedules, or shares one with other policies.
    pub schedule: Option<PlannedObject>,
    pub pvcs: Vec<String>,
    /// The choices and their reasons.
    pub summary: String,
    /// Whether the command asks for backups as root.
    pub requests_root: bool,
    /// Set if existing backups come under other retention rules.
    pub pruning_warning: Option<String>,
}

impl PolicyPlan {
    pub fn name(&self) -> &str {
        self.policy.name()
    }

    /// Writes the policy and its schedule, and returns the policy.
    pub async fn write(&self, connection: &Connection, dry_run: bool) -> Result<SnapshotPolicy> {
        let policy = self.policy.write(connection, dry_run).await?;
        if let Some(schedule) = &self.schedule {
            schedule.write::<SnapshotSchedule>(connection, dry_run).await?;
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
            let covering = Vec::from_iter(covering.map(|policy| policy.name_any()));
            if let Some(policy) = covering.first() {
                notes.push(format!("Policy {policy} already backs up PVC {name}."));
                protected.push((name, covering));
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
            plans.push(create::plan(state, args, group, &pvcs)?);
        }
    }
    for policy in policies
        .iter()
        .filter(|policy| to_update.contains(&policy.name_any()))
    {
        plans.push(update::plan(state, args, policy)?);
    }
    Ok((plans, notes))
}

/// The only one of the PVC's policies, or the one that `--name` selects.
fn policy_to_update(args: &Args, pvc: &str, policies: &[String]) -> Result<String> {
    let chosen = match &args.flags.name {
        Some(name) => policies.iter().find(|policy| *policy == name),
        None => policies.first().filter(|_| policies.len() == 1),
    };
    chosen.cloned().with_context(|| {
        format!(
            "PVC {pvc} is already protected. To change its policy, use --name {}",
            policies.join(" or --name ")
        )
    })
}
