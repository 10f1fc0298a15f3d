//! Exempts a snapshot from retention when a later backup of the same source is less than a tenth of its size,
//! so that backups of an accidentally emptied volume cannot displace the last snapshot with data
//! (`docs/design/history.md#retention`).

use crate::ids::SnapshotId;
use jiff::{SignedDuration, Timestamp};

/// Number of earlier backups that a new backup is compared with.
const LOOKBACK: usize = 10;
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
    /// Since when the source [has recovered](has_recovered).
    pub recovered_at: Option<Timestamp>,
}

/// The stored state for one lineage of a source in one repository.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SizeHistory {
    /// The last backups, oldest first, including pruned ones.
    pub recent: Vec<Backup>,
    /// At most two of existing backups: the largest and the most recent. The others take effect if their backup comes
    /// back, by an adoption or from the recycle bin.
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
        self.trim_recent();
    }

    /// Processes the backups in `existing` that are new since the last call.
    pub fn update(&mut self, mut existing: Vec<Backup>, now: Timestamp) {
        existing.sort_by(|a, b| (a.ended_at, &a.id).cmp(&(b.ended_at, &b.id)));

        let exempt = self.exempt.iter_mut().map(|exemption| &mut exemption.backup);
        for known in self.recent.iter_mut().chain(exempt) {
            known.update_id(&existing);
            // After the clock is set back, new backups must still count as newer.
            known.ended_at = known.ended_at.min(now);
        }

        let oldest = self.recent.iter().map(|backup| backup.ended_at).min();
        for backup in &existing {
            if oldest.is_none_or(|oldest| oldest < backup.ended_at) && !backup.is_among(&self.recent) {
                self.add(backup, &existing);
            }
        }

        self.expire(now);
        if !existing.iter().any(|backup| self.is_exempt(&backup.id)) {
            self.exempt_returned(&existing);
        }
    }

    /// Exempts `backup` if it exists and is newer than those that are exempt. Returns whether it did.
    fn exempt_if_newer(&mut self, backup: Backup, existing: &[Backup]) -> bool {
        let has_later = self
            .exempt
            .iter()
            .any(|e| e.backup.is_among(existing) && e.backup.ended_at >= backup.ended_at);
        if has_later || !backup.is_among(existing) {
            return false;
        }

        // Keep only the largest earlier exemption, so that a source whose size alternates cannot disable retention.
        // Backups that may be waiting for their adoption have places of their own.
        let earlier = self.exempt.iter().map(|e| &e.backup);
        let present = earlier.clone().filter(|old| old.is_among(existing));
        let absent = earlier.filter(|old| !old.is_among(existing));
        let mut kept: Vec<_> = largest_and_newest(absent).into_iter().flatten().collect();
        kept.extend(present.max_by_key(|old| old.bytes).cloned());

        self.exempt.retain(|e| e.backup.is_among(&kept));
        self.exempt(backup);
        true
    }

    fn exempt(&mut self, backup: Backup) {
        if !self.is_exempt(&backup.id) {
            self.exempt.push(Exemption {
                backup,
                recovered_at: None,
            });
        }
    }

    /// Compares the newest backup again, because a larger one may have been undeleted or adopted since it was added.
    fn exempt_returned(&mut self, existing: &[Backup]) {
        let Some((newest, earlier)) = existing.split_last() else {
            return;
        };

        let larger = earlier[earlier.len().saturating_sub(LOOKBACK)..]
            .iter()
            .filter(|old| self.is_recent(old) && shrank(old.bytes, newest.bytes));
        if let Some(backup) = larger.max_by_key(|old| old.bytes).cloned() {
            self.exempt(backup);
        }
    }

    /// Whether a backup lies in the window of [`Self::recent`], which reaches back to the first backup until it is full.
    fn is_recent(&self, backup: &Backup) -> bool {
        self.recent.len() != LOOKBACK || self.recent[0].ended_at <= backup.ended_at
    }

    /// Whether retention must keep the snapshot with this ID.
    #[must_use]
    pub fn is_exempt(&self, id: &SnapshotId) -> bool {
        self.exempt.iter().any(|exemption| exemption.backup.id == *id)
    }

    /// Records a new backup. It can start or reset the recovery of each exemption, and exempts the largest recent
    /// backup that is more than ten times its size. If that is of an earlier loss, it exempts the newest such backup.
    fn add(&mut self, new: &Backup, existing: &[Backup]) {
        for Exemption { backup, recovered_at } in &mut self.exempt {
            let recovered = has_recovered(backup.bytes, new.bytes);
            *recovered_at = recovered.then(|| recovered_at.unwrap_or(new.ended_at));
        }
        self.expire(new.ended_at);

        let mut larger = self.recent.clone();
        larger.retain(|old| old.ended_at <= new.ended_at && shrank(old.bytes, new.bytes));
        let present = larger.iter().filter(|old| old.is_among(existing));
        if let Some([largest, newest]) = largest_and_newest(present)
            && !self.exempt_if_newer(largest, existing)
        {
            self.exempt_if_newer(newest, existing);
        }

        // A backup may only be waiting for its adoption, or a user may undelete it.
        for backup in largest_and_newest(larger.iter()).into_iter().flatten() {
            if !backup.is_among(existing) {
                self.exempt(backup);
            }
        }

        self.recent.push(new.clone());
        self.trim_recent();
    }

    fn trim_recent(&mut self) {
        self.recent.sort_by_key(|backup| backup.ended_at);
        self.recent.drain(..self.recent.len().saturating_sub(LOOKBACK));
    }

    fn expire(&mut self, now: Timestamp) {
        self.exempt
            .retain(|e| e.recovered_at.is_none_or(|at| now.duration_since(at) < RECOVERY));
    }
}

/// `backups` must be oldest first.
fn largest_and_newest<'a>(backups: impl Iterator<Item = &'a Backup> + Clone) -> Option<[Backup; 2]> {
    let largest = backups.clone().max_by_key(|backup| backup.bytes)?;
    Some([largest.clone(), backups.last()?.clone()])
}
