//! Finds the running backups and restores, and describes their progress.

use std::fmt;

use holdfast_api::restore::RestorePhase;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{Restore, Snapshot};
use holdfast_core::units;
use jiff::Timestamp;
use kube::ResourceExt as _;
use serde::Serialize;

use crate::backups::runs::{self, Run};
use crate::backups::snapshots;

/// How much data a backup or restore has processed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    pub bytes_done: u64,
    /// The bytes to process, if known. The total is positive, and at least `bytes_done`.
    pub bytes_total: Option<u64>,
}

impl Progress {
    /// Converts the byte counts of a status. Returns `None` if nothing is processed yet and the total is unknown.
    pub fn new(done: i64, total: Option<i64>) -> Option<Self> {
        // Files can grow during a backup, and kopia rounds its counts.
        let total = total.filter(|total| *total > 0).map(|total| total.max(done));
        (done > 0 || total.is_some()).then_some(Self {
            bytes_done: done.try_into().ok()?,
            bytes_total: total.map(i64::unsigned_abs),
        })
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let done = units::bytes(self.bytes_done);
        let Some(total) = self.bytes_total else {
            return f.write_str(&done);
        };
        let percent = u128::from(self.bytes_done) * 100 / u128::from(total);
        write!(f, "{done} of {} ({percent}%)", units::bytes(total))
    }
}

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
        let backups = snapshots.iter().filter_map(|snapshot| {
            let is_running = snapshot.status.as_ref()?.phase? == SnapshotPhase::Running;
            is_running.then(|| Self::new(snapshot, snapshots::pvc(snapshot), snapshots::started(snapshot)))
        });
        let restores = restores.iter().filter_map(|restore| {
            let status = restore.status.as_ref()?;
            let target = status.target.as_ref().and_then(|target| target.pvc_ref.as_ref());
            let pvc = if restore.is_test() { None } else { target };
            let started = status.timing.as_ref().and_then(|timing| timing.start_time);
            let copies_data = restore.spec.target.browse.is_none() && !restore.spec.dry_run;
            (copies_data && status.phase? == RestorePhase::Restoring)
                .then(|| Self::new(restore, pvc.map(|pvc| pvc.name.as_str()), started))
        });
        backups.chain(restores).collect()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_has_a_total_if_known_and_never_exceeds_it() {
        for (done, total, expected) in [
            (1024, Some(4096), Some("1.0 KiB of 4.0 KiB (25%)")),
            (2048, Some(1024), Some("2.0 KiB of 2.0 KiB (100%)")),
            (1024, Some(0), Some("1.0 KiB")),
            (0, None, None),
            (-1, Some(1), None),
        ] {
            let text = Progress::new(done, total).map(|progress| progress.to_string());
            assert_eq!(text.as_deref(), expected);
        }
    }
}
