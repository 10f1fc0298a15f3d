//! The reconcile loop that maintenance, verification and replication share (`docs/design/runtime.md#periodic-jobs`).

use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use crate::jobs::driver::limits::requeue;
use crate::jobs::{self, Blocked, Inputs, Mover, MoverJob, Owner, Progress, StartError};
use holdfast_api::names;
use holdfast_core::periodic::{Recurrence, due_runs};
use holdfast_core::reasons::Reason;
use holdfast_runtime::queue::Next;
use holdfast_runtime::read::find;
use holdfast_runtime::write::Namespaced;
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use kube::api::PropagationPolicy;

/// Timers do not follow the wall clock, so a long wait is computed again after this time.
const MAX_WAIT: SignedDuration = SignedDuration::from_hours(24);

/// The parts that differ between the kinds of periodic Job. A value holds what one reconcile observed about one object.
pub(super) trait PeriodicJob {
    /// The kind that owns the Jobs and stores their results.
    type Object: Namespaced;
    /// Distinguishes the object's schedules, such as quick and full maintenance.
    type Task;

    /// The Jobs' value of [`names::OP_LABEL`].
    const OPERATION: &'static str;
    /// The Job is named `<object>-<abbreviation>-<hash>`.
    const ABBREVIATION: &'static str;
    /// How often a running Job or a blocked task is checked.
    const POLL: SignedDuration = SignedDuration::from_secs(15);

    fn object(&self) -> &Self::Object;

    /// Lists the enabled tasks. [`StartError::Blocked`] blocks all of them, and is reported even if none is due.
    async fn tasks(&self, ctx: &Context) -> Result<Vec<(Self::Task, Recurrence)>, StartError>;

    /// Describes the Job of a due task. [`StartError::Blocked`] blocks only this task.
    async fn mover(&self, ctx: &Context, task: Self::Task, name: String) -> Result<Mover, StartError>;

    /// The current settings for an existing Job.
    fn inputs(&self, ctx: &Context, job: &MoverJob) -> Inputs<'_>;

    /// Whether to delete an unfinished Job. Its run stays due.
    fn must_stop(&self, _ctx: &Context, _job: &MoverJob) -> bool {
        false
    }

    /// Whether the status already has this Job's result.
    fn is_recorded(&self, job_uid: &str) -> bool;

    /// Stores a finished Job's result, UID and [`handled_request`] in one status update.
    async fn record(&self, ctx: &Context, job: &MoverJob) -> Result<(), Error>;

    /// Updates the conditions and metrics.
    async fn report(&self, ctx: &Context, activity: Activity) -> Result<(), Error>;
}

/// What an object is doing at the end of a reconcile.
#[derive(Debug)]
pub(super) enum Activity {
    /// No task is due before this time. `None` if nothing is scheduled.
    Idle(Option<Timestamp>),
    /// A Job exists. The reason and message describe its progress.
    Running(Reason, String),
    /// No Job can start, or the API server rejects the Job's pod.
    Blocked(Blocked),
}

/// Why a Job did not complete its run. The strings are details for users.
#[derive(Debug, thiserror::Error)]
pub(super) enum RunError {
    #[error("{0}")]
    NoResult(String),
    #[error("{0}")]
    Failed(String),
    #[error("{}", jobs::UNEXPECTED_RESULT)]
    UnexpectedResult,
}

