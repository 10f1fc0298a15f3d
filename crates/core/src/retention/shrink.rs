//! Exempts a snapshot from retention when a later backup of the same source is less than a tenth of its size,
//! so that backups of an accidentally emptied volume cannot displace the last snapshot with data
//! (`docs/design/history.md#retention`).
//!
//! Such a decrease in size is called a *drop*. A drop exempts some of the backups that preceded it.

use crate::ids::SnapshotId;
use jiff::{SignedDuration, Timestamp};
use std::cmp::Reverse;

/// Number of earlier backups that a new backup is compared with.
const LOOKBACK: usize = 10;
/// Maximum number of earlier backups that stay exempt only because the source has not regained half their size. The limit
/// bounds the list of exemptions in the SnapshotPolicy's status.
const MAX_UNRECOVERED: usize = 8;
/// How long the source must be back to half its size before an exemption ends.
pub(crate) const RECOVERY: SignedDuration = SignedDuration::from_hours(7 * 24);

/// Whether a backup of `new` bytes suggests that a source of `old` bytes lost its data.
pub(crate) fn shrank(old: u64, new: u64) -> bool {
    new.saturating_mul(10) < old
}

/// Whether a backup of `new` bytes is at least half the earlier size `old`.
#[must_use]
pub fn has_recovered(old: u64, new: u64) -> bool {
    new.saturating_mul(2) >= old
}

/// A successful backup of known size.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backup {
    /// The snapshot's ID in the repository, which survives re-adoption.
    pub id: SnapshotId,
    pub ended_at: Timestamp,
    /// Logical size.
    pub bytes: u64,
}

impl Backup {
    fn is_among(&self, backups: &[Self]) -> bool {
        backups.iter().any(|other| other.id == self.id)
    }

    /// Takes the backup's current ID from `existing`, because pinning changes it.
    fn update_id(&mut self, existing: &[Self]) {
        if self.is_among(existing) {
            return;
        }

        // The end of a backup may have been clamped to a time in whole seconds before it was adopted.
        let renamed = existing.iter().rfind(|other| {
            other.ended_at.as_second() == self.ended_at.as_second() && other.bytes == self.bytes
        });
        if let Some(renamed) = renamed {
            self.id.clone_from(&renamed.id);
        }
    }
}

/// A backup that retention keeps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exemption {
    /// The larger backup.
    pub backup: Backup,
    /// The end of the last backup before the drop in size. The exemptions of one drop have the same time.
    pub dropped_after: Timestamp,
    /// Since when the source [has recovered](has_recovered).
    pub recovered_at: Option<Timestamp>,
}

/// The stored state for one lineage of a source in one repository.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SizeHistory {
    /// The last backups, oldest first, including pruned ones.
    pub recent: Vec<Backup>,
    /// The backups that retention must keep because a later backup was much smaller. The list can include a backup that
    /// has no Snapshot object. Retention keeps that backup once it is adopted or undeleted.
    pub exempt: Vec<Exemption>,
}

impl SizeHistory {
    /// Adds what an `earlier` state of the same lineage knows.
    pub fn merge(&mut self, mut earlier: Self) {
        earlier
            .exempt
            .retain(|exemption| !self.is_exempt(&exemption.backup.id));
        self.exempt.append(&mut earlier.exempt);

        earlier.recent.retain(|backup| !backup.is_among(&self.recent));
        self.recent.append(&mut earlier.recent);
        self.recent.sort_by_key(|backup| backup.ended_at);
        self.recent = lookback(&self.recent).to_vec();
    }

    /// Adds the backups in `existing` to the recent ones, and updates the exemptions.
    ///
    /// Every call compares all recent backups again, so the order in which they became known does not matter.
    pub fn update(&mut self, mut existing: Vec<Backup>, now: Timestamp) {
        existing.sort_by(|a, b| (a.ended_at, &a.id).cmp(&(b.ended_at, &b.id)));

        let exempt = self.exempt.iter_mut().map(|exemption| &mut exemption.backup);
        for known in self.recent.iter_mut().chain(exempt) {
            known.update_id(&existing);
            // After the clock is set back, new backups must still count as newer.
            known.ended_at = known.ended_at.min(now);
        }
        for exemption in &mut self.exempt {
            exemption.dropped_after = exemption.dropped_after.min(now);
        }

        let added = existing.iter().filter(|backup| self.is_new(backup));
        let mut series: Vec<_> = self.recent.iter().chain(added).cloned().collect();
        series.sort_by_key(|backup| backup.ended_at);

        for (index, backup) in series.iter().enumerate() {
            self.track_recovery(backup);
            self.record_drop(&much_larger(&series[..index], backup), &existing);
        }
        if let Some((newest, earlier)) = series.split_last() {
            self.exempt_substitute(&much_larger(earlier, newest), &existing);
        }

        self.expire(now);
        self.recent = lookback(&series).to_vec();
    }

    /// Whether retention must keep the snapshot with this ID.
    #[must_use]
    pub fn is_exempt(&self, id: &SnapshotId) -> bool {
        self.exempt.iter().any(|exemption| exemption.backup.id == *id)
    }

    /// Whether a backup is missing from [`Self::recent`], which reaches back to the first backup until it is full.
    fn is_new(&self, backup: &Backup) -> bool {
        let is_in_window = self.recent.len() < LOOKBACK || self.recent[0].ended_at < backup.ended_at;
        is_in_window && !backup.is_among(&self.recent)
    }

