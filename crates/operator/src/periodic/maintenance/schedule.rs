//! Reads the schedules, last runs and manual request of a Maintenance.

use crate::jobs::Blocked;
use crate::periodic::timetable;
use holdfast_api::maintenance::{CronSpec, FULL_CRON, MaintenanceSchedule, QUICK_CRON};
use holdfast_api::shared::{PeriodicSchedule, schedule_seed};
use holdfast_api::{Maintenance, names};
use holdfast_core::periodic::maintenance::Effort;
use holdfast_core::periodic::{LastRun, Recurrence};
use holdfast_core::reasons::Reason;
use holdfast_core::schedule::{ScheduleError, Timetable};
use jiff::Timestamp;
use kube::ResourceExt;

/// Returns both modes, or why a schedule is invalid. Full maintenance comes first, because it includes a quick run.
pub fn tasks(maintenance: &Maintenance, now: Timestamp) -> Result<Vec<(Effort, Recurrence)>, Blocked> {
    let status = maintenance.status.clone().unwrap_or_default();
    let request = maintenance.annotations().get(names::RUN_REQUESTED);

    let mut tasks = Vec::new();
    for (effort, run) in [(Effort::Full, status.full), (Effort::Quick, status.quick)] {
        let run = run.unwrap_or_default();
        let is_requested = requested_effort(maintenance) == Some(effort);
        let recurrence = Recurrence {
            timetable: Some(parse(maintenance, effort, now)?),
            created_at: maintenance.creation_timestamp().map_or(now, |t| t.0),
            request: if is_requested { request.cloned() } else { None },
            last: LastRun {
                finished_at: run.last_handled_at.max(run.last_run_at),
                failures: run.consecutive_failures,
                request: status.manual_run.as_ref().map(|run| run.requested_at.clone()),
            },
        };
        tasks.push((effort, recurrence));
    }
    Ok(tasks)
}

/// The value of an unhandled `run-requested` annotation whose `run-mode` is invalid.
pub fn invalid_request(maintenance: &Maintenance) -> Option<&str> {
    let request = maintenance.annotations().get(names::RUN_REQUESTED)?;
    let handled = maintenance.status.as_ref().and_then(|s| s.manual_run.as_ref());
    let is_new = handled.is_none_or(|run| run.requested_at != *request);
    (is_new && requested_effort(maintenance).is_none()).then_some(request.as_str())
}

fn requested_effort(maintenance: &Maintenance) -> Option<Effort> {
    match maintenance.annotations().get(names::RUN_MODE).map(String::as_str) {
        None | Some("full") => Some(Effort::Full),
        Some("quick") => Some(Effort::Quick),
        Some(_) => None,
    }
}

fn parse(maintenance: &Maintenance, effort: Effort, now: Timestamp) -> Result<Timetable, Blocked> {
    let MaintenanceSchedule {
        quick,
        full,
        timezone,
    } = maintenance.spec.schedule.clone().unwrap_or_default();

    let (configured, default) = match effort {
        Effort::Quick => (quick, QUICK_CRON),
        Effort::Full => (full, FULL_CRON),
    };
    let (cron, jitter) = match configured {
        Some(CronSpec {
            cron,
            jitter,
            timezone: _, // Unsupported.
        }) => (cron, jitter),
        None => (default.to_owned(), None),
    };
    let schedule = PeriodicSchedule {
        cron,
        jitter,
        timezone,
    };

    timetable::parse(schedule, None, &schedule_seed(maintenance), now).map_err(|error| {
        // Both modes share the time zone field.
        let message = if matches!(error, ScheduleError::TimeZone(_)) {
            error.at("spec.schedule")
        } else {
            error.at(&format!("spec.schedule.{}", effort.as_str()))
        };
        Blocked::new(Reason::InvalidSchedule, message)
    })
}
