//! Records on a PVC that it has scheduled backups, and reports there when it no longer has a policy. The record outlasts
//! the policy, the Snapshots and the repository object (`docs/design/health.md#stopped-backups`).

use super::observe::Pvc;
use super::{clocks, metrics, stopped};
use crate::cache::Cache;
use crate::cache::health::PvcState;
use crate::cache::keys::{self, ObjectKey};
use crate::cache::stopped::was_scheduled;
use crate::context::{Context, Error};
use holdfast_api::health::{Problem, PvcHealth, RecordedStop, ScheduledBackups};
use holdfast_api::{SnapshotPolicy, names};
use holdfast_core::health::evaluate;
use holdfast_core::health::stopped::{Cause, Stop};
use holdfast_core::history::Grade;
use holdfast_core::reasons::Reason;
use holdfast_runtime::queue::Next;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::Patch;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// How long after a backup the operator looks for the workload of a PVC that has none on record. It does not watch workloads.
const WORKLOAD_LOOKUP_PERIOD: SignedDuration = SignedDuration::from_mins(2);

/// The record that a PVC should have, and when to check it again.
struct Evaluation {
    /// `None` if the PVC has never had scheduled backups.
    record: Option<ScheduledBackups>,
    next: Next,
}

/// Updates the PVC's annotations [`names::SCHEDULED_BACKUPS`] and [`names::OVERDUE_CLOCKS`] and its gauge, and returns when
/// time alone can change them.
///
/// # Errors
/// If an annotation cannot be written. The gauge is set regardless.
pub async fn reconcile(ctx: &Context, key: &ObjectKey) -> Result<Next, Error> {
    if !ctx.cache.is_synced() {
        return Ok(Next::AwaitChange);
    }
    let Some(state) = ctx.cache.pvc(key) else {
        metrics::export_pvc(ctx, key, None);
        return Ok(Next::AwaitChange);
    };

    let policies = ctx.cache.policies_of_pvc(key);
    let Evaluation { record, next } = if policies.is_empty() {
        evaluate_without_policy(ctx, key, &state).await
    } else {
        metrics::export_pvc(ctx, key, None);
        Evaluation {
            record: record_with_policies(ctx, key, &state, &policies).await,
            next: Next::AwaitChange,
        }
    };

    annotate(ctx, key, &state, record.as_ref()).await?;
    Ok(next)
}

async fn record_with_policies(
    ctx: &Context,
    key: &ObjectKey,
    state: &PvcState,
    policies: &BTreeSet<ObjectKey>,
) -> Option<ScheduledBackups> {
    let of_policy = policies
        .iter()
        .filter_map(|policy| ctx.cache.policy(policy))
        .find_map(|policy| from_policy(&policy, &key.name, state));
    let resumed = state
        .scheduled_backups
        .clone()
        .map(|record| ScheduledBackups { stop: None, ..record });
    let mut record = of_policy.or(resumed)?;

    let now = ctx.clock.now();
    let is_lookup_due = state.scheduled_backups.is_none()
        || policies
            .iter()
            .any(|policy| has_just_run(&ctx.cache, policy, now));
    if record.mount.is_none() && is_lookup_due {
        record.mount = stopped::Checker::new(ctx, now).mount(key).await;
    }

    Some(record)
}

/// Also sets the PVC's gauge.
async fn evaluate_without_policy(ctx: &Context, key: &ObjectKey, state: &PvcState) -> Evaluation {
    let now = ctx.clock.now();
    let pvc = Pvc::read(&ctx.cache, key.clone());
    let recorded = state.scheduled_backups.clone();
    let Some(mut record) = recorded.or_else(|| from_snapshots(&ctx.cache, &pvc, state)) else {
        return Evaluation {
            record: None,
            next: check_move(ctx, key, state, now).await,
        };
    };

    let health = evaluate(&pvc.facts(&ctx.cache, None, |_, _| true, None, now), now);
    let mut entry = PvcHealth::new(&key.namespace, &key.name, &record.repository.name, &health);
    let of_policy = state
        .overdue_clocks
        .of_policy(record.policy.as_deref().unwrap_or_default());
    let unscheduled_since = clocks::unscheduled_since(of_policy.map(|entry| &entry.clock));
    let since = record.stop.map(|stop| stop.since).or(unscheduled_since);
    let stop = Stop {
        cause: Cause::NoPolicy,
        since: since.map_or(now, |since| since.min(now)),
    };
    let next_check = stopped::Checker::new(ctx, now).report(stop, &mut entry).await;

    // A former policy or a repository reports the PVC's other problems.
    entry
        .problems
        .retain(|problem| problem.reason == Reason::BackupsStopped);
    record.stop = entry.problems.first().map(recorded_stop);
    let mut overdue = state.overdue_clocks.without_policy(&record, now);
    entry.add_problems(&overdue.problems);

    metrics::export_pvc(ctx, key, Some(&entry));

    overdue.recheck_by(next_check.or(health.recheck_at));
    Evaluation {
        record: Some(record),
        next: overdue
            .recheck_at
            .map_or(Next::AwaitChange, |at| at.duration_since(now).into()),
    }
}

/// Sets the gauge of a PVC that has never had scheduled backups (`docs/design/health.md#moved-workloads`).
async fn check_move(ctx: &Context, key: &ObjectKey, state: &PvcState, now: Timestamp) -> Next {
    if !state.is_bound || state.needs_no_backups || !ctx.cache.has_pvc(key) {
        metrics::export_pvc(ctx, key, None);
        return Next::AwaitChange;
    }

    // The policy of a new PVC may be about to follow.
    let age = now.duration_since(state.volume.created_at);
    if age < stopped::POLL_INTERVAL {
        metrics::export_pvc(ctx, key, None);
        return (stopped::POLL_INTERVAL - age).into();
    }

    match stopped::Checker::new(ctx, now).replaces_protected_pvc(key).await {
        Some(true) => metrics::export_move(ctx, key),
        Some(false) => metrics::export_pvc(ctx, key, None),
        // The workloads could not be listed, so the gauge keeps its value.
        None => {}
    }
    stopped::POLL_INTERVAL.into()
}

/// Writes `record` and the overdue clocks, if they have changed.
async fn annotate(
    ctx: &Context,
    key: &ObjectKey,
    state: &PvcState,
    record: Option<&ScheduledBackups>,
) -> Result<(), Error> {
    let mut changed = BTreeMap::new();
    if let Some(record) = record
        && state.scheduled_backups.as_ref() != Some(record)
    {
        changed.insert(names::SCHEDULED_BACKUPS, serde_json::to_string(record)?);
    }

    let clocks = clocks::to_record(&ctx.cache, key, state);
    if state.is_bound && clocks != state.overdue_clocks {
        changed.insert(names::OVERDUE_CLOCKS, serde_json::to_string(&clocks)?);
    }
    if changed.is_empty() {
        return Ok(());
    }

    let patch = json!({ "metadata": { "uid": state.uid, "annotations": changed } });
    let api = ctx.api::<PersistentVolumeClaim>(&key.namespace);
    ctx.writer
        .patch_unversioned(&api, &key.name, &Patch::Merge(patch))
        .await?;
    Ok(())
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
    let entry = entries.find(|entry| entry.pvc == pvc && entry.best_backup().is_some())?;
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
            || (view.standing(None).is_available_as(Grade::Partial)
                && policy.is_some_and(|policy| stopped::had_schedule(&policy)))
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

fn recorded_stop(problem: &Problem) -> RecordedStop {
    RecordedStop {
        since: problem.since,
        severity: problem.severity,
    }
}
