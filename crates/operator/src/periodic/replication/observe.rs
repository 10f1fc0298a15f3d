//! Reads the schedule, last run and Job state of a RepositoryReplication.

use super::delete_extra;
use crate::cache::views::RepositoryView;
use crate::context::Context;
use crate::jobs::MoverJob;
use holdfast_api::verification::VerificationSchedule;
use holdfast_api::{RepositoryReplication, names, shared};
use holdfast_core::periodic::replication::{Facts, Job};
use holdfast_core::schedule::{ScheduleError, Timetable};
use kube::ResourceExt;

pub fn facts(
    ctx: &Context,
    replication: &RepositoryReplication,
    source: &RepositoryView,
    job: Option<&MoverJob>,
    deletes_extra: bool,
) -> Facts {
    let status = replication.status.clone().unwrap_or_default();
    let since = status
        .last_run
        .as_ref()
        .map(|run| run.finished_at)
        .or(status.last_replicated);
    let since = since
        .or(replication.creation_timestamp().map(|t| t.0))
        .unwrap_or_default();
    let last = status.last_run.unwrap_or_default();
    let request = request(replication);
    Facts {
        suspended: replication.spec.suspend,
        job: job.map(|job| Job {
            outdated: job.job.annotation(names::REPLICATION_GENERATION) != Some(&generation(replication)),
            deletes_unsafely: deletes_extra
                && job.job.annotation(names::DELETE_EXTRA_WITHHELD).is_none()
                && delete_extra::obstacle(ctx, source).is_some(),
        }),
        requested: !request.is_empty() && request != last.request,
        since,
        failures: last.failures,
        timetable: timetable(replication, source),
    }
}

fn timetable(
    replication: &RepositoryReplication,
    source: &RepositoryView,
) -> Result<Timetable, ScheduleError> {
    let VerificationSchedule {
        cron,
        jitter,
        timezone,
    } = replication.spec.schedule.clone();
    let defaults = source.spec.schedule_defaults.clone().unwrap_or_default();
    let jitter = jitter.or(defaults.jitter);
    let timezone = timezone.or(defaults.timezone);
    let uid = replication.uid().unwrap_or_default();
    shared::timetable(&cron, timezone.as_deref(), jitter.as_deref(), &uid)
}

pub fn generation(replication: &RepositoryReplication) -> String {
    replication.metadata.generation.unwrap_or_default().to_string()
}

/// The annotations whose change starts a run.
pub fn request(replication: &RepositoryReplication) -> String {
    let keys = [names::RUN_REQUESTED, names::ALLOW_DESTINATION_DELETION];
    Vec::from_iter(
        keys.iter()
            .filter_map(|key| replication.annotations().get(*key).cloned()),
    )
    .join(" ")
}
