//! Lets the Snapshots of one run share their hooks, so that an application is paused once for all its volumes.
//!
//! A *group* is the Snapshots of a run that read VolumeSnapshots and whose hooks run in the same pods. One of them, the
//! *leader*, runs the hooks, creates the VolumeSnapshots of the other *members*, and gives them the result. The members
//! only wait, so none of them can keep the application paused (`docs/design/backups.md#hooks`).

use super::start::commands;
use super::{pods, status};
use crate::backup::act::has_reason;
use crate::backup::exec::Placement;
use crate::cache::views::{SnapshotStatusView, SnapshotView};
use crate::context::{Context, Error};
use crate::jobs::volumes::staging::{self, Capture, CsiCopy};
use crate::jobs::{BackupVolume, Owner, StartError};
use crate::repository_state::snapshot_status::update;
use crate::targets;
use holdfast_api::conditions::{self, HOOKS_SUCCEEDED};
use holdfast_api::hooks::{Hooks, HooksStatus, WorkloadExec};
use holdfast_api::names::RUN_LABEL;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_core::reasons::Reason;
use holdfast_runtime::read;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use std::collections::BTreeMap;

/// The rest of a Snapshot's group, according to the cache.
#[derive(Debug, Default)]
pub struct Group {
    /// Names of the Snapshots that need nothing but the hooks.
    pub ready: Vec<String>,
    /// A PVC whose Snapshot does not exist yet or has not got that far.
    pub awaited: Option<String>,
    /// A PVC whose VolumeSnapshot was taken in an earlier pause.
    pub captured: Option<String>,
}

impl Group {
    /// Finds the group. `hooks` holds the commands of both lists.
    pub fn of(ctx: &Context, view: &SnapshotView, hooks: &[WorkloadExec], running: &[Pod]) -> Self {
        let mut group = Self::default();
        let can_share = BackupVolume::uses_volume_snapshot(view) && view.label(RUN_LABEL).is_some();
        if !can_share {
            return group;
        }
        let Some(key) = view.policy() else {
            return group;
        };
        let Some(policy) = ctx.cache.policy(&key) else {
            return group;
        };

        let own_pods = hook_pods(hooks, running, view.recorded_pvc().unwrap_or_default());
        let mut run = ctx.cache.snapshots_of_policy(&key);
        run.retain(|other| other.run() == view.run());

        for target in targets::active(&ctx.cache, &policy) {
            let pvc = target.pvc_name();
            if target.covers(view) || hook_pods(hooks, running, pvc) != own_pods {
                continue;
            }
            match run.iter().find(|other| target.covers(other)) {
                Some(other) => group.add(pvc, other),
                None => group.awaited = Some(pvc.to_owned()),
            }
        }
        group
    }

    fn add(&mut self, pvc: &str, other: &SnapshotView) {
        if is_waiting(other) && has_reason(other, Reason::WaitingForBackup) {
            self.ready.push(other.name_any());
            return;
        }

        let is_captured = status(other).is_some_and(|state| state.volume_snapshot_taken);
        if is_captured {
            self.captured = Some(pvc.to_owned());
        }

        let is_unfinished = matches!(
            other.phase(),
            None | Some(SnapshotPhase::Pending | SnapshotPhase::Running)
        );
        // The retry of a Job takes a new VolumeSnapshot.
        let retries = other.status.iter().any(|status| status.interrupted.is_some());
        if is_unfinished && other.metadata.deletion_timestamp.is_none() && (retries || !is_captured) {
            self.awaited = Some(pvc.to_owned());
        }
    }
}

/// Those of `pvcs` whose VolumeSnapshots are taken between the same hooks as that of `own`.
pub async fn sharing<'a>(
    ctx: &Context,
    namespace: &str,
    hooks: &Hooks,
    own: &str,
    pvcs: &[&'a str],
) -> Result<Vec<&'a str>, Error> {
    let running = pods::running(ctx, namespace).await?;
    let all = [commands(&hooks.before_snapshot), commands(&hooks.after_snapshot)].concat();
    let own_pods = hook_pods(&all, &running, own);
    Ok(pvcs
        .iter()
        .copied()
        .filter(|pvc| hook_pods(&all, &running, pvc) == own_pods)
        .collect())
}

