//! Finds the PVCs for which `init` offers a recovery, before the operator has published their health.

use std::collections::BTreeMap;

use holdfast_api::Snapshot;
use holdfast_cache::keys::ObjectKey;
use holdfast_core::reasons::Reason;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::backups::snapshots;
use crate::client::clock;
use crate::client::text::some_of;

/// Maximum names in one sentence.
const MAX_NAMES: usize = 8;

/// The names of the missing PVCs whose loss no user has accepted, sorted by namespace and name.
pub fn find(all: &[Snapshot], existing: &[PersistentVolumeClaim]) -> Vec<String> {
    let mut histories = BTreeMap::<_, Vec<_>>::new();
    for snapshot in all {
        if let Some((namespace, pvc)) = snapshot.namespace().zip(snapshots::pvc(snapshot)) {
            let history = histories.entry(ObjectKey::new(namespace, pvc)).or_default();
            history.push(snapshot);
        }
    }

    for pvc in existing {
        histories.remove(&ObjectKey::new(
            pvc.namespace().unwrap_or_default(),
            pvc.name_any(),
        ));
    }

    histories.retain(|key, backups| {
        snapshots::health(key, None, backups.iter().copied(), &[], clock::now())
            .problem(Reason::PvcMissing)
            .is_some()
    });
    histories.into_keys().map(|key| key.name).collect()
}

/// A sentence that names the missing PVCs of one namespace.
pub fn describe(missing: &[String]) -> String {
    let names = some_of(missing, MAX_NAMES);
    match missing.len() {
        1 => format!("PVC {names} does not exist, but it has backups."),
        count => format!("{count} PVCs do not exist, but they have backups: {names}."),
    }
}
