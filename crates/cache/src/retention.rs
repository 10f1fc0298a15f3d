//! Converts policies and Snapshots to the inputs of [`holdfast_core::retention`]. The operator and the plugin's
//! retention preview share these conversions.

use crate::keys::{self, RepositoryKey};
use crate::views::SnapshotView;
use holdfast_api::policy::{BackupSize, Retention, SourceSizes};
use holdfast_api::shared::{Origin, timetable};
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{DeletedSnapshot, SnapshotPolicy, SnapshotSchedule, conditions, names};
use holdfast_core::history::Sizes;
use holdfast_core::reasons::Reason;
use holdfast_core::retention::shrink::{Backup, Exemption, SizeHistory};
use holdfast_core::retention::{Completed, Keep, ended};
use holdfast_protocol::ids::RepositoryId;
use jiff::{SignedDuration, Timestamp};
use std::sync::Arc;

/// How long retention keeps the safety backup that a rollback takes first: one week.
pub const SAFETY_BACKUP_RETENTION: SignedDuration = SignedDuration::from_hours(7 * 24);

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

/// Converts the Snapshots that retention considers.
#[must_use]
pub fn counted(snapshots: &[Arc<SnapshotView>], now: Timestamp) -> Vec<Completed> {
    let active = snapshots.iter().filter(|view| counts(view));
    active.filter_map(|view| completed(view, now)).collect()
}

/// Converts a Snapshot for retention. `None` if it has no snapshot ID or end time.
#[must_use]
pub fn completed(view: &SnapshotView, now: Timestamp) -> Option<Completed> {
    Some(Completed {
        uid: view.uid().to_owned(),
        id: view.snapshot_id()?.to_owned(),
        group: group(view)?,
        ended_at: ended_at(view, now)?,
        pinned: view.is_kept_by_pin(),
        supplementary: view.is_partial() || view.is_safety_backup(),
        vanished: view.is_vanished(),
    })
}

/// Like [`completed`], but also marks a backup as pinned if retention cannot free its quota: the policy keeps it because
/// its PVC has lost data, or its `deletionPolicy` leaves the data in the repository.
#[must_use]
pub fn charged(policy: &SnapshotPolicy, view: &SnapshotView, now: Timestamp) -> Option<Completed> {
    let mut backup = completed(view, now)?;
    let mut retention = policy.status.iter().flat_map(|status| &status.retention);
    backup.pinned |=
        retention.any(|status| status.exempt_backups.contains(&backup.id)) || !view.deletes_data();
    Some(backup)
}

/// Converts an entry of the recycle bin, as retention would see it once it is undeleted. Its UID is that of the deleted
/// Snapshot. `None` for a failed backup, which retention ignores.
#[must_use]
pub fn undeleted(entry: &DeletedSnapshot, now: Timestamp) -> Option<Completed> {
    let snapshot = &entry.spec.snapshot;
    let repository = keys::resolve(entry.repository(), &snapshot.namespace);
    let unique_id = (!snapshot.unverified).then_some(&snapshot.unique_id);
    let ended_at = ended::known(entry.ended_at(), now);
    let is_exempt = snapshot.safety_backup && now.duration_since(ended_at) < SAFETY_BACKUP_RETENTION;

    snapshot.restarted_pod.is_none().then(|| Completed {
        uid: snapshot.uid.clone(),
        id: snapshot.id.clone(),
        group: group_name(repository, unique_id, &snapshot.identity.source_path),
        ended_at,
        pinned: entry.is_pinned() || is_exempt,
        supplementary: snapshot.partial || snapshot.safety_backup,
        vanished: false,
    })
}

/// Whether retention considers the Snapshot.
#[must_use]
pub fn counts(view: &SnapshotView) -> bool {
    is_policy_managed(view)
        && view.metadata.deletion_timestamp.is_none()
        && view.phase() == Some(SnapshotPhase::Succeeded)
        && view.snapshot_id().is_some()
        && !view.is_vanished()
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
    Some(view.corrected_time(now).unwrap_or(ended_at))
}

/// Whether the Snapshot is a safety backup that ended less than [`SAFETY_BACKUP_RETENTION`] ago.
#[must_use]
pub fn is_recent_safety_backup(view: &SnapshotView, now: Timestamp) -> bool {
    view.is_safety_backup()
        && ended_at(view, now).is_some_and(|at| now.duration_since(at) < SAFETY_BACKUP_RETENTION)
}

/// Converts the entries of the policy's `status.retention.sizes` for one [`group`]. A renamed repository keeps the
/// entries that were stored under its former name.
#[must_use]
pub fn stored_sizes(policy: &SnapshotPolicy, group: &str) -> Sizes {
    let retention = policy.status.iter().flat_map(|status| &status.retention);
    let stored = retention.flat_map(|retention| &retention.sizes);
    merged(stored.filter(|sizes| without_repository_name(&sizes.source) == without_repository_name(group)))
}

/// The sizes that deleted policies have left on the discovered Snapshots of a PVC.
#[must_use]
pub fn discovered_sizes(snapshots: &[Arc<SnapshotView>]) -> Sizes {
    merged(
        snapshots
            .iter()
            .filter_map(|view| view.discovered()?.sizes.as_deref()),
    )
}

/// A lineage has several entries after an adoption, and while a renamed repository has both names.
fn merged<'a>(entries: impl Iterator<Item = &'a SourceSizes>) -> Sizes {
    let mut entries: Vec<_> = entries.collect();
    entries.sort_by_key(|entry| entry.recent.last().map(|newest| newest.ended_at));

    let mut sizes = Sizes::new();
    for entry in entries.into_iter().rev() {
        sizes
            .entry(entry.lineage.clone())
            .or_default()
            .merge(size_history(entry));
    }
    sizes
}

/// The unique ID and the path of a [`group`].
fn without_repository_name(group: &str) -> Option<&str> {
    group.split_once('|').map(|(_, rest)| rest)
}

fn size_history(stored: &SourceSizes) -> SizeHistory {
    let exempt = stored.exempt.iter().map(|size| Exemption {
        backup: backup(size),
        dropped_after: size.dropped_after.unwrap_or(size.ended_at),
        recovered_at: size.recovered_at,
    });
    SizeHistory {
        recent: stored.recent.iter().map(backup).collect(),
        exempt: exempt.collect(),
    }
}

fn backup(size: &BackupSize) -> Backup {
    Backup {
        id: size.id.clone(),
        ended_at: size.ended_at,
        bytes: size.bytes.try_into().unwrap_or_default(),
    }
}
