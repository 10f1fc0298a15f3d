//! Reports the PVCs that a volume populator has left empty (`docs/design/history.md#moved-applications`).

use std::collections::BTreeMap;

use holdfast_api::approval::{Approval, NOW};
use holdfast_api::{Restore, workload};
use holdfast_cache::history::{is_namesake, resolved};
use holdfast_cache::keys::ObjectKey;
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::backups::catalog;
use crate::client::any_object::AnyObject;
use crate::client::object_name::ObjectName;
use crate::client::text::some_of;
use crate::diagnosis::index::Index;
use crate::diagnosis::inventory::Inventory;
use crate::diagnosis::{Finding, Severity, Step};

const GUIDE: &str = "If the application has moved, see docs/gitops.md#move-an-application.";
/// The most PVCs that a notice names.
const MAX_NAMES: usize = 4;

/// One notice for the PVCs of each policy. It is no finding, because every new application starts so.
pub fn notices(inventory: &Inventory, now: Timestamp) -> impl Iterator<Item = String> {
    let mut applications = BTreeMap::<_, Vec<_>>::new();
    for claim in inventory.empty_starts(now) {
        let pvc = ObjectKey::of(claim);
        let policy = inventory.policy_of(&pvc.namespace, &pvc.name);
        let name = policy
            .and_then(|policy| policy.metadata.name.as_deref())
            .or(workload::populator(claim));
        applications
            .entry((pvc.namespace.clone(), name))
            .or_default()
            .push(pvc.to_string());
    }

    applications.into_values().map(|pvcs| {
        let noun = if pvcs.len() == 1 { "PVC" } else { "PVCs" };
        format!(
            "{noun} {} started empty, because the populator found no backup. {GUIDE}",
            some_of(&pvcs, MAX_NAMES)
        )
    })
}

/// A warning for each PVC whose populator has recorded a backup of another namespace, unless the PVC is a copy.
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
    let restore = restore.get::<Restore>()?;
    let candidate = restore
        .status
        .as_ref()?
        .empty_start_candidates
        .get(&claim.uid()?)?;

    // A time ends the warning for the PVCs that existed then, and approves nothing.
    let approval = Approval::SkippedBackups
        .value(&restore.metadata)
        .unwrap_or_default();
    let is_dismissed = approval == "true" || approval.parse().ok() >= Some(claim.creation_timestamp()?.0);
    let policy = ObjectKey::new(namespace, related.policy?.name);
    if is_dismissed || is_copy(index, index.get(&related.repository?)?, &policy, &pvc.name) {
        return None;
    }

    let message = format!("The PVC started empty, but the backups of {candidate} may have its data.");
    let dismiss = Approval::SkippedBackups.command(Some(namespace), &format!("kopiarestore/{name}"), NOW);
    let finding = Finding::new(Severity::Warning, &pvc, Reason::IdentityMismatch, &message).explain([GUIDE]);
    Some(finding.with([Step::new(dismiss, "only if the PVC was meant to start empty")]))
}

/// Whether another namespace still has a policy with this name and PVC on the repository's storage.
fn is_copy(index: &Index<'_>, repository: &AnyObject, policy: &ObjectKey, pvc: &str) -> bool {
    let unique_id = repository.repository_status().map(|status| &status.unique_id);
    match &index.inventory.all_policies {
        Some(all) => all
            .iter()
            .filter(|other| is_namesake(other, policy, pvc))
            .flat_map(resolved)
            .any(|resolved| Some(&resolved.unique_id) == unique_id),
        // The last scan shows the policies that manage backups in other namespaces.
        None => catalog::catalog(repository)
            .unplaced
            .iter()
            .any(|entry| entry.pvc == pvc && entry.policy.as_ref() == Some(&policy.name)),
    }
}
