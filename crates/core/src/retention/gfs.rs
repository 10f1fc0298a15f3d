//! Grandfather-father-son retention: selects the snapshots that `keepLatest`, `keepDaily` and similar rules
//! keep.
//!
//! Each rule keeps the newest snapshot of the N newest periods *that have one*, so an outage does not empty
//! the history. The union of all rules is kept. Periods are UTC hours, days, ISO weeks, months and years, by
//! snapshot end time. Within a period, a good snapshot goes before a newer doubtful one.
//!
//! No snapshot may displace one of a higher grade, so the rules run once for each grade, over the snapshots of at least
//! that grade. For example, `keepLatest: 3` still keeps three complete backups after a week of partial ones.

use crate::history::Standing;
use crate::ids::SnapshotId;
use jiff::{SignedDuration, Timestamp, civil::DateTime, tz::TimeZone};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// `spec.retention` of a SnapshotPolicy; an unset count keeps no snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Keep {
    /// `keepLatest`.
    pub latest: Option<u32>,
    /// `keepHourly`.
    pub hourly: Option<u32>,
    /// `keepDaily`.
    pub daily: Option<u32>,
    /// `keepWeekly`.
    pub weekly: Option<u32>,
    /// `keepMonthly`.
    pub monthly: Option<u32>,
    /// `keepAnnual`.
    pub annual: Option<u32>,
}

impl Keep {
    /// Whether all counts are unset or 0. Such a policy prunes nothing, because it is most likely a mistake.
    #[must_use]
    pub fn is_empty(mut self) -> bool {
        self.counts_mut().iter().all(|(_, count)| count.unwrap_or(0) == 0)
    }

    /// Each count with its name in `protect --keep`, from the shortest period to the longest.
    pub fn counts_mut(&mut self) -> [(&'static str, &mut Option<u32>); 6] {
        [
            ("latest", &mut self.latest),
            ("hourly", &mut self.hourly),
            ("daily", &mut self.daily),
            ("weekly", &mut self.weekly),
            ("monthly", &mut self.monthly),
            ("annual", &mut self.annual),
        ]
    }

    /// The next shorter rules for at most `most` backups, in which the longest period has one less. `None` after the last.
    #[must_use]
    pub fn shorter(mut self, most: u32) -> Option<Self> {
        self.latest = if self.is_empty() { Some(most) } else { self.latest };
        let counts = self.counts_mut().into_iter().filter_map(|rule| rule.1.as_mut());
        let longest = counts.rev().find(|count| **count > 0)?;
        *longest = (*longest).min(most).saturating_sub(1);
        (!self.is_empty()).then_some(self)
    }

    /// The most snapshots of one source that the rules together keep, if a backup is taken every `interval`. Pins and
    /// exemptions add to that. `None` if the rules prune nothing.
    #[must_use]
    pub fn most_kept(&self, interval: SignedDuration) -> Option<i64> {
        const DAY: i64 = 86_400;
        const WEEK: i64 = 7 * DAY;
        let rules = [
            (self.latest, 1),
            (self.hourly, 3_600),
            (self.daily, DAY),
            (self.weekly, WEEK),
            (self.monthly, 31 * DAY),
            (self.annual, 366 * DAY),
        ];

        let mut total = 0;
        // For this many seconds back, the shorter rules already keep the last snapshot of each longer period.
        let mut covered = 0;
        for (count, length) in rules {
            let count = i64::from(count.unwrap_or(0));
            let period = length.max(interval.as_secs());
            let shared = if total == 0 { 0 } else { 1 + covered / period };
            total += (count - shared).max(0);

            // A month can end in the middle of a week.
            if length != WEEK || interval.as_secs() >= WEEK {
                covered = period.saturating_mul(count - 1).max(covered);
            }
        }
        (total > 0).then_some(total)
    }
}

/// Retention's input for one backup. `holdfast_cache::retention::Input` builds it for every caller.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Completed {
    pub uid: String,
    /// Recorded snapshot id.
    pub id: SnapshotId,
    /// Source and repository. Retention applies to each group separately.
    pub group: String,
    pub ended_at: Timestamp,
    /// The pins and exemptions that keep the snapshot, whatever the rules say.
    pub kept_for: BTreeSet<KeepReason>,
    pub standing: Standing,
}