    /// Starts or resets the recovery of each exempt backup that precedes `new`.
    fn track_recovery(&mut self, new: &Backup) {
        self.expire(new.ended_at);

        for exemption in &mut self.exempt {
            if exemption.backup.ended_at < new.ended_at {
                let since = exemption.recovered_at.unwrap_or(new.ended_at);
                exemption.recovered_at = has_recovered(exemption.backup.bytes, new.bytes).then_some(since);
            }
        }
    }

    /// Records a drop in size, unless it is already recorded. `larger` is the result of [`much_larger`].
    ///
    /// These backups in `larger` become exempt:
    ///
    /// - The largest backup, and the largest backup that was taken after the previous drop.
    /// - For each of those two, the newest backup that has at least half its size.
    /// - The newest backup.
    ///
    /// The choice ignores which backups exist. Otherwise a pruned backup that is adopted again would displace another one.
    fn record_drop(&mut self, larger: &[&Backup], existing: &[Backup]) {
        let previous_drop = self.exempt.iter().map(|e| e.dropped_after).max();
        let new = larger
            .iter()
            .filter(|backup| Some(backup.ended_at) > previous_drop);
        let Some((new_largest, last)) = new.max_by_key(|backup| backup.bytes).zip(larger.last()) else {
            return;
        };

        self.discard_earlier_drops(new_largest, existing);

        let largest = larger.iter().max_by_key(|backup| backup.bytes);
        for peak in largest.into_iter().chain([new_largest]) {
            let last_similar = larger
                .iter()
                .rfind(|backup| has_recovered(peak.bytes, backup.bytes));
            for backup in [peak].into_iter().chain(last_similar) {
                self.exempt(backup, last.ended_at);
            }
        }
        self.exempt(last, last.ended_at);
    }

    /// Ends the exemptions from earlier drops in size, so that a source whose size alternates cannot disable retention.
    /// `new_largest` is the largest backup that was taken after the previous drop and before the new one.
    ///
    /// The exemptions of one drop end together. They all stay if they include any of these backups:
    ///
    /// 1. A backup that is more than twice the size of `new_largest`, because the source has not regained its data. This
    ///    applies to the largest [`MAX_UNRECOVERED`] such backups.
    /// 2. The largest exempt backup.
    /// 3. The largest exempt backup among the drops that still have a backup in `existing`. This differs from 2 if a user
    ///    has deleted the larger backups, or if the policy has not adopted them yet.
    /// 4. The newest backup that has at least half the size of the backup in 2 or 3. `kubectl holdfast doctor` reports it as
    ///    the last good backup.
    fn discard_earlier_drops(&mut self, new_largest: &Backup, existing: &[Backup]) {
        let is_unrecovered = |e: &&Exemption| !has_recovered(e.backup.bytes, new_largest.bytes);
        let mut unrecovered: Vec<_> = self.exempt.iter().filter(is_unrecovered).collect();
        unrecovered.sort_by_key(|e| Reverse(e.backup.bytes));
        unrecovered.truncate(MAX_UNRECOVERED);

        let present = self.exempt.iter().filter(|e| e.backup.is_among(existing));
        let drops_with_backup: Vec<_> = present.map(|e| e.dropped_after).collect();

        // Among equal sizes, the exemption that was recorded first has priority.
        let newest_first = self.exempt.iter().rev();
        let largest = newest_first.clone().max_by_key(|e| e.backup.bytes);
        let largest_with_backup = newest_first
            .filter(|e| drops_with_backup.contains(&e.dropped_after))
            .max_by_key(|e| e.backup.bytes);

        let largest = largest.into_iter().chain(largest_with_backup);
        let last_similar = largest.clone().filter(is_unrecovered).filter_map(|old| {
            let all = self.exempt.iter();
            all.filter(|e| has_recovered(old.backup.bytes, e.backup.bytes))
                .max_by_key(|e| e.backup.ended_at)
        });

        let kept = unrecovered.into_iter().chain(largest).chain(last_similar);
        let kept: Vec<_> = kept.map(|e| e.dropped_after).collect();
        self.exempt.retain(|e| kept.contains(&e.dropped_after));
    }

    /// Exempts the largest existing one of the [`much_larger`] backups, if those that their drop exempts were deleted.
    fn exempt_substitute(&mut self, larger: &[&Backup], existing: &[Backup]) {
        let present = larger.iter().filter(|backup| backup.is_among(existing));
        if present.clone().any(|backup| self.is_exempt(&backup.id)) {
            return;
        }

        if let Some((substitute, last)) = present.max_by_key(|backup| backup.bytes).zip(larger.last()) {
            self.exempt(substitute, last.ended_at);
        }
    }

    fn exempt(&mut self, backup: &Backup, dropped_after: Timestamp) {
        if !self.is_exempt(&backup.id) {
            self.exempt.push(Exemption {
                backup: backup.clone(),
                dropped_after,
                recovered_at: None,
            });
        }
    }

    fn expire(&mut self, now: Timestamp) {
        self.exempt
            .retain(|e| e.recovered_at.is_none_or(|at| now.duration_since(at) < RECOVERY));
    }
}

/// The last [`LOOKBACK`] of `backups`.
fn lookback(backups: &[Backup]) -> &[Backup] {
    &backups[backups.len().saturating_sub(LOOKBACK)..]
}

/// The backups in the [`lookback`] of `earlier` that are more than ten times the size of `new`, oldest first.
fn much_larger<'a>(earlier: &'a [Backup], new: &Backup) -> Vec<&'a Backup> {
    let recent = lookback(earlier).iter();
    recent.filter(|old| shrank(old.bytes, new.bytes)).collect()
}
