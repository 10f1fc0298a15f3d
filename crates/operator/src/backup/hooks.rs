//! Runs a SnapshotPolicy's hooks around a backup: commands that typically pause and then resume an application.
//!
//! - Before the first command starts, the Snapshot gets a finalizer and a copy of the `afterSnapshot` hooks. They
//!   therefore run after any failure, restart or deletion.
//! - A backup only reads data from between the two lists. If the application was resumed earlier, both run again.
//! - An application that restarts between the lists is no longer paused. A VolumeSnapshot is then taken again, and any
//!   other backup fails.
//! - The Snapshots of a policy take turns, so that one does not resume the application while another is reading.
//! - A versioned status write precedes every run, so a stale cache never repeats a command.

use super::act::has_reason;
use super::exec::{Progress, RunId};
use crate::cache::keys::ObjectKey;
use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::jobs::{self, Mover, Owner, Source, StartError, backup, blocked, job_name, short_hash};
use crate::repository_state::lock::get_job;
use crate::repository_state::snapshot_status::update;
use holdfast_api::SnapshotPolicySpec;
use holdfast_api::conditions::{self, HOOKS_SUCCEEDED};
use holdfast_api::hooks::{Hook, Hooks, HooksStatus, WorkloadExec};
use holdfast_api::names::{HOOKS_FINALIZER, OP_LABEL};
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_core::reasons::Reason;
use holdfast_runtime::condition_set::{ConditionSet, State};
use holdfast_runtime::queue::Next;
use holdfast_runtime::read;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::json;
use std::collections::BTreeMap;

/// How long the application stays paused while API errors keep the backup from starting.
const START_DEADLINE: SignedDuration = SignedDuration::from_mins(2);

/// After this many attempts, a backup reads its VolumeSnapshot although the application restarted, and then fails.
const MAX_ATTEMPTS_AFTER_RESTART: u32 = 3;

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
    if hooks.is_some()
        && !ctx
            .settings
            .hook_namespaces
            .iter()
            .any(|name| name == "*" || name == namespace)
    {
        let message = "The SnapshotPolicy has hooks, but the operator may not run commands in this namespace. Set the \
             Helm value features.hooks.enabled: true and check features.hooks.namespaces, or remove spec.hooks.";
        return Err(blocked(Reason::FeatureDisabled, message));
    }
    Ok(hooks)
}

fn commands(hooks: &[Hook]) -> Vec<WorkloadExec> {
    let command = |hook: &Hook| {
        let Hook {
            workload_exec,
            run_job: _,      // Unsupported.
            http_request: _, // Unsupported.
        } = hook;
        workload_exec.clone()
    };
    hooks.iter().filter_map(command).collect()
}

/// Starts the `beforeSnapshot` hooks if necessary. Returns `None` once the source may be read.
pub async fn before(
    ctx: &Context,
    view: &SnapshotView,
    hooks: &Hooks,
    mover: &Mover,
    now: Timestamp,
) -> Result<Option<Next>, StartError> {
    let previous = status(view).cloned().unwrap_or_default();
    // `reconcile` lets a Snapshot with unfinished hooks through only while the application is paused.
    if unfinished(view).is_some()
        || (previous.volume_snapshot_taken && Source::is_volume_snapshot_taken(ctx, view).await?)
    {
        return Ok(None);
    }
    // An existing copy may have been made while the application was running.
    Source::cleanup(ctx, view).await?;
    let delay = SignedDuration::from_secs(15 << previous.pre_attempts.min(8));
    if let Some(remaining) = previous
        .post_completed_at
        .map(|at| delay - now.duration_since(at))
        && remaining.is_positive()
    {
        return Ok(Some(remaining.into()));
    }
    if !Source::uses_volume_snapshot(view) {
        jobs::check_capacity(ctx, mover).await?;
    }
    let view = &take_turn(ctx, view).await?;
    let Hooks {
        before_snapshot,
        after_snapshot,
    } = hooks;
    let run = choose_pods(
        running_pods(ctx, view).await?,
        view,
        commands(before_snapshot),
        &BTreeMap::new(),
    );
    let state = HooksStatus {
        pre_attempts: previous.pre_attempts.saturating_add(1),
        pods: run
            .iter()
            .filter_map(|(_, pod)| pod.as_ref().map(|pod| (pod.name_any(), instance(pod))))
            .collect(),
        pending_after_snapshot: commands(after_snapshot),
        ..HooksStatus::default()
    };
    let id = run_id(view, &state);
    update(ctx, view, |status| {
        status.hooks = Some(Box::new(state));
        let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, now);
        list.clear(HOOKS_SUCCEEDED);
        list.set_state(
            State::Reconciling,
            Reason::RunningHooks,
            "Running the policy's hooks.",
        );
    })
    .await?;
    ctx.hooks.spawn(ctx, view.key(), id, run);
    jobs::driver::limits::keep(ctx, &view.key());
    Ok(Some(Next::Settled))
}

