//! Holds retention for user approval when it would delete too much of one source's backup history within 24 hours,
//! whatever the cause: a policy edit, many small edits, an adoption or a flood of backups
//! (`docs/design/retention.md#mass-prunes`).
//!
//! Three losses are compared with the repository's threshold: prunes that no new backup replaces, past hours that lose
//! their last snapshot and that no backup in a new hour replaces, and past days that lose their last snapshot. A backup
//! replaces a simultaneous or earlier loss, but not a later one.

use crate::hash::fnv1a;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};

/// How long a loss counts.
pub const WINDOW: SignedDuration = SignedDuration::from_hours(24);
const HOUR_SECONDS: i64 = 3_600;
const DAY_SECONDS: i64 = 86_400;
/// Hourly backups that end near the full hour can skip an hour, so the next backup must make up for two.
const MAX_HOURS_PER_BACKUP: usize = 2;

/// What retention would do with a snapshot's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// The Snapshot is kept, or its deletion policy keeps the data.
    Kept,
    /// The data would be deleted.
    Deleted,
    /// Neither a loss nor a remaining snapshot of its day: it belongs to another source, or is already marked as pruned.
    Ignored,
}

/// A successful snapshot that retention considers.
#[derive(Debug, Clone, Copy)]
pub struct Evaluated<'a> {
    /// UID of the Snapshot.
    pub uid: &'a str,
    /// When the backup ended.
    pub ended_at: Timestamp,
    /// An adopted snapshot never counts as a new backup.
    pub adopted: bool,
    /// The result of the retention rules.
    pub fate: Fate,
}

impl Evaluated<'_> {
    /// A short form of the UID, so that tens of thousands fit in a ConfigMap.
    fn key(&self) -> u64 {
        fnv1a(self.uid.bytes()) % 1_000_000_000_000
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Loss {
    at: Timestamp,
    snapshots: usize,
    #[serde(default)]
    hours: usize,
    days: usize,
}

impl Loss {
    /// The history that `prunes` remove, before new backups are subtracted.
    fn of(snapshots: &[Evaluated<'_>], prunes: &BTreeSet<u64>, now: Timestamp) -> Self {
        let emptied = |seconds| emptied_periods(snapshots, prunes, seconds);
        // The previous hour may have ended only seconds ago.
        let past_hours = ..period(now, HOUR_SECONDS) - 1;
        Self {
            at: now,
            snapshots: prunes.len(),
            hours: emptied(HOUR_SECONDS).range(past_hours).count(),
            days: emptied(DAY_SECONDS).range(..period(now, DAY_SECONDS)).count(),
        }
    }

    fn reaches(&self, threshold: u32) -> bool {
        self.snapshots.max(self.hours).max(self.days) >= threshold as usize
    }
}

/// The stored state for one source in one repository.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PruneBudget {
    /// Recent backups that were already counted as new, and when.
    seen: BTreeMap<u64, Timestamp>,
    losses: Vec<Loss>,
    /// Prunes that were counted or approved but have not happened yet.
    allowed: BTreeSet<u64>,
    /// The prunes that the approval value covers.
    held: BTreeSet<u64>,
    /// New backups that have not replaced a prune. Carried over only during a hold.
    credit: usize,
    /// Like `credit`, for lost hours. Only the first backup of an hour adds to it, so a burst cannot.
    hour_credit: usize,
    /// The hour of the newest counted backup, since the Unix epoch.
    newest_hour: i64,
    /// Approval values that have ended a hold. The annotation stays on the policy, and must not end another.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    used: BTreeSet<String>,
}

/// Pruning needs approval.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    /// Number of waiting prunes.
    pub prunes: usize,
    /// Recent and waiting prunes that no new backup replaces.
    pub unreplaced: usize,
    /// Past hours that recent and waiting prunes leave without a snapshot, minus the hours that new backups add.
    pub hours: usize,
    /// Past days that recent and waiting prunes leave without a snapshot.
    pub days: usize,
    /// The value of the `allow-mass-prune` annotation that ends the hold.
    pub approval: String,
}

