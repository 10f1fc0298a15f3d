//! Reconciles RepositoryReplication objects: runs the Jobs that copy a kopia repository to a second location
//! (ADR 17). The Jobs only read the source, so they take no repository lock.

mod delete_extra;
mod report;
mod source;

use crate::cache::keys::ObjectKey;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::jobs::{self, MoverJob, Owner, StartError, blocked};
use crate::runtime::queue::Next;
use crate::runtime::read::find;
use holdfast_api::{RepositoryReplication, names, shared};
use holdfast_core::schedule::Timetable;
use holdfast_protocol::replication::DeleteExtra;
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use kube::api::PropagationPolicy;
use report::Activity;
use std::time::Duration;

const POLL: Next = Next::After(Duration::from_secs(15));
/// Much shorter than the lifetime of the deletion log that [`delete_extra`] reads.
const RESYNC: SignedDuration = SignedDuration::from_mins(10);

type Checked<T> = Result<T, StartError<&'static str>>;

/// Reconciles one RepositoryReplication.
pub async fn reconcile(ctx: &Context, key: &ObjectKey) -> Result<Next, Error> {
    if !ctx.cache.is_synced() {
        return Ok(Next::Settled);
    }
    let Some(replication) = ctx
        .cache
        .replication(key)
        .filter(|r| r.metadata.deletion_timestamp.is_none())
    else {
        ctx.metrics.replication(&key.namespace, &key.name, None, false);
        return delete_extra::forget(ctx, key).await.map(|()| Next::Settled);
    };
    let job = Owner::of(&*replication)
        .find(ctx, Some(names::OP_REPLICATE), None)
        .await?;
    if let Some(job) = job
        .as_ref()
        .filter(|job| job.is_finished() && job.job.metadata.deletion_timestamp.is_none())
    {
        report::record(ctx, &replication, job).await?;
        jobs::delete(ctx, &job.job, PropagationPolicy::Background).await?;
        return Ok(POLL);
    }
    let advanced = Box::pin(advance(ctx, &replication, job.as_ref())).await;
    let activity = StartError::split(advanced)?.unwrap_or_else(Activity::Blocked);
    if let (Some(job), Activity::Blocked(_) | Activity::Suspended) = (&job, &activity) {
        jobs::delete(ctx, &job.job, PropagationPolicy::Foreground).await?;
    }
    report::write(ctx, &replication, &activity).await?;
    Ok(match activity {
        Activity::Scheduled(at) => at
            .duration_since(ctx.clock.now())
            .clamp(SignedDuration::ZERO, RESYNC)
            .into(),
        Activity::Suspended => RESYNC.into(),
        Activity::Running(_) | Activity::Blocked(_) => POLL,
    })
}

async fn advance(
    ctx: &Context,
    replication: &RepositoryReplication,
    job: Option<&MoverJob>,
) -> Checked<Activity> {
    let source = source::resolve(ctx, replication)?;
    let rules = delete_extra::remember(ctx, replication, &source).await?;
    if replication.spec.suspend {
        return Ok(Activity::Suspended);
    }
    if let Some(job) = job {
        let may_delete = rules.is_some() && job.job.annotation(names::DELETE_EXTRA_WITHHELD).is_none();
        let edited = job.job.annotation(names::REPLICATION_GENERATION) != Some(&generation(replication));
        if edited || (may_delete && delete_extra::obstacle(ctx, &source).is_some()) {
            // The run is still due, so a new Job continues the copy.
            jobs::delete(ctx, &job.job, PropagationPolicy::Foreground).await?;
        }
        return Ok(Activity::Running(job.progress_message()));
    }
    let due = due_at(replication, &source).map_err(|error| blocked("InvalidSchedule", error))?;
    if due > ctx.clock.now() {
        return Ok(Activity::Scheduled(due));
    }
    source::check_ready(&source)?;
    Box::pin(start(ctx, replication, &source, rules)).await
}

async fn start(
    ctx: &Context,
    replication: &RepositoryReplication,
    source: &RepositoryView,
    rules: Option<DeleteExtra>,
) -> Checked<Activity> {
    let obstacle = rules.as_ref().and_then(|_| delete_extra::obstacle(ctx, source));
    let rules = rules.map(|rules| DeleteExtra {
        withheld: obstacle.is_some(),
        ..rules
    });
    let mut mover = StartError::split(jobs::replica::mover(ctx, replication, source, rules).await)??;
    mover.annotate(names::RUN_REQUESTED, request(replication));
    mover.annotate(names::REPLICATION_GENERATION, generation(replication));
    if let Some(obstacle) = obstacle {
        mover.annotate(names::DELETE_EXTRA_WITHHELD, obstacle);
    }
    let (key, job) = (ObjectKey::of(replication), mover.key());
    // The cache may not show the result of the previous Job yet.
    let is_current = async {
        let latest = find::<RepositoryReplication>(&ctx.api(&key.namespace), &key.name).await?;
        Ok(latest.is_some_and(|latest| latest.resource_version() == replication.resource_version()))
    };
    jobs::start_if(ctx, mover, is_current).await??;
    Ok(Activity::Running(format!("Job {job} is starting.")))
}

fn generation(replication: &RepositoryReplication) -> String {
    replication.metadata.generation.unwrap_or_default().to_string()
}

/// The annotations whose change starts a run.
fn request(replication: &RepositoryReplication) -> String {
    let keys = [names::RUN_REQUESTED, names::ALLOW_MISSING_SNAPSHOTS];
    Vec::from_iter(
        keys.iter()
            .filter_map(|key| replication.annotations().get(*key).cloned()),
    )
    .join(" ")
}

/// The first scheduled time after the last run, so that missed runs collapse into one. A failed run is retried
/// sooner, and a manual request is always due.
fn due_at(replication: &RepositoryReplication, source: &RepositoryView) -> Result<Timestamp, String> {
    let (schedule, defaults) = (
        replication.spec.schedule.clone(),
        source.spec.schedule_defaults.clone().unwrap_or_default(),
    );
    let jitter = schedule
        .jitter
        .or(defaults.jitter)
        .and_then(|text| shared::duration(&text));
    let (timezone, uid) = (
        schedule.timezone.or(defaults.timezone),
        replication.uid().unwrap_or_default(),
    );
    let status = replication.status.clone().unwrap_or_default();
    let since = status
        .last_run
        .as_ref()
        .map(|run| run.finished_at)
        .or(status.last_replicated);
    let since = since
        .or(replication.creation_timestamp().map(|t| t.0))
        .unwrap_or_default();
    let scheduled = Timetable::new(
        &schedule.cron,
        timezone.as_deref(),
        jitter.unwrap_or_default(),
        &uid,
    )
    .and_then(|timetable| timetable.next_after(since))
    .map_err(|error| error.to_string())?;
    let (last, request) = (status.last_run.unwrap_or_default(), request(replication));
    if !request.is_empty() && request != last.request {
        return Ok(Timestamp::UNIX_EPOCH);
    }
    // From one minute to about four hours.
    let delay = last
        .failures
        .checked_sub(1)
        .map(|earlier| SignedDuration::from_mins(1 << earlier.min(8)));
    let retry = delay.and_then(|delay| since.checked_add(delay).ok());
    Ok(retry.map_or(scheduled, |retry| retry.min(scheduled)))
}
