//! Reports a RepositoryReplication's progress and results in its status, events and metrics.

use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use crate::jobs::{Blocked, MoverJob};
use crate::periodic::driver::{Activity, RunError, handled_request};
use holdfast_api::approval::Approval;
use holdfast_api::diff;
use holdfast_api::replication::{ReplicationRun, ReplicationStatus};
use holdfast_api::{RepositoryReplication, names};
use holdfast_core::reasons::Reason;
use holdfast_protocol::outcome::OperationResult;
use holdfast_protocol::replication::Replicated;
use holdfast_runtime::condition_set::{ConditionSet, State};

/// Records a finished Job.
pub async fn record(ctx: &Context, replication: &RepositoryReplication, job: &MoverJob) -> Result<(), Error> {
    let mut status = replication.status.clone().unwrap_or_default();
    let now = ctx.clock.now();
    let previous = status.last_run.take().unwrap_or_default();
    let result = parse_result(job);
    let mut failures = previous.failures.saturating_add(1);
    let (reason, message) = describe(
        &ObjectKey::of(replication),
        &result,
        job.job.annotation(names::DELETE_EXTRA_WITHHELD),
    );

    if let Ok(Replicated::Copied {
        blobs,
        bytes,
        damaged: 0,
        ..
    }) = result
    {
        failures = 0;
        status.last_replicated = Some(now);
        status.last_replicated_blobs = Some(blobs);
        status.last_replicated_bytes = Some(bytes);
    }
    if reason == Reason::Succeeded && replication.spec.sync.iter().any(|sync| sync.delete_extra) {
        status.last_delete_extra_at = job.job.metadata.creation_timestamp.as_ref().map(|t| t.0);
    }

    status.last_run = Some(ReplicationRun {
        finished_at: now,
        job_uid: job.job.uid().to_owned(),
        request: handled_request(job).unwrap_or_default(),
        failures,
        reason: reason.to_string(),
        approval_token: match result {
            Ok(Replicated::Missing { token, .. }) => Some(token),
            Ok(Replicated::Copied { .. }) => None,
            Err(_) => previous.approval_token,
        },
        message: message.clone(),
    });
    update(ctx, replication, &status).await?;

    if reason != Reason::Succeeded {
        ctx.events
            .warn(replication, reason, &message, "CheckRepository")
            .await;
    }
    Ok(())
}

fn parse_result(job: &MoverJob) -> Result<Replicated, RunError> {
    let outcome = job
        .output
        .outcome()
        .map_err(|cause| RunError::NoResult(cause.to_string()))?;

    match (&outcome.error, &outcome.result) {
        (Some(failure), _) => Err(RunError::Failed(failure.message.clone())),
        (None, OperationResult::Replicated(result)) => Ok(result.clone()),
        (None, _) => Err(RunError::UnexpectedResult),
    }
}

/// The reason and message of a run. `withheld` says why the Job was told to delete nothing.
fn describe(
    key: &ObjectKey,
    result: &Result<Replicated, RunError>,
    withheld: Option<&str>,
) -> (Reason, String) {
    match (result, withheld) {
        (Err(error), _) => (
            Reason::OperationFailed,
            format!("Replication failed and will be retried: {error}"),
        ),
        (Ok(Replicated::Missing { count, first, token }), _) => (
            Reason::SourceSnapshotsMissing,
            format!(
                "Replication is stopped, because the source lost {count} backups, including ID {first}. The \
                 destination still has them. To remove them there too and resume: {}",
                Approval::DestinationDeletion.command(
                    Some(&key.namespace),
                    &format!("repositoryreplication/{}", key.name),
                    token
                )
            ),
        ),
        (
            Ok(Replicated::Copied {
                damaged: damaged @ 1..,
                ..
            }),
            _,
        ) => (
            Reason::SnapshotsDamaged,
            format!(
                "{damaged} backups are damaged in the source. New data was copied, and no object was \
                 deleted from the destination. Run verification to find the backups."
            ),
        ),
        (Ok(Replicated::Copied { blobs, .. }), Some(cause)) => (
            Reason::DeleteExtraSkipped,
            format!("Copied {blobs} objects and deleted none, because {cause}."),
        ),
        (Ok(Replicated::Copied { blobs, deleted, .. }), None) => (
            Reason::Succeeded,
            format!("Copied {blobs} objects and deleted {deleted}."),
        ),
    }
}

