//! Reports the PVCs that a volume populator has left empty (`docs/design/history.md#moved-applications`).

use holdfast_api::approval::Approval;
use holdfast_api::{Restore, workload};
use holdfast_cache::history::is_namesake;
use holdfast_cache::keys::ObjectKey;
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;

use crate::backups::{catalog, snapshots};
use crate::client::object_name::ObjectName;
use crate::diagnosis::index::Index;
use crate::diagnosis::inventory::Inventory;
use crate::diagnosis::{Finding, Severity, Step};

const GUIDE: &str = "If the application has moved, see docs/gitops.md#move-an-application.";

/// One notice for each PVC. It is no finding, because every new application starts so.
pub fn notices(inventory: &Inventory, now: Timestamp) -> impl Iterator<Item = String> {
    let pvcs = inventory.empty_starts(now).map(ObjectKey::of);
    pvcs.map(|pvc| format!("PVC {pvc} started empty, because its populator found no backup. {GUIDE}"))
}

/// A warning for each PVC whose populator would now wait for the backups of another namespace.
pub fn findings(index: &Index<'_>, now: Timestamp) -> Vec<Finding> {
    let pvcs = index.inventory.empty_starts(now);
    pvcs.filter_map(|pvc| finding(index, pvc)).collect()
}

fn finding(index: &Index<'_>, claim: &PersistentVolumeClaim) -> Option<Finding> {
    let pvc = ObjectName::of(claim);
    let namespace = pvc.namespace.as_deref()?;
    let name = workload::populator(claim)?;
    let restore = index.get(&ObjectName::new::<Restore>(Some(namespace), name))?;
    let related = index.related(restore);
    let repository = related.repository?;
    let approval = Approval::EmptyRestore.value(&restore.get::<Restore>()?.metadata);
    if approval == Some("true") || repository.namespace.is_none() {
        return None;
    }

    let policy = ObjectKey::new(namespace, related.policy?.name);
    let origin = former_namespace(index, &repository, &policy, &pvc)?;
    let message = format!("The PVC started empty, but the backups from {origin} may have its data. {GUIDE}");
    let approve = Approval::EmptyRestore.command(Some(namespace), &format!("kopiarestore/{name}"), "true");
    let finding = Finding::new(Severity::Warning, &pvc, Reason::IdentityMismatch, &message);
    Some(finding.with([Step::new(approve, "only if the PVC was meant to start empty")]))
}

/// Another namespace whose backups have the names of the policy and the PVC, unless any still has such a policy.
fn former_namespace(
    index: &Index<'_>,
    repository: &ObjectName,
    policy: &ObjectKey,
    pvc: &ObjectName,
) -> Option<String> {
    let repository = index.get(repository)?;
    let unique_id = &repository.repository_status()?.unique_id;
    // These backups had their Snapshots in another namespace at the last scan.
    let mut unplaced = catalog::catalog(repository).unplaced;
    unplaced.retain(|entry| entry.pvc == pvc.name && entry.policy.iter().all(|name| *name == policy.name));

    let is_copy = match &index.inventory.all_policies {
        Some(all) => all
            .iter()
            .filter(|other| is_namesake(other, policy, &pvc.name))
            .flat_map(holdfast_cache::history::resolved)
            .any(|resolved| resolved.unique_id == *unique_id),
        None => unplaced.iter().any(|entry| entry.policy.is_some()),
    };
    if is_copy {
        return None;
    }

    let replaced = catalog::replaced_clusters(repository);
    let discovered = index
        .backups_of(pvc)
        .iter()
        .filter(|backup| snapshots::taken_by(backup).as_ref() == Some(&policy.name))
        .filter(|backup| snapshots::cluster(backup).is_none_or(|id| replaced.contains(&id)))
        .find_map(|backup| snapshots::other_hostname(backup));
    discovered
        .map(str::to_owned)
        .or(unplaced.pop().map(|entry| entry.namespace))
}
