//! Decides whether a PVC's backups are overdue, with clocks that outlast its schedules and policies
//! (`docs/design/health.md#overdue-backups`).

use super::stopped::MAX_ABSENCE;
use super::{Evidence, Health, Kind, Protection, Schedule, Volume, after};
use crate::schedule::status::overdue_at;
use jiff::Timestamp;
use std::collections::BTreeMap;

/// The clocks of one PVC, policy and repository, by [`Schedule::times`].
pub type Clocks = BTreeMap<String, Clock>;

/// How long a PVC has waited for a backup from one timetable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Clock {
    /// The end of the last successful backup, or else the start of the grace period.
    pub since: Timestamp,
    /// When backups become overdue.
    pub overdue_at: Timestamp,
    /// Since when no schedule has had this timetable.
    pub absent_since: Option<Timestamp>,
}

/// Updates the clocks of a PVC whose policy is not suspended, and reports overdue backups.
pub(super) fn check(health: &mut Health, volume: &Volume, protection: &Protection, now: Timestamp) {
    let mut deadlines = Vec::new();
    for schedule in &protection.schedules {
        let Some(clock) = running_clock(schedule, volume, protection) else {
            continue;
        };

        // Only a deadline that has passed is reported, so the others need no search.
        let first_run = || schedule.timetable.next_after(clock.since);
        deadlines.push(Evidence {
            is_schedule_replaced: clock.overdue_at <= now
                && first_run().is_ok_and(|run| run <= schedule.created_at),
            ..Evidence::since(clock.overdue_at)
        });
        health.clocks.insert(schedule.times.clone(), clock);
    }

    for (times, mut clock) in absent_clocks(&health.clocks, volume, protection) {
        let absent_since = *clock.absent_since.get_or_insert(now);
        deadlines.extend(deadline_while_absent(health, clock, absent_since, now));
        health.clocks.insert(times, clock);
    }

    report_earliest(health, deadlines, now);
}

/// Evaluates only whether backups are overdue, for a PVC that has had no policy since `absent_since`. `clocks` are those
/// of its last policy.
#[must_use]
pub fn without_policy(clocks: &[Clock], absent_since: Timestamp, now: Timestamp) -> Health {
    let mut health = Health::default();
    let mut deadlines = Vec::new();
    for clock in clocks {
        let absent_since = clock.absent_since.unwrap_or(absent_since);
        deadlines.extend(deadline_while_absent(&mut health, *clock, absent_since, now));
    }

    report_earliest(&mut health, deadlines, now);
    health
}

/// The clock of an existing schedule. `None` if its timetable has no further runs.
fn running_clock(schedule: &Schedule, volume: &Volume, protection: &Protection) -> Option<Clock> {
    let succeeded = protection.last_success.map(|success| success.ended_at);
    let earliest = volume.created_at.max(succeeded.unwrap_or(Timestamp::MIN));
    let latest = earliest.max(protection.since).max(schedule.active_since);

    // Defaults restart a clock only once for each backup. If two repositories disagree, re-creating one changes them.
    let recorded = protection
        .clocks
        .get(&schedule.times)
        .filter(|clock| clock.since > earliest || !has_new_defaults(schedule, clock));
    // The bounds also make a record harmless that was forged, or copied from another PVC.
    let since = recorded.map_or(latest, |clock| clock.since.clamp(earliest, latest));

    Some(Clock {
        since,
        overdue_at: overdue_at(&schedule.timetable, since)?,
        absent_since: None,
    })
}

/// Whether an inherited time zone or jitter has moved the runs since `clock` was recorded. A schedule that was just
/// re-created does not count, because it may only have received the defaults of a repository that returned after it.
fn has_new_defaults(schedule: &Schedule, clock: &Clock) -> bool {
    schedule.active_since > after(schedule.created_at, MAX_ABSENCE)
        && overdue_at(&schedule.timetable, clock.since) != Some(clock.overdue_at)
}

/// The recorded clocks that continue if their schedule returns. A new timetable, backup or volume ends them.
fn absent_clocks(running: &Clocks, volume: &Volume, protection: &Protection) -> Clocks {
    if running.keys().any(|times| !protection.clocks.contains_key(times)) {
        return Clocks::new();
    }

    let succeeded = protection.last_success.map(|success| success.started_at);
    let reset_at = volume.created_at.max(succeeded.unwrap_or(Timestamp::MIN));

    let mut absent = protection.clocks.clone();
    absent.retain(|times, clock| !running.contains_key(times) && clock.since >= reset_at);
    absent
}

/// The deadline of a schedule that may be about to return. A longer absence is the problem `BackupsStopped`.
fn deadline_while_absent(
    health: &mut Health,
    clock: Clock,
    absent_since: Timestamp,
    now: Timestamp,
) -> Option<Evidence> {
    let has_stopped = health.is_due(after(absent_since, MAX_ABSENCE), now);
    (!has_stopped).then(|| Evidence {
        is_schedule_replaced: true,
        ..Evidence::since(clock.overdue_at)
    })
}

fn report_earliest(health: &mut Health, deadlines: Vec<Evidence>, now: Timestamp) {
    let earliest = deadlines.into_iter().min_by_key(|deadline| deadline.since);
    let passed = earliest.filter(|deadline| health.is_due(deadline.since, now));
    health.report(Kind::Late, passed);
}
