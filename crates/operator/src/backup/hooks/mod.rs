//! Runs a SnapshotPolicy's hooks around a backup: commands that typically pause and then resume an application.
//!
//! - Before the first command starts, the Snapshot gets a finalizer and a copy of the `afterSnapshot` hooks. They
//!   therefore run after any failure, restart or deletion.
//! - A backup only reads data from between the two lists. If the application was resumed earlier, both run again.
//! - An application that restarts between the lists is no longer paused. A VolumeSnapshot is then taken again, and any
//!   other backup fails.
//! - The Snapshots of a policy take turns, so that one does not resume the application while another is reading. The
//!   Snapshots of one run share a turn if they read VolumeSnapshots: see `group.rs`.
//! - A versioned status write precedes every run, so a stale cache never repeats a command.

mod group;
mod pods;
mod start;
mod watch;

pub(super) use group::sharing;
pub(super) use start::before;
pub use watch::watch_volume_snapshots;

use super::act::has_reason;
use super::exec::{Progress, RunId};
use crate::cache::keys::ObjectKey;
use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::jobs::volumes::staging::Capture;
use crate::jobs::{BackupVolume, Owner, StartError, backup, blocked, job_name};
use crate::repository_state::lock::get_job;
use crate::repository_state::snapshot_status::update;
use holdfast_api::SnapshotPolicySpec;
use holdfast_api::conditions::{self, ConditionStatus, HOOKS_SUCCEEDED};
use holdfast_api::hooks::{Hooks, HooksStatus};
use holdfast_api::names::HOOKS_FINALIZER;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_core::reasons::Reason;
use holdfast_runtime::condition_set::ConditionSet;
use holdfast_runtime::queue::Next;
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use serde_json::json;
use std::time::Duration;

/// How long the application stays paused while API errors keep the backup from starting, or while only the
/// VolumeSnapshots of other members are missing.
const PAUSE_DEADLINE: SignedDuration = SignedDuration::from_mins(2);

/// How often the leader checks the VolumeSnapshots of the other members.
const MEMBER_POLL: Duration = Duration::from_secs(3);

/// After this many attempts, a backup reads its VolumeSnapshot although the application restarted, and then fails.
const MAX_ATTEMPTS_AFTER_RESTART: u32 = 3;

/// The Snapshot's `status.hooks`.
pub fn status(view: &SnapshotView) -> Option<&HooksStatus> {
    view.status.as_ref()?.hooks.as_deref()
}

/// The status, if the `afterSnapshot` hooks still have to complete.
fn unfinished(view: &SnapshotView) -> Option<&HooksStatus> {
    status(view).filter(|state| state.pre_attempts > 0 && state.post_completed_at.is_none())
}

fn run_id(view: &SnapshotView, state: &HooksStatus) -> RunId {
    RunId {
        uid: view.uid().to_owned(),
        pre_attempt: state.pre_attempts,
        post_attempt: state.post_attempts,
    }
}

/// Returns the policy's hooks, if it has any. Blocks if the installation does not allow them. A safety backup has none,
/// because its application is stopped.
pub fn configured<'a>(
    ctx: &Context,
    view: &SnapshotView,
    policy: &'a SnapshotPolicySpec,
) -> Result<Option<&'a Hooks>, StartError> {
    let namespace = &view.key().namespace;
    let hooks = policy
        .hooks
        .as_ref()
        .filter(|hooks| **hooks != Hooks::default() && !view.is_safety_backup());

    let allowed = &ctx.settings.hook_namespaces;
    if hooks.is_some() && !allowed.iter().any(|name| name == "*" || name == namespace) {
        let message = "The SnapshotPolicy has hooks, but the operator may not run commands in this namespace. Set the \
             Helm value features.hooks.enabled: true and check features.hooks.namespaces, or remove spec.hooks.";
        return Err(blocked(Reason::FeatureDisabled, message));
    }
    Ok(hooks)
}

