//! Converts policies and Snapshots to the inputs of [`holdfast_core::retention`]. The operator and the plugin apply
//! retention only to an [`Input`].

mod input;
mod sizes;

pub use input::{Facts, Input};
pub use sizes::{discovered_sizes, sizes_of, stored_sizes};

use crate::Cache;
use crate::keys::{self, RepositoryKey};
use crate::views::SnapshotView;
use holdfast_api::policy::Retention;
use holdfast_api::shared::{Origin, timetable};
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{DeletedSnapshot, SnapshotSchedule, conditions, names};
use holdfast_core::history::Place;
use holdfast_core::reasons::Reason;
use holdfast_core::retention::{Keep, ended};
use holdfast_protocol::ids::RepositoryId;
use jiff::{SignedDuration, Timestamp};

/// Converts `spec.retention`.
#[must_use]
pub fn keep(retention: &Retention) -> Keep {
    let Retention {
        keep_latest,
        keep_hourly,
        keep_daily,
        keep_weekly,
        keep_monthly,
        keep_annual,
    } = retention;
    Keep {
        latest: *keep_latest,
        hourly: *keep_hourly,
        daily: *keep_daily,
        weekly: *keep_weekly,
        monthly: *keep_monthly,
        annual: *keep_annual,
    }
}

/// The shortest time between two runs of one of a policy's schedules, or a day if it has no valid schedule.
pub fn backup_interval<'a>(schedules: impl IntoIterator<Item = &'a SnapshotSchedule>) -> SignedDuration {
    let shortest = schedules.into_iter().filter_map(shortest_interval).min();
    shortest.unwrap_or(SignedDuration::from_hours(24))
}

/// The shortest time between two of a schedule's first runs in a year. `None` if the schedule is invalid.
fn shortest_interval(schedule: &SnapshotSchedule) -> Option<SignedDuration> {
    const SAMPLED_RUNS: usize = 8;
    let timetable = timetable(&schedule.spec.schedule.cron, None, None, "").ok()?;

    let runs = std::iter::successors(Some(Timestamp::UNIX_EPOCH), |run| timetable.next_after(*run).ok());
    let runs: Vec<_> = runs.skip(1).take(SAMPLED_RUNS).collect();
    runs.windows(2).map(|pair| pair[1].duration_since(pair[0])).min()
}

/// Whether retention considers the Snapshot.
#[must_use]
pub fn counts(view: &SnapshotView) -> bool {
    is_policy_managed(view)
        && view.metadata.deletion_timestamp.is_none()
        && view.phase() == Some(SnapshotPhase::Succeeded)
        && view.snapshot_id().is_some()
        && view.place() != Place::Vanished
}

/// Whether the Snapshot's origin makes it subject to its policy's retention.
#[must_use]
pub fn is_policy_managed(view: &SnapshotView) -> bool {
    let origin = view
        .label(names::ORIGIN_LABEL)
        .map_or(Origin::Manual, Origin::parse);
    match origin {
        Origin::Scheduled | Origin::Manual | Origin::Adopted => true,
        Origin::Discovered | Origin::Replicated | Origin::Unknown => false,
    }
}

/// Retention applies per repository and path, so backups to a new repository never prune those in the old
/// one.
#[must_use]
pub fn group(view: &SnapshotView) -> Option<String> {
    let identity = view.status.as_ref()?.snapshot.as_ref()?.identity.as_ref();
    let path = identity.map_or("", |identity| &identity.source_path);
    Some(group_name(
        view.recorded_repository(),
        view.recorded_unique_id(),
        path,
    ))
}

/// The [`group`] that an entry of the recycle bin has once it is undeleted.
#[must_use]
pub fn group_of_entry(entry: &DeletedSnapshot) -> String {
    let snapshot = &entry.spec.snapshot;
    let repository = keys::resolve(entry.repository(), &snapshot.namespace);
    let unique_id = (!snapshot.unverified).then_some(&snapshot.unique_id);
    group_name(repository, unique_id, &snapshot.identity.source_path)
}

/// Includes the unique ID, because a re-created repository object may point to different storage.
fn group_name(repository: Option<RepositoryKey>, unique_id: Option<&RepositoryId>, path: &str) -> String {
    let repository = repository.map(|key| key.to_string()).unwrap_or_default();
    format!("{repository}|{}|{path}", unique_id.unwrap_or_default())
}

/// The unique ID of the repository of a [`group`].
#[must_use]
pub fn unique_id_of(group: &str) -> RepositoryId {
    group.split('|').nth(1).unwrap_or_default().into()
}

/// The end time, clamped to when the result was recorded in case the node's clock was ahead. A misdated backup has its
/// [corrected time](SnapshotView::corrected_time).
#[must_use]
pub fn ended_at(view: &SnapshotView, now: Timestamp) -> Option<Timestamp> {
    let status = view.status.as_ref()?;
    let recorded = conditions::get(&status.conditions, conditions::READY)
        .filter(|ready| ready.status == "True" && ready.reason == Reason::SnapshotCreated)
        .map_or(now, |ready| ready.last_transition_time.0.min(now));
    let ended_at = ended::known(status.timing.as_ref()?.end_time?, recorded);
    Some(view.corrected_time().unwrap_or(ended_at))
}

/// Until when a rollback's safety backup is kept: for a week from its end.
#[must_use]
pub fn safety_backup_expiry(ended_at: Timestamp) -> Timestamp {
    ended_at
        .checked_add(SignedDuration::from_hours(7 * 24))
        .unwrap_or(Timestamp::MAX)
}

/// The [expiry](safety_backup_expiry) of a safety backup, which need not have ended. `None` for any other Snapshot.
#[must_use]
pub fn safety_until(view: &SnapshotView, now: Timestamp) -> Option<Timestamp> {
    let ended_at = || ended_at(view, now).unwrap_or(view.started_at());
    view.is_safety_backup().then(|| safety_backup_expiry(ended_at()))
}

/// Whether the Snapshot is a safety backup that has not [expired](safety_backup_expiry).
#[must_use]
pub fn is_recent_safety_backup(view: &SnapshotView, now: Timestamp) -> bool {
    safety_until(view, now).is_some_and(|until| now < until)
}

/// Whether the Snapshot is a safety backup without a policy or a pin, which the operator prunes after its week.
#[must_use]
pub fn expires_by_itself(cache: &Cache, view: &SnapshotView) -> bool {
    let has_policy = || view.policy().is_some_and(|key| cache.policy(&key).is_some());
    view.is_safety_backup() && counts(view) && !view.is_kept_by_pin() && !has_policy()
}
