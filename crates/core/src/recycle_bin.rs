//! The rules of the recycle bin: when a deleted snapshot expires, and when its expiry needs approval
//! (`docs/design/bin.md`).
//!
//! [`assess`] evaluates the entries of one source against the snapshots that the source keeps. [`Clock`] decides how far
//! expiry may advance. Days are UTC days by snapshot end time, as in retention.

use crate::deletion::RecordedAcknowledgement;
use crate::history::Backup;
use crate::purge::batch::after;
use crate::retention::shrink::shrank;
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// The recovery window if neither the repository nor the operator sets one.
pub const DEFAULT_WINDOW: SignedDuration = SignedDuration::from_hours(7 * 24);
const DAY: SignedDuration = SignedDuration::from_hours(24);
/// The time of day, in UTC, at which routine prunes expire together: between the default times of backups and of the
/// full maintenance that frees their storage.
const SHARED_EXPIRY_TIME: SignedDuration = SignedDuration::from_hours(6);
/// A flood takes at least this many days of history. Daily backups with jitter displace two within 24 hours.
const MIN_FLOOD_DAYS: usize = 3;
/// The longest time between two checks of a bin.
const CHECK_INTERVAL: SignedDuration = SignedDuration::from_hours(1);
/// Limits the checks, so that entries which expire close together share a delete Job.
const MAX_CHECKS_PER_WINDOW: i32 = 10;
/// A longer time since the last check means that the clock jumped, or that nobody could watch the bin.
const MAX_GAP: SignedDuration = SignedDuration::from_hours(2);
/// Tolerated difference between the clocks of the operator's replicas.
const MAX_SKEW: SignedDuration = SignedDuration::from_mins(5);

/// How the rules treat the cause of a deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// A prune that the rules which last kept the snapshot would make too.
    Routine,
    /// A routine prune that was part of a flood of backups.
    Flood,
    /// An external deletion, or a prune after a retention edit or an adoption.
    Unusual,
}

/// Why an entry cannot expire without approval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hold {
    /// Too many days would lose their last snapshot. Lasts until the entry is approved or undeleted.
    Threshold,
    /// Nothing replaces the snapshot: it is the best of its source, or the last before an open loss. Also ends once that
    /// is no longer so.
    LastSnapshot,
    /// A newer release set the hold. Lasts until the entry is approved or undeleted.
    Unknown,
}

/// What the losses of a PVC mean for one of its deleted backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Need {
    /// It is the last backup before an open loss.
    Lost,
    /// A user has agreed that the PVC may lack its data, for example by accepting a loss. So even a much smaller backup,
    /// or one of a re-created PVC, can replace it.
    GivenUp,
    #[default]
    Unknown,
}

impl Backup {
    /// Whether the source shrank or was re-created between the `earlier` backup and this one.
    fn lacks_data_of(&self, earlier: &Self) -> bool {
        let is_smaller = earlier
            .bytes
            .zip(self.bytes)
            .is_some_and(|(old, new)| shrank(old, new));
        let is_recreated = earlier
            .lineage()
            .zip(self.lineage())
            .is_some_and(|(old, new)| old.began_at != new.began_at);
        (is_smaller || is_recreated) && self.ended_at > earlier.ended_at
    }

    fn day(&self) -> i64 {
        day_of(self.ended_at)
    }
}

fn day_of(time: Timestamp) -> i64 {
    time.as_second().div_euclid(DAY.as_secs())
}

/// The number of days from the earliest to the latest time, including both.
fn period_in_days(times: &[Timestamp]) -> usize {
    let ends = times.iter().min().zip(times.iter().max());
    ends.map_or(0, |(first, last)| (day_of(*first)..=day_of(*last)).count())
}

/// A snapshot in the bin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub backup: Backup,
    pub need: Need,
    /// Why it was deleted.
    pub class: Class,
    /// When it entered the bin.
    pub deleted_at: Timestamp,
    /// The earliest time at which its data is deleted.
    pub expires_at: Timestamp,
    /// The hold on its expiry.
    pub hold: Option<Hold>,
    /// An approver accepted its loss.
    pub approved: bool,
}

