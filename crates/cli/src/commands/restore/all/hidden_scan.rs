//! Infers the progress of a scan for a tenant who may not read the ClusterRepository (`docs/design/plugin.md#recovery`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_api::Snapshot;
use holdfast_core::command::Command;
use k8s_openapi::api::core::v1::Namespace;
use kube::ResourceExt as _;
use tokio::time::Instant;

use super::Recovery;
use super::tally::Subject;
use crate::backups::snapshots;
use crate::client::connect::Connection;
use crate::client::objects;
use crate::diagnosis::inventory::unlisted_losses;
use crate::recovery::plan::{Action, Plan};
use crate::terminal::transcript::tell;

/// A scan writes the Snapshots of a namespace without a pause, so a list that stays the same for this long is complete.
const QUIET_PERIOD: Duration = Duration::from_secs(3);

/// Lists the Snapshots of the connection's namespace once no scan is adding any.
///
/// # Errors
/// Fails if `deadline` passes or the Snapshots cannot be listed.
pub async fn list_when_stable(connection: &Connection, deadline: Option<Instant>) -> Result<Vec<Snapshot>> {
    let mut previous = None;
    let mut has_told = false;
    loop {
        let all = objects::list::<Snapshot>(connection, Some(&connection.namespace), None).await?;
        let count = all.iter().filter_map(snapshots::discovered).count();
        match previous.replace(count) {
            Some(before) if before >= count => return Ok(all),
            Some(_) if !has_told => {
                tell!("Waiting for the repository to list the backups.");
                has_told = true;
            }
            Some(_) | None => {}
        }
        ensure!(
            deadline.is_none_or(|deadline| Instant::now() < deadline),
            "timed out waiting for the list of backups: run the command again"
        );
        tokio::time::sleep(QUIET_PERIOD).await;
    }
}

/// Reports the backups that the plan lacks, because a scan had not started or was interrupted.
pub async fn report_gaps(recovery: &Recovery<'_>, plan: &Plan<'_>) -> Result<()> {
    const UNLISTED: &str = "The repository had not listed its backups yet, which usually takes minutes.";
    let Recovery {
        connection,
        args,
        tally,
        ..
    } = recovery;
    let namespace = plan.name();
    let mut all = objects::list::<Snapshot>(connection, Some(namespace), None).await?;
    for loss in unlisted_losses(connection, Some(namespace), all.iter().collect()).await? {
        let subject = match loss.is::<Namespace>() {
            true => Subject::Namespace(namespace, 0),
            false => Subject::Pvc(namespace, &loss.name),
        };
        tally.fail(subject, UNLISTED);
    }
    all.retain(|own| {
        args.backup.matches(own)
            && snapshots::is_default_candidate(own)
            && args
                .backup
                .at
                .is_none_or(|at| snapshots::started(own) <= Some(at))
    });
    // Sorted, so that the map keeps the newest backup of each PVC.
    all.sort_by_key(snapshots::started);
    let found = all.iter().filter(|own| snapshots::discovered(own).is_some());
    let newest: BTreeMap<_, _> = found
        .filter_map(|own| Some((snapshots::pvc(own)?, own)))
        .collect();
    let known: BTreeSet<_> = plan.objects.snapshots.iter().filter_map(snapshots::id).collect();
    for (pvc, backup) in newest {
        if snapshots::id(backup).is_some_and(|id| known.contains(id)) {
            continue;
        }
        let subject = Subject::Pvc(namespace, pvc);
        match plan.steps.iter().find(|step| step.choice.pvc == pvc) {
            None if !plan.without_choice.contains(pvc) => tally.fail(subject, UNLISTED),
            Some(step)
                if matches!(step.action, Action::Restore | Action::Overwrite)
                    && snapshots::started(backup) > Some(step.choice.started) =>
            {
                let rollback = Command::new("rollback").arg(format!("snapshot/{}", backup.name_any()));
                let reason = format!(
                    "A newer backup of PVC {pvc} was listed during the recovery. To use it:\n    {}",
                    rollback.namespace(namespace)
                );
                // The tally has already counted the PVC.
                tally.fail(Subject::Namespace(namespace, 0), reason);
            }
            Some(_) | None => {}
        }
    }
    Ok(())
}
