//! Describes the backups that do not expire, with the steps to continue or to remove them
//! (`docs/design/retention.md#unmanaged-backups`).

use holdfast_api::SnapshotPolicy;
use holdfast_api::snapshot::UnmanagedCause;
use holdfast_cache::unmanaged::{Advice, Group};
use holdfast_cache::views::SnapshotView;
use holdfast_core::command::Command;

use super::inventory::Inventory;
use super::remedies::kubectl;
use crate::backups::unmanaged;
use crate::client::object_name::ObjectName;
use crate::client::patch::MergePatch;

/// One paragraph for each group of unmanaged backups, with its commands. Only the complete form has very long ones, and those
/// that delete the only backups of a deleted policy, which a user may be about to recover.
pub fn notices(inventory: &Inventory, is_complete: bool) -> Vec<String> {
    if inventory.has_selector {
        return Vec::new();
    }

    let notice = |group: Group| {
        let mut advice = continuation(inventory, &group).unwrap_or_default();
        if is_complete {
            advice.extend(group.advice.clone());
        } else if group.cause == UnmanagedCause::NoPolicy && group.may_be_only_copy {
            advice.push(Advice {
                command: Command::new("doctor -o wide")
                    .namespace(&group.namespace)
                    .to_string(),
                note: "if you no longer need them: shows how to delete them",
            });
        } else {
            advice.extend(group.brief_advice());
        }
        unmanaged::describe(&group, &advice)
    };
    let groups = unmanaged::groups(inventory.iter(), &inventory.objects);
    groups.into_iter().map(notice).collect()
}

/// The steps with which the PVC's present policy adopts the backups, if it lacks only their identity.
fn continuation(inventory: &Inventory, group: &Group) -> Option<Vec<Advice>> {
    let newest = group.backups.iter().max_by_key(|view| view.started_at())?;
    if group.cause != UnmanagedCause::NoPolicy || !newest.is_discovered() {
        return None;
    }

    let mut policies = inventory.iter::<SnapshotPolicy>();
    let (policy, patch) = policies.find_map(|policy| Some((policy, identity_patch(policy, newest)?)))?;
    let object = ObjectName::of(policy);
    Some(vec![
        Advice {
            command: kubectl::patch(&object, &patch, "").line,
            note: "to continue them under that policy, whose retention can then prune any backup of their identity; with GitOps, do this in Git",
        },
        Advice {
            command: Command::new("approve").object(&object).to_string(),
            note: "then, if that policy has backups",
        },
    ])
}

/// Gives the policy the backup's identity. `None` unless the policy backs up the same PVC, path and repository.
fn identity_patch(policy: &SnapshotPolicy, backup: &SnapshotView) -> Option<MergePatch> {
    let (source, pvc) = (backup.source()?, backup.pvc()?);
    let resolved = policy.status.as_ref()?.resolved_in(backup.recorded_unique_id())?;
    let used = resolved.identity.as_ref()?;

    let is_successor = policy.metadata.namespace == backup.metadata.namespace
        && resolved.unique_id.as_ref() == backup.recorded_unique_id()
        && policy.reported_pvcs().contains(&pvc)
        && policy.spec.pvc_at(&backup.key().namespace, &source.path) == Some(pvc);
    is_successor.then(|| {
        MergePatch::of_spec(&policy.spec, |spec| {
            let identity = spec.identity.get_or_insert_default();
            identity.username = Some(source.username.clone());
            if used.hostname != source.hostname {
                identity.hostname = Some(source.hostname.clone());
            }
        })
    })
}