impl Entry {
    /// Whether the data may be deleted, given the result of [`Clock::cutoff`].
    #[must_use]
    pub fn is_expired(&self, cutoff: Option<Timestamp>) -> bool {
        self.hold.is_none() && cutoff.is_some_and(|cutoff| self.expires_at <= cutoff)
    }
}

/// When an entry that enters the bin at `deleted_at` expires: after `window`, or for a routine prune after at most a day.
#[must_use]
pub fn expiry(class: Class, deleted_at: Timestamp, window: SignedDuration) -> Timestamp {
    match class {
        Class::Routine => after(deleted_at, window.min(DAY)),
        Class::Flood | Class::Unusual => after(deleted_at, window),
    }
}

/// Like [`expiry`], but rounds a routine prune up to the next 06:00 UTC, so that the prunes of a day share a delete Job
/// and a scan. A `window` under a day asks for prompt deletion, and is not rounded.
#[must_use]
pub fn shared_expiry(class: Class, deleted_at: Timestamp, window: SignedDuration) -> Timestamp {
    let earliest = expiry(class, deleted_at, window);
    if class != Class::Routine || window < DAY {
        return earliest;
    }

    let seconds = (SHARED_EXPIRY_TIME.as_secs() - earliest.as_second()).rem_euclid(DAY.as_secs());
    after(earliest, SignedDuration::from_secs(seconds))
}

/// The settings of one repository's bin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rules {
    /// The breaker's threshold, here in days. 0 disables [`Hold::Threshold`].
    pub threshold: u32,
    /// The recovery window.
    pub window: SignedDuration,
}

impl Rules {
    /// Whether the loss of this many days needs approval.
    #[must_use]
    pub fn is_reached_by(self, days: usize) -> bool {
        self.threshold != 0 && days >= self.threshold as usize
    }

    /// Compares [`Loss::unusual_days`], summed over the repository, with the threshold.
    #[must_use]
    pub fn compare(self, unusual_days: usize) -> Threshold {
        if self.is_reached_by(unusual_days) {
            Threshold::Reached
        } else {
            Threshold::NotReached
        }
    }
}

/// Whether the unusual deletions of a whole repository need approval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Threshold {
    Reached,
    #[default]
    NotReached,
}

/// What one source would lose if its entries expired. Approved entries and routine prunes are no loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Loss {
    /// Days that would lose their last snapshot to an unusual deletion. These are summed per repository.
    pub unusual_days: usize,
    /// Further days that would lose their last snapshot to a flood.
    pub flood_days: usize,
    /// Days that keep a snapshot.
    pub remaining_days: usize,
}

impl Loss {
    /// How much the period from a source's oldest to its newest backup shrinks if the `pruned` backups expire. Both lists
    /// have end times. Unlike [`assess`], this also counts the days between two backups, so an annual one weighs a year.
    #[must_use]
    pub fn of_period(pruned: &[Timestamp], kept: &[Timestamp]) -> Self {
        let remaining_days = period_in_days(kept);
        Self {
            unusual_days: period_in_days(&[pruned, kept].concat()) - remaining_days,
            flood_days: 0,
            remaining_days,
        }
    }

    /// All days that would lose their last snapshot.
    #[must_use]
    pub fn days(self) -> usize {
        self.unusual_days + self.flood_days
    }

    /// Whether the source would lose more than half of its days.
    #[must_use]
    pub fn is_most(self) -> bool {
        self.days() > self.remaining_days
    }
}

