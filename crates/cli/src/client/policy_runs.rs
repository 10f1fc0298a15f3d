//! Groups Snapshots by the run of a policy that took them, so that several PVCs can return to one point in time.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use holdfast_api::Snapshot;
use jiff::Timestamp;

use crate::client::snapshots;

/// The backups that one run of a policy stored in one repository. Those that failed or were pruned are missing.
#[derive(Debug)]
pub struct PolicyRun<'a> {
    /// The start of the first backup.
    pub started: Timestamp,
    /// The backups by the name of their PVC.
    pub snapshots: BTreeMap<&'a str, &'a Snapshot>,
}

impl PolicyRun<'_> {
    /// Whether the run has a backup of each PVC.
    pub fn covers(&self, pvcs: impl IntoIterator<Item = impl AsRef<str>>) -> bool {
        pvcs.into_iter()
            .all(|pvc| self.snapshots.contains_key(pvc.as_ref()))
    }
}

/// The runs that started by `at`, newest first, without safety backups and inconsistent ones. The Snapshots must be of
/// one namespace. A Snapshot that records no run is a run of its own.
pub fn group<'a>(all: impl IntoIterator<Item = &'a Snapshot>, at: Option<Timestamp>) -> Vec<PolicyRun<'a>> {
    let mut runs = BTreeMap::new();
    for snapshot in all.into_iter().filter(|s| snapshots::is_default_candidate(s)) {
        let Some((pvc, started)) = snapshots::pvc(snapshot).zip(snapshots::started(snapshot)) else {
            continue;
        };
        let id = snapshots::run(snapshot).or(snapshot.metadata.name.as_deref());
        let run = runs
            .entry((snapshots::repository(snapshot), id))
            .or_insert(PolicyRun {
                started,
                snapshots: BTreeMap::new(),
            });
        run.started = run.started.min(started);
        // A Job that was retried can have stored two snapshots.
        let member = run.snapshots.entry(pvc).or_insert(snapshot);
        if snapshots::started(member) < Some(started) {
            *member = snapshot;
        }
    }
    let mut runs = Vec::from_iter(runs.into_values());
    runs.retain(|run| at.is_none_or(|at| run.started <= at));
    runs.sort_by_key(|run| Reverse(run.started));
    runs
}
