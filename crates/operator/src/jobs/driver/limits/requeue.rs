//! Requeues a backup, restore or verification whose pod cannot start while other objects wait for the same concurrency
//! limit (`docs/design/movers.md#concurrency-limits`).
//!
//! The records are in memory. After a restart of the operator, the backoff and the startup deadline begin again.

use super::{is_contended, waiting_object};
use crate::cache::views::JobView;
use crate::context::{Context, Error};
use crate::jobs::driver::{output, stuck};
use crate::jobs::{Blocked, Mover, MoverJob, NoResult};
use holdfast_api::names;
use holdfast_core::backoff;
use holdfast_core::reasons::Reason;
use jiff::{SignedDuration, Timestamp};
use kube::api::PropagationPolicy;

/// How long a pod may be rejected or unschedulable while other objects wait.
const MAX_PENDING: SignedDuration = SignedDuration::from_mins(2);
/// The same for a pod whose node pulls the image or mounts the volumes, which can be slow and still succeed.
const MAX_CREATING: SignedDuration = SignedDuration::from_mins(10);
/// The age at which a record is dropped, because its object has probably finished.
const MAX_AGE: SignedDuration = SignedDuration::from_hours(24);

/// The consecutive requeues of one object.
#[derive(Default)]
pub(super) struct Requeues {
    count: u32,
    /// How long the pods of the requeued Jobs tried to start, in total.
    startup_time: SignedDuration,
    last_at: Timestamp,
    message: String,
    /// The UID of the Job that was created after the last requeue.
    next_job: Option<String>,
}

/// Why a Job has to be requeued.
#[derive(Debug, Clone)]
pub struct Requeue {
    /// A sentence for the object's condition.
    pub message: String,
    startup_time: SignedDuration,
}

impl Requeue {
    /// Returns `None` unless the Job's pod has failed to start for too long and another object waits. Changes nothing.
    pub async fn of(ctx: &Context, job: &MoverJob) -> Result<Option<Self>, Error> {
        // A replication does not wait for the limit, so it would start again at once.
        if !stuck::is_active(&job.job) || job.job.label(names::OP_LABEL) == Some(names::OP_REPLICATE) {
            return Ok(None);
        }
        let Some(cause) = stuck::startup_obstacle(job) else {
            return Ok(None);
        };

        let is_creating = matches!(cause, NoResult::Creating | NoResult::MountFailed(_));
        let limit = if is_creating { MAX_CREATING } else { MAX_PENDING };
        let now = ctx.clock.now();
        // Pods can only shorten the time, so most reconciles need not list them.
        if stuck::startup_time(&job.job, &[], now) < limit || !is_contended(ctx, &job.job) {
            return Ok(None);
        }

        let startup_time = stuck::startup_time(&job.job, &output::pods(&ctx.client, &job.job).await?, now);
        let message = format!(
            "Job {} was stopped to let other Jobs run, because {cause}.",
            job.job.key()
        );
        Ok((startup_time >= limit).then_some(Self {
            message,
            startup_time,
        }))
    }

    /// Starts the backoff of the Job's object. Calling it again for the same Job has no effect.
    pub fn record(&self, ctx: &Context, job: &JobView) {
        let now = ctx.clock.now();
        let mut all = ctx.wait_list.requeues.lock();
        all.retain(|_, requeues| now.duration_since(requeues.last_at) < MAX_AGE);

        let requeues = all.entry(owner_uid(job).to_owned()).or_default();
        if requeues.count == 0 || requeues.next_job.as_deref() == Some(job.uid()) {
            tracing::info!(job = %job.key(), "requeueing a Job whose pod cannot start");
            *requeues = Requeues {
                count: requeues.count.saturating_add(1),
                startup_time: requeues.startup_time.saturating_add(self.startup_time),
                last_at: now,
                message: self.message.clone(),
                next_job: None,
            };
        }
    }
}

/// Deletes a Job that has to be requeued, and returns whether it did. The controller creates the Job again. A restore
/// stops its Job instead, because that Job can own the volume.
pub async fn delete_if_due(ctx: &Context, job: &MoverJob) -> Result<bool, Error> {
    let Some(requeue) = Box::pin(Requeue::of(ctx, job)).await? else {
        return Ok(false);
    };

    // With foreground deletion, a pod on a lost node would keep the Job counting toward the limit.
    crate::jobs::delete(ctx, &job.job, PropagationPolicy::Background).await?;
    requeue.record(ctx, &job.job);
    Ok(true)
}

/// Blocks until the backoff of a requeued object has ended.
pub(super) fn check_backoff(ctx: &Context, mover: &Mover) -> Result<(), Blocked> {
    if let Some(requeues) = ctx.wait_list.requeues.lock().get(&mover.owner.uid)
        && let next = backoff::RESTORE.next(requeues.count, requeues.last_at)
        && backoff::RESTORE.waits(next, ctx.clock.now())
    {
        let message = format!("{} Retrying at {next}.", requeues.message);
        return Err(Blocked::new(Reason::ConcurrencyLimitReached, message));
    }
    Ok(())
}

/// Notes that a Job was created. Only the first Job after a requeue continues the backoff and the startup deadline.
pub(crate) fn record_start(ctx: &Context, mover: &Mover, job_uid: &str) {
    let mut all = ctx.wait_list.requeues.lock();
    if waiting_object(mover).is_none() {
        return;
    }
    let Some(requeues) = all.get_mut(&mover.owner.uid) else {
        return;
    };

    let first_job = requeues.next_job.get_or_insert_with(|| job_uid.to_owned());
    if first_job.as_str() != job_uid {
        all.remove(&mover.owner.uid);
    }
}

/// The part of the Job's startup deadline that its requeued predecessors have used.
pub(crate) fn earlier_startup_time(ctx: &Context, job: &JobView) -> SignedDuration {
    let all = ctx.wait_list.requeues.lock();
    all.get(owner_uid(job))
        .filter(|requeues| requeues.next_job.as_deref() == Some(job.uid()))
        .map_or(SignedDuration::ZERO, |requeues| requeues.startup_time)
}

fn owner_uid(job: &JobView) -> &str {
    job.label(names::OWNER_UID_LABEL).unwrap_or_default()
}