/// Updates the class, expiry and hold of one source's `entries`, and returns what the source would lose.
///
/// `kept` are the source's other snapshots. `threshold` is the result of [`Rules::compare`]; the returned loss does not
/// depend on it. `is_backed_up` tells whether a policy still backs up the source, and is called only if the answer
/// matters. Repeating a call changes nothing.
///
/// # Examples
///
/// The only backup of a source does not expire without approval:
///
/// ```
/// use holdfast_core::history::Backup;
/// use holdfast_core::recycle_bin::{Class, DEFAULT_WINDOW, Entry, Hold, Need, Rules, Threshold, assess, expiry};
///
/// let now = "2026-01-01T00:00:00Z".parse()?;
/// let rules = Rules { threshold: 10, window: DEFAULT_WINDOW };
/// let mut entries = [Entry {
///     backup: Backup { ended_at: now, ..Backup::default() },
///     need: Need::Unknown,
///     class: Class::Unusual,
///     deleted_at: now,
///     expires_at: expiry(Class::Unusual, now, rules.window),
///     hold: None,
///     approved: false,
/// }];
///
/// let loss = assess(&mut entries, &[], rules, Threshold::NotReached, || true);
/// assert_eq!(loss.days(), 1);
/// assert_eq!(entries[0].hold, Some(Hold::LastSnapshot));
/// # Ok::<(), jiff::Error>(())
/// ```
pub fn assess(
    entries: &mut [Entry],
    kept: &[Backup],
    rules: Rules,
    threshold: Threshold,
    is_backed_up: impl FnOnce() -> bool,
) -> Loss {
    let remaining: BTreeSet<i64> = kept.iter().map(Backup::day).collect();
    mark_floods(entries, &remaining, rules);
    let unusual = lost_days(entries, Class::Unusual, &remaining);
    let flooded = lost_days(entries, Class::Flood, &remaining);

    let last = unreplaced(entries, kept);
    // A policy is needed only for the hold to begin. Otherwise, deleting the policy would replace the approval.
    let was_held = entries.iter().any(|entry| entry.hold == Some(Hold::LastSnapshot));
    let holds_last = !last.is_empty() && (was_held || is_backed_up());

    for (index, entry) in entries.iter_mut().enumerate() {
        if entry.class != Class::Routine {
            // The window may have grown, or a flood may have been revealed, since the entry was created.
            entry.expires_at = after(entry.deleted_at, rules.window).max(entry.expires_at);
        }
        let day = entry.backup.day();
        let exceeded = match entry.class {
            Class::Routine => false,
            Class::Flood => rules.is_reached_by(flooded.len()) && flooded.contains(&day),
            Class::Unusual => threshold == Threshold::Reached && unusual.contains(&day),
        };
        // Undeleting some of the held entries must not let the others expire.
        let latched = entry.hold == Some(Hold::Threshold) && rules.threshold != 0;

        entry.hold = if entry.approved {
            None
        } else if entry.hold == Some(Hold::Unknown) {
            entry.hold
        } else if exceeded || latched {
            Some(Hold::Threshold)
        } else {
            (entry.need == Need::Lost || (holds_last && last.contains(&index))).then_some(Hold::LastSnapshot)
        };
    }

    Loss {
        unusual_days: unusual.len(),
        flood_days: flooded.difference(&unusual).count(),
        remaining_days: remaining.len(),
    }
}

/// The days of the unapproved entries of a class, except the `remaining` days, which keep a snapshot.
fn lost_days(entries: &[Entry], class: Class, remaining: &BTreeSet<i64>) -> BTreeSet<i64> {
    entries
        .iter()
        .filter(|entry| entry.class == class && !entry.approved)
        .map(|entry| entry.backup.day())
        .filter(|day| !remaining.contains(day))
        .collect()
}

/// The indexes of the entries that neither a kept snapshot nor a better entry replaces.
fn unreplaced(entries: &[Entry], kept: &[Backup]) -> Vec<usize> {
    let mut best_first: Vec<_> = entries.iter().enumerate().collect();
    best_first.sort_by_key(|(_, Entry { backup, .. })| {
        std::cmp::Reverse((
            backup.standing.grade,
            backup.standing.flaw.is_none(),
            backup.ended_at,
        ))
    });

    let mut found: Vec<usize> = Vec::new();
    for (index, entry) in best_first {
        let is_as_good = |other: &Backup| other.standing.replaces(entry.backup.standing);
        // Only an entry that was the source's last good backup needs a replacement that still has its data. Asking that
        // of every entry would hold the old backups of a volume that shrinks slowly, although it has lost nothing.
        let was_last = entry.hold == Some(Hold::LastSnapshot) || !kept.iter().any(is_as_good);
        let guards_data = was_last && entry.need != Need::GivenUp;

        let mut others = kept
            .iter()
            .chain(found.iter().map(|index| &entries[*index].backup));
        if !others.any(|other| is_as_good(other) && !(guards_data && other.lacks_data_of(&entry.backup))) {
            found.push(index);
        }
    }
    found
}

