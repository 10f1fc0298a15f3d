//! Describes the backups that no longer expire, with the steps to continue or to delete them
//! (`docs/design/history.md#former-policies`).

use std::collections::BTreeMap;

use holdfast_api::Snapshot;
use holdfast_core::command::Command;
use holdfast_core::units;
use kube::ResourceExt as _;

use super::Step;
use super::inventory::Inventory;
use super::remedies::kubectl;
use crate::backups::former::{self, CurrentPolicies, FormerBackup};
use crate::backups::snapshots;
use crate::client::object_name::ObjectName;
use crate::client::patch::MergePatch;
use crate::client::text::printable;

/// One notice for each former policy or identity, as a paragraph with its commands. As with a warning, only the
/// complete form has the command that deletes data.
pub fn notices(inventory: &Inventory, is_complete: bool) -> Vec<String> {
    if inventory.has_selector {
        return Vec::new();
    }

    let current = inventory.current_policies();
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for backup in current.former(inventory.iter::<Snapshot>()) {
        let snapshot = &backup.snapshot;
        // Retention counts a policy's backups of one path in one repository together, whatever their identity.
        let name = snapshots::policy(snapshot);
        let manager = current
            .beside(snapshot)
            .find(|p| p.metadata.name.as_deref() == name);
        let expires = manager.is_some_and(|policy| former::identity_at(policy, snapshot).is_some());

        if !expires && !backup.is_foreign && snapshots::is_restore_point(snapshot) {
            let key = (snapshot.namespace(), backup.origin.clone(), name.is_some());
            groups.entry(key).or_default().push(backup);
        }
    }
    groups
        .values()
        .map(|group| notice(&current, group, is_complete))
        .collect()
}

/// `group` is newest first.
fn notice(current: &CurrentPolicies, group: &[FormerBackup], is_complete: bool) -> String {
    let newest = &group[0];
    let namespace = newest.snapshot.namespace().unwrap_or_default();
    let sizes = group
        .iter()
        .filter_map(|backup| snapshots::size(&backup.snapshot));
    let mut text = format!(
        "Namespace {namespace} has {} ({}) of {}. Such backups do not expire, and may be the only copy of their data.",
        units::count(group.len(), "backup"),
        units::bytes(sizes.fold(0, i64::saturating_add)),
        newest.origin
    );

    let mut steps = continuation(current, &newest.snapshot).unwrap_or_default();
    match deletion(current, group, &namespace) {
        Some(step) if is_complete => steps.push(step.deletes_data()),
        Some(_) => text += " To see how to delete them, add -o wide.",
        None => {}
    }

    for step in steps {
        text += &format!("\n  $ {}", printable(&step.to_string()));
    }
    text
}

/// The command that deletes the backups of a notice, except the pinned ones.
fn deletion(current: &CurrentPolicies, group: &[FormerBackup], namespace: &str) -> Option<Step> {
    let unpinned = group.iter().filter(|b| !snapshots::is_pinned(&b.snapshot));
    let FormerBackup { snapshot, policy, .. } = unpinned.clone().next()?;
    let mut names: Vec<_> = unpinned.map(|backup| backup.snapshot.name_any()).collect();
    if snapshots::policy(snapshot).is_some() {
        let objects = format!("kopiasnap {} -n {namespace}", names.join(" "));
        return Some(kubectl::delete(objects, "leave out any that you still need"));
    }

    if current.beside(snapshot).all(|other| other.name_any() != *policy) {
        names = vec![format!("policy/{policy}")];
    }
    let purge = Command::new("purge").args(names).namespace(namespace);
    Some(Step::new(purge, "needs the role holdfast-approver; asks first"))
}

/// The steps with which the PVC's present policy adopts the backup, if it lacks only the identity.
fn continuation(current: &CurrentPolicies, backup: &Snapshot) -> Option<Vec<Step>> {
    if current.beside(backup).any(|p| former::writes(p, backup)) || snapshots::policy(backup).is_some() {
        return None;
    }

    let pvc = snapshots::pvc(backup)?;
    let mut successors = current
        .beside(backup)
        .filter(|p| p.reported_pvcs().contains(&pvc));
    let (policy, used) =
        successors.find_map(|policy| Some((policy, former::identity_at(policy, backup)?)))?;
    let recorded = snapshots::identity(backup)?;
    let patch = MergePatch::of_spec(&policy.spec, |spec| {
        let identity = spec.identity.get_or_insert_default();
        identity.username = Some(recorded.username.clone());
        if used.hostname != recorded.hostname {
            identity.hostname = Some(recorded.hostname.clone());
        }
    });

    let object = ObjectName::of(policy);
    let effect =
        "then, if that policy has backups. It does not adopt those that its retention would prune at once";
    Some(vec![
        kubectl::patch(&object, &patch, "to continue them; with GitOps, do this in Git"),
        Step::new(Command::new("approve").object(&object), effect),
    ])
}
