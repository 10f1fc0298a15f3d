//! Finds the running backups and restores.

use holdfast_api::restore::RestorePhase;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{Restore, Snapshot};
use jiff::Timestamp;
use kube::ResourceExt as _;
use serde::Serialize;

use crate::backups::progress::Progress;
use crate::backups::runs::{self, Run};
use crate::backups::snapshots;

/// A backup or restore that has started and not ended.
#[derive(Debug, Serialize)]
pub struct Running {
    pub namespace: Option<String>,
    /// `snapshot/NAME` or `restore/NAME`.
    pub object: String,
    /// The PVC that is read or written; `None` for the temporary copy of a restore test.
    pub pvc: Option<String>,
    pub started: Option<Timestamp>,
    /// The bytes processed; `None` until the mover's first report.
    pub progress: Option<Progress>,
}

impl Running {
    /// Selects the running backups and restores. Browse sessions and dry runs copy no data, and are left out.
    pub fn list(snapshots: &[Snapshot], restores: &[Restore]) -> Vec<Self> {
        let backups = snapshots.iter().filter_map(Self::of_snapshot);
        backups
            .chain(restores.iter().filter_map(Self::of_restore))
            .collect()
    }

    fn of_snapshot(snapshot: &Snapshot) -> Option<Self> {
        let is_running = snapshot.status.as_ref()?.phase? == SnapshotPhase::Running;
        is_running.then(|| Self::new(snapshot, snapshots::pvc(snapshot), snapshots::started(snapshot)))
    }

    fn of_restore(restore: &Restore) -> Option<Self> {
        let status = restore.status.as_ref()?;
        let copies_data = restore.spec.target.browse.is_none() && !restore.spec.dry_run;
        if !copies_data || status.phase? != RestorePhase::Restoring {
            return None;
        }

        let target = status.target.as_ref().and_then(|target| target.pvc_ref.as_ref());
        let pvc = if restore.is_test() { None } else { target };
        let started = status.timing.as_ref().and_then(|timing| timing.start_time);
        Some(Self::new(restore, pvc.map(|pvc| pvc.name.as_str()), started))
    }

    fn new(object: &impl Run, pvc: Option<&str>, started: Option<Timestamp>) -> Self {
        Self {
            namespace: object.namespace(),
            object: runs::title(object),
            pvc: pvc.map(str::to_owned),
            started,
            progress: object.progress(),
        }
    }
}
