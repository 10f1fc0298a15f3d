//! Decides which PVCs an existing policy gains and loses when `protect` is repeated for a workload. Performs no I/O.

use anyhow::{Result, bail};
use holdfast_api::policy::CopyMethod;
use holdfast_api::{SnapshotPolicy, SnapshotPolicySpec};
use holdfast_core::command::Command;
use kube::ResourceExt as _;

use super::Args;
use super::state::NamespaceState;
use crate::protection::{copy_method, new_policy};
use crate::workloads::pvc_group::Group;

/// The changes to a policy's `spec.sources`, as names of PVCs.
#[derive(Debug, Default)]
pub struct SourceChanges {
    pub added: Vec<String>,
    dropped: Vec<String>,
    /// Replaced or deleted PVCs that no workload uses. They remain in the policy until the user removes or retires them.
    unused: Vec<String>,
}

impl SourceChanges {
    /// Adds the group's new PVCs. A workload also drops the retired PVCs and, unless `--yes` skips the confirmation,
    /// those that its new PVCs replace.
    pub fn follow(
        &mut self,
        state: &NamespaceState,
        args: &Args,
        policy: &SnapshotPolicy,
        group: &Group,
        new: Vec<String>,
    ) {
        let is_used = |pvc: &String| {
            let mut applications = state.inventory.applications.iter();
            group.pvcs.contains(pvc) || applications.any(|application| application.pod_with(pvc).is_some())
        };
        if group.is_workload {
            for pvc in policy
                .spec
                .sources
                .iter()
                .filter_map(|source| Some(&source.pvc.as_ref()?.name))
            {
                if policy.is_retired(pvc) && state.pvc(pvc).is_none() {
                    self.dropped.push(pvc.clone());
                } else if !new.is_empty() && !is_used(pvc) {
                    let list = if args.yes {
                        &mut self.unused
                    } else {
                        &mut self.dropped
                    };
                    list.push(pvc.clone());
                } else if state.pvc(pvc).is_none() && !is_used(pvc) {
                    self.unused.push(pvc.clone());
                }
            }
        }
        self.added.extend(new);
    }

    pub fn is_empty(&self) -> bool {
        self.added.is_empty() && self.dropped.is_empty()
    }

    /// Changes the sources. Fails if the policy reads VolumeSnapshots, which the storage of a new PVC lacks.
    pub fn apply(&self, state: &NamespaceState, args: &Args, spec: &mut SnapshotPolicySpec) -> Result<()> {
        let added: Vec<_> = self.added.iter().filter_map(|name| state.pvc(name)).collect();
        if spec.copy_method == CopyMethod::Snapshot
            && spec.volume_snapshot_class_name.is_none()
            && args.copy_method.is_none()
            && let Ok((CopyMethod::Direct, reads)) = copy_method::choose(&added, state.classes.as_deref())
        {
            bail!(
                "the policy reads VolumeSnapshots, but a backup of PVC {} must read {reads}. Nothing was changed. Add \
                 --copy-method direct, or create a second policy with --name",
                self.added.join(", ")
            );
        }
        spec.sources.retain(|source| {
            source
                .pvc
                .as_ref()
                .is_none_or(|pvc| !self.dropped.contains(&pvc.name))
        });
        spec.sources.extend(new_policy::sources(None, &added, &[]));
        Ok(())
    }

    /// One line for each change, and for each PVC that stays although no workload uses it.
    pub fn describe(&self, policy: &SnapshotPolicy, namespace: &str) -> Vec<String> {
        let name = policy.name_any();
        let advice = |pvc: &str| {
            if policy.is_retired(pvc) {
                return String::new();
            }
            let accept = Command::new("accept")
                .arg(format!("pvc/{pvc}"))
                .namespace(namespace);
            format!(" Its deletion is reported as a loss until you run:\n    {accept}")
        };
        let added = self
            .added
            .iter()
            .map(|pvc| format!("Policy {name} gains PVC {pvc}."));
        let dropped = self.dropped.iter().map(|pvc| {
            format!(
                "Policy {name} drops PVC {pvc}, whose backups stay.{}",
                advice(pvc)
            )
        });
        let unused = self.unused.iter().map(|pvc| {
            format!(
                "Policy {name} keeps PVC {pvc}, which no workload uses.{}",
                advice(pvc)
            )
        });
        added.chain(dropped).chain(unused).collect()
    }
}
