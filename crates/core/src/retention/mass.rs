//! Holds retention for user approval when it would delete too much of one source's backup history within 24 hours,
//! whatever the cause: a policy edit, many small edits, an adoption or a flood of backups (`docs/design.md` 3.7).
//!
//! Two losses are compared with the repository's threshold: prunes that no new backup replaces, and past days that lose
//! their last snapshot. A backup replaces a simultaneous or earlier prune, but not a later one.

use crate::hash::fnv1a;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};

/// How long a loss counts.
pub const WINDOW: SignedDuration = SignedDuration::from_hours(24);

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
    days: usize,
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
        let reaches = |count: usize| count >= threshold as usize;
        let unreplaced = self.losses.iter().map(|loss| loss.snapshots).sum::<usize>() + due.len();
        let unreplaced = unreplaced.saturating_sub(self.credit);
        let days = self.losses.iter().map(|loss| loss.days).sum::<usize>() + lost_days(snapshots, &due, now);
        let exceeded = !due.is_empty() && (reaches(unreplaced) || reaches(days));
        // A restored policy still prunes the held snapshots that backups have displaced meanwhile.
        let restored =
            due.len() <= self.credit && with_fate(Fate::Kept).any(|s| self.held.contains(&s.key()));
        let latched = !restored && !due.is_disjoint(&self.held);

        if threshold == 0 {
            due.clear();
            self.held.clear();
        } else if exceeded || latched {
            // The approval value stays valid while backups continue, but never covers another large loss.
            let added = &due - &self.held;
            if !latched
                || reaches(added.len().saturating_sub(self.credit))
                || reaches(lost_days(snapshots, &added, now))
            {
                self.held.clone_from(&due);
            }
            let value = self.approval_value();
            if approval != Some(value.as_str()) {
                return Some(Hold {
                    prunes: due.len(),
                    unreplaced,
                    days,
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
        self.record(due.len(), lost_days(snapshots, &due, now), now);
        self.allowed = deleted;
        None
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
        for backup in snapshots.iter().filter(|s| !s.adopted && is_recent(s.ended_at)) {
            self.seen.entry(backup.key()).or_insert_with(|| {
                self.credit += 1;
                now.max(backup.ended_at)
            });
        }
    }

    fn record(&mut self, snapshots: usize, days: usize, at: Timestamp) {
        self.losses.push(Loss { at, snapshots, days });
        let mut credit = std::mem::take(&mut self.credit);
        // Newest first, or routine prunes would keep renewing an old loss.
        for loss in self.losses.iter_mut().rev() {
            let replaced = credit.min(loss.snapshots);
            loss.snapshots -= replaced;
            credit -= replaced;
        }
        self.losses.retain(|loss| loss.snapshots + loss.days > 0);
    }
}

/// The number of UTC days before today that have a snapshot in `prunes` and none that is kept.
fn lost_days(snapshots: &[Evaluated<'_>], prunes: &BTreeSet<u64>, now: Timestamp) -> usize {
    let day = |at: Timestamp| at.as_second().div_euclid(86_400);
    let pruned = snapshots.iter().filter(|s| prunes.contains(&s.key()));
    let mut days: BTreeSet<i64> = pruned.map(|s| day(s.ended_at)).collect();
    for kept in snapshots.iter().filter(|s| s.fate == Fate::Kept) {
        days.remove(&day(kept.ended_at));
    }
    days.range(..day(now)).count()
}
