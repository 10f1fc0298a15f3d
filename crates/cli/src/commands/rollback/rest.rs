//! Says what a rollback leaves out, and where its backups may not match (`docs/design/rollback.md#what-stays`).

use std::collections::BTreeSet;

use anyhow::Result;
use holdfast_api::SnapshotPolicy;
use holdfast_core::units;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use super::plan::VolumePlan;
use super::select::Volume;
use crate::backups::history::unless_forbidden;
use crate::backups::{dumps, order, snapshots};
use crate::client::connect::Connection;
use crate::client::objects;
use crate::rollbacks::workload::{Workload, other_pvcs_note};
use crate::terminal::transcript;

/// The part of an application that a rollback does not return to a backup.
pub struct Rest {
    /// The PVCs that share a policy or a workload with one that is rolled back.
    pub pvcs: Vec<String>,
    /// The rolled-back PVCs that may have a dump.
    dumps: Vec<String>,
}

impl Rest {
    pub async fn find(connection: &Connection, plans: &[VolumePlan], workloads: &[Workload]) -> Result<Self> {
        let namespace = Some(connection.namespace.as_str());
        let claims: Vec<PersistentVolumeClaim> =
            unless_forbidden(objects::list(connection, namespace, None).await)?;
        let mut others: BTreeSet<_> = claims.iter().map(|claim| claim.name_any()).collect();
        others.retain(|pvc| workloads.iter().any(|workload| workload.uses(pvc)));

        let volumes = plans.iter().map(|plan| &plan.volume);
        let in_place = volumes.clone().filter(|volume| volume.other_target().is_none());
        for policy in in_place.flat_map(|volume| &volume.source.policy) {
            others.extend(policy.active_pvcs().into_iter().map(str::to_owned));
        }
        for Volume { pvc, source, .. } in volumes.clone() {
            others.retain(|other| other != pvc && source.pvc.as_ref() != Some(other));
        }

        let with_dump = volumes.filter(|Volume { source, is_block, .. }| {
            let recorded = || snapshots::protection(source.snapshot.as_deref()?)?.intended_hooks();
            let hooks = source.policy.as_ref().and_then(SnapshotPolicy::intended_hooks);
            !source.is_safety_backup && !is_block && dumps::may_write(hooks.or_else(recorded))
        });
        Ok(Self {
            pvcs: others.into_iter().collect(),
            dumps: with_dump.map(|volume| volume.pvc.clone()).collect(),
        })
    }

    /// Prints the warnings of the plan.
    pub fn warn(&self) {
        for note in other_pvcs_note(&self.pvcs)
            .into_iter()
            .chain(dumps::note(&self.dumps))
        {
            transcript::warn(&note);
        }
    }

    /// The last lines of the result.
    pub fn report(&self) -> String {
        let kept = self
            .pvcs
            .iter()
            .map(|pvc| format!("PVC {pvc} was not rolled back, and has its current data."));
        kept.chain(dumps::note(&self.dumps))
            .map(|line| line + "\n")
            .collect()
    }
}

/// Warns if the backups are of separate runs, or if that of a database is later than that of its files.
pub fn compare_times(plans: &[VolumePlan]) {
    let mut backups: Vec<_> = plans
        .iter()
        .filter_map(|plan| Some((plan, plan.volume.source.snapshot.as_deref()?)))
        .collect();
    backups.retain(|(plan, _)| !plan.volume.source.is_safety_backup);
    backups.sort_by_key(|(plan, _)| plan.backup_time);
    let [(first, earliest), .., (last, _)] = backups[..] else {
        return;
    };

    let run = snapshots::run(earliest);
    if run.is_none() || backups.iter().any(|(_, backup)| snapshots::run(backup) != run) {
        transcript::warn(&format!(
            "the backups are of separate runs, {} apart. That of PVC {} is the earliest, and that of PVC {} the latest.",
            units::duration(last.backup_time.duration_since(first.backup_time).as_secs()),
            first.volume.pvc,
            last.volume.pvc
        ));
    } else if first
        .volume
        .source
        .policy
        .iter()
        .any(|policy| policy.spec.hooks.is_some())
    {
        // The hooks may have paused the application for all volumes. A backup that has missed them has its own warning.
        return;
    }

    for (database, backup) in &backups {
        if let Some((files, _)) = backups.iter().find(|(_, other)| order::is_late(backup, other)) {
            transcript::warn(&order::warning(&database.volume.pvc, &files.volume.pvc));
        }
    }
}
