//! Reports the workloads that have left a protected PVC for an unprotected one (`docs/design/health.md#moved-workloads`).

use std::collections::BTreeMap;

use holdfast_api::application::Application;
use holdfast_api::protection::Manager;
use holdfast_api::{SnapshotPolicy, provenance};
use holdfast_cache::moves::ProtectedPvcs;
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use kube::ResourceExt as _;

use crate::client::object_name::ObjectName;
use crate::diagnosis::index::Index;
use crate::diagnosis::inventory::Inventory;
use crate::diagnosis::{Finding, Severity, Step};

/// An error for each unprotected PVC that has replaced a protected one, even in a namespace that is labelled as unprotected.
pub fn findings(index: &Index<'_>) -> Vec<Finding> {
    let inventory = index.inventory;

    let mut by_namespace = BTreeMap::<_, ProtectedPvcs>::new();
    for policy in inventory.iter::<SnapshotPolicy>() {
        by_namespace
            .entry(policy.namespace())
            .or_default()
            .add_policy(policy);
    }
    for (pvc, record) in &index.scheduled {
        by_namespace
            .entry(pvc.namespace.clone())
            .or_default()
            .add_pvc(&pvc.name, record);
    }

    inventory
        .pvcs_without_policy()
        .into_iter()
        .filter(|pvc| provenance::volume_name(pvc).is_some())
        .map(ObjectName::of)
        .filter_map(|pvc| finding(inventory, by_namespace.get(&pvc.namespace)?, &pvc))
        .collect()
}

fn finding(inventory: &Inventory, protected: &ProtectedPvcs, pvc: &ObjectName) -> Option<Finding> {
    let namespace = pvc.namespace.as_deref()?;
    let all = inventory.applications.iter();
    let workloads: Vec<&Application> = all
        .filter(|workload| workload.namespace == pvc.namespace)
        .collect();

    // After several moves, the PVC that still has a policy is the last one.
    let moves = protected.moves_to(&pvc.name, &workloads);
    let last = moves
        .iter()
        .find(|found| inventory.policy_of(namespace, found.former_pvc).is_some())
        .or(moves.first())?;
    let policy = inventory.policy_of(namespace, last.former_pvc);

    let workload = format!("{}/{}", last.workload.kind, last.workload.name);
    let message = format!(
        "No policy backs up PVC {}, which {workload} now uses instead of PVC {}.",
        pvc.name, last.former_pvc
    );

    let protect = Command::new("protect")
        .arg(workload)
        .options("--name", policy.map(|policy| policy.name_any()))
        .namespace(namespace);
    let step = if policy.is_some_and(|policy| Manager::of(&policy.metadata).is_some()) {
        Step::new(
            protect.flag("--dry-run").option("-o", "yaml"),
            "prints the manifests to commit",
        )
    } else {
        Step::new(protect, "asks first, and says if the copy method changes")
    };

    let finding = Finding::new(Severity::Error, pvc, Reason::PvcNotProtected, &message);
    Some(finding.with([step, super::opt_out(pvc)]))
}