/// Adds the finalizer, or blocks if another Snapshot of the policy has it.
async fn take_turn(ctx: &Context, view: &SnapshotView) -> Result<SnapshotView, StartError> {
    let policy = view.policy().ok_or(Error::Conflict)?;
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

/// A hash that changes when the pod is replaced, or when one of its containers exits or restarts.
fn instance(pod: &Pod) -> String {
    let containers = pod
        .status
        .iter()
        .flat_map(|status| status.container_statuses.iter().flatten());
    let states = containers.map(|container| {
        let running = container.state.iter().any(|state| state.running.is_some());
        format!("{}/{running} ", container.restart_count)
    });
    short_hash(&(String::from_iter(states) + &pod.uid().unwrap_or_default()))
}

async fn running_pods(ctx: &Context, view: &SnapshotView) -> Result<Vec<Pod>, Error> {
    let mut pods: Vec<Pod> = read::list(&ctx.api(&view.key().namespace), &Default::default()).await?;
    pods.retain(|pod| {
        pod.status
            .as_ref()
            .is_some_and(|s| s.phase.as_deref() == Some("Running"))
            && !pod.labels().contains_key(OP_LABEL)
    });
    Ok(pods)
}

/// Picks a pod for each hook: preferably one in `earlier`, then one that mounts the source, then by name.
fn choose_pods(
    mut pods: Vec<Pod>,
    view: &SnapshotView,
    hooks: Vec<WorkloadExec>,
    earlier: &BTreeMap<String, String>,
) -> Vec<(WorkloadExec, Option<Pod>)> {
    pods.sort_by_cached_key(|pod| {
        let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let mut pvcs = volumes.filter_map(|volume| volume.persistent_volume_claim.as_ref());
        let mounts = pvcs.any(|pvc| Some(pvc.claim_name.as_str()) == view.recorded_pvc());
        let name = pod.name_any();
        (
            !earlier.contains_key(&name),
            !mounts,
            pod.metadata.deletion_timestamp.is_some(),
            name,
        )
    });
    let with_pod = |hook: WorkloadExec| {
        let pod = pods
            .iter()
            .find(|pod| hook.pod_selector.selects(pod.labels()))
            .cloned();
        (hook, pod)
    };
    hooks.into_iter().map(with_pod).collect()
}

/// Records the results of hooks and starts the `afterSnapshot` hooks when they are due, also for a terminating
/// Snapshot. Returns `None` if the backup may proceed.
pub async fn reconcile(ctx: &Context, view: &SnapshotView) -> Result<Option<Next>, Error> {
    let Some(state) = unfinished(view) else {
        return remove_finalizer(ctx, view).await;
    };
    let now = ctx.clock.now();
    let active = view.phase() == Some(SnapshotPhase::Running) && view.metadata.deletion_timestamp.is_none();
    match (
        ctx.hooks.progress(&view.key(), &run_id(view, state)),
        state.pre_completed_at,
    ) {
        (Progress::Running, _) => {}
        (Progress::Finished(failures), _) if state.post_attempts > 0 => {
            record(ctx, view, &failures, now).await?
        }
        _ if state.post_attempts > 0 || !active => {
            after(ctx, view, state, state.volume_snapshot_taken).await?
        }
        (Progress::Lost, None) => after(ctx, view, state, false).await?,
        (Progress::Aborted(message), None) => {
            backup::fail(ctx, view, Reason::HookFailed, message, now).await?
        }
        (Progress::Finished(failures), None) => record(ctx, view, &failures, now).await?,
        (_, Some(paused_at)) => {
            let taken = Source::is_volume_snapshot_taken(ctx, view).await?;
            if !taken && is_progressing(ctx, view, now.duration_since(paused_at)).await? {
                return Ok(None);
            }
            after(ctx, view, state, taken).await?;
        }
    }
    Ok(Some(Next::Settled))
}

/// Whether the backup is reading the source or about to. The application does not stay paused for a blocked backup.
async fn is_progressing(ctx: &Context, view: &SnapshotView, paused: SignedDuration) -> Result<bool, Error> {
    if has_reason(view, Reason::WaitingForVolumeSnapshot)
        || (has_reason(view, Reason::RunningHooks) && paused < START_DEADLINE)
    {
        return Ok(true);
    }
    let ObjectKey { namespace, name } = view.key();
    let job = get_job(ctx, &ObjectKey::new(namespace, job_name(&name))).await?;
    Ok(job.is_some_and(|job| Owner::of(view).owns(&job)))
}

/// The name of a pod of the `beforeSnapshot` hooks that has restarted or stopped since.
fn restarted_pod(state: &HooksStatus, running: &[Pod]) -> Option<String> {
    let is_same = |name: &str, hash: &str| {
        running
            .iter()
            .any(|pod| pod.name_any() == name && instance(pod) == hash)
    };
    let restarted = state.pods.iter().find(|(name, hash)| !is_same(name, hash));
    restarted.map(|(name, _)| name.clone())
}

fn set_restarted(list: &mut ConditionSet<'_>, pod: &str) {
    let message = format!("Pod {pod} restarted or stopped after the beforeSnapshot hooks.");
    list.set(HOOKS_SUCCEEDED, false, Reason::HookFailed, &message);
}

/// Checks, when a backup Job has finished, that the application is still paused. Returns whether it updated the status.
pub async fn record_restart(ctx: &Context, view: &SnapshotView) -> Result<bool, Error> {
    let paused = unfinished(view).filter(|state| state.post_attempts == 0 && state.restarted_pod.is_none());
    let Some(state) = paused else {
        return Ok(false);
    };
    let Some(pod) = restarted_pod(state, &running_pods(ctx, view).await?) else {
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

async fn after(
    ctx: &Context,
    view: &SnapshotView,
    state: &HooksStatus,
    volume_snapshot_taken: bool,
) -> Result<(), Error> {
    let pods = running_pods(ctx, view).await?;
    let restarted = restarted_pod(state, &pods).filter(|_| volume_snapshot_taken && state.post_attempts == 0);
    let repeats = restarted.is_some() && state.pre_attempts < MAX_ATTEMPTS_AFTER_RESTART;
    let run = choose_pods(pods, view, state.pending_after_snapshot.clone(), &state.pods);
    let state = HooksStatus {
        post_attempts: state.post_attempts.saturating_add(1),
        volume_snapshot_taken: volume_snapshot_taken && !repeats,
        restarted_pod: restarted.clone().or_else(|| state.restarted_pod.clone()),
        ..state.clone()
    };
    let id = run_id(view, &state);
    update(ctx, view, |status| {
        status.hooks = Some(Box::new(state));
        if let Some(pod) = &restarted {
            let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, ctx.clock.now());
            set_restarted(&mut list, pod);
        }
    })
    .await?;
    ctx.hooks.spawn(ctx, view.key(), id, run);
    if let Some(pod) = restarted.filter(|_| repeats) {
        let message =
            format!("Pod {pod} restarted or stopped after the beforeSnapshot hooks, so they run again.");
        ctx.events
            .warn(view, Reason::HookFailed, &message, "CheckWorkload")
            .await;
    }
    Ok(())
}

/// Records that the current list of hooks has completed.
async fn record(
    ctx: &Context,
    view: &SnapshotView,
    failures: &[String],
    now: Timestamp,
) -> Result<(), Error> {
    let failed = Reason::HookFailed;
    let message = failures.join(" ");
    update(ctx, view, |status| {
        let state = status.hooks.get_or_insert_default();
        if state.post_attempts == 0 {
            state.pre_completed_at = Some(now);
        } else {
            state.post_completed_at = Some(now);
            state.pending_after_snapshot.clear();
        }
        let unset = conditions::get(&status.conditions, HOOKS_SUCCEEDED).is_none();
        let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, now);
        if !failures.is_empty() {
            list.set(HOOKS_SUCCEEDED, false, failed, &message);
        } else if unset && state.pre_completed_at.is_some() && state.post_completed_at.is_some() {
            list.set(HOOKS_SUCCEEDED, true, Reason::Succeeded, "All hooks succeeded.");
        }
    })
    .await?;
    if !failures.is_empty() {
        ctx.events.warn(view, failed, &message, "CheckWorkload").await;
    }
    Ok(())
}

async fn remove_finalizer(ctx: &Context, view: &SnapshotView) -> Result<Option<Next>, Error> {
    if !view.has_hooks_finalizer() {
        return Ok(None);
    }
    // Versioned, because a stale view can show the finalizer without the status that was written next.
    let kept = Vec::from_iter(view.finalizers().iter().filter(|f| *f != HOOKS_FINALIZER));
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
    Ok(Some(Next::Settled))
}
