//! Selects the PVCs of a rollback, and the backup for each of them.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_api::conditions::{self, HOOKS_SUCCEEDED};
use holdfast_api::workload::is_block;
use holdfast_api::{Snapshot, SnapshotPolicy};
use holdfast_cache::health::PvcState;
use holdfast_core::command::Command;
use holdfast_core::restore::{choose, group_into_runs};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use super::{Args, conflicts};
use crate::backups::policy_runs;
use crate::backups::runs::Run as _;
use crate::backups::selected_policy::SelectedPolicy;
use crate::backups::selection::{SelectedBackup, Selection, prefer_snapshot};
use crate::backups::snapshots;
use crate::client::connect::Connection;
use crate::client::text::printable;
use crate::client::{arguments, objects};
use crate::terminal::choose::{Access, Request, offer_former, review, wait_for_scan};
use crate::terminal::{submit, transcript};
use crate::workloads::volumes::{ensure_not_terminating, warn_if_released};

/// An existing PVC and the backup that it returns to.
pub struct Volume {
    pub pvc: String,
    pub is_block: bool,
    /// Whether a dry run can inspect the volume only while no other pod uses it.
    pub is_exclusive: bool,
    pub source: SelectedBackup,
}

/// A policy selects all its current PVCs, unless `--pvc` names one, and a workload those of all its policies. A Snapshot
/// selects its own PVC, and a safety backup all PVCs of its rollback.
///
/// # Errors
/// If no run of the policy covers its PVCs, a PVC is missing or being deleted, or the user does not choose
/// between its earlier and its newer data.
pub async fn volumes(connection: &Connection, args: &Args) -> Result<Vec<Volume>> {
    let Args {
        backup: selection,
        others,
        ..
    } = args;
    let mut sources = backups_after_scan(connection, args).await?;

    for name in others {
        sources.extend(backups(connection, &Selection::named(name)).await?);
    }

    // No choice of a backup helps while a PVC is being deleted.
    let pvcs: Vec<_> = sources
        .iter()
        .filter_map(|source| source.pvc.as_deref())
        .collect();
    conflicts::check_volumes(connection, &[], &pvcs).await?;

    let request = Request {
        selection,
        access: Access::Overwrite,
        yes: args.yes,
        command: &|backups| command_for(args, backups).namespace(&connection.namespace),
    };
    review(connection, &mut sources, request).await?;
    ensure!(
        others.is_empty()
            || sources
                .iter()
                .all(|source| source.spec.source.from_policy.is_none()),
        "to roll back to several backups, name each as snapshot/NAME. Nothing was changed"
    );

    distinct_volumes(connection, sources).await
}

/// The backups of the first argument. Unless it names them, a pending scan can change the choice.
async fn backups_after_scan(connection: &Connection, args: &Args) -> Result<Vec<SelectedBackup>> {
    let selection = &args.backup;
    let sources = backups(connection, selection).await;
    if sources
        .as_ref()
        .is_ok_and(|sources| sources.iter().all(SelectedBackup::is_named))
    {
        return sources;
    }

    let deadline = args.timeout.and_then(submit::deadline);
    if wait_for_scan(connection, selection.repository.as_deref(), deadline).await {
        return backups(connection, selection).await;
    }
    sources
}

/// The command that rolls back to these `backups`.
fn command_for(args: &Args, backups: &[String]) -> Command {
    let command = Command::new("rollback")
        .args(backups)
        .flag_if("--no-safety-backup", args.no_safety_backup)
        .flag_if("--allow-attribute-loss", args.allow_attribute_loss)
        .flag_if("--yes", args.yes);
    args.user.add_to(command)
}

/// Looks up the PVC of each backup. Fails if two different backups are of the same PVC.
async fn distinct_volumes(connection: &Connection, sources: Vec<SelectedBackup>) -> Result<Vec<Volume>> {
    let mut volumes: Vec<Volume> = Vec::new();
    for source in sources {
        let volume = volume(connection, source).await?;
        match volumes.iter().find(|other| other.pvc == volume.pvc) {
            // Each safety backup of a rollback selects the others too.
            Some(other) => ensure!(
                other.source.spec.source == volume.source.spec.source,
                "two of the backups are of PVC {}. Nothing was changed: name one backup for each PVC",
                volume.pvc
            ),
            None => volumes.push(volume),
        }
    }
    Ok(volumes)
}

/// Looks up the PVC that the backup is of. Fails if it is missing or being deleted.
pub async fn volume(connection: &Connection, source: SelectedBackup) -> Result<Volume> {
    let pvc = source
        .pvc
        .clone()
        .context("the Snapshot does not record its PVC: use `restore --to PVC`")?;

    let claim = objects::find::<PersistentVolumeClaim>(connection, &pvc).await?;
    ensure_not_terminating(&claim)?;
    let Some(claim) = claim.filter(|claim| claim.metadata.deletion_timestamp.is_none()) else {
        warn_if_released(connection, &pvc).await;
        bail!(
            "PVC {pvc} is missing. Nothing was changed. Bring it back with \
             `{}`. If you deleted it on purpose, run `{}`",
            Command::new("restore")
                .arg(format!("pvc/{pvc}"))
                .namespace(&connection.namespace),
            Command::new("accept")
                .arg(format!("pvc/{pvc}"))
                .namespace(&connection.namespace)
        );
    };

    let mut modes = claim
        .spec
        .iter()
        .flat_map(|spec| spec.access_modes.iter().flatten());
    Ok(Volume {
        pvc,
        is_block: is_block(&claim),
        is_exclusive: is_block(&claim) || modes.any(|mode| mode == "ReadWriteOncePod"),
        source,
    })
}

