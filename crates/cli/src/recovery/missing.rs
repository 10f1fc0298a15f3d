//! Finds the PVCs that have backups but do not exist, for which `init`, `doctor` and the console offer a recovery.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_api::Snapshot;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use serde::Serialize;

use crate::backups::snapshots;

/// Maximum names in one sentence.
const NAMED: usize = 8;

/// A PVC that `restore --all` can bring back.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MissingPvc {
    pub namespace: String,
    pub pvc: String,
    /// The policy, the start and the logical size of the newest backup.
    pub policy: Option<String>,
    pub last_good: Option<Timestamp>,
    pub size_bytes: Option<i64>,
    pub restore_points: Vec<Timestamp>,
}

/// The missing PVCs that no user has retired, sorted by namespace and name.
pub fn find(all: &[Snapshot], existing: &[PersistentVolumeClaim]) -> Vec<MissingPvc> {
    let existing: BTreeSet<_> = existing
        .iter()
        .map(|pvc| (pvc.namespace(), pvc.name_any()))
        .collect();
    let mut backups = BTreeMap::<_, Vec<&Snapshot>>::new();
    for snapshot in all.iter().filter(|s| snapshots::is_default_candidate(s)) {
        let key = snapshots::pvc(snapshot).map(|pvc| (snapshot.namespace(), pvc.to_owned()));
        if let Some(key) = key.filter(|key| !existing.contains(key)) {
            backups.entry(key).or_default().push(snapshot);
        }
    }
    let missing = backups.into_iter().filter_map(|((namespace, pvc), mut found)| {
        found.sort_by_key(|snapshot| snapshots::started(snapshot));
        let newest = *found.last().filter(|newest| !snapshots::is_retired(newest))?;
        Some(MissingPvc {
            namespace: namespace?,
            pvc,
            policy: snapshots::policy(newest).map(str::to_owned),
            last_good: snapshots::started(newest),
            size_bytes: snapshots::size(newest),
            restore_points: found.into_iter().filter_map(snapshots::started).collect(),
        })
    });
    missing.collect()
}

/// A sentence that names the missing PVCs of one namespace.
pub fn describe(missing: &[MissingPvc]) -> String {
    let names = missing
        .iter()
        .take(NAMED)
        .map(|one| one.pvc.as_str())
        .collect::<Vec<_>>()
        .join(", ");
    match missing.len() {
        1 => format!("PVC {names} does not exist, but it has backups."),
        count if count > NAMED => {
            format!("{count} PVCs do not exist, but they have backups: {names} and others.")
        }
        count => format!("{count} PVCs do not exist, but they have backups: {names}."),
    }
}
