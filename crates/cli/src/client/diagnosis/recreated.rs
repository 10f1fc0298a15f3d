//! Finds protected PVCs that were deleted and created again without their data, as after a GitOps prune.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_api::{Restore, Snapshot, SnapshotPolicy, conditions};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use kube::ResourceExt as _;

use super::superseded::target_pvc;
use super::{Finding, Severity};
use crate::client::inventory::Inventory;
use crate::client::runs::Run as _;
use crate::client::snapshots;

/// One finding for each protected PVC that is newer than its last backup and its last restore, and has no data source.
pub fn findings(inventory: &Inventory) -> Vec<Finding> {
    let mut backups = inventory.typed::<Snapshot>();
    backups.retain(snapshots::is_restore_point);
    backups.sort_by_key(snapshots::started);
    let newest: BTreeMap<_, _> = backups
        .iter()
        .filter_map(|s| Some(((s.namespace()?, snapshots::pvc(s)?.to_owned()), s)))
        .collect();
    let mut protected = BTreeSet::new();
    for policy in inventory.iter::<SnapshotPolicy>() {
        let pvcs = policy.reported_pvcs().into_iter();
        protected.extend(pvcs.filter_map(|pvc| Some((policy.namespace()?, pvc.to_owned()))));
    }
    let findings = inventory.pvcs.iter().filter_map(|pvc| {
        let key = protected.get(&(pvc.namespace()?, pvc.name_any()))?;
        let (namespace, name) = key;
        let backup = newest.get(key)?;
        let created = pvc.creation_timestamp()?.0;
        let has_source = pvc.spec.as_ref().is_some_and(|spec| spec.data_source_ref.is_some());
        if has_source || snapshots::started(backup)? >= created || was_restored(inventory, namespace, name, created) {
            return None;
        }
        let message = format!(
            "PVC {name} was created after its last backup, so it may have lost its data. The next backup clears this \
             warning."
        );
        let object = format!("pvc/{name} -n {namespace}");
        let command = Command::new("rollback").arg(format!("snapshot/{}", backup.name_any())).namespace(namespace).comment("returns the PVC to that backup");
        Some(Finding::new(Severity::Warning, &object, Reason::PvcRecreated, &message).command(command))
    });
    findings.collect()
}

/// Whether a Restore into the PVC has completed since the PVC was `created`.
fn was_restored(inventory: &Inventory, namespace: &str, pvc: &str, created: Timestamp) -> bool {
    inventory.iter::<Restore>().any(|restore| {
        !restore.spec.dry_run
            && restore.metadata.namespace.as_deref() == Some(namespace)
            && target_pvc(restore) == Some(pvc)
            && conditions::get(restore.conditions(), conditions::READY)
                .is_some_and(|ready| ready.status == "True" && ready.last_transition_time.0 >= created)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::inventory::tests::condition;
    use serde_json::json;

    #[test]
    fn recreated_pvc_is_reported_until_it_is_restored_or_backed_up() {
        let mut inventory = Inventory::default();
        for pvc in ["backed-up", "empty", "restored"] {
            let spec = json!({ "repository": { "name": "vault" }, "sources": [{ "pvc": { "name": pvc } }] });
            inventory.insert("SnapshotPolicy", pvc, 1, spec, json!({}));
            inventory.insert_backup(pvc, 2, true);
            inventory.insert("PersistentVolumeClaim", pvc, 3, json!({}), json!({}));
        }
        inventory.insert_backup("backed-up", 4, true);
        let spec = json!({ "target": { "pvcRef": { "name": "restored" } } });
        let status = json!({ "conditions": [condition("Ready", "True", "Succeeded", "")] });
        inventory.insert("Restore", "rollback", 4, spec, status);
        let found = findings(&inventory);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].commands[0].contains("rollback snapshot/empty-2"));
    }
}
