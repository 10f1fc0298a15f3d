//! The one type that says how good a backup is, and where it is (`docs/design/history.md#good-backups`).
//!
//! `holdfast_cache::standing` builds a [`Standing`] from a Snapshot, an entry of the recycle bin or a listing.

use super::Backup;
use jiff::{SignedDuration, Timestamp};

/// The largest difference between two machines' clocks that counts as normal.
const MAX_SKEW: SignedDuration = SignedDuration::from_mins(10);

/// What a backup has stored. A backup never takes the place of one with a higher grade.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Grade {
    /// The backup has failed, or has stored nothing yet.
    Unusable,
    /// The application restarted between the hooks, so the backup has failed although it has data.
    Restarted,
    /// A rollback took the backup, of data that the user wanted to discard.
    Safety,
    /// The backup skipped unreadable files.
    Partial,
    #[default]
    Complete,
}

/// Why a partial or complete backup is doubtful.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Flaw {
    /// A database in it may be inconsistent, and no user has accepted that.
    Inconsistent,
    /// Its date was in the future when Holdfast first saw it.
    Misdated,
}

/// Where a backup is. If several places apply, the last one counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Place {
    /// The backup has a Snapshot, and a repository object can read it.
    #[default]
    Available,
    /// A user deleted the backup, but it stayed in the repository, and a scan has given it a new Snapshot.
    Deleted,
    /// The Snapshot is terminating, usually because its deletion is held.
    Terminating,
    /// The backup has a DeletedSnapshot.
    InBin,
    /// No repository object can read the backup (`docs/design/history.md#storage`).
    Unreachable,
    /// A Job is deleting the data.
    Deleting,
    /// The repository lacks the backup (`docs/design/retention.md#vanished-snapshots`).
    Vanished,
}

/// How good a backup is, and where it is. The default is a good backup that is available.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Standing {
    pub grade: Grade,
    pub flaw: Option<Flaw>,
    pub place: Place,
}

impl Standing {
    /// Whether the backup belongs to its PVC's history, wherever its object is.
    #[must_use]
    pub fn is_in_history(self) -> bool {
        self.grade >= Grade::Partial && !matches!(self.place, Place::Deleting | Place::Vanished)
    }

    /// Whether the backup is in the history, and not doubtful.
    #[must_use]
    pub fn is_good(self) -> bool {
        self.is_in_history() && self.flaw.is_none()
    }

    /// Whether a Restore can name the backup's Snapshot, and the backup has at least this grade.
    #[must_use]
    pub fn is_available_as(self, grade: Grade) -> bool {
        matches!(self.place, Place::Available | Place::Deleted) && self.grade >= grade
    }

    /// The grade by which the backup competes with others. One that a user deleted is as unwanted as a safety backup.
    #[must_use]
    pub fn rank(self) -> Grade {
        if self.place == Place::Deleted {
            self.grade.min(Grade::Safety)
        } else {
            self.grade
        }
    }

    /// Whether this backup can stand in for `other`, because it is in no respect worse.
    ///
    /// A partial backup does not replace a complete one that has a [`Flaw`], because it lacks files. Nor does the
    /// flawed one replace it, because the files that it has may be the only sound copies.
    #[must_use]
    pub fn replaces(self, other: Self) -> bool {
        self.rank() >= other.rank()
            && (self.flaw.is_none() || other.flaw.is_some() || other.rank() < Grade::Partial)
            && (self.place != Place::Vanished || other.place == Place::Vanished)
    }
}

/// Whether `time` is so far ahead of `now` that the clock which recorded it must have been wrong.
#[must_use]
pub fn is_future(time: Timestamp, now: Timestamp) -> bool {
    time.duration_since(now) >= MAX_SKEW
}

impl Backup {
    /// Whether this is a good backup of the same lineage as `other`, and not newer.
    pub(crate) fn is_good_for(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|it| Some(&it.lineage()?.id));
        self.standing.is_good() && self.started_at <= other.started_at && own.or(others) == others.or(own)
    }

    /// Whether this backup is at most a week older than `other`, so that a user may prefer it.
    pub(crate) fn is_close_to(&self, other: &Self) -> bool {
        other.data_time().duration_since(self.data_time()) <= SignedDuration::from_hours(7 * 24)
    }
}
