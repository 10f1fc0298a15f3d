//! Reports the results of backup verification in a SnapshotPolicy's status, events and metrics.

use super::{Mode, known_damage, last_run, modes, run_in, run_key, target_of};
use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use crate::jobs::{Blocked, MoverJob};
use crate::periodic::driver::{RunError, handled_request};
use crate::repository_state::damage;
use crate::targets;
use holdfast_api::conditions::{ConditionStatus, VERIFIED};
use holdfast_api::diff;
use holdfast_api::policy::SnapshotPolicyStatus;
use holdfast_api::verification::VerificationRun;
use holdfast_api::{SnapshotPolicy, names};
use holdfast_core::periodic::verification::{Passed, check_success};
use holdfast_core::reasons::Reason;
use holdfast_protocol::outcome::{OperationResult, Verification};
use holdfast_protocol::work::short_id;
use holdfast_runtime::condition_set::ConditionSet;
use std::sync::Arc;

/// The result of a complete run.
enum VerificationVerdict {
    Passed,
    /// Describes the damaged snapshots.
    Damaged(String),
    /// No damage was found, but `successExpr` is not satisfied, for this reason.
    Rejected(String),
}

/// Records a finished Job.
pub async fn record(ctx: &Context, policy: &Arc<SnapshotPolicy>, job: &MoverJob) -> Result<(), Error> {
    let mut status = policy.status.clone().unwrap_or_default();
    let now = ctx.clock.now();
    let Some(target) = target_of(ctx, policy, job) else {
        return Ok(());
    };
    let mode = match job.job.annotation(names::RUN_MODE) {
        Some("deep") => Mode::Deep,
        _ => Mode::Quick,
    };

    let last = last_run(&target, mode);
    let verdict = parse_result(ctx, policy, job, mode);
    // The damage is recorded first, so that a backup that a user starts after seeing the result is checked.
    if let (Ok(VerificationVerdict::Damaged(_)), Some(repository)) = (&verdict, target.repository_key()) {
        damage::record(ctx, &repository).await?;
    }

    // A Job that started before the damage was found read only a sample, so its success must not count as later.
    let created = job.job.metadata.creation_timestamp.as_ref().map(|time| time.0);
    let found_at = known_damage::found_at(ctx, &target);
    let passed_at = match (created, found_at) {
        (Some(created), Some(found_at)) if created < found_at => created,
        _ => now,
    };

    // Only a run without a verdict is retried. Another attempt would find the same damage.
    let failures = match verdict {
        Ok(_) => 0,
        Err(_) => last.map_or(0, |run| run.failures).saturating_add(1),
    };
    let damaged_ids = match job.output.outcome().map(|outcome| &outcome.result) {
        Ok(OperationResult::Verified(result)) => result
            .damaged_ids
            .iter()
            .map(|id| short_id(id).to_owned())
            .collect(),
        _ => last.map(|run| run.damaged_ids.clone()).unwrap_or_default(),
    };

    let (damage, error) = match verdict {
        Ok(VerificationVerdict::Passed) => (None, None),
        Ok(VerificationVerdict::Damaged(damage)) => (Some(damage), None),
        Ok(VerificationVerdict::Rejected(why)) => (
            None,
            Some(format!("The backups of {target} failed verification: {why}")),
        ),
        // An incomplete run does not disprove earlier damage.
        Err(error) => (
            last.and_then(|run| run.damage.clone()),
            Some(format!("Cannot verify the backups of {target}: {error}")),
        ),
    };
    let warning = match (&error, &damage) {
        (Some(text), _) => Some((Reason::OperationFailed, text.clone())),
        (None, Some(text)) => Some((Reason::SnapshotsDamaged, text.clone())),
        (None, None) => None,
    };

    let run = VerificationRun {
        finished_at: now,
        last_success_at: match warning {
            None => Some(passed_at),
            Some(_) => last.and_then(|run| run.last_success_at),
        },
        job_uid: job.job.uid().to_owned(),
        request: handled_request(job),
        failures,
        damage,
        damaged_ids,
        error,
    };

    store_run(&mut status, &target, mode, run);
    write(ctx, policy, status, None).await?;

    if let Some((reason, message)) = warning {
        ctx.events
            .warn(&**policy, reason, &message, "CheckRepository")
            .await;
    }
    Ok(())
}

/// Stores `run` where [`run_in`] reads it.
fn store_run(status: &mut SnapshotPolicyStatus, target: &targets::Target, mode: Mode, run: VerificationRun) {
    if !target.is_whole_policy() {
        status.verifications.insert(run_key(target, mode), run);
        return;
    }

    match mode {
        Mode::Quick => status.quick_verification = Some(run),
        Mode::Deep => status.deep_verification = Some(run),
    }
}

