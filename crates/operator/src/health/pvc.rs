//! Records on a PVC that it has scheduled backups, and reports there when it no longer has a policy. The record outlasts
//! the policy, the Snapshots and the repository object (`docs/design/health.md#stopped-backups`).

use super::observe::Pvc;
use super::{metrics, stopped};
use crate::cache::Cache;
use crate::cache::health::PvcState;
use crate::cache::keys::{self, ObjectKey};
use crate::cache::stopped::was_scheduled;
use crate::context::{Context, Error};
use holdfast_api::health::{Problem, PvcHealth, RecordedStop, ScheduledBackups};
use holdfast_api::{SnapshotPolicy, names};
use holdfast_core::health::evaluate;
use holdfast_core::health::stopped::{Cause, Stop};
use holdfast_core::reasons::Reason;
use holdfast_runtime::queue::Next;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::Patch;
use serde_json::json;

/// How long after a backup the operator looks for the workload of a PVC that has none on record. It does not watch workloads.
const WORKLOAD_LOOKUP_PERIOD: SignedDuration = SignedDuration::from_mins(2);

/// Updates the PVC's annotation [`names::SCHEDULED_BACKUPS`] and its gauge, and returns when time alone can change them.
pub async fn reconcile(ctx: &Context, key: &ObjectKey) -> Result<Next, Error> {
    let (cache, now) = (&*ctx.cache, ctx.clock.now());
    if !cache.is_synced() {
        return Ok(Next::AwaitChange);
    }
    let Some(state) = cache.pvc(key) else {
        metrics::export_pvc(ctx, key, None);
        return Ok(Next::AwaitChange);
    };
    let policies = cache.policies_of_pvc(key);
    let (mut entry, mut recheck_at) = (None, None);
    let mut record = state.scheduled_backups.clone();
    if policies.is_empty() {
        let pvc = Pvc::read(cache, key.clone());
        record = record.or_else(|| from_snapshots(cache, &pvc, &state));
        if let Some(record) = &mut record {
            let (health, next) = check_stop(ctx, &pvc, record, now).await;
            record.stop = health.problems.first().map(recorded_stop);
            (entry, recheck_at) = (Some(health), next);
        }
    } else {
        record = policies
            .iter()
            .filter_map(|policy| cache.policy(policy))
            .find_map(|policy| from_policy(&policy, &key.name, &state))
            .or(record.map(|record| ScheduledBackups { stop: None, ..record }));

        if let Some(record) = &mut record
            && record.mount.is_none()
            && (state.scheduled_backups.is_none()
                || policies.iter().any(|policy| has_just_run(cache, policy, now)))
        {
            record.mount = stopped::Checker::new(ctx, now).mount(key).await;
        }
    }

    // The alert must not depend on the write.
    metrics::export_pvc(ctx, key, entry.as_ref());
    if record != state.scheduled_backups {
        let value = serde_json::to_string(&record)?;
        let patch =
            json!({ "metadata": { "uid": state.uid, "annotations": { names::SCHEDULED_BACKUPS: value } } });
        let api = ctx.api::<PersistentVolumeClaim>(&key.namespace);
        ctx.writer
            .patch_unversioned(&api, &key.name, &Patch::Merge(patch))
            .await?;
    }
    Ok(recheck_at.map_or(Next::AwaitChange, |at| at.duration_since(now).into()))
}

fn has_just_run(cache: &Cache, policy: &ObjectKey, now: Timestamp) -> bool {
    let finished_at = cache
        .policy(policy)
        .and_then(|policy| policy.status.as_ref()?.last_successful_snapshot);
    finished_at.is_some_and(|time| now.duration_since(time) < WORKLOAD_LOOKUP_PERIOD)
}

/// The record for the PVC named `pvc`, if it has a backup and its policy has or has had a schedule.
fn from_policy(policy: &SnapshotPolicy, pvc: &str, state: &PvcState) -> Option<ScheduledBackups> {
    if !state.is_bound || !stopped::had_schedule(policy) {
        return None;
    }
    let mut entries = policy.status.as_ref()?.health.as_ref()?.pvcs.iter();
    let entry = entries.find(|entry| entry.pvc == pvc && entry.last_good_backup.is_some())?;
    let repository = keys::repositories(policy).find(|repository| repository.name() == entry.repository)?;
    Some(ScheduledBackups {
        pvc_uid: state.uid.clone(),
        policy: policy.metadata.name.clone(),
        repository: keys::reference_to(&repository),
        // Deleting the policy after its schedule continues the same stop.
        stop: entry
            .problem(Reason::BackupsStopped)
            .filter(|problem| problem.cause.as_deref() == Some(Reason::NoSchedule.as_str()))
            .map(recorded_stop),
        mount: state
            .scheduled_backups
            .as_ref()
            .and_then(|record| record.mount.clone()),
    })
}

/// The record for a PVC that was created after its scheduled backups, as by a restore.
fn from_snapshots(cache: &Cache, pvc: &Pvc, state: &PvcState) -> Option<ScheduledBackups> {
    if !state.is_bound {
        return None;
    }
    let scheduled = pvc.snapshots.iter().filter(|view| {
        let policy = view.policy().and_then(|policy| cache.policy(&policy));
        was_scheduled(view)
            || (view.is_usable() && policy.is_some_and(|policy| stopped::had_schedule(&policy)))
    });
    let newest = scheduled.max_by_key(|view| view.started_at())?;
    Some(ScheduledBackups {
        pvc_uid: state.uid.clone(),
        policy: newest.policy().map(|policy| policy.name),
        repository: keys::reference_to(&newest.recorded_repository()?),
        stop: None,
        mount: None,
    })
}

/// Returns an entry with no problem other than the stop, and when to check again.
async fn check_stop(
    ctx: &Context,
    pvc: &Pvc,
    record: &ScheduledBackups,
    now: Timestamp,
) -> (PvcHealth, Option<Timestamp>) {
    let health = evaluate(&pvc.facts(&ctx.cache, None, |_| true, None, now), now);
    let mut entry = PvcHealth::new(
        &pvc.key.namespace,
        &pvc.key.name,
        &record.repository.name,
        &health,
    );
    let stop = Stop {
        cause: Cause::NoPolicy,
        since: record.stop.map_or(now, |stop| stop.since.min(now)),
    };
    let next = stopped::Checker::new(ctx, now).report(stop, &mut entry).await;
    entry
        .problems
        .retain(|problem| problem.reason == Reason::BackupsStopped);
    (entry, next.or(health.recheck_at))
}

fn recorded_stop(problem: &Problem) -> RecordedStop {
    RecordedStop {
        since: problem.since,
        severity: problem.severity,
    }
}
