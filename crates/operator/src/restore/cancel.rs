//! Removes the record of an unfinished restore from a PVC if the Restore is deleted before its pod starts
//! (`docs/design/health.md#restores`).
//!
//! A Restore has no finalizer, so the operator keeps its last observation in memory. Without a recent one, the record stays.

use super::facts::RestoreFacts;
use super::record;
use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use crate::jobs::{MoverJob, NoResult};
use holdfast_api::health::UnfinishedRestore;
use holdfast_api::names;
use holdfast_runtime::queue::Next;
use holdfast_runtime::read;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt as _;
use kube::api::{ListParams, Patch};
use parking_lot::Mutex;
use serde_json::json;
use std::collections::HashMap;
use std::time::Duration;

/// A waiting Restore is observed more often than this. In a longer gap, a pod may have run unnoticed.
const MAX_AGE: SignedDuration = SignedDuration::from_secs(15);
/// How many times the pods of a deleted Restore are listed. A finalizer or an unreachable node can keep a pod forever.
const MAX_POLLS: u32 = 120;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The Restores that have marked their PVC, but whose pod has not started.
#[derive(Default)]
pub struct UnstartedRestores(Mutex<HashMap<ObjectKey, Observation>>);

struct Observation {
    restore_uid: String,
    pvc: String,
    record: UnfinishedRestore,
    time: Timestamp,
    polls: u32,
}

impl Observation {
    /// `None` if the PVC has no record of this Restore, or may have been written to.
    fn of(facts: &RestoreFacts, time: Timestamp) -> Option<Self> {
        let is_unstarted = match &facts.job {
            Some(job) => awaits_first_pod(job),
            None => !facts.has_had_job(),
        };
        if !is_unstarted || facts.stage().snapshot_to_write().is_none() || !record::is_first_writer(facts) {
            return None;
        }

        let pvc = facts.target_pvc()?;
        Some(Self {
            restore_uid: facts.restore.uid()?,
            pvc: pvc.name.clone(),
            record: UnfinishedRestore::of(&pvc.object.metadata)?,
            time,
            polls: 0,
        })
    }
}

/// Whether no pod of the Job is running or has ended.
fn awaits_first_pod(job: &MoverJob) -> bool {
    let no_pod_ended = job
        .job
        .status
        .iter()
        .all(|status| status.failed == 0 && status.succeeded == 0);
    let is_waiting = job
        .output
        .outcome()
        .is_err_and(|cause| *cause == NoResult::NoPod || cause.is_startup_obstacle());
    no_pod_ended && is_waiting
}

/// Remembers whether the Restore has left its PVC untouched so far.
pub(super) fn remember(ctx: &Context, facts: &RestoreFacts, now: Timestamp) {
    let mut all = ctx.unstarted_restores.0.lock();
    match Observation::of(facts, now) {
        Some(observation) => all.insert(facts.key(), observation),
        None => all.remove(&facts.key()),
    };
}

/// Follows the Job and pods of a deleted Restore until they are gone, and removes the PVC's record if no pod has started.
pub async fn reconcile_deleted(ctx: &Context, key: &ObjectKey) -> Result<Next, Error> {
    let now = ctx.clock.now();
    let last = ctx.unstarted_restores.0.lock().remove(key);
    let Some(mut last) = last.filter(|last| now.duration_since(last.time) <= MAX_AGE) else {
        return Ok(Next::AwaitChange);
    };

    // The Job can start a pod until garbage collection has deleted it.
    let has_job = ctx
        .cache
        .job(&ObjectKey::new(&key.namespace, &last.record.job))
        .is_some();
    let selector = format!(
        "{}={},{}={}",
        names::OP_LABEL,
        names::OP_RESTORE,
        names::OWNER_UID_LABEL,
        last.restore_uid
    );
    let pods = read::list(
        &ctx.api::<Pod>(&key.namespace),
        &ListParams::default().labels(&selector),
    )
    .await?;

    last.polls += 1;
    if pods.iter().any(has_started) || last.polls >= MAX_POLLS {
        return Ok(Next::AwaitChange);
    }
    if has_job || !pods.is_empty() {
        last.time = now;
        ctx.unstarted_restores.0.lock().insert(key.clone(), last);
        return Ok(Next::After(POLL_INTERVAL));
    }

    remove_record(ctx, key, last).await?;
    Ok(Next::AwaitChange)
}

/// Removes the PVC's record, provided that it still describes only the deleted Restore `key`.
async fn remove_record(ctx: &Context, key: &ObjectKey, last: Observation) -> Result<(), Error> {
    // Another Restore that has begun to write relies on the existing record.
    let others = ctx
        .cache
        .restores_into(&ObjectKey::new(&key.namespace, &last.pvc));
    let has_other_writer = others.iter().any(|other| {
        let start = other
            .status
            .as_ref()
            .and_then(|status| status.timing.as_ref()?.start_time);
        other.name_any() != key.name && start.is_some_and(|start| start >= last.record.time)
    });

    let api = ctx.api::<PersistentVolumeClaim>(&key.namespace);
    let pvc = read::find(&api, &last.pvc).await?;
    if let Some(pvc) = pvc
        && !has_other_writer
        && UnfinishedRestore::of(&pvc.metadata) == Some(last.record)
    {
        let patch =
            json!({ "metadata": { "uid": pvc.uid(), "annotations": { names::RESTORE_UNFINISHED: null } } });
        ctx.writer
            .patch_unversioned(&api, &last.pvc, &Patch::Merge(patch))
            .await?;
    }
    Ok(())
}

/// The kubelet also reports a deleted pod as failed if it never ran, but its containers then have no ID.
fn has_started(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| {
        status.phase.as_deref() == Some("Running")
            || status
                .container_statuses
                .iter()
                .flatten()
                .any(|container| container.container_id.is_some())
    })
}