/// Returns the verdict, or the error that kept the Job from checking.
fn parse_result(
    ctx: &Context,
    policy: &SnapshotPolicy,
    job: &MoverJob,
    mode: Mode,
) -> Result<VerificationVerdict, RunError> {
    let outcome = job
        .output
        .outcome()
        .map_err(|cause| RunError::NoResult(format!("{cause}.")))?;
    let error = outcome.error.as_ref().map(|failure| failure.message.clone());

    match (&outcome.result, error) {
        (OperationResult::Verified(result), detail) if result.damaged > 0 => Ok(
            VerificationVerdict::Damaged(describe_damage(ctx, policy, result, &detail.unwrap_or_default())),
        ),
        (_, Some(error)) if job.output.reports_damage() => Ok(VerificationVerdict::Damaged(format!(
            "The repository is damaged: {error}"
        ))),
        (_, Some(error)) => Err(RunError::Failed(error)),
        (OperationResult::Verified(result), None) if result.snapshots > 0 => {
            Ok(apply_success_expr(policy, result, mode))
        }
        (OperationResult::Verified(_), None) => Err(RunError::Failed(
            "the repository has no backups of this policy's source.".into(),
        )),
        (_, None) => Err(RunError::UnexpectedResult),
    }
}

fn apply_success_expr(policy: &SnapshotPolicy, result: &Verification, mode: Mode) -> VerificationVerdict {
    let spec = policy.spec.verification.as_ref();
    let Some(text) = spec.and_then(|spec| spec.success_expr.as_deref()) else {
        return VerificationVerdict::Passed;
    };

    let (files, bytes) = match mode {
        Mode::Quick => (result.newest_files, result.newest_bytes),
        Mode::Deep => (Some(result.files), Some(result.bytes)),
    };
    let run = Passed {
        deep: mode == Mode::Deep,
        snapshot_id: result.newest_id.as_ref(),
        files,
        bytes,
    };
    match check_success(text, &run) {
        Ok(()) => VerificationVerdict::Passed,
        Err(error) => VerificationVerdict::Rejected(error.to_string()),
    }
}

fn describe_damage(ctx: &Context, policy: &SnapshotPolicy, result: &Verification, detail: &str) -> String {
    let snapshots = ctx.cache.snapshots_of_policy(&ObjectKey::of(policy));
    let mut damaged = Vec::new();
    for id in &result.damaged_ids {
        let snapshot = snapshots.iter().find(|view| view.snapshot_id() == Some(id));
        damaged.push(match snapshot {
            Some(view) => format!("Snapshot {}", view.key().name),
            None => format!("ID {id}"),
        });
    }

    let list = damaged.join(", ");
    format!(
        "{} of {} checked backups cannot be fully restored. Newest first: {list}. {detail}",
        result.damaged, result.snapshots
    )
}

/// Derives the `Verified` condition and the metrics from `status`, and writes the status if it changed.
pub async fn write(
    ctx: &Context,
    policy: &Arc<SnapshotPolicy>,
    mut status: SnapshotPolicyStatus,
    mut obstacle: Option<Blocked>,
) -> Result<(), Error> {
    let modes = modes(policy);
    let mut runs = Vec::new();
    let mut keys = Vec::new();
    let mut successes = Vec::new();
    for target in targets::active(&ctx.cache, policy) {
        let passed_at = Mode::ALL
            .into_iter()
            .filter_map(|mode| run_in(&status, &target, mode)?.last_success_at);
        successes.push(passed_at.max());
        keys.extend(Mode::ALL.map(|mode| run_key(&target, mode)));
        runs.extend(
            modes
                .iter()
                .filter_map(|(mode, _)| run_in(&status, &target, *mode).cloned()),
        );
    }

    // A time that Kopiur recorded is kept until the first run.
    if !runs.is_empty() {
        // `None` sorts first, so a target that has never passed clears the time.
        status.last_verified = successes.into_iter().min().flatten();
    }
    status.verifications.retain(|key, _| keys.contains(key));

    let damage = runs.iter().find_map(|run| run.damage.clone());
    let error = runs.iter().find_map(|run| run.error.clone());
    // Waiting for a slot is no failure, and leaves the last result in force.
    let queued = obstacle.take_if(|blocked| blocked.reason == Reason::ConcurrencyLimitReached);
    let problem = damage
        .map(|text| Blocked::new(Reason::SnapshotsDamaged, text))
        .or(obstacle)
        .or(error.map(|text| Blocked::new(Reason::OperationFailed, text)));

    let mut list = ConditionSet::new(&mut status.conditions, &policy.metadata, ctx.clock.now());
    match &problem {
        Some(problem) => list.set(VERIFIED, ConditionStatus::False, problem.reason, &problem.message),
        None if let Some(queued) = &queued => list.set(
            VERIFIED,
            ConditionStatus::from(!runs.is_empty()),
            queued.reason,
            &queued.message,
        ),
        None if !runs.is_empty() => list.set(
            VERIFIED,
            ConditionStatus::True,
            Reason::Succeeded,
            "The last verification found no damage.",
        ),
        None => list.clear(VERIFIED),
    }

    if let Some(patch) = diff::merge_patch(&policy.status.clone().unwrap_or_default(), &status) {
        ctx.writer.update_status(&**policy, patch).await?;
    }

    let key = ObjectKey::of(&**policy);
    ctx.metrics
        .verification(&key.namespace, &key.name, status.last_verified, problem.is_some());
    known_damage::clear_if_verified(ctx, policy, &status).await
}
