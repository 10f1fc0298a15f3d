//! Selects the PVCs of a rollback, and the backup for each of them.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail};
use holdfast_api::conditions::{self, HOOKS_SUCCEEDED};
use holdfast_api::workload::is_block;
use holdfast_api::{Snapshot, SnapshotPolicy};
use holdfast_core::command::Command;
use holdfast_core::restore::choose;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::backups::policy_runs;
use crate::backups::runs::Run as _;
use crate::backups::snapshots;
use crate::backups::source::{SelectedBackup, Selection};
use crate::client::connect::Connection;
use crate::client::text::printable;
use crate::client::{objects, target};
use crate::terminal::transcript;

/// An existing PVC and the backup that it returns to.
pub struct Volume {
    pub pvc: String,
    pub is_block: bool,
    /// Whether a dry run can inspect the volume only while no other pod uses it.
    pub is_exclusive: bool,
    pub source: SelectedBackup,
}

/// A policy selects all its current PVCs, unless `--pvc` names one. A Snapshot selects its own PVC, and a safety backup
/// all PVCs of its rollback.
///
/// # Errors
/// If no run of the policy covers its PVCs, or if a PVC is missing or being deleted.
pub async fn volumes(connection: &Connection, selection: &Selection) -> Result<Vec<Volume>> {
    let selection = &selection.without_workload(connection).await?;
    let policy = match target::policy(&selection.source) {
        Ok(name) if selection.pvc.is_none() => objects::find::<SnapshotPolicy>(connection, &name).await?,
        Ok(_) | Err(_) => None,
    };
    let sources = match policy.filter(|policy| policy.reported_pvcs().len() > 1) {
        Some(policy) => of_one_run(&policy, &list_snapshots(connection).await?, selection)?,
        None => {
            let mut source = selection.resolve(connection).await?;
            policy_runs::prefer_snapshot(connection, selection, &mut source).await?;
            with_other_safety_backups(connection, source).await?
        }
    };
    let mut volumes = Vec::new();
    for source in sources {
        let pvc = source.pvc.clone();
        let pvc = pvc.context("the Snapshot does not record its PVC: use `restore --to PVC`")?;
        let claim = objects::find::<PersistentVolumeClaim>(connection, &pvc).await?;
        let Some(claim) = claim.filter(|claim| claim.metadata.deletion_timestamp.is_none()) else {
            bail!(
                "PVC {pvc} is missing or being deleted. Nothing was changed. Once it is gone, bring it back with \
                 `{}`",
                Command::new("restore")
                    .arg(format!("pvc/{pvc}"))
                    .namespace(&connection.namespace)
            );
        };
        let mut modes = claim
            .spec
            .iter()
            .flat_map(|spec| spec.access_modes.iter().flatten());
        volumes.push(Volume {
            pvc,
            is_block: is_block(&claim),
            is_exclusive: is_block(&claim) || modes.any(|mode| mode == "ReadWriteOncePod"),
            source,
        });
    }
    Ok(volumes)
}

async fn list_snapshots(connection: &Connection) -> Result<Vec<Snapshot>> {
    objects::list(connection, Some(&connection.namespace), None).await
}

/// The backups of the newest run that has all current PVCs of the policy.
fn of_one_run(
    policy: &SnapshotPolicy,
    all: &[Snapshot],
    selection: &Selection,
) -> Result<Vec<SelectedBackup>> {
    let name = policy.name_any();
    let pvcs = policy.reported_pvcs();
    let backups = policy_runs::candidates(all.iter().filter(|snapshot| {
        snapshots::policy(snapshot) == Some(name.as_str())
            && policy_runs::is_in_repository(snapshot, policy, selection)
    }));
    let Some(run) = choose(&backups, &pvcs, selection.at, 0) else {
        let by = selection.at.map(|at| format!(" by {at:.0}")).unwrap_or_default();
        bail!(
            "no run of SnapshotPolicy {name}{by} has a backup of all its PVCs ({}). Nothing was changed. To roll back \
             one PVC on its own, add --pvc {}",
            pvcs.join(", "),
            pvcs.join(" or --pvc ")
        );
    };
    if let Some(later) = run.iter().filter_map(|chosen| Some(chosen.newer?.start)).max() {
        transcript::warn(&format!(
            "the later run of {later:.0} does not have all PVCs. To roll back one PVC to it, use --pvc."
        ));
    }
    let mut sources = Vec::new();
    for chosen in &run {
        let snapshot = chosen.backup.item;
        policy_runs::check_chosen(chosen, selection)?;
        warn_about_member(chosen.backup.volume, snapshot, selection.at);
        sources.push(SelectedBackup::of_snapshot(snapshot, Some(policy.clone())));
    }
    Ok(sources)
}

/// A member of a run can have been delayed past the loss that the user wants to undo, or have missed its hooks.
fn warn_about_member(pvc: &str, snapshot: &Snapshot, at: Option<Timestamp>) {
    if let Some((started, at)) = snapshots::started(snapshot).zip(at)
        && started > at
    {
        transcript::warn(&format!(
            "the run began by {at:.0}, but its backup of PVC {pvc} started only at {started:.0}."
        ));
    }
    if let Some(hooks) = conditions::get(snapshot.conditions(), HOOKS_SUCCEEDED)
        && hooks.status == "False"
    {
        transcript::warn(&format!("PVC {pvc}: {}", printable(&hooks.message)));
    }
}

/// The safety backups of one rollback form a run, and are restored together.
async fn with_other_safety_backups(
    connection: &Connection,
    source: SelectedBackup,
) -> Result<Vec<SelectedBackup>> {
    if !source.is_safety_backup {
        return Ok(vec![source]);
    }
    let all = list_snapshots(connection).await?;
    let name = source.spec.source.snapshot_ref.as_ref().map(|named| &named.name);
    let run = all
        .iter()
        .find(|snapshot| name == snapshot.metadata.name.as_ref())
        .and_then(snapshots::run);
    let others = all
        .iter()
        .filter(|other| run.is_some() && snapshots::run(other) == run && snapshots::is_restore_point(other))
        .map(|other| SelectedBackup::of_snapshot(other, source.policy.clone()));
    let mut by_pvc: BTreeMap<_, _> = others.map(|other| (other.pvc.clone(), other)).collect();
    by_pvc.insert(source.pvc.clone(), source);
    Ok(by_pvc.into_values().collect())
}