impl PruneBudget {
    /// Counts new backups and prunes, or returns a hold. Threshold 0 never holds. Repeating a call counts nothing twice.
    /// The caller stores the budget before it prunes.
    pub fn charge(
        &mut self,
        snapshots: &[Evaluated<'_>],
        threshold: u32,
        approval: Option<&str>,
        now: Timestamp,
    ) -> Option<Hold> {
        self.advance(snapshots, now);
        let with_fate = |fate| snapshots.iter().filter(move |s| s.fate == fate);
        let deleted: BTreeSet<u64> = with_fate(Fate::Deleted).map(Evaluated::key).collect();
        self.allowed.retain(|key| deleted.contains(key));
        let mut due = &deleted - &self.allowed;
        let total = self.net(Loss::of(snapshots, &due, now), &self.losses);
        let exceeded = !due.is_empty() && total.reaches(threshold);
        // A restored policy still prunes the held snapshots that backups have displaced meanwhile.
        let restored =
            due.len() <= self.credit && with_fate(Fate::Kept).any(|s| self.held.contains(&s.key()));
        let latched = !restored && !due.is_disjoint(&self.held);

        if threshold == 0 {
            due.clear();
            self.held.clear();
        } else if exceeded || latched {
            // The approval value stays valid while backups continue, but never covers another large loss.
            let added = Loss::of(snapshots, &(&due - &self.held), now);
            if !latched || self.net(added, &[]).reaches(threshold) {
                self.held.clone_from(&due);
            }
            let value = self.approval_value();
            if approval != Some(value.as_str()) {
                return Some(Hold {
                    prunes: due.len(),
                    unreplaced: total.snapshots,
                    hours: total.hours,
                    days: total.days,
                    approval: value,
                });
            }
            due = &due - &std::mem::take(&mut self.held);
            self.losses.clear();
            self.used.insert(value);
        } else if restored {
            // Hiding the newer Snapshots from the policy for a moment must not end the hold.
            let visible = snapshots.iter().filter(|s| self.held.contains(&s.key()));
            if self.credit > 0 || visible.count() == self.held.len() {
                self.held.clear();
            }
        }
        self.record(Loss::of(snapshots, &due, now));
        self.allowed = deleted;
        None
    }

    /// Adds the `earlier` losses and subtracts the new backups.
    fn net(&self, mut loss: Loss, earlier: &[Loss]) -> Loss {
        for other in earlier {
            loss.snapshots += other.snapshots;
            loss.hours += other.hours;
            loss.days += other.days;
        }
        loss.snapshots = loss.snapshots.saturating_sub(self.credit);
        loss.hours = loss.hours.saturating_sub(self.hour_credit);
        loss
    }

    /// An unused value that identifies the held set. A tenant chooses that set, so the hash must resist collisions.
    fn approval_value(&self) -> String {
        let mut input: Vec<u8> = self.held.iter().flat_map(|key| key.to_be_bytes()).collect();
        loop {
            input = Sha256::digest(&input).to_vec();
            let value: String = input.iter().take(12).map(|b| format!("{b:02x}")).collect();
            if !self.used.contains(&value) {
                return value;
            }
        }
    }

    /// Makes the pending prunes count again, to preview a policy that is known to be held.
    pub fn revoke_allowed(&mut self) {
        self.allowed.clear();
    }

    /// Expires old entries and counts new backups.
    fn advance(&mut self, snapshots: &[Evaluated<'_>], now: Timestamp) {
        let is_recent = |at: Timestamp| now.duration_since(at) < WINDOW;
        self.seen.retain(|_, at| is_recent(*at));
        self.losses.retain_mut(|loss| {
            // After the clock is set back, a loss must still expire.
            loss.at = loss.at.min(now);
            is_recent(loss.at)
        });
        let mut hours = BTreeSet::new();
        for backup in snapshots.iter().filter(|s| !s.adopted && is_recent(s.ended_at)) {
            self.seen.entry(backup.key()).or_insert_with(|| {
                self.credit += 1;
                hours.insert(period(backup.ended_at.min(now), HOUR_SECONDS));
                now.max(backup.ended_at)
            });
        }
        self.newest_hour = self.newest_hour.min(period(now, HOUR_SECONDS));
        for hour in hours {
            if let Ok(elapsed) = usize::try_from(hour - self.newest_hour) {
                self.hour_credit += elapsed.min(MAX_HOURS_PER_BACKUP);
                self.newest_hour = hour;
            }
        }
    }

    fn record(&mut self, loss: Loss) {
        self.losses.push(loss);
        // Newest first, or routine prunes would keep renewing an old loss.
        for loss in self.losses.iter_mut().rev() {
            offset(&mut loss.snapshots, &mut self.credit);
            offset(&mut loss.hours, &mut self.hour_credit);
        }
        (self.credit, self.hour_credit) = (0, 0);
        self.losses.retain(|loss| loss.reaches(1));
    }
}

fn offset(loss: &mut usize, credit: &mut usize) {
    (*loss, *credit) = (loss.saturating_sub(*credit), credit.saturating_sub(*loss));
}

/// The number of the UTC hour or day that contains `at`.
fn period(at: Timestamp, seconds: i64) -> i64 {
    at.as_second().div_euclid(seconds)
}

/// The periods of this length that have a snapshot in `prunes` and none that is kept.
fn emptied_periods(snapshots: &[Evaluated<'_>], prunes: &BTreeSet<u64>, seconds: i64) -> BTreeSet<i64> {
    let pruned = snapshots.iter().filter(|s| prunes.contains(&s.key()));
    let mut periods: BTreeSet<i64> = pruned.map(|s| period(s.ended_at, seconds)).collect();
    for kept in snapshots.iter().filter(|s| s.fate == Fate::Kept) {
        periods.remove(&period(kept.ended_at, seconds));
    }
    periods
}
