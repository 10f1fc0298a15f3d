//! Selects the PVCs of a rollback, and the backup for each of them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_api::Snapshot;
use holdfast_api::conditions::{self, HOOKS_SUCCEEDED};
use holdfast_api::workload::is_block;
use holdfast_core::command::Command;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use tokio::time::Instant;

use super::{Args, conflicts};
use crate::backups::proposal::{Proposal, Pvcs};
use crate::backups::runs::Run as _;
use crate::backups::selected_policy::SelectedPolicy;
use crate::backups::selection::{SelectedBackup, Selection};
use crate::backups::snapshots;
use crate::client::connect::Connection;
use crate::client::objects;
use crate::client::text::printable;
use crate::terminal::choose::{self, Access, Request, Scans};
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

impl Volume {
    /// The PVC, if the backup is of another one.
    pub fn other_target(&self) -> Option<&str> {
        (self.source.pvc.as_ref() != Some(&self.pvc)).then_some(self.pvc.as_str())
    }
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
    let deadline = args.timeout.and_then(submit::deadline);
    let mut proposals = Vec::new();
    for selection in selections(connection, args).await? {
        proposals.extend(propose(connection, &selection, deadline).await?);
    }

    // No choice of a backup helps while a PVC is being deleted.
    let proposed = proposals.iter().flat_map(|proposal| &proposal.sources);
    let pvcs: Vec<_> = proposed.filter_map(|source| source.pvc.as_deref()).collect();
    conflicts::check_volumes(connection, &[], &pvcs).await?;

    let to = args.to.as_deref().map(|to| to.trim_start_matches("pvc/"));
    ensure!(
        to.is_none() || pvcs.len() <= 1,
        "--to takes one PVC's backup: add --pvc with one of {}",
        pvcs.join(", ")
    );

    let request = Request {
        at: selection.at,
        access: Access::Overwrite,
        yes: args.yes,
        command: &|backups| command_for(args, backups),
    };
    let sources = choose::review(connection, proposals, request).await?;
    ensure!(
        others.is_empty()
            || sources
                .iter()
                .all(|source| source.spec.source.from_policy.is_none()),
        "to roll back to several backups, name each as snapshot/NAME. Nothing was changed"
    );

    if sources.len() > 1 {
        sources
            .iter()
            .for_each(|source| warn_about_member(source, selection.at));
    }
    distinct_volumes(connection, sources, to).await
}

/// A selection for each argument. Workloads that together have all PVCs of a policy stand for it, and so get one run.
async fn selections(connection: &Connection, args: &Args) -> Result<Vec<Selection>> {
    let mut sources: Vec<_> = [&args.backup.source]
        .into_iter()
        .chain(&args.others)
        .cloned()
        .collect();
    if sources.len() > 1 {
        let mut found = Vec::new();
        for source in &sources {
            found.push(Selection::named(source).policies_of_workload(connection).await?);
        }
        let named: BTreeSet<_> = found
            .iter()
            .flatten()
            .flat_map(|it| &it.pvcs)
            .flatten()
            .map(String::as_str)
            .collect();
        for (source, policies) in sources.iter_mut().zip(&found) {
            if let [only] = &policies[..]
                && only.policy.active_pvcs().iter().all(|pvc| named.contains(pvc))
            {
                *source = format!("policy/{}", only.policy.name_any());
            }
        }
    }

    let mut seen = BTreeSet::new();
    sources.retain(|source| seen.insert(source.clone()));
    let selection = |source| Selection {
        source,
        ..args.backup.clone()
    };
    Ok(sources.into_iter().map(selection).collect())
}

/// The command that rolls back to these `backups`.
fn command_for(args: &Args, backups: &[String]) -> Command {
    let command = Command::new("rollback")
        .args(backups)
        .options("--to", &args.to)
        .flag_if("--no-safety-backup", args.no_safety_backup)
        .flag_if("--yes", args.yes);
    args.user.add_to(command)
}

/// Looks up the PVC of each backup. Fails if two different backups are for the same PVC.
async fn distinct_volumes(
    connection: &Connection,
    sources: Vec<SelectedBackup>,
    to: Option<&str>,
) -> Result<Vec<Volume>> {
    let mut volumes: Vec<Volume> = Vec::new();
    for source in sources {
        let volume = volume(connection, source, to).await?;
        match volumes.iter().find(|other| other.pvc == volume.pvc) {
            // Each safety backup of a rollback selects the others too.
            Some(other) => ensure!(
                other.source.spec.source == volume.source.spec.source,
                "two of the backups are for PVC {}. Nothing was changed: name one backup for each PVC",
                volume.pvc
            ),
            None => volumes.push(volume),
        }
    }
    Ok(volumes)
}

/// Looks up the PVC `to`, or else the one that the backup is of. Fails if it is missing or being deleted.
pub async fn volume(connection: &Connection, source: SelectedBackup, to: Option<&str>) -> Result<Volume> {
    let pvc = to
        .or(source.pvc.as_deref())
        .context("the Snapshot does not record its PVC: choose one with --to")?
        .to_owned();

    let claim = objects::find::<PersistentVolumeClaim>(connection, &pvc).await?;
    ensure_not_terminating(&claim)?;
    let Some(claim) = claim.filter(|claim| claim.metadata.deletion_timestamp.is_none()) else {
        ensure!(
            source.pvc.as_ref() == Some(&pvc),
            "there is no PVC {pvc} in this namespace: correct --to, or use `restore` to create a new PVC"
        );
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

/// The proposal for one argument or, if that is a workload, for each of its policies.
async fn propose(
    connection: &Connection,
    selection: &Selection,
    deadline: Option<Instant>,
) -> Result<Vec<Proposal>> {
    let policies = selection.policies_of_workload(connection).await?;
    let mut selections = vec![selection.clone()];
    if policies.len() > 1 && selection.pvc.is_none() {
        transcript::warn(&format!(
            "several policies back up {}, so its backups can be of different times. To use only one, name one of {}.",
            selection.source,
            SelectedPolicy::names(&policies)
        ));
        let each = policies.into_iter().map(|target| {
            Ok(Selection {
                source: format!("policy/{}", target.whole()?.name_any()),
                ..selection.clone()
            })
        });
        selections = each.collect::<Result<_>>()?;
    }

    let mut proposals = Vec::new();
    for selection in &selections {
        let mut proposal =
            choose::propose(connection, selection, Pvcs::All, Scans::RefreshAndWait, deadline).await?;
        if let Some(source) = proposal.sources.pop_if(|source| source.is_safety_backup) {
            proposal.sources = with_other_safety_backups(connection, source).await?;
        }
        proposals.push(proposal);
    }
    Ok(proposals)
}

/// A member of a run can have been delayed past the loss that the user wants to undo, or have missed its hooks.
fn warn_about_member(source: &SelectedBackup, at: Option<Timestamp>) {
    let (Some(pvc), Some(snapshot)) = (&source.pvc, source.snapshot.as_deref()) else {
        return;
    };

    if let Some(at) = at
        && let Some(started) = snapshots::data_time(snapshot)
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
    let all = objects::list::<Snapshot>(connection, Some(&connection.namespace), None).await?;
    let run = source.snapshot.as_deref().and_then(snapshots::run);
    let others = all
        .iter()
        .filter(|other| run.is_some() && snapshots::run(other) == run && snapshots::is_available(other));

    let mut by_pvc = BTreeMap::new();
    for other in others {
        let other = SelectedBackup::read(connection, other).await?;
        by_pvc.insert(other.pvc.clone(), other);
    }
    by_pvc.insert(source.pvc.clone(), source);
    Ok(by_pvc.into_values().collect())
}