/// Records the results of hooks and starts the `afterSnapshot` hooks when they are due, also for a terminating
/// Snapshot. Returns `None` if the backup may proceed.
pub async fn reconcile(ctx: &Context, view: &SnapshotView) -> Result<Option<Next>, Error> {
    let Some(state) = unfinished(view) else {
        return remove_finalizer(ctx, view).await;
    };

    let now = ctx.clock.now();
    let active = view.phase() == Some(SnapshotPhase::Running) && view.metadata.deletion_timestamp.is_none();
    let progress = ctx.hooks.progress(&view.key(), &run_id(view, state));

    match (progress, state.pre_completed_at) {
        (Progress::Running, _) => {}
        (Progress::Finished(failures), _) if state.post_attempts > 0 => {
            record_completion(ctx, view, &failures, now).await?
        }
        _ if state.post_attempts > 0 || !active => {
            let capture = if state.volume_snapshot_taken {
                Capture::Taken
            } else {
                Capture::Absent
            };
            resume(ctx, view, state, capture).await?
        }
        (Progress::Lost, None) => resume(ctx, view, state, Capture::Absent).await?,
        (Progress::Aborted(message), None) => {
            for member in group::members(ctx, view, state.members.keys()).await? {
                backup::fail(ctx, &member, Reason::HookFailed, message.clone(), now).await?;
            }
            backup::fail(ctx, view, Reason::HookFailed, message, now).await?
        }
        (Progress::Finished(failures), None) => record_completion(ctx, view, &failures, now).await?,
        (_, Some(paused_at)) => return resume_if_due(ctx, view, state, now.duration_since(paused_at)).await,
    }

    Ok(Some(Next::AwaitChange))
}

/// Ends a pause of this length once the VolumeSnapshots are taken or the backup is blocked. Returns `None` if the backup
/// may proceed.
async fn resume_if_due(
    ctx: &Context,
    view: &SnapshotView,
    state: &HooksStatus,
    paused: SignedDuration,
) -> Result<Option<Next>, Error> {
    let taken = BackupVolume::is_volume_snapshot_taken(ctx, view).await?;
    if !taken && is_progressing(ctx, view, paused).await? {
        return Ok(None);
    }

    if taken && paused < PAUSE_DEADLINE {
        let captures = group::captures(ctx, view, state).await?;
        if captures.values().any(|capture| *capture == Capture::Requested) {
            return Ok(Some(Next::After(MEMBER_POLL)));
        }
    }

    let capture = if taken { Capture::Taken } else { Capture::Absent };
    resume(ctx, view, state, capture).await?;
    Ok(Some(Next::AwaitChange))
}

/// Whether the backup is reading the source or about to. The application does not stay paused for a blocked backup.
async fn is_progressing(ctx: &Context, view: &SnapshotView, paused: SignedDuration) -> Result<bool, Error> {
    if has_reason(view, Reason::WaitingForVolumeSnapshot)
        || (has_reason(view, Reason::RunningHooks) && paused < PAUSE_DEADLINE)
    {
        return Ok(true);
    }

    let ObjectKey { namespace, name } = view.key();
    let job = get_job(ctx, &ObjectKey::new(namespace, job_name(&name))).await?;
    Ok(job.is_some_and(|job| Owner::of(view).owns(&job)))
}

fn set_restarted(list: &mut ConditionSet<'_>, pod: &str) {
    let message = format!("Pod {pod} restarted or stopped after the beforeSnapshot hooks.");
    list.set(
        HOOKS_SUCCEEDED,
        ConditionStatus::False,
        Reason::HookFailed,
        &message,
    );
}

/// Checks, when a backup Job has finished, that the application is still paused. Returns whether it updated the status.
pub async fn record_restart(ctx: &Context, view: &SnapshotView) -> Result<bool, Error> {
    let paused = unfinished(view).filter(|state| state.post_attempts == 0 && state.restarted_pod.is_none());
    let Some(state) = paused else {
        return Ok(false);
    };
    let Some(pod) = pods::restarted(state, &pods::running(ctx, &view.key().namespace).await?) else {
        return Ok(false);
    };

    update(ctx, view, |status| {
        let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, ctx.clock.now());
        set_restarted(&mut list, &pod);
        status.hooks.get_or_insert_default().restarted_pod = Some(pod);
    })
    .await?;
    Ok(true)
}

