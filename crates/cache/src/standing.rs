//! Builds the [`Standing`] of a backup from a Snapshot, an entry of the recycle bin or a listing. No other code decides
//! how good a backup is (`docs/design/history.md#good-backups`).
//!
//! A standing is computed on demand, because storing one for each Snapshot would cost memory. Without its PVC, a backup has
//! only the acceptance that it has recorded itself.

use crate::health::PvcState;
use crate::views::SnapshotView;
use holdfast_api::DeletedSnapshot;
use holdfast_api::conditions::{self, HasConditions as _};
use holdfast_api::snapshot::{SnapshotPhase, Stats};
use holdfast_core::history::{Flaw, Grade, Place, Standing, is_future, open_doubts};
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::doubts::Doubts;
use jiff::Timestamp;

/// The grade of a stored backup.
fn grade(has_restarted: bool, is_safety: bool, is_partial: bool) -> Grade {
    match (has_restarted, is_safety, is_partial) {
        (true, _, _) => Grade::Restarted,
        (false, true, _) => Grade::Safety,
        (false, false, true) => Grade::Partial,
        (false, false, false) => Grade::Complete,
    }
}

fn assemble(grade: Grade, is_misdated: bool, doubts: &Doubts, place: Place) -> Standing {
    let inconsistent = (!doubts.is_empty()).then_some(Flaw::Inconsistent);
    let flaw = is_misdated.then_some(Flaw::Misdated).or(inconsistent);
    let flaw = flaw.filter(|_| grade >= Grade::Partial);
    Standing { grade, flaw, place }
}

/// The doubtful databases in `stats` that neither the backup's `record` nor the PVC accepts.
fn doubts(stats: Option<&Stats>, record: Option<&str>, pvc: Option<&PvcState>) -> Doubts {
    let Some(stats) = stats else {
        return Doubts::new();
    };
    let mut open = open_doubts(stats.changed_database.as_ref(), &stats.doubtful_databases, record);
    open.retain(|name, _| !pvc.is_some_and(|pvc| pvc.accepts(name)));
    open
}

/// Like [`SnapshotView::doubts`].
#[must_use]
pub fn doubts_of_entry(entry: &DeletedSnapshot, pvc: Option<&PvcState>) -> Doubts {
    let binned = &entry.spec.snapshot;
    doubts(binned.stats.as_ref(), binned.provenance.as_deref(), pvc)
}

/// The standing of a backup in the recycle bin.
#[must_use]
pub fn of_entry(entry: &DeletedSnapshot, pvc: Option<&PvcState>) -> Standing {
    let binned = &entry.spec.snapshot;
    let place = if binned.vanished {
        Place::Vanished
    } else if entry.has_delete_job() {
        Place::Deleting
    } else {
        Place::InBin
    };

    let is_misdated = corrected_time_of_entry(entry).is_some();
    let grade = grade(
        binned.restarted_pod.is_some(),
        binned.safety_backup,
        binned.partial,
    );
    assemble(grade, is_misdated, &doubts_of_entry(entry, pvc), place)
}

/// Like [`SnapshotView::corrected_time`]. An entry has the corrected time of its Snapshot as its end.
pub(crate) fn corrected_time_of_entry(entry: &DeletedSnapshot) -> Option<Timestamp> {
    let binned = &entry.spec.snapshot;
    let seen_at = entry.ended_at().min(binned.deleted_at);
    is_future(binned.timing.start_time?, seen_at).then_some(seen_at)
}

/// The standing of a listed backup. Only a Snapshot knows when Holdfast first saw a backup, so none is misdated.
#[must_use]
pub fn of_listed(listed: &ListedSnapshot) -> Standing {
    let tag = &listed.metadata;
    let record = tag.provenance.as_deref();
    let doubts = open_doubts(tag.changed_database.as_ref(), &tag.doubtful_databases, record);
    let grade = grade(tag.inconsistent, tag.safety, listed.partial);
    assemble(grade, false, &doubts, Place::Available)
}

impl SnapshotView {
    #[must_use]
    pub fn standing(&self, pvc: Option<&PvcState>) -> Standing {
        let is_misdated = self.corrected_time().is_some();
        assemble(self.grade(), is_misdated, &self.doubts(pvc), self.place())
    }

    /// The [`Standing::grade`].
    #[must_use]
    pub fn grade(&self) -> Grade {
        let has_restarted =
            self.restarted_pod().is_some() || self.discovered().is_some_and(|it| it.inconsistent);
        let has_failed = matches!(self.phase(), Some(SnapshotPhase::Failed | SnapshotPhase::Unknown));
        if self.snapshot_id().is_none() || (has_failed && !has_restarted) {
            return Grade::Unusable;
        }

        grade(has_restarted, self.is_safety_backup(), self.is_partial())
    }

    /// Whether the backup skipped unreadable files. Its [grade](Self::grade) may be lower for another reason.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        let compatible = conditions::get(self.conditions(), conditions::SECURITY_CONTEXT_COMPATIBLE);
        compatible.is_some_and(|condition| condition.status == "False")
    }

    /// The [`Standing::place`].
    #[must_use]
    pub fn place(&self) -> Place {
        let deletion = self.status.as_ref().and_then(|status| status.deletion.as_ref());
        if conditions::is_true(self.conditions(), conditions::VANISHED) {
            Place::Vanished
        } else if deletion.is_some_and(|deletion| deletion.job.is_some() && deletion.outcome.is_none()) {
            Place::Deleting
        } else if conditions::is_true(self.conditions(), conditions::UNREACHABLE) {
            Place::Unreachable
        } else if self.metadata.deletion_timestamp.is_some() {
            Place::Terminating
        } else if self.discovered().is_some_and(|found| found.deleted) {
            Place::Deleted
        } else {
            Place::Available
        }
    }

    /// The time from which the backup counts, if its date was in the future when Holdfast first saw it.
    #[must_use]
    pub fn corrected_time(&self) -> Option<Timestamp> {
        let status = self.status.as_ref()?;
        let timing = status.timing.as_ref()?;
        let ready = conditions::get(&status.conditions, conditions::READY).filter(|it| it.status == "True");
        let recorded = ready.map(|ready| ready.last_transition_time.0);
        let seen_at = match &status.discovered {
            Some(_) => self.metadata.creation_timestamp.as_ref()?.0,
            // The operator limits the end to its own clock when it records a result or a deletion.
            None => recorded.into_iter().chain(timing.end_time).min()?,
        };
        let requested_at = || self.provenance()?.requested_at;
        is_future(timing.start_time?, seen_at).then(|| seen_at.min(requested_at().unwrap_or(seen_at)))
    }

    /// The databases whose copies may be inconsistent, except those that a user has accepted.
    #[must_use]
    pub fn doubts(&self, pvc: Option<&PvcState>) -> Doubts {
        let status = self.status.as_ref();
        let record = status.and_then(|status| status.provenance.as_deref());
        doubts(status.and_then(|status| status.stats.as_ref()), record, pvc)
    }
}
