//! Grandfather-father-son retention: selects the snapshots that `keepLatest`, `keepDaily` and similar rules
//! keep.
//!
//! Each rule keeps the newest snapshot of the N newest periods *that have one*, so an outage does not empty
//! the history. The union of all rules is kept. Periods are UTC hours, days, ISO weeks, months and years, by
//! snapshot end time. The rules are applied again to complete snapshots alone, so a partial snapshot never
//! displaces one.

use jiff::{Timestamp, civil::DateTime, tz::TimeZone};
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
    pub fn is_empty(&self) -> bool {
        let Self {
            latest,
            hourly,
            daily,
            weekly,
            monthly,
            annual,
        } = self;
        [latest, hourly, daily, weekly, monthly, annual]
            .into_iter()
            .all(|count| count.unwrap_or(0) == 0)
    }
}

/// A Snapshot that completed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Completed {
    pub uid: String,
    /// Recorded snapshot id.
    pub id: String,
    /// Source and repository. Retention applies to each group separately.
    pub group: String,
    pub ended_at: Timestamp,
    /// `spec.pin` is set, or any client pinned the snapshot in the repository.
    pub pinned: bool,
    /// The snapshot never displaces one without this flag, because it is incomplete or is a rollback's safety backup.
    pub supplementary: bool,
    /// The snapshot is missing from the repository (condition `Vanished`). It is neither counted nor pruned.
    pub vanished: bool,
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
    Pinned,
    /// Another object that is kept records the same snapshot.
    SameSnapshot,
    /// The backup has data that its PVC lost when it shrank or was re-created ([`crate::history`]).
    EarlierData,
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
            Self::Pinned => "pinned",
            Self::SameSnapshot => "sameSnapshot",
            Self::EarlierData => "earlierData",
            Self::SafetyBackup => "safetyBackup",
        }
    }
}

/// The Snapshots that a policy keeps and prunes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Retained {
    /// UIDs to annotate and delete, oldest first.
    pub prune: Vec<String>,
    /// The sorted kept IDs of each group that has prunes. The mover prunes only if these exist in the
    /// repository.
    pub justification: BTreeMap<String, Vec<String>>,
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
///     pinned: false,
///     supplementary: false,
///     vanished: false,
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
    let mut present: Vec<&Completed> = snapshots.iter().filter(|snapshot| !snapshot.vanished).collect();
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
                .map(|s| (s.uid.clone(), BTreeSet::from([KeepReason::NoRetention])))
                .collect(),
            ..Retained::default()
        };
    };
    let mut groups: BTreeMap<&str, Vec<&Completed>> = BTreeMap::new();
    for snapshot in &present {
        groups.entry(&snapshot.group).or_default().push(snapshot);
    }
    let mut kept: BTreeMap<&str, BTreeSet<KeepReason>> = BTreeMap::new();
    for group in groups.values() {
        let mut chosen = choose(group, policy);
        let complete: Vec<&Completed> = group.iter().copied().filter(|s| !s.supplementary).collect();
        if complete.len() < group.len() {
            for (uid, why) in choose(&complete, policy) {
                chosen.entry(uid).or_default().extend(why);
            }
        }
        let ids: BTreeSet<&str> = group
            .iter()
            .filter(|s| chosen.contains_key(s.uid.as_str()))
            .map(|s| s.id.as_str())
            .collect();
        for snapshot in group {
            match chosen.get(snapshot.uid.as_str()) {
                Some(why) => {
                    kept.insert(&snapshot.uid, why.clone());
                }
                // If one Snapshot is kept, keep every Snapshot that records the same ID.
                None if ids.contains(snapshot.id.as_str()) => {
                    kept.insert(&snapshot.uid, BTreeSet::from([KeepReason::SameSnapshot]));
                }
                None => {}
            }
        }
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
    for (group, members) in groups {
        if members.iter().any(|s| !kept.contains_key(s.uid.as_str())) {
            let ids: BTreeSet<&str> = members
                .iter()
                .filter(|s| kept.contains_key(s.uid.as_str()))
                .map(|s| s.id.as_str())
                .collect();
            retained
                .justification
                .insert(group.to_owned(), ids.into_iter().map(str::to_owned).collect());
        }
    }
    retained.why = kept.into_iter().map(|(uid, why)| (uid.to_owned(), why)).collect();
    retained
}

/// Returns the kept UIDs and their reasons. `group` must be sorted newest first.
fn choose<'a>(group: &[&'a Completed], policy: &Keep) -> BTreeMap<&'a str, BTreeSet<KeepReason>> {
    let Keep {
        latest,
        hourly,
        daily,
        weekly,
        monthly,
        annual,
    } = policy;
    let mut chosen: BTreeMap<&str, BTreeSet<KeepReason>> = BTreeMap::new();
    let mut choose = |snapshot: &'a Completed, why| {
        chosen.entry(&snapshot.uid).or_default().insert(why);
    };
    for snapshot in group.iter().filter(|s| s.pinned) {
        choose(snapshot, KeepReason::Pinned);
    }
    for snapshot in group.iter().take(count(*latest)) {
        choose(snapshot, KeepReason::Latest);
    }
    type Period = fn(DateTime) -> (i16, i16, i8);
    let periods: [(KeepReason, Option<u32>, Period); 5] = [
        (KeepReason::Hourly, *hourly, |t| {
            (t.year(), t.day_of_year(), t.hour())
        }),
        (KeepReason::Daily, *daily, |t| (t.year(), t.day_of_year(), 0)),
        (KeepReason::Weekly, *weekly, |t| {
            (
                t.date().iso_week_date().year(),
                t.date().iso_week_date().week().into(),
                0,
            )
        }),
        (KeepReason::Monthly, *monthly, |t| (t.year(), t.month().into(), 0)),
        (KeepReason::Annual, *annual, |t| (t.year(), 0, 0)),
    ];
    for (why, wanted, period) in periods {
        let mut seen = BTreeSet::new();
        for snapshot in group {
            if seen.len() >= count(wanted) {
                break;
            }
            if seen.insert(period(TimeZone::UTC.to_datetime(snapshot.ended_at))) {
                choose(snapshot, why);
            }
        }
    }
    chosen
}

fn count(wanted: Option<u32>) -> usize {
    usize::try_from(wanted.unwrap_or(0)).unwrap_or(usize::MAX)
}