/// Records which VolumeSnapshots were taken during the pause, and then starts the `afterSnapshot` hooks.
async fn resume(
    ctx: &Context,
    view: &SnapshotView,
    state: &HooksStatus,
    own_capture: Capture,
) -> Result<(), Error> {
    let volume_snapshot_taken = own_capture == Capture::Taken;
    let is_paused = state.post_attempts == 0;
    let mut members = state.members.clone();
    if is_paused {
        let captures = group::captures(ctx, view, state).await?.into_iter();
        members = captures
            .map(|(name, capture)| (name, capture == Capture::Taken))
            .collect();
    }

    let any_taken = volume_snapshot_taken || members.values().any(|taken| *taken);
    let running = pods::running(ctx, &view.key().namespace).await?;
    // A restart matters only if it may have undone the pause while a VolumeSnapshot was being taken.
    let restarted = if any_taken && is_paused {
        pods::restarted(state, &running)
    } else {
        None
    };
    let repeats = restarted.is_some() && state.pre_attempts < MAX_ATTEMPTS_AFTER_RESTART;
    if repeats {
        members.values_mut().for_each(|taken| *taken = false);
    }

    let pvc = view.recorded_pvc().unwrap_or_default();
    let placed_hooks = pods::place(&running, &state.pending_after_snapshot, pvc, &state.pods);
    let resumed = HooksStatus {
        members,
        post_attempts: state.post_attempts.saturating_add(1),
        volume_snapshot_taken: volume_snapshot_taken && !repeats,
        restarted_pod: restarted.clone().or_else(|| state.restarted_pod.clone()),
        ..state.clone()
    };
    let id = run_id(view, &resumed);

    update(ctx, view, |status| {
        status.hooks = Some(Box::new(resumed));
        if let Some(pod) = &restarted {
            let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, ctx.clock.now());
            set_restarted(&mut list, pod);
        }
    })
    .await?;
    ctx.hooks.spawn(ctx, view.key(), id, placed_hooks);

    if repeats && let Some(pod) = restarted {
        let message =
            format!("Pod {pod} restarted or stopped after the beforeSnapshot hooks, so they run again.");
        ctx.events
            .warn(view, Reason::HookFailed, &message, "CheckWorkload")
            .await;
    }
    Ok(())
}

/// Records that the current list of hooks has completed.
async fn record_completion(
    ctx: &Context,
    view: &SnapshotView,
    failures: &[String],
    now: Timestamp,
) -> Result<(), Error> {
    let message = failures.join(" ");
    let mut status = view.status.clone().unwrap_or_default();
    let state = status.hooks.get_or_insert_default();
    if state.post_attempts == 0 {
        state.pre_completed_at = Some(now);
    } else {
        state.post_completed_at = Some(now);
        state.pending_after_snapshot.clear();
    }

    let has_no_warning = conditions::get(&status.conditions, HOOKS_SUCCEEDED).is_none();
    let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, now);
    if !failures.is_empty() {
        list.set(
            HOOKS_SUCCEEDED,
            ConditionStatus::False,
            Reason::HookFailed,
            &message,
        );
    } else if has_no_warning && state.pre_completed_at.is_some() && state.post_completed_at.is_some() {
        list.set(
            HOOKS_SUCCEEDED,
            ConditionStatus::True,
            Reason::Succeeded,
            "All hooks succeeded.",
        );
    }

    // Tell the group's other Snapshots before recording the result here. Once it is recorded, this step never runs
    // again, so a crash in between would leave them waiting.
    if state.post_completed_at.is_some() {
        group::share_result(ctx, view, &status).await?;
    }
    update(ctx, view, |stored| *stored = status).await?;

    if !failures.is_empty() {
        ctx.events
            .warn(view, Reason::HookFailed, &message, "CheckWorkload")
            .await;
    }
    Ok(())
}

async fn remove_finalizer(ctx: &Context, view: &SnapshotView) -> Result<Option<Next>, Error> {
    if !view.has_hooks_finalizer() {
        return Ok(None);
    }

    // Use a write that fails on a stale view. Such a view can show the finalizer but not the status that says that
    // hooks are running, and the finalizer is then still needed.
    let kept: Vec<_> = view
        .finalizers()
        .iter()
        .filter(|f| *f != HOOKS_FINALIZER)
        .collect();
    ctx.writer
        .update(view, json!({ "metadata": { "finalizers": kept } }))
        .await?;

    let key = view.key();
    ctx.hooks.forget(&key);
    ctx.hooks
        .last_started
        .lock()
        .await
        .retain(|policy, name| policy.namespace != key.namespace || *name != key.name);
    Ok(Some(Next::AwaitChange))
}
