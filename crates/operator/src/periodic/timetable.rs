//! Parses the schedules of periodic Jobs.

use crate::cache::views::RepositoryView;
use holdfast_api::shared::{self, PeriodicSchedule};
use holdfast_core::schedule::{ScheduleError, Timetable};
use jiff::Timestamp;

/// Parses the schedule of the object with this [`shared::schedule_seed`]. Unset fields come from the
/// `scheduleDefaults` of `defaults_from`.
///
/// # Errors
/// If a field is invalid, or the cron expression matches no time after `now`.
pub fn parse(
    schedule: PeriodicSchedule,
    defaults_from: Option<&RepositoryView>,
    seed: &str,
    now: Timestamp,
) -> Result<Timetable, ScheduleError> {
    let PeriodicSchedule {
        cron,
        jitter,
        timezone,
    } = schedule;
    let defaults = defaults_from
        .and_then(|repository| repository.spec.schedule_defaults.clone())
        .unwrap_or_default();
    let jitter = jitter.or(defaults.jitter);
    let timezone = timezone.or(defaults.timezone);

    let timetable = shared::timetable(&cron, timezone.as_deref(), jitter.as_deref(), seed)?;
    timetable.next_after(now)?;
    Ok(timetable)
}
