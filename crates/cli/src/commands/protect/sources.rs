//! Decides which PVCs an existing policy gains and loses when `protect` is repeated for a workload. Performs no I/O.

use anyhow::Result;
use holdfast_api::health::ScheduledBackups;
use holdfast_api::policy::CopyMethod;
use holdfast_api::{SnapshotPolicy, SnapshotPolicySpec};
use holdfast_core::command::Command;
use kube::ResourceExt as _;

use super::state::NamespaceState;
use super::{Args, create};
use crate::protection::{copy_method, new_policy};
use crate::workloads::pods;
use crate::workloads::pvc_group::Group;

/// The changes to a policy's `spec.sources`, as names of PVCs.
#[derive(Debug, Default)]
pub struct SourceChanges {
    pub added: Vec<String>,
    dropped: Vec<String>,
    /// Replaced or deleted PVCs that no workload uses. They remain in the policy until the user removes or retires them.
    unused: Vec<String>,
    /// Set if the policy's copy method cannot read the added PVCs.
    copy_method: Option<CopyMethod>,
}

/// Whether a workload, or a pod that is not terminating, mounts the PVC.
fn is_in_use(state: &NamespaceState, pvc: &str) -> bool {
    let mut applications = state.inventory.applications.iter();
    let mut remaining = state
        .pods
        .iter()
        .filter(|pod| pod.metadata.deletion_timestamp.is_none());
    applications.any(|application| application.pod_with(pvc).is_some())
        || remaining.any(|pod| pods::is_using(pod, &[pvc]))
}

impl SourceChanges {
    /// Adds the group's new PVCs. A workload also drops the retired PVCs, and those that its new PVCs replace. A PVC
    /// that exists is dropped only if this workload is known to have used it.
    pub fn add_group(
        &mut self,
        state: &NamespaceState,
        policy: &SnapshotPolicy,
        group: &Group,
        new: Vec<String>,
    ) {
        let adds_pvcs = !new.is_empty();
        self.added.extend(new);
        if !group.is_workload {
            return;
        }

        for source in policy
            .spec
            .sources
            .iter()
            .filter_map(|source| source.pvc.as_ref())
        {
            let pvc = &source.name;
            let is_deleted = state.pvc(pvc).is_none();
            let is_unused = !group.pvcs.contains(pvc) && !is_in_use(state, pvc);
            let is_replaced = is_unused && adds_pvcs;
            let mount = state
                .pvc(pvc)
                .and_then(|pvc| ScheduledBackups::of(&pvc.metadata)?.mount);
            let was_own = mount.is_some_and(|mount| mount.workload == group.name);

            if (is_deleted && policy.is_retired(pvc)) || (is_replaced && (is_deleted || was_own)) {
                self.dropped.push(pvc.clone());
            } else if is_replaced || (is_deleted && is_unused) {
                self.unused.push(pvc.clone());
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.added.is_empty() && self.dropped.is_empty()
    }

    /// Chooses another copy method if that of the policy cannot read the added PVCs, and returns a note that says so.
    ///
    /// # Errors
    /// If the policy's repository has central movers, which cannot use the other method.
    pub fn adapt_copy_method(
        &mut self,
        state: &NamespaceState,
        args: &Args,
        policy: &SnapshotPolicySpec,
    ) -> Result<Option<String>> {
        let added: Vec<_> = self.added.iter().filter_map(|name| state.pvc(name)).collect();
        let classes = &state.classes;
        if args.copy_method.is_some() || copy_method::can_read(policy, &added, classes) {
            return Ok(None);
        }

        let copy_method::Choice { method, reads, .. } = copy_method::choose(&added, classes)?;
        for repository in policy.repository_refs() {
            create::check_central_movers(state, repository, &self.added, method, &reads)?;
        }
        self.copy_method = Some(method);

        let pvcs = self.added.join(", ");
        if method == policy.copy_method {
            return Ok(Some(format!(
                "PVC {pvcs} uses the VolumeSnapshotClass of its own driver."
            )));
        }
        let mut note = format!(
            "For PVC {pvcs}, the copy method changes from {:?} to {method:?}: backups read {reads}. {}",
            policy.copy_method,
            create::LIVE_COPY_WARNING
        );
        if policy.hooks.iter().any(|hooks| !hooks.after_snapshot.is_empty()) {
            note.push_str(" The afterSnapshot hooks then wait for the whole backup.");
        }
        Ok(Some(note))
    }

    /// Takes out the added PVCs if they need a second policy: their copy method must not apply to another PVC that is
    /// in use, and `--all` changes no setting of a policy.
    pub fn split_off(
        &mut self,
        state: &NamespaceState,
        args: &Args,
        policy: &SnapshotPolicy,
    ) -> Option<Self> {
        let method = self.copy_method?;
        let has_used_pvc = policy
            .reported_pvcs()
            .into_iter()
            .any(|pvc| is_in_use(state, pvc));
        if !args.all && !has_used_pvc {
            return None;
        }

        self.copy_method = None;
        Some(Self {
            added: std::mem::take(&mut self.added),
            copy_method: Some(method),
            ..Self::default()
        })
    }

    /// Changes the sources, and the copy method if they need that.
    pub fn apply(&self, state: &NamespaceState, spec: &mut SnapshotPolicySpec) {
        if let Some(method) = self.copy_method {
            spec.copy_method = method;
            // These settings describe the former storage.
            spec.volume_snapshot_class_name = None;
            spec.staging = None;
        }

        let added: Vec<_> = self.added.iter().filter_map(|name| state.pvc(name)).collect();
        spec.sources.retain(|source| {
            source
                .pvc
                .as_ref()
                .is_none_or(|pvc| !self.dropped.contains(&pvc.name))
        });
        spec.sources.extend(new_policy::sources(None, &added, &[]));
    }

    /// One line for each change, and for each PVC that stays although no workload uses it.
    pub fn describe(&self, policy: &SnapshotPolicy, namespace: &str) -> Vec<String> {
        let name = policy.name_any();
        let mut lines = Vec::new();

        for pvc in &self.added {
            lines.push(format!("Policy {name} gains PVC {pvc}."));
        }
        for pvc in &self.dropped {
            let advice = retirement_advice(policy, namespace, pvc);
            lines.push(format!(
                "Policy {name} drops PVC {pvc}, whose backups stay.{advice}"
            ));
        }
        for pvc in &self.unused {
            let advice = retirement_advice(policy, namespace, pvc);
            lines.push(format!(
                "Policy {name} keeps PVC {pvc}, which no workload uses.{advice}"
            ));
        }
        lines
    }
}

/// A sentence that says how to retire the PVC. Empty if it is already retired.
fn retirement_advice(policy: &SnapshotPolicy, namespace: &str, pvc: &str) -> String {
    if policy.is_retired(pvc) {
        return String::new();
    }

    let accept = Command::new("accept")
        .arg(format!("pvc/{pvc}"))
        .namespace(namespace);
    format!(
        " Holdfast warns of data loss if that PVC is deleted. If you no longer need it, run:\n    {accept}"
    )
}
