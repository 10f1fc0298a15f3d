//! Starts a backup's `beforeSnapshot` hooks, and keeps the backup from reading its PVC until they have finished.

use super::group::{self, Group};
use super::{pods, run_id, status, unfinished};
use crate::backup::exec::{PlacedHook, Placement};
use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::jobs::{self, BackupVolume, Mover, StartError, blocked};
use crate::repository_state::snapshot_status::update;
use holdfast_api::conditions::{ConditionStatus, HOOKS_SUCCEEDED};
use holdfast_api::hooks::{Hook, Hooks, HooksStatus, WorkloadExec};
use holdfast_api::names::HOOKS_FINALIZER;
use holdfast_core::reasons::Reason;
use holdfast_runtime::condition_set::{ConditionSet, State};
use holdfast_runtime::queue::Next;
use holdfast_runtime::read;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use std::collections::BTreeMap;

/// How long a Snapshot waits for the rest of its group. The application is not paused meanwhile.
const GROUP_TIMEOUT: SignedDuration = SignedDuration::from_mins(1);
/// The base of the delay between two pauses of one backup, which doubles with each attempt.
const REPEAT_DELAY_SECONDS: i64 = 15;
const MAX_DOUBLINGS: u32 = 8;

/// Starts the `beforeSnapshot` hooks if necessary. Returns `None` once the source may be read.
pub async fn before(
    ctx: &Context,
    view: &SnapshotView,
    hooks: &Hooks,
    source: &BackupVolume,
    mover: &Mover,
    now: Timestamp,
) -> Result<Option<Next>, StartError> {
    // `reconcile` lets a Snapshot with unfinished hooks through only while the application is paused.
    if let Some(state) = unfinished(view) {
        if let BackupVolume::Copy(copy) = source
            && BackupVolume::uses_volume_snapshot(view)
        {
            group::take_volume_snapshots(ctx, view, state, copy).await?;
            // The VolumeSnapshot has just become ready. The `afterSnapshot` hooks precede the Job.
            return Ok(Some(SignedDuration::ZERO.into()));
        }
        return Ok(None);
    }

    let previous = status(view).cloned().unwrap_or_default();
    if previous.volume_snapshot_taken && BackupVolume::is_volume_snapshot_taken(ctx, view).await? {
        return Ok(None);
    }

    // Discard an existing copy, because it may have been made while the application was running. A Snapshot that waits
    // for its group keeps its copy: the group's leader takes that one during the pause.
    if previous.waiting_since.is_none() {
        BackupVolume::cleanup(ctx, view).await?;
    }

    if let Some(remaining) = remaining_delay(&previous, now) {
        return Ok(Some(remaining.into()));
    }
    if !BackupVolume::uses_volume_snapshot(view) {
        jobs::check_capacity(ctx, mover).await?;
    }

    let running = pods::running(ctx, &view.key().namespace).await?;
    let Hooks {
        before_snapshot,
        after_snapshot,
    } = hooks;
    let all = [commands(before_snapshot), commands(after_snapshot)].concat();
    let group = Group::of(ctx, view, &all, &running);

    match (previous.waiting_since, &group.awaited) {
        (None, awaited) if awaited.is_some() || !group.ready.is_empty() => join_group(ctx, view, now).await?,
        (Some(since), Some(pvc)) if now.duration_since(since) < GROUP_TIMEOUT => {
            let message = format!("Waiting for the backup of PVC {pvc}, which shares this backup's hooks.");
            return Err(blocked(Reason::WaitingForBackup, message));
        }
        _ => {
            let updated = take_turn(ctx, view).await?;
            pause(ctx, &updated, hooks, &group, &running, now).await?;
        }
    }
    Ok(Some(Next::AwaitChange))
}

/// The time until the backup may pause the application again, if that is still ahead.
fn remaining_delay(previous: &HooksStatus, now: Timestamp) -> Option<SignedDuration> {
    let resumed_at = previous.post_completed_at?;
    let delay = SignedDuration::from_secs(REPEAT_DELAY_SECONDS << previous.pre_attempts.min(MAX_DOUBLINGS));
    let remaining = delay - now.duration_since(resumed_at);
    remaining.is_positive().then_some(remaining)
}

pub(super) fn commands(hooks: &[Hook]) -> Vec<WorkloadExec> {
    hooks.iter().filter_map(command).collect()
}

fn command(hook: &Hook) -> Option<WorkloadExec> {
    let Hook {
        workload_exec,
        run_job: _,      // Unsupported.
        http_request: _, // Unsupported.
    } = hook;
    workload_exec.clone()
}

