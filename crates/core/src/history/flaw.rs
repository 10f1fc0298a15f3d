//! The one rule that says whether a backup is good (`docs/design/history.md#good-backups`).

use super::{Backup, Provenance};
use jiff::{SignedDuration, Timestamp};

/// How much clocks normally differ at most.
const MAX_SKEW: SignedDuration = SignedDuration::from_mins(10);

/// Why a backup is doubtful. A backup without a flaw is good.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flaw {
    /// A database in it may be inconsistent, and no user has accepted that.
    Inconsistent,
    /// Its date was in the future when Holdfast first saw it.
    Misdated,
}

/// Whether `time` is later than `now` by more than clocks normally differ.
#[must_use]
pub fn is_future(time: Timestamp, now: Timestamp) -> bool {
    time.duration_since(now) >= MAX_SKEW
}

impl Flaw {
    /// The flaw of a backup. `record` is read only if a database has changed, because parsing it is slow.
    #[must_use]
    pub fn of(is_misdated: bool, has_changed_database: bool, record: Option<&str>) -> Option<Self> {
        let accepted_on = || Provenance::parse(record?)?.inconsistency_accepted_on;
        let inconsistent = (has_changed_database && accepted_on().is_none()).then_some(Self::Inconsistent);
        is_misdated.then_some(Self::Misdated).or(inconsistent)
    }

    /// Whether the flaw counts for a PVC that has or lacks the label `consistency-optional`.
    #[must_use]
    pub fn counts(self, accepts_inconsistency: bool) -> bool {
        self == Self::Misdated || !accepts_inconsistency
    }
}

impl Backup {
    /// Whether this is a good backup of the same lineage as `other`, and not newer.
    pub(crate) fn is_good_for(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|it| Some(&it.provenance.as_ref()?.lineage.as_ref()?.id));
        self.flaw.is_none() && self.started_at <= other.started_at && own.or(others) == others.or(own)
    }

    /// Whether this backup is at most a week older than `other`, so that a user may prefer it.
    pub(crate) fn is_close_to(&self, other: &Self) -> bool {
        other.data_time().duration_since(self.data_time()) <= SignedDuration::from_hours(7 * 24)
    }
}
