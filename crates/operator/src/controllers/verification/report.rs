//! Reports the results of backup verification in a SnapshotPolicy's status, events and metrics.

use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use crate::jobs::{Blocked, MoverJob, UNEXPECTED_RESULT};
use crate::runtime::condition_set::ConditionSet;
use crate::runtime::diff;
use holdfast_api::conditions::VERIFIED;
use holdfast_api::policy::SnapshotPolicyStatus;
use holdfast_api::verification::VerificationRun;
use holdfast_api::{SnapshotPolicy, names};
use holdfast_protocol::outcome::{OperationResult, Verification};

const DAMAGED: &str = "SnapshotsDamaged";
const FAILED: &str = "VerificationFailed";

/// Records a finished Job, unless that was already done.
pub async fn record(ctx: &Context, policy: &SnapshotPolicy, job: &MoverJob) -> Result<(), Error> {
    let (mut status, now) = (policy.status.clone().unwrap_or_default(), ctx.clock.now());
    let last = match job.job.annotation(names::RUN_MODE) {
        Some("deep") => &mut status.deep_verification,
        _ => &mut status.quick_verification,
    };
    if last.as_ref().is_some_and(|run| run.job_uid == job.job.uid()) {
        return Ok(());
    }
    let (damage, error) = match parse_result(ctx, policy, job) {
        Ok(damage) => (damage, None),
        // An incomplete run does not disprove earlier damage.
        Err(error) => (
            last.take().and_then(|run| run.damage),
            Some(format!("Cannot verify backups: {error}")),
        ),
    };
    let warning = error
        .clone()
        .map(|text| (FAILED, text))
        .or(damage.clone().map(|text| (DAMAGED, text)));
    *last = Some(VerificationRun {
        finished_at: now,
        job_uid: job.job.uid().to_owned(),
        request: job.job.annotation(names::RUN_REQUESTED).map(str::to_owned),
        damage,
        error,
    });
    if warning.is_none() {
        status.last_verified = Some(now);
    }
    write(ctx, policy, status, None).await?;
    if let Some((reason, message)) = warning {
        ctx.events.warn(policy, reason, &message, "CheckRepository").await;
    }
    Ok(())
}

/// Returns a description of the damage, if any, or the error that kept the Job from checking.
fn parse_result(ctx: &Context, policy: &SnapshotPolicy, job: &MoverJob) -> Result<Option<String>, String> {
    let outcome = job.output.outcome().map_err(|cause| format!("{cause}."))?;
    match (
        &outcome.result,
        outcome.error.as_ref().map(|failure| failure.message.clone()),
    ) {
        (OperationResult::Verified(result), detail) if result.damaged > 0 => Ok(Some(describe_damage(
            ctx,
            policy,
            result,
            &detail.unwrap_or_default(),
        ))),
        (_, Some(error)) => Err(error),
        (OperationResult::Verified(result), None) if result.snapshots > 0 => Ok(None),
        (OperationResult::Verified(_), None) => {
            Err("the repository has no snapshots of this policy's source.".into())
        }
        (_, None) => Err(UNEXPECTED_RESULT.into()),
    }
}

fn describe_damage(ctx: &Context, policy: &SnapshotPolicy, result: &Verification, detail: &str) -> String {
    let snapshots = ctx.cache.snapshots_of_policy(&ObjectKey::of(policy));
    let describe = |id: &String| {
        let view = snapshots
            .iter()
            .find(|view| view.snapshot_id() == Some(id.as_str()));
        view.map_or_else(
            || format!("ID {id}"),
            |view| format!("Snapshot {}", view.key().name),
        )
    };
    let list = Vec::from_iter(result.damaged_ids.iter().map(describe)).join(", ");
    format!(
        "{} of {} checked snapshots cannot be fully restored. Newest first: {list}. {detail}",
        result.damaged, result.snapshots
    )
}

/// Derives the `Verified` condition and the metrics from `status`, and writes the status if it changed.
pub async fn write(
    ctx: &Context,
    policy: &SnapshotPolicy,
    mut status: SnapshotPolicyStatus,
    obstacle: Option<Blocked<&'static str>>,
) -> Result<(), Error> {
    let spec = policy.spec.verification.clone().unwrap_or_default();
    let runs = [
        spec.quick.and(status.quick_verification.as_ref()),
        spec.deep.and(status.deep_verification.as_ref()),
    ];
    let damage = runs.iter().flatten().find_map(|run| run.damage.clone());
    let error = runs.iter().flatten().find_map(|run| run.error.clone());
    let problem = damage
        .map(|text| Blocked::new(DAMAGED, text))
        .or(obstacle)
        .or(error.map(|text| Blocked::new(FAILED, text)));
    let mut list = ConditionSet::new(&mut status.conditions, &policy.metadata, ctx.clock.now());
    match &problem {
        Some(problem) => list.set(VERIFIED, false, problem.reason, &problem.message),
        None if runs.iter().any(Option::is_some) => {
            list.set(VERIFIED, true, VERIFIED, "The last verification found no damage.")
        }
        None => list.clear(VERIFIED),
    }
    if let Some(patch) = diff::merge_patch(&policy.status.clone().unwrap_or_default(), &status) {
        ctx.writer.update_status(policy, patch).await?;
    }
    let key = ObjectKey::of(policy);
    ctx.metrics
        .verification(&key.namespace, &key.name, status.last_verified, problem.is_some());
    Ok(())
}