/// The name of the pod in which each hook runs for the backup of `pvc`.
fn hook_pods(hooks: &[WorkloadExec], running: &[Pod], pvc: &str) -> Vec<Placement<String>> {
    hooks
        .iter()
        .map(|hook| pods::choose(running, hook, pvc, &BTreeMap::new()).map(Pod::name_any))
        .collect()
}

fn is_waiting(view: &SnapshotView) -> bool {
    view.phase() == Some(SnapshotPhase::Running)
        && view.metadata.deletion_timestamp.is_none()
        && BackupVolume::uses_volume_snapshot(view)
        && status(view).is_some_and(|state| state.waiting_since.is_some())
}

/// Reads the named Snapshots uncached, and returns those that still wait for the leader.
pub async fn members(
    ctx: &Context,
    leader: &SnapshotView,
    names: impl Iterator<Item = &String>,
) -> Result<Vec<SnapshotView>, Error> {
    let api = ctx.api(&leader.key().namespace);
    let mut members = Vec::new();
    for name in names {
        members.extend(read::find(&api, name).await?.filter(is_waiting));
    }
    Ok(members)
}

/// Creates the members' VolumeSnapshots and then the leader's, whose existence thus proves that all were attempted.
///
/// # Errors
/// Blocks until the leader's VolumeSnapshot is ready. A blocked member reports its problem when it retries.
pub async fn take_volume_snapshots(
    ctx: &Context,
    leader: &SnapshotView,
    state: &HooksStatus,
    copy: &CsiCopy,
) -> Result<(), StartError> {
    for member in members(ctx, leader, state.members.keys()).await? {
        let copy = CsiCopy {
            pvc: member.recorded_pvc().unwrap_or_default().to_owned(),
            ..copy.clone()
        };
        match copy.claim_spec(ctx, &Owner::of(&member)).await {
            Ok(_) | Err(StartError::Blocked(_)) => {}
            Err(error @ StartError::Failed(_)) => return Err(error),
        }
    }

    copy.claim_spec(ctx, &Owner::of(leader)).await.map(drop)
}

/// The state of each member's VolumeSnapshot, by the member's name.
pub async fn captures(
    ctx: &Context,
    leader: &SnapshotView,
    state: &HooksStatus,
) -> Result<BTreeMap<String, Capture>, Error> {
    let mut captures = BTreeMap::new();
    for member in members(ctx, leader, state.members.keys()).await? {
        captures.insert(
            member.name_any(),
            staging::capture(ctx, &Owner::of(&member)).await?,
        );
    }
    Ok(captures)
}

/// Gives each member the status that it would have if it had run the hooks itself. `result` is the leader's status
/// after the `afterSnapshot` hooks. A member without a VolumeSnapshot starts over.
pub async fn share_result(
    ctx: &Context,
    leader: &SnapshotView,
    result: &SnapshotStatusView,
) -> Result<(), Error> {
    let state = result.hooks.as_deref().cloned().unwrap_or_default();
    for member in members(ctx, leader, state.members.keys()).await? {
        let mut condition = conditions::get(&result.conditions, HOOKS_SUCCEEDED).cloned();
        if let Some(condition) = &mut condition {
            condition.observed_generation = member.metadata.generation;
        }

        update(ctx, &member, |status| {
            status.hooks = Some(Box::new(HooksStatus {
                volume_snapshot_taken: state.members.get(&member.name_any()) == Some(&true),
                members: BTreeMap::new(),
                ..state.clone()
            }));
            conditions::clear(&mut status.conditions, HOOKS_SUCCEEDED);
            status.conditions.extend(condition);
        })
        .await?;
    }
    Ok(())
}