/// Marks as a flood the prunes of any 24 hours in which the source lost much of its history. Routine prunes
/// stay in the bin for that long, so the first prunes of a flood are still there when the last ones reveal it.
fn mark_floods(entries: &mut [Entry], remaining: &BTreeSet<i64>, rules: Rules) {
    let ends = flood_ends(entries, remaining, rules);

    for entry in entries.iter_mut().filter(|entry| entry.class == Class::Routine) {
        let next = ends.get(ends.partition_point(|end| *end < entry.deleted_at));
        if next.is_some_and(|end| end.duration_since(entry.deleted_at) < DAY) {
            entry.class = Class::Flood;
        }
    }
}

/// The times, in order, of the losses that end a flood: the 24 hours up to each took several days of history, and these
/// are more than half of the source's days or reach the threshold.
fn flood_ends(entries: &[Entry], remaining: &BTreeSet<i64>, rules: Rules) -> Vec<Timestamp> {
    // For each day without a kept snapshot, when retention took its last one.
    let mut lost: BTreeMap<i64, Timestamp> = BTreeMap::new();
    for entry in entries.iter().filter(|entry| entry.class != Class::Unusual) {
        if !remaining.contains(&entry.backup.day()) {
            let at = lost.entry(entry.backup.day()).or_insert(entry.deleted_at);
            *at = entry.deleted_at.max(*at);
        }
    }

    let mut history = remaining.clone();
    history.extend(entries.iter().map(|entry| entry.backup.day()));
    let mut times: Vec<Timestamp> = lost.into_values().collect();
    times.sort_unstable();

    let mut ends = Vec::new();
    for (index, end) in times.iter().enumerate() {
        let first_within_day = times.partition_point(|at| end.duration_since(*at) >= DAY);
        let days = index + 1 - first_within_day;
        if days >= MIN_FLOOD_DAYS && (2 * days > history.len() || rules.is_reached_by(days)) {
            ends.push(*end);
        }
    }

    ends
}

/// Whether `acknowledgement` approves an entry that has been held since `since`. A value that the operator saw before
/// the hold began approves nothing, however late its timestamp is.
#[must_use]
pub fn approves(acknowledgement: &RecordedAcknowledgement, since: Timestamp) -> bool {
    since < acknowledgement.seen_at && since.as_second() <= acknowledgement.effective.as_second()
}

/// The stored progress of expiry in one repository. An entry expires only if it was due at the last check. Entries
/// are therefore deleted in few Jobs, and a clock jump is noticed before it has any effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Clock {
    /// The time of the last check.
    pub checked_at: Timestamp,
    /// No entry expires before this time.
    pub paused_until: Option<Timestamp>,
}

impl Clock {
    /// Entries that expire up to this time may be deleted. `None` during a pause.
    #[must_use]
    pub fn cutoff(self) -> Option<Timestamp> {
        self.paused_until.is_none().then_some(self.checked_at)
    }

    /// When to check next. `next_expiry` is the earliest expiry among the entries that are neither held nor expired.
    #[must_use]
    pub fn next_check(self, next_expiry: Option<Timestamp>, window: SignedDuration) -> Timestamp {
        let min_interval = (window / MAX_CHECKS_PER_WINDOW).max(SignedDuration::from_secs(1));
        let earliest = after(self.checked_at, min_interval);

        let mut wanted = next_expiry.map_or(Timestamp::MAX, |at| at.max(earliest));
        if let Some(until) = self.paused_until {
            wanted = wanted.max(until);
        }
        wanted.min(after(self.checked_at, CHECK_INTERVAL))
    }

    fn is_recent(self, now: Timestamp) -> bool {
        (-MAX_SKEW..=MAX_GAP).contains(&now.duration_since(self.checked_at))
    }

    /// The clock to store at `now`. Without a recent check, expiry pauses for a day or the window, whichever is shorter.
    #[must_use]
    pub fn advance(
        stored: Option<Self>,
        next_expiry: Option<Timestamp>,
        window: SignedDuration,
        now: Timestamp,
    ) -> Self {
        let paused_until = match stored.filter(|clock| clock.is_recent(now)) {
            Some(clock) if now < clock.next_check(next_expiry, window) => return clock,
            Some(clock) => clock.paused_until,
            None => Some(after(now, window.min(DAY))),
        };

        Self {
            checked_at: now,
            paused_until: paused_until.filter(|until| *until > now),
        }
    }
}