/// Why a snapshot is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeepReason {
    /// The policy prunes nothing.
    NoRetention,
    /// Among the newest.
    Latest,
    /// The newest of an hour.
    Hourly,
    /// The newest of a day.
    Daily,
    /// The newest of a week.
    Weekly,
    /// The newest of a month.
    Monthly,
    /// The newest of a year.
    Annual,
    /// The newest good snapshot, while the newest one is doubtful.
    LastGood,
    /// The newest snapshot, although its period has a good one.
    Newest,
    /// `spec.pin` is set, or any client pinned the snapshot in the repository.
    Pinned,
    /// Another object that is kept records the same snapshot.
    SameSnapshot,
    /// The backup has data that its PVC lost when it shrank or was re-created ([`crate::history`]).
    EarlierData,
    /// The same, and a user has accepted that loss.
    AcceptedLoss,
    /// The same, and the loss was expected.
    ExpectedLoss,
    /// A rollback took the backup less than a week ago.
    SafetyBackup,
}

impl KeepReason {
    /// The name shown to users; for a count, its field in `spec.retention`.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::NoRetention => "noRetention",
            Self::Latest => "keepLatest",
            Self::Hourly => "keepHourly",
            Self::Daily => "keepDaily",
            Self::Weekly => "keepWeekly",
            Self::Monthly => "keepMonthly",
            Self::Annual => "keepAnnual",
            Self::LastGood => "lastGood",
            Self::Newest => "newest",
            Self::Pinned => "pinned",
            Self::SameSnapshot => "sameSnapshot",
            Self::EarlierData => "earlierData",
            Self::AcceptedLoss => "acceptedLoss",
            Self::ExpectedLoss => "expectedLoss",
            Self::SafetyBackup => "safetyBackup",
        }
    }

    /// Whether the backup is kept because its PVC has lost data.
    #[must_use]
    pub fn is_loss(self) -> bool {
        matches!(self, Self::EarlierData | Self::AcceptedLoss | Self::ExpectedLoss)
    }
}

impl serde::Serialize for KeepReason {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.word())
    }
}

/// The Snapshots that a policy keeps and prunes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Retained {
    /// UIDs to annotate and delete, oldest first.
    pub prune: Vec<String>,
    /// UIDs kept, newest first.
    pub keep: Vec<String>,
    /// For each UID that is kept, every reason.
    pub why: BTreeMap<String, BTreeSet<KeepReason>>,
}

/// Applies a policy. `None` is a policy without `spec.retention`.
///
/// # Examples
///
/// ```
/// use holdfast_core::retention::{Completed, Keep, retain};
///
/// let backup = |name: &str, ended_at| Completed {
///     uid: name.into(),
///     id: name.into(),
///     group: "db".into(),
///     ended_at,
///     ..Completed::default()
/// };
/// let backups = [
///     backup("monday-morning", "2026-01-05T06:00:00Z".parse()?),
///     backup("monday-evening", "2026-01-05T18:00:00Z".parse()?),
///     backup("friday", "2026-01-09T06:00:00Z".parse()?),
/// ];
///
/// let retained = retain(&backups, Some(&Keep { daily: Some(2), ..Keep::default() }));
/// assert_eq!(retained.keep, ["friday", "monday-evening"]);
/// assert_eq!(retained.prune, ["monday-morning"]);
/// # Ok::<(), jiff::Error>(())
/// ```
#[must_use]
pub fn retain(snapshots: &[Completed], policy: Option<&Keep>) -> Retained {
    let mut present: Vec<&Completed> = snapshots.iter().collect();
    // Newest first, with ties broken by ID so that every reconcile prunes the same snapshots.
    present.sort_by(|a, b| {
        b.ended_at
            .cmp(&a.ended_at)
            .then(a.id.cmp(&b.id))
            .then(a.uid.cmp(&b.uid))
    });

    let Some(policy) = policy.filter(|policy| !policy.is_empty()) else {
        return Retained {
            keep: present.iter().map(|s| s.uid.clone()).collect(),
            why: present
                .iter()
                .map(|s| {
                    (
                        s.uid.clone(),
                        &s.kept_for | &BTreeSet::from([KeepReason::NoRetention]),
                    )
                })
                .collect(),
            ..Retained::default()
        };
    };

    let mut groups: BTreeMap<&str, Vec<&Completed>> = BTreeMap::new();
    for snapshot in &present {
        groups.entry(&snapshot.group).or_default().push(snapshot);
    }
    let mut kept = Kept::new();
    for group in groups.values() {
        kept.extend(keep_in_group(group, policy));
    }

    let mut retained = Retained::default();
    for snapshot in &present {
        if kept.contains_key(snapshot.uid.as_str()) {
            retained.keep.push(snapshot.uid.clone());
        } else {
            retained.prune.push(snapshot.uid.clone());
        }
    }
    retained.prune.reverse();

    retained.why = kept.into_iter().map(|(uid, why)| (uid.to_owned(), why)).collect();
    retained
}