/// The phase of a RepositoryReplication, and the content of its conditions.
struct Summary<'a> {
    phase: &'static str,
    state: State,
    reason: Reason,
    message: &'a str,
}

impl<'a> Summary<'a> {
    fn new(phase: &'static str, state: State, reason: Reason, message: &'a str) -> Self {
        Self {
            phase,
            state,
            reason,
            message,
        }
    }

    fn blocked(Blocked { reason, message }: &'a Blocked) -> Self {
        if matches!(
            reason,
            Reason::InvalidSpec | Reason::InvalidSchedule | Reason::NamespaceNotAllowed
        ) {
            Self::new("Failed", State::Stalled, *reason, message)
        } else if *reason == Reason::Suspended {
            Self::new("Suspended", State::Ready, *reason, message)
        } else {
            Self::new("Pending", State::Reconciling, *reason, message)
        }
    }

    fn idle(replication: &'a RepositoryReplication) -> Self {
        if replication.spec.suspend {
            let message = "Replication is paused because spec.suspend is set. Unset it to resume.";
            return Self::new("Suspended", State::Ready, Reason::Suspended, message);
        }

        match replication
            .status
            .as_ref()
            .and_then(|status| status.last_run.as_ref())
        {
            None => {
                let message = "Waiting for the first scheduled replication.";
                Self::new("Pending", State::Ready, Reason::Scheduled, message)
            }
            Some(run) if run.failures > 0 => {
                Self::new("Failed", State::Stalled, reason_of(run), &run.message)
            }
            Some(run) => Self::new("Succeeded", State::Ready, reason_of(run), &run.message),
        }
    }
}

/// Derives the phase, conditions and metrics from the activity and the last run.
pub async fn write(
    ctx: &Context,
    replication: &RepositoryReplication,
    activity: &Activity,
) -> Result<(), Error> {
    let summary = match activity {
        Activity::Idle(_) => Summary::idle(replication),
        Activity::Blocked(blocked) => Summary::blocked(blocked),
        Activity::Running(reason, message) => {
            Summary::new("Replicating", State::Reconciling, *reason, message)
        }
    };

    let mut status = replication.status.clone().unwrap_or_default();
    ConditionSet::new(&mut status.conditions, &replication.metadata, ctx.clock.now()).set_state(
        summary.state,
        summary.reason,
        summary.message,
    );
    status.phase = Some(summary.phase.to_owned());
    status.observed_generation = replication.metadata.generation;
    status.destination_backend = Some(replication.spec.destination.storage().name().to_owned());
    if let Activity::Idle(next) = activity {
        status.next_scheduled_at = *next;
    }

    let failed =
        matches!(activity, Activity::Blocked(_)) || status.last_run.iter().any(|run| run.failures > 0);
    let key = ObjectKey::of(replication);
    ctx.metrics.replication(
        &key.namespace,
        &key.name,
        status.last_replicated,
        failed && !replication.spec.suspend,
    );

    update(ctx, replication, &status).await
}

fn reason_of(run: &ReplicationRun) -> Reason {
    Reason::parse(&run.reason).unwrap_or(Reason::VersionMismatch)
}

async fn update(
    ctx: &Context,
    replication: &RepositoryReplication,
    status: &ReplicationStatus,
) -> Result<(), Error> {
    if let Some(patch) = diff::merge_patch(&replication.status.clone().unwrap_or_default(), status) {
        ctx.writer.update_status(replication, patch).await?;
    }
    Ok(())
}
