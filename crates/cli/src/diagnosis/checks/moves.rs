//! Finds the workloads that have left a protected PVC for an unprotected one (`docs/design/health.md#moved-workloads`).

use holdfast_api::SnapshotPolicy;
use holdfast_api::application::Application;
use holdfast_api::protection::Manager;
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use kube::ResourceExt as _;

use crate::client::object_name::ObjectName;
use crate::diagnosis::index::Index;
use crate::diagnosis::{Finding, Severity, Step};

/// A protected PVC that its workload has left.
pub struct FormerPvc<'a> {
    name: &'a str,
    workload: &'a Application,
    /// Where the workload had the PVC. Unknown once the PVC is deleted.
    path: Option<&'a str>,
    policy: Option<&'a SnapshotPolicy>,
}

/// The PVCs that are no longer where their record says, and the retired PVCs of each policy that has a workload's name.
pub fn former_pvcs<'a>(index: &'a Index<'_>) -> Vec<FormerPvc<'a>> {
    let inventory = index.inventory;
    let existing = index.scheduled.iter().filter_map(|(pvc, record)| {
        let namespace = pvc.namespace.as_deref()?;
        let mount = record.mount.as_ref()?;
        let workload = inventory.application(namespace, &mount.workload)?;

        let has_left = workload.path_of(&pvc.name).as_ref() != Some(&mount.path);
        has_left.then(|| FormerPvc {
            name: &pvc.name,
            workload,
            path: Some(&mount.path),
            policy: inventory.policy_of(namespace, &pvc.name),
        })
    });

    let retired = inventory.iter::<SnapshotPolicy>().filter_map(|policy| {
        Some(FormerPvc {
            name: policy
                .reported_pvcs()
                .into_iter()
                .find(|pvc| policy.is_retired(pvc))?,
            workload: inventory.application(&policy.namespace()?, &policy.name_any())?,
            path: None,
            policy: Some(policy),
        })
    });

    // After several moves, the PVC that still has a policy is the last one.
    let mut all: Vec<_> = existing.chain(retired).collect();
    all.sort_by_key(|former| former.policy.is_none());
    all
}

impl FormerPvc<'_> {
    /// Whether the workload has the unprotected `pvc` at this PVC's path, or has it and no protected PVC.
    pub fn is_replaced_by(&self, index: &Index<'_>, pvc: &ObjectName) -> bool {
        let Some(path) = self.path_of(pvc) else {
            return false;
        };
        self.path == Some(path.as_str()) || index.scheduled.keys().all(|other| self.path_of(other).is_none())
    }

    fn path_of(&self, pvc: &ObjectName) -> Option<String> {
        if pvc.namespace != self.workload.namespace {
            return None;
        }
        self.workload.path_of(&pvc.name)
    }

    /// The error of the `pvc` that replaces this one.
    pub fn finding(&self, pvc: &ObjectName) -> Finding {
        let workload = format!("{}/{}", self.workload.kind, self.workload.name);
        let message = format!(
            "No policy backs up PVC {}, which {workload} now uses instead of PVC {}.",
            pvc.name, self.name
        );

        let protect = Command::new("protect")
            .arg(workload)
            .options("--name", self.policy.map(|policy| policy.name_any()))
            .namespace(pvc.namespace.as_deref().unwrap_or_default());
        let step = if self
            .policy
            .is_some_and(|policy| Manager::of(&policy.metadata).is_some())
        {
            Step::new(
                protect.flag("--dry-run").option("-o", "yaml"),
                "prints the manifests to commit",
            )
        } else {
            Step::new(protect, "asks first, and says if the copy method changes")
        };
        Finding::new(Severity::Error, pvc, Reason::PvcNotProtected, &message).with([step])
    }
}
