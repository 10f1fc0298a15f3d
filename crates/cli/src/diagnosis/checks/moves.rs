//! Reports workloads that now mount another PVC instead of the one that a policy backed up
//! (`docs/design/health.md#moved-workloads`).

use holdfast_api::protection::Manager;
use holdfast_api::{SnapshotPolicy, provenance};
use holdfast_cache::moves::{Move, ProtectedPvcs};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::client::object_name::ObjectName;
use crate::diagnosis::health::Volume;
use crate::diagnosis::index::Index;
use crate::diagnosis::inventory::needs_backups;
use crate::diagnosis::{Finding, Severity, Step};

/// An error for each unprotected PVC that has replaced a protected one, even in a namespace that is labelled as unprotected.
pub fn findings(index: &Index<'_>) -> Vec<Finding> {
    let pvcs = index.inventory.pvcs_without_policy().into_iter();
    pvcs.filter_map(|pvc| finding(index, pvc)).collect()
}

/// The PVC that a workload uses instead of the volume's missing one. The match is a guess.
pub fn successor<'a>(index: &Index<'a>, volume: &Volume<'_>) -> Option<(ObjectName, Move<'a>)> {
    let former = volume.pvc();
    // A PVC that is newer than this backup stays a candidate after a user has protected it.
    let backed_up_at = volume.health.last_good_backup.as_ref()?.start_time;

    let pvcs = index.inventory.pvcs.iter();
    let candidates = pvcs.filter(|pvc| pvc.namespace() == former.namespace && needs_backups(pvc));
    let matches = candidates.filter_map(|pvc| {
        let mut moves = moves_to(index, pvc, backed_up_at).into_iter();
        let found = moves.find(|found| found.former_pvc == former.name)?;
        Some((ObjectName::of(pvc), found))
    });
    matches.min_by_key(|(_, found)| !found.has_same_path)
}

/// The moves to a bound PVC. The PVCs that were created after `time` count as unprotected.
fn moves_to<'a>(index: &Index<'a>, pvc: &PersistentVolumeClaim, time: Timestamp) -> Vec<Move<'a>> {
    let inventory = index.inventory;
    let namespace = &pvc.metadata.namespace;
    if provenance::volume_name(pvc).is_none() {
        return Vec::new();
    }

    let mut protected = ProtectedPvcs::default();
    for policy in inventory.iter::<SnapshotPolicy>() {
        if policy.metadata.namespace == *namespace {
            protected.add_policy(policy);
        }
    }
    for other in &inventory.pvcs {
        if other.metadata.namespace == *namespace
            && other.creation_timestamp().is_some_and(|at| at.0 <= time)
            && let Some(record) = index.scheduled.get(&ObjectName::of(other))
        {
            protected.add_pvc(&other.name_any(), record);
        }
    }

    let all = inventory.applications.iter();
    let workloads: Vec<_> = all.filter(|workload| workload.namespace == *namespace).collect();
    protected.moves_to(&pvc.name_any(), &workloads)
}

fn finding(index: &Index<'_>, claim: &PersistentVolumeClaim) -> Option<Finding> {
    let pvc = &ObjectName::of(claim);
    let namespace = pvc.namespace.as_deref()?;

    // After several moves, the PVC that still has a policy is the last one.
    let moves = moves_to(index, claim, Timestamp::MAX);
    let policy_of = |found: &Move<'_>| index.inventory.policy_of(namespace, &found.former_pvc);
    let last = moves.iter().min_by_key(|found| policy_of(found).is_none())?;
    let former = ObjectName::new::<PersistentVolumeClaim>(Some(namespace), &last.former_pvc);

    let message = format!(
        "No policy backs up PVC {}, which {}/{} now uses instead of PVC {}.",
        pvc.name, last.workload.kind, last.workload.name, former.name
    );
    let advice = "That PVC still exists, so use it again if the application lacks data.";
    let mut finding = Finding::new(Severity::Error, pvc, Reason::PvcNotProtected, &message)
        .explain(index.scheduled.contains_key(&former).then_some(advice));
    finding.related.pvc = Some(former);
    Some(finding.with([protect(last, policy_of(last)), super::opt_out(pvc)]))
}

/// The command that adds the workload's new PVC to the `policy` of the former one.
pub fn protect(found: &Move<'_>, policy: Option<&SnapshotPolicy>) -> Step {
    let protect = Command::new("protect")
        .arg(format!("{}/{}", found.workload.kind, found.workload.name))
        .options("--name", policy.map(|policy| policy.name_any()))
        .namespace(found.workload.namespace.as_deref().unwrap_or_default());
    if policy.is_some_and(|policy| Manager::of(&policy.metadata).is_some()) {
        Step::new(
            protect.flag("--dry-run").option("-o", "yaml"),
            "prints the manifests to commit",
        )
    } else {
        Step::new(protect, "asks first, and says if the copy method changes")
    }
}
