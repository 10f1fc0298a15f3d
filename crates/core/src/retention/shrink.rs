//! Exempts a snapshot from retention when a later backup of the same source is less than a tenth of its size,
//! so that backups of an accidentally emptied volume cannot displace the last snapshot with data
//! (`docs/design/history.md#retention`).
//!
//! Such a decrease in size is called a *drop*. A drop exempts some of the backups that preceded it. The same record
//! has the exemptions of the PVC's other losses.

use crate::history::covering;
use crate::ids::SnapshotId;
use jiff::{SignedDuration, Timestamp};

/// Number of earlier backups that a new backup is compared with.
const LOOKBACK: usize = 10;
/// How long the source must be back to half its size before an exemption ends.
pub(crate) const RECOVERY: SignedDuration = SignedDuration::from_hours(7 * 24);
/// How long the backups of an expected loss are exempt.
pub const EXPECTED_LOSS: SignedDuration = SignedDuration::from_hours(30 * 24);
/// How long the exemption of a backup without a Snapshot is stored, in case the policy adopts the backup again.
pub const AWAITS_ADOPTION: SignedDuration = SignedDuration::from_hours(30 * 24);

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
#[derive(Debug, Clone, PartialEq, Eq, Default)]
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

/// What ends an exemption, apart from the deletion of its backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Term {
    /// The data has been back for a week.
    #[default]
    Open,
    /// Nothing, because a user has accepted the loss.
    Accepted,
    /// Like [`Self::Open`], but at the latest at this time, because the loss was expected.
    Until(Timestamp),
}

/// A backup that retention keeps.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Exemption {
    pub backup: Backup,
    pub term: Term,
    /// The end of the last backup before the drop in size. `None` for another loss, and a week after the recovery.
    pub dropped_after: Option<Timestamp>,
    /// Since when the source [has recovered](has_recovered) from the drop, or no longer has the other loss.
    pub recovered_at: Option<Timestamp>,
    /// Since when the backup has had no Snapshot.
    pub missing_since: Option<Timestamp>,
}

impl Exemption {
    /// Whether the data has been back for a week.
    fn is_over(&self, now: Timestamp) -> bool {
        self.recovered_at
            .is_some_and(|at| now.duration_since(at) >= RECOVERY)
    }
}

/// The stored state for one lineage of a source in one repository.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SizeHistory {
    /// The last backups, oldest first, including pruned ones.
    pub recent: Vec<Backup>,
    /// The backups that retention must keep. The list can include a backup that has no Snapshot object. Retention keeps
    /// that backup once it is adopted or undeleted.
    pub exempt: Vec<Exemption>,
    /// The end of the newest backup whose exemption has expired, or that a user has accepted and deleted. No
    /// earlier backup takes its place.
    pub expired_through: Option<Timestamp>,
}

impl SizeHistory {
    /// Adds what an `earlier` state of the same lineage knows.
    pub fn merge(&mut self, mut earlier: Self) {
        earlier
            .exempt
            .retain(|exemption| self.position(&exemption.backup).is_none());
        self.exempt.append(&mut earlier.exempt);
        self.expired_through = self.expired_through.max(earlier.expired_through);

        earlier.recent.retain(|backup| !backup.is_among(&self.recent));
        self.recent.append(&mut earlier.recent);
        self.recent.sort_by_key(|backup| backup.ended_at);
        self.recent = lookback(&self.recent).to_vec();
    }