/// The reasons to keep each Snapshot, by UID.
type Kept<'a> = BTreeMap<&'a str, BTreeSet<KeepReason>>;

/// Selects the Snapshots to keep in a group, which must be sorted newest first.
fn keep_in_group<'a>(group: &[&'a Completed], policy: &Keep) -> Kept<'a> {
    let mut kept = Kept::new();
    let grades: BTreeSet<_> = group.iter().map(|s| s.standing.rank()).collect();
    for lowest in grades {
        let mut counted = group.to_vec();
        counted.retain(|s| s.standing.rank() >= lowest);
        for (uid, why) in apply_rules(&counted, policy) {
            kept.entry(uid).or_default().extend(why);
        }
    }

    // If one Snapshot is kept, keep every Snapshot that records the same ID.
    let ids: BTreeSet<&SnapshotId> = group
        .iter()
        .filter(|s| kept.contains_key(s.uid.as_str()))
        .map(|s| &s.id)
        .collect();
    for snapshot in group.iter().filter(|s| ids.contains(&s.id)) {
        kept.entry(&snapshot.uid)
            .or_insert_with(|| BTreeSet::from([KeepReason::SameSnapshot]));
    }

    kept
}

/// Applies pins, exemptions and each count of the policy. `group` must be sorted newest first.
fn apply_rules<'a>(group: &[&'a Completed], policy: &Keep) -> Kept<'a> {
    let Keep {
        latest,
        hourly,
        daily,
        weekly,
        monthly,
        annual,
    } = *policy;
    let newest = group.iter().copied().take(count(latest)).collect();
    let selections = [
        (KeepReason::Latest, newest),
        (
            KeepReason::Hourly,
            newest_per_period(group, hourly, |t| (t.date(), t.hour())),
        ),
        (KeepReason::Daily, newest_per_period(group, daily, DateTime::date)),
        (KeepReason::Weekly, newest_per_period(group, weekly, iso_week)),
        (
            KeepReason::Monthly,
            newest_per_period(group, monthly, |t| t.date().first_of_month()),
        ),
        (
            KeepReason::Annual,
            newest_per_period(group, annual, DateTime::year),
        ),
    ];

    let exempt = group.iter().filter(|s| !s.kept_for.is_empty());
    let mut kept: Kept<'a> = exempt.map(|s| (s.uid.as_str(), s.kept_for.clone())).collect();
    for (why, snapshots) in selections {
        for snapshot in snapshots {
            kept.entry(&snapshot.uid).or_default().insert(why);
        }
    }

    if let Some(best) = best_of(group) {
        for (snapshot, why) in [(best, KeepReason::LastGood), (group[0], KeepReason::Newest)] {
            kept.entry(&snapshot.uid).or_insert_with(|| BTreeSet::from([why]));
        }
    }
    kept
}

/// The newest of `snapshots` or, if that is doubtful, the newest good one. `snapshots` must be sorted newest first.
fn best_of<'a>(snapshots: &[&'a Completed]) -> Option<&'a Completed> {
    let newest = *snapshots.first()?;
    let good = snapshots
        .iter()
        .copied()
        .filter(|s| newest.standing.flaw.is_some() && s.standing.flaw.is_none());
    good.min_by_key(|s| Reverse(s.standing.rank())).or(Some(newest))
}

/// The [best](best_of) snapshot of each of the `wanted` newest periods. `period_of` identifies the period of a UTC time.
fn newest_per_period<'a, P: Ord>(
    group: &[&'a Completed],
    wanted: Option<u32>,
    period_of: impl Fn(DateTime) -> P,
) -> Vec<&'a Completed> {
    let period = |snapshot: &Completed| period_of(TimeZone::UTC.to_datetime(snapshot.ended_at));
    let periods = group.chunk_by(|a, b| period(a) == period(b));
    periods.take(count(wanted)).filter_map(best_of).collect()
}

/// Identifies the ISO 8601 week of a time.
fn iso_week(time: DateTime) -> impl Ord {
    let date = time.date().iso_week_date();
    (date.year(), date.week())
}

fn count(wanted: Option<u32>) -> usize {
    usize::try_from(wanted.unwrap_or(0)).unwrap_or(usize::MAX)
}