/// Records that a leader may take this Snapshot's VolumeSnapshot.
async fn join_group(ctx: &Context, view: &SnapshotView, now: Timestamp) -> Result<(), Error> {
    update(ctx, view, |status| {
        let state = status.hooks.get_or_insert_default();
        state.waiting_since = Some(now);
        state.volume_snapshot_taken = false;
        let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, now);
        let message = "Waiting for the backups that share this backup's hooks.";
        list.set_state(State::Reconciling, Reason::WaitingForBackup, message);
    })
    .await
}

/// Adds the finalizer, or blocks if another Snapshot of the policy has it.
async fn take_turn(ctx: &Context, view: &SnapshotView) -> Result<SnapshotView, StartError> {
    let policy = view
        .policy()
        .ok_or(Error::Internal("a Snapshot with hooks has no policy"))?;

    let mut last_started = ctx.hooks.last_started.lock().await;
    let mut others = ctx.cache.snapshots_of_policy(&policy);
    if let Some(name) = last_started.get(&policy) {
        others.extend(
            read::find::<SnapshotView>(&ctx.api(&policy.namespace), name)
                .await?
                .map(std::sync::Arc::new),
        );
    }

    if let Some(other) = others
        .iter()
        .find(|other| other.has_hooks_finalizer() && other.uid() != view.uid())
    {
        let message = format!(
            "Waiting for Snapshot {} to run its afterSnapshot hooks.",
            other.key().name
        );
        return Err(blocked(Reason::WaitingForBackup, message));
    }

    last_started.insert(policy, view.key().name);
    Ok(ctx.writer.add_finalizer(view, HOOKS_FINALIZER).await?)
}

/// Records how to resume the application, and then starts the `beforeSnapshot` hooks.
async fn pause(
    ctx: &Context,
    view: &SnapshotView,
    hooks: &Hooks,
    group: &Group,
    running: &[Pod],
    now: Timestamp,
) -> Result<(), Error> {
    let members = group::members(ctx, view, group.ready.iter()).await?;
    // A leader whose finalizer was removed by force leaves VolumeSnapshots of an unknown time.
    for member in members.iter().chain([view]) {
        BackupVolume::cleanup(ctx, member).await?;
    }

    let pvc = view.recorded_pvc().unwrap_or_default();
    let run = pods::place(running, &commands(&hooks.before_snapshot), pvc, &BTreeMap::new());
    let chosen = run.iter().filter_map(|hook| hook.placement.pod());
    let state = HooksStatus {
        pre_attempts: status(view).map_or(1, |previous| previous.pre_attempts.saturating_add(1)),
        pods: chosen
            .map(|pod| (pod.name_any(), pods::restart_hash(pod)))
            .collect(),
        members: members.iter().map(|member| (member.name_any(), false)).collect(),
        pending_after_snapshot: commands(&hooks.after_snapshot),
        ..HooksStatus::default()
    };

    let id = run_id(view, &state);
    let warning = warning(&run, group);
    update(ctx, view, |status| {
        status.hooks = Some(Box::new(state));
        let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, now);
        match &warning {
            Some(message) => list.set(
                HOOKS_SUCCEEDED,
                ConditionStatus::False,
                Reason::ConsistencyNotGuaranteed,
                message,
            ),
            None => list.clear(HOOKS_SUCCEEDED),
        }
        list.set_state(
            State::Reconciling,
            Reason::RunningHooks,
            "Running the policy's hooks.",
        );
    })
    .await?;

    ctx.hooks.spawn(ctx, view.key(), id, run);
    jobs::driver::limits::keep(ctx, &crate::cache::Dirty::Snapshot(view.key()));
    Ok(())
}

/// Why the backup may not be what the hooks promise, even if they succeed.
fn warning(run: &[PlacedHook], group: &Group) -> Option<String> {
    if let Some(index) = run
        .iter()
        .position(|hook| hook.placement == Placement::OtherReplica)
    {
        return Some(format!(
            "Hook beforeSnapshot[{index}] did not run, because it selects no running replica that mounts this PVC. \
             A dump on the volume may be out of date. Start the replica, or remove its PVC from the policy."
        ));
    }

    let pvc = group.captured.as_ref()?;
    Some(format!(
        "This backup was delayed or retried, so it is from a later time than the backup of PVC {pvc}. Take another \
         backup if the volumes must match."
    ))
}