/// Advances the object's Job, or else starts the first due task that is not blocked.
///
/// # Guarantees
/// - An object has at most one Job, even if the cache lags, because all its Jobs have the same name.
/// - Each result is recorded once, before its Job is deleted.
/// - A blocked task stays due, and is tried again after [`PeriodicJob::POLL`].
///
/// # Errors
/// [`Error::Conflict`] if the cached object is stale, or the error of an API request.
pub(super) async fn reconcile<P: PeriodicJob>(ctx: &Context, periodic: &P) -> Result<Next, Error> {
    let owner = Owner::of(periodic.object());
    let activity = match owner.find(ctx, Some(P::OPERATION), None).await? {
        Some(job) => match Box::pin(advance(ctx, periodic, &job)).await? {
            // Recording the result changed the object's resourceVersion, so the conditions wait for the next reconcile.
            Progress::Finished => return Ok(P::POLL.into()),
            Progress::Blocked(blocked) => Activity::Blocked(blocked),
            Progress::Running if job.is_slow_to_start(ctx.clock.now()) => {
                Activity::Running(Reason::PodNotStarted, job.progress_message())
            }
            Progress::Running | Progress::Replaced => {
                Activity::Running(Reason::Running, job.progress_message())
            }
        },
        None => match Box::pin(start_first_due(ctx, periodic)).await {
            Ok(activity) => activity,
            Err(StartError::Blocked(blocked)) => Activity::Blocked(blocked),
            Err(StartError::Failed(error)) => return Err(error),
        },
    };
    tracing::debug!(operation = P::OPERATION, ?activity, "checked the periodic Job");

    let next = match &activity {
        Activity::Idle(None) => Next::AwaitChange,
        Activity::Idle(Some(at)) => at
            .duration_since(ctx.clock.now())
            .clamp(SignedDuration::ZERO, MAX_WAIT)
            .into(),
        Activity::Running(..) | Activity::Blocked(_) => P::POLL.into(),
    };

    periodic.report(ctx, activity).await?;
    Ok(next)
}

/// The value of [`Recurrence::request`] when the Job was created.
pub(super) fn handled_request(job: &MoverJob) -> Option<String> {
    job.job.annotation(names::RUN_REQUESTED).map(str::to_owned)
}

async fn advance<P: PeriodicJob>(ctx: &Context, periodic: &P, job: &MoverJob) -> Result<Progress, Error> {
    // The pod of a deleted Job fails, which must not count as a run.
    let is_terminating = job.job.metadata.deletion_timestamp.is_some();
    if is_terminating || (!job.is_finished() && periodic.must_stop(ctx, job)) {
        jobs::delete(ctx, &job.job, PropagationPolicy::Foreground).await?;
        return Ok(Progress::Replaced);
    }
    if requeue::delete_if_due(ctx, job).await? {
        return Ok(Progress::Replaced);
    }

    let record_once = async {
        if periodic.is_recorded(job.job.uid()) {
            return Ok(());
        }
        periodic.record(ctx, job).await
    };
    jobs::drive(ctx, job, periodic.inputs(ctx, job), record_once).await
}

async fn start_first_due<P: PeriodicJob>(ctx: &Context, periodic: &P) -> Result<Activity, StartError> {
    let runs = due_runs(periodic.tasks(ctx).await?, ctx.clock.now());

    let mut first_blocked = None;
    for (task, recurrence) in runs.due {
        match Box::pin(start(ctx, periodic, task, recurrence.request)).await {
            // An object has one place in the wait list, which its next task would take over.
            Err(StartError::Blocked(blocked)) if blocked.reason != Reason::ConcurrencyLimitReached => {
                first_blocked = first_blocked.or(Some(blocked));
            }
            result => return result,
        }
    }

    Ok(first_blocked.map_or(Activity::Idle(runs.next_at), Activity::Blocked))
}

async fn start<P: PeriodicJob>(
    ctx: &Context,
    periodic: &P,
    task: P::Task,
    request: Option<String>,
) -> Result<Activity, StartError> {
    let object = periodic.object();
    let key = ObjectKey::of(object);
    let hash = jobs::short_hash(&object.uid().unwrap_or_default());
    let name = jobs::job_name(&format!("{}-{}-{hash}", key.name, P::ABBREVIATION));

    let mut mover = periodic.mover(ctx, task, name).await?;
    if let Some(request) = request {
        mover.annotate(names::RUN_REQUESTED, request);
    }
    let message = format!("Job {} is starting.", mover.key());

    // The cache may not show the result of the previous Job yet.
    let is_current = async {
        let latest = find::<P::Object>(&ctx.api(&key.namespace), &key.name).await?;
        Ok(latest.is_some_and(|latest| latest.resource_version() == object.resource_version()))
    };
    jobs::start_if(ctx, mover, is_current).await?;
    Ok(Activity::Running(Reason::Running, message))
}