async fn backups(connection: &Connection, selection: &Selection) -> Result<Vec<SelectedBackup>> {
    let policies = selection.policies_of_workload(connection).await?;
    if policies.len() > 1 && selection.pvc.is_none() {
        transcript::warn(&format!(
            "several policies back up {}, so its backups can be of different times. To use only one, name one of {}.",
            selection.source,
            SelectedPolicy::names(&policies)
        ));
        let mut sources = Vec::new();
        for target in policies {
            sources.extend(of_one_run(connection, &target.whole()?, selection).await?);
        }
        return Ok(sources);
    }

    let selection = &selection.without_workload(policies)?;
    let policy = match arguments::policy(&selection.source) {
        Ok(name) if selection.pvc.is_none() => objects::find::<SnapshotPolicy>(connection, &name).await?,
        Ok(_) | Err(_) => None,
    };
    if let Some(policy) = policy.filter(|policy| policy.active_pvcs().len() > 1) {
        return of_one_run(connection, &policy, selection).await;
    }

    let mut source = selection.resolve(connection).await?;
    prefer_snapshot(&mut source);
    with_other_safety_backups(connection, source).await
}

/// The backups of the newest run that has each current PVC that the policy had then.
async fn of_one_run(
    connection: &Connection,
    policy: &SnapshotPolicy,
    selection: &Selection,
) -> Result<Vec<SelectedBackup>> {
    let name = policy.name_any();
    let all = selection.history(connection, policy).await?;
    let mut backups = policy_runs::candidates(&all);
    backups.retain(|backup| snapshots::policy(backup.item).is_some());
    let pvcs = pvcs_with_data(connection, policy, &all).await?;

    let by = selection.at.map(|at| format!(" by {at:.0}")).unwrap_or_default();
    let mut current = backups.clone();
    current.retain(|backup| pvcs.contains(&backup.volume));
    let runs = group_into_runs(&current, selection.at);
    let runs_to_skip = 0;
    let chosen = choose(&backups, &pvcs, selection.at, runs_to_skip);
    if chosen.is_none() {
        let deleted = selection
            .among_deleted(connection, &all, Some(policy), &pvcs)
            .await?;
        if !deleted.is_empty() {
            return Ok(deleted);
        }

        let former = Box::pin(selection.former_run(connection, policy, &pvcs)).await;
        offer_former(&former, &|backups| {
            Command::new("rollback")
                .args(backups)
                .namespace(&connection.namespace)
        });
    }

    let newest = runs.first().with_context(|| {
        format!("no run of SnapshotPolicy {name}{by} has a backup of its PVCs. Nothing was changed")
    })?;

    let use_newest = format!(
        "The run of {:.0} has only {}. To roll back to it and keep the current data of the other PVCs, run:\n    {}",
        newest.start,
        newest.backups.keys().copied().collect::<Vec<_>>().join(", "),
        Command::new("rollback")
            .args(
                newest
                    .backups
                    .values()
                    .map(|backup| Selection::of_snapshot(backup.item).source)
            )
            .namespace(&connection.namespace)
    );

    let Some(run) = chosen else {
        bail!(
            "no run of SnapshotPolicy {name}{by} has a backup of all its PVCs ({}). Nothing was changed. {use_newest}",
            pvcs.join(", ")
        );
    };
    if run.iter().any(|chosen| chosen.newer.is_some()) {
        transcript::warn(&format!("a later run does not have all PVCs. {use_newest}"));
    }

    let mut sources = Vec::new();
    for chosen in &run {
        let snapshot = chosen.backup.item;
        warn_about_member(chosen.backup.volume, snapshot, selection.at);
        sources.push(SelectedBackup::propose(connection, snapshot).await?);
    }
    Ok(sources)
}

/// The policy's current PVCs, except those that have neither a volume nor a backup in `history`. No run can have these.
async fn pvcs_with_data<'a>(
    connection: &Connection,
    policy: &'a SnapshotPolicy,
    history: &[Snapshot],
) -> Result<Vec<&'a str>> {
    let backups = policy_runs::candidates(history);
    let mut pvcs = Vec::new();
    for pvc in policy.active_pvcs() {
        if backups.iter().all(|backup| backup.volume != pvc)
            && let Some(claim) = objects::find::<PersistentVolumeClaim>(connection, pvc).await?
            && !PvcState::of(&claim).is_bound
        {
            continue;
        }
        pvcs.push(pvc);
    }
    Ok(pvcs)
}

/// A member of a run can have been delayed past the loss that the user wants to undo, or have missed its hooks.
fn warn_about_member(pvc: &str, snapshot: &Snapshot, at: Option<Timestamp>) {
    if let Some(at) = at
        && let Some(started) = snapshots::started(snapshot)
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

    let all = objects::list::<Snapshot>(connection, Some(&connection.namespace), None).await?;
    let name = source.spec.source.snapshot_ref.as_ref().map(|named| &named.name);
    let run = all
        .iter()
        .find(|snapshot| name == snapshot.metadata.name.as_ref())
        .and_then(snapshots::run);
    let others = all
        .iter()
        .filter(|other| run.is_some() && snapshots::run(other) == run && snapshots::is_restore_point(other));

    let mut by_pvc = BTreeMap::new();
    for other in others {
        let other = SelectedBackup::read(connection, other).await?;
        by_pvc.insert(other.pvc.clone(), other);
    }
    by_pvc.insert(source.pvc.clone(), source);
    Ok(by_pvc.into_values().collect())
}
