//! Finds what earlier rollbacks have left behind. The lock shows that none of them is still running.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{Restore, Snapshot, names};
use holdfast_core::command::Command;
use kube::{Resource, ResourceExt as _};

use crate::backups::runs::Run as _;
use crate::backups::snapshots;
use crate::client::connect::Connection;
use crate::client::objects;
use crate::client::text::printable;
use crate::rollbacks::rollback_state::RollbackState;
use crate::rollbacks::workload::Workload;
use crate::terminal::restore_check::may_have_written;

/// The unfinished work of earlier rollbacks of the same workloads or PVCs.
pub struct Leftovers {
    pub restores: Vec<Restore>,
    /// The names of the safety backups that are still to be taken.
    pub safety_backups: Vec<String>,
    /// The PVCs that may be partly restored, and on which no user has started the workload since.
    pub written: BTreeSet<String>,
    /// The safety backup from before the first write.
    pub first_safety_backup: Option<Snapshot>,
}

impl Leftovers {
    /// Reads the Restores and safety backups of earlier rollbacks of the workloads or PVCs.
    ///
    /// # Errors
    /// If a PVC other than `pvcs` may be partly restored, because the workloads would start on it. Also if only
    /// a Restore keeps a workload's pods off a partly restored volume, because the rollback would cancel that Restore.
    pub async fn find(connection: &Connection, workloads: &[Workload], pvcs: &[&str]) -> Result<Self> {
        let namespace = Some(connection.namespace.as_str());
        let targets = Targets { workloads, pvcs };

        let mut restores = objects::list::<Restore>(connection, namespace, Some(names::ROLLBACK)).await?;
        restores.retain(|restore| {
            !restore.spec.dry_run
                && restore.outcome().is_none()
                && target(restore).is_some_and(|pvc| targets.includes(pvc))
        });

        let started: Vec<_> = restores
            .iter()
            .filter(|restore| may_have_written(restore))
            .collect();
        targets.ensure_stopped(&started, &connection.namespace)?;

        let written = targets.written_pvcs(&started);
        if let Some(pvc) = written.iter().find(|pvc| !pvcs.contains(&pvc.as_str())) {
            let command = targets
                .state()
                .map(|state| state.run.command(&connection.namespace));
            bail!(
                "an unfinished rollback may have left PVC {} partly restored, so the workload must not start. Nothing \
                 was changed. Finish that rollback first:\n    {}",
                printable(pvc),
                command.unwrap_or_else(|| Command::new("rollback POLICY")
                    .namespace(&connection.namespace)
                    .into())
            );
        }

        let all = objects::list::<Snapshot>(connection, namespace, Some(names::ROLLBACK)).await?;
        let safety_backups = all
            .iter()
            .filter(|snapshot| targets.is_unfinished_backup(snapshot))
            .map(|snapshot| snapshot.name_any())
            .collect();

        let first_safety_backup = all
            .into_iter()
            .find(|snapshot| targets.is_first_backup(snapshot, &started));

        Ok(Self {
            restores,
            safety_backups,
            written,
            first_safety_backup,
        })
    }
}

/// The workloads and PVCs of the new rollback.
struct Targets<'a> {
    workloads: &'a [Workload],
    pvcs: &'a [&'a str],
}

impl Targets<'_> {
    /// Whether the PVC is rolled back, or one of the workloads uses it.
    fn includes(&self, pvc: &str) -> bool {
        self.pvcs.contains(&pvc) || self.workloads.iter().any(|workload| workload.uses(pvc))
    }

    /// What an unfinished rollback has recorded on the workloads.
    fn state(&self) -> Option<&RollbackState> {
        self.workloads
            .iter()
            .find_map(|workload| workload.rollback.as_ref())
    }

    /// Fails if a workload that uses the target of one of the `started` Restores has been scaled up.
    fn ensure_stopped(&self, started: &[&Restore], namespace: &str) -> Result<()> {
        for pvc in started.iter().copied().filter_map(target) {
            let mut users = self.workloads.iter().filter(|workload| workload.uses(pvc));
            if let Some(workload) = users.find(|workload| workload.replicas > 0) {
                let title = workload.title();
                bail!(
                    "something has scaled {title} up while an interrupted rollback is still restoring PVC {pvc}. \
                     Cancelling that restore could start the application on partly restored data. Nothing was changed. \
                     Suspend any controller that scales the workload, and repeat the command after this one:\n    \
                     kubectl scale {title} -n {namespace} --replicas=0"
                );
            }
        }
        Ok(())
    }

    /// The targets of the `started` Restores, and the PVCs that the stopped workloads record as written.
    fn written_pvcs(&self, started: &[&Restore]) -> BTreeSet<String> {
        let mut written: BTreeSet<String> = started
            .iter()
            .copied()
            .filter_map(target)
            .map(str::to_owned)
            .collect();

        for workload in self.workloads.iter().filter(|workload| workload.replicas == 0) {
            let recorded = workload.rollback.iter().flat_map(|state| &state.written);
            written.extend(recorded.filter(|pvc| self.includes(pvc)).cloned());
        }
        written
    }

    fn is_unfinished_backup(&self, snapshot: &Snapshot) -> bool {
        // Without a phase, the Snapshot may be an earlier one that has lost its status and still has data.
        let phase = snapshot.status.as_ref().and_then(|status| status.phase);
        let is_active = matches!(phase, Some(SnapshotPhase::Pending | SnapshotPhase::Running));
        if !is_active || snapshot.outcome().is_some() {
            return false;
        }

        match snapshots::pvc(snapshot) {
            Some(pvc) => self.includes(pvc),
            None => self
                .state()
                .is_some_and(|state| run_of(snapshot) == Some(&state.run.id)),
        }
    }

    /// Whether the safety backup has the files from before the first write.
    fn is_first_backup(&self, snapshot: &Snapshot, started: &[&Restore]) -> bool {
        let recorded = self
            .workloads
            .iter()
            .find_map(|workload| workload.rollback.as_ref()?.first_safety_backup.as_ref());
        let is_first = match recorded {
            Some(name) => snapshot.name_any() == *name,
            // A PVC without a workload has no record.
            None => started.iter().any(|restore| run_of(*restore) == run_of(snapshot)),
        };

        is_first
            && !snapshots::is_incomplete(snapshot)
            && snapshots::is_available(snapshot)
            && snapshots::pvc(snapshot).is_some_and(|pvc| self.includes(pvc))
    }
}

/// The ID of the rollback that created the object.
fn run_of(object: &impl Resource) -> Option<&String> {
    object.labels().get(names::ROLLBACK)
}

/// The existing PVC that the Restore writes to.
pub fn target(restore: &Restore) -> Option<&str> {
    Some(&restore.spec.target.pvc_ref.as_ref()?.name)
}