    /// Adds the backups in `existing` to the recent ones, and exempts those from before each drop.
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
            exemption.dropped_after = exemption.dropped_after.min(Some(now));
        }

        let added = existing.iter().filter(|backup| self.is_new(backup));
        let mut series: Vec<_> = self.recent.iter().chain(added).cloned().collect();
        series.sort_by_key(|backup| backup.ended_at);

        for (index, backup) in series.iter().enumerate() {
            self.track_recovery(backup);
            self.record_drop(&much_larger(&series[..index], backup));
        }
        if let Some((newest, earlier)) = series.split_last() {
            self.exempt_substitute(&much_larger(earlier, newest), &existing);
        }

        self.end_drops(now);
        self.recent = lookback(&series).to_vec();
    }

    /// Exempts the backups that a loss names, which are `lost`, and ends exemptions. `term_of` is the term that the
    /// facts give a backup now. Call [`Self::update`] first.
    pub fn settle(
        &mut self,
        lost: &[Backup],
        exists: impl Fn(&SnapshotId) -> bool,
        term_of: impl Fn(&Backup) -> Term,
        now: Timestamp,
    ) {
        for e in self
            .exempt
            .extract_if(.., |e| matches!(e.term, Term::Until(end) if end <= now))
        {
            // A Snapshot can have the end in whole seconds, and its entry in the recycle bin the exact time.
            self.expired_through = self.expired_through.max(Some(covering(e.backup.ended_at)));
        }
        // A user who deletes the backup of an accepted loss needs no earlier one either.
        for e in self
            .exempt
            .iter()
            .filter(|e| e.term == Term::Accepted && !exists(&e.backup.id))
        {
            self.expired_through = self.expired_through.max(Some(covering(e.backup.ended_at)));
        }
        for backup in lost {
            if Some(backup.ended_at) > self.expired_through || term_of(backup) == Term::Open {
                self.exempt(backup);
            }
        }

        for e in &mut self.exempt {
            e.term = match (e.term, term_of(&e.backup)) {
                (Term::Accepted, _) | (Term::Until(_), Term::Until(_)) => e.term,
                (Term::Open | Term::Until(_), term) => term,
            };
            if e.dropped_after.is_none() {
                e.recovered_at = (!e.backup.is_among(lost)).then(|| e.recovered_at.unwrap_or(now));
            }
            e.missing_since = (!exists(&e.backup.id)).then(|| e.missing_since.unwrap_or(now));
        }

        self.exempt.retain(|e| match e.term {
            Term::Accepted => e
                .missing_since
                .is_none_or(|at| now.duration_since(at) < AWAITS_ADOPTION),
            Term::Open | Term::Until(_) => !e.is_over(now),
        });
    }

    /// The exemptions of the drops from which the source has not recovered for a week.
    pub fn drops(&self) -> impl Iterator<Item = &Exemption> {
        self.exempt.iter().filter(|e| e.dropped_after.is_some())
    }

    /// Whether a backup is missing from [`Self::recent`], which reaches back to the first backup until it is full.
    fn is_new(&self, backup: &Backup) -> bool {
        let is_in_window = self.recent.len() < LOOKBACK || self.recent[0].ended_at < backup.ended_at;
        is_in_window && !backup.is_among(&self.recent)
    }

    /// Starts or resets the recovery of each exempt backup that precedes `new`.
    fn track_recovery(&mut self, new: &Backup) {
        self.end_drops(new.ended_at);

        for exemption in &mut self.exempt {
            if exemption.dropped_after.is_some() && exemption.backup.ended_at < new.ended_at {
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
    /// The choice ignores which backups exist. Otherwise adopting a pruned backup again would change it.
    fn record_drop(&mut self, larger: &[&Backup]) {
        let previous_drop = self.exempt.iter().filter_map(|e| e.dropped_after).max();
        let new = larger
            .iter()
            .filter(|backup| Some(backup.ended_at) > previous_drop);
        let Some((new_largest, last)) = new.max_by_key(|backup| backup.bytes).zip(larger.last()) else {
            return;
        };

        let largest = larger.iter().max_by_key(|backup| backup.bytes);
        for peak in largest.into_iter().chain([new_largest]) {
            let last_similar = larger
                .iter()
                .rfind(|backup| has_recovered(peak.bytes, backup.bytes));
            for backup in [peak].into_iter().chain(last_similar) {
                self.exempt_for_drop(backup, last);
            }
        }
        self.exempt_for_drop(last, last);
    }

    /// Exempts the largest existing one of the [`much_larger`] backups, if those that their drop exempts were deleted before
    /// a user accepted it.
    fn exempt_substitute(&mut self, larger: &[&Backup], existing: &[Backup]) {
        let present = larger.iter().filter(|backup| backup.is_among(existing));
        if present
            .clone()
            .any(|backup| self.drops().any(|e| e.backup.id == backup.id))
        {
            return;
        }

        if let Some((substitute, last)) = present.max_by_key(|backup| backup.bytes).zip(larger.last())
            && self
                .position(last)
                .is_none_or(|index| self.exempt[index].term != Term::Accepted)
        {
            self.exempt_for_drop(substitute, last);
        }
    }

    fn position(&self, backup: &Backup) -> Option<usize> {
        self.exempt.iter().position(|e| e.backup.id == backup.id)
    }

    fn exempt(&mut self, backup: &Backup) -> &mut Exemption {
        let index = self.position(backup).unwrap_or_else(|| {
            self.exempt.push(Exemption {
                backup: backup.clone(),
                ..Exemption::default()
            });
            self.exempt.len() - 1
        });
        &mut self.exempt[index]
    }

    /// `last` is the last backup before the drop.
    fn exempt_for_drop(&mut self, backup: &Backup, last: &Backup) {
        if Some(backup.ended_at) > self.expired_through
            && let e @ Exemption {
                dropped_after: None, ..
            } = self.exempt(backup)
        {
            (e.dropped_after, e.recovered_at) = (Some(last.ended_at), None);
        }
    }

    /// After a week at half its size, a source that shrinks has a new loss or none.
    fn end_drops(&mut self, now: Timestamp) {
        for exemption in self.exempt.iter_mut().filter(|e| e.is_over(now)) {
            exemption.dropped_after = None;
        }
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
