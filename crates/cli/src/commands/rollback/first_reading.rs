//! Starts the safety backups while the application still runs, so that they read little once it is stopped
//! (`docs/design/rollback.md#the-first-reading`).

use anyhow::{Result, bail};
use holdfast_api::{Snapshot, names};
use holdfast_core::restore::SKIP_SAFETY_BACKUP;
use kube::ResourceExt as _;
use tokio::time::Instant;

use super::plan::VolumePlan;
use super::{execute, permissions};
use crate::backups::runs::{self, Run as _};
use crate::client::connect::Connection;
use crate::client::objects;
use crate::client::patch::{MergePatch, RequestMode};
use crate::rollbacks::workload::Workload;
use crate::terminal::restore_check::BlockedTime;
use crate::terminal::transcript::tell;
use crate::terminal::{interrupt, submit};

const UNCHANGED: &str = "Nothing was changed, and no workload was stopped.";

/// The PVCs that are large enough to be read before the workloads are scaled down, each with its planned safety backup.
/// Empty if no workload is running.
pub fn candidates<'a>(plans: &'a [VolumePlan], workloads: &[Workload]) -> Vec<(&'a String, Snapshot)> {
    let is_running = workloads.iter().any(|workload| workload.replicas > 0);
    plans
        .iter()
        .filter(|plan| {
            let changes = plan.changes.as_ref();
            is_running && changes.is_some_and(|changes| changes.offers_first_reading)
        })
        .filter_map(|plan| Some((&plan.volume.pvc, plan.safety_backup.clone()?)))
        .collect()
}

/// Has each safety backup read its volume, if that shortens the downtime. An error says that nothing was changed.
pub async fn run(
    connection: &Connection,
    plans: &[VolumePlan],
    workloads: &[Workload],
    deadline: Option<Instant>,
) -> Result<()> {
    let backups = candidates(plans, workloads);
    if backups.is_empty() || !permissions::allow_first_reading(connection).await {
        return Ok(());
    }

    let notice = interrupt::Notice::new(UNCHANGED)?;
    let (own, planned) = (connection.clone(), execute::safety_backups(plans));
    notice.clean_up_with(async move { execute::cancel_safety_backups(&own, &planned).await });

    let read = async {
        let mut created = Vec::new();
        for (pvc, mut snapshot) in backups {
            tell!(
                "Starting the first reading of PVC {pvc} while the application still runs. If much data has just \
                 changed, this takes at least a minute."
            );
            snapshot
                .annotations_mut()
                .insert(names::AWAITS_STOP.to_owned(), "true".to_owned());
            created.push(runs::create(connection, &snapshot, RequestMode::Persist).await?);
        }

        for snapshot in created {
            // The running application may be the obstacle.
            let mut blocked = BlockedTime::default();
            let ends = |snapshot: &Snapshot| has_read(snapshot) || blocked.needs_fix(snapshot);
            let snapshot = submit::wait_unless(connection, snapshot, deadline, ends).await?;
            if snapshot.outcome().is_some() {
                bail!(
                    "the safety backup failed: {} {SKIP_SAFETY_BACKUP}",
                    runs::message(&snapshot)
                );
            }
        }
        Ok(())
    };
    read.await.or_else(|error| bail!("{error:#}\n{UNCHANGED}"))
}

fn has_read(snapshot: &Snapshot) -> bool {
    let attempt = snapshot
        .status
        .as_ref()
        .and_then(|status| status.interrupted.as_ref());
    attempt.is_some_and(|attempt| attempt.first_reading.is_some())
}

/// Lets the `planned` safety backup read its volume, which nothing may write any more.
pub async fn resume_or_create(connection: &Connection, planned: &Snapshot) -> Result<Snapshot> {
    let name = planned.name_any();
    let Some(waiting) = objects::find::<Snapshot>(connection, &name).await? else {
        return runs::create(connection, planned, RequestMode::Persist).await;
    };
    let patch = MergePatch::of(&waiting, |snapshot| {
        _ = snapshot.annotations_mut().remove(names::AWAITS_STOP)
    });
    objects::patch(connection, &name, &patch, RequestMode::Persist).await
}
