//! Reports a PVC that is missing, or whose [history](crate::history) has an open loss (`docs/design/health.md#problems`).

use super::{Evidence, Facts, Health, Kind, Problem, SizeChange, covering, warning_at};
use crate::history::{History, LossKind, is_retired};
use crate::ids::SnapshotId;
use crate::reasons::{Reason, Severity};
use crate::recycle_bin::Need;
use jiff::Timestamp;
use std::collections::BTreeMap;

impl Facts {
    /// What the PVC's losses mean for its deleted backups. The absence of the PVC is a loss while it is reported.
    #[must_use]
    pub fn needs(&self, now: Timestamp) -> BTreeMap<SnapshotId, Need> {
        let history = self.history(now);
        let given_up = self.deleted.iter().filter(|backup| history.is_given_up(backup));
        let mut lost: Vec<_> = history.losses().iter().map(|loss| &loss.backup).collect();

        if self.volume.is_none() {
            match self.backups.last().map(|newest| newest.started_at) {
                newest @ Some(_) if !is_retired(newest, self.accepted_before) => {
                    let all = self.backups.iter().chain(&self.deleted);
                    lost.extend(all.max_by_key(|backup| backup.started_at));
                }
                Some(_) | None => lost.clear(),
            }
        }

        let lost = lost.into_iter().map(|backup| (backup.id.clone(), Need::Lost));
        given_up
            .map(|backup| (backup.id.clone(), Need::GivenUp))
            .chain(lost)
            .collect()
    }
}

/// Returns the last good backup, and at most one problem.
pub(super) fn evaluate(facts: &Facts, now: Timestamp) -> Health {
    // The remedies for a missing PVC need a Snapshot, which also stores the acceptance.
    let deleted = facts.volume.as_ref().map_or(&[][..], |_| &facts.deleted);
    let history = facts.history_with(deleted, now);
    let newest = history.last_good();
    let all = history.backups().iter();
    let good = newest.and_then(|newest| all.chain([newest]).rfind(|it| it.is_good_for(newest)));
    let doubtful = newest.filter(|newest| good.is_none_or(|good| !good.is_close_to(newest)));
    let mut health = Health {
        last_good: good.cloned(),
        doubtful: doubtful.cloned(),
        is_retired: history.is_retired(),
        ..Health::default()
    };

    if let Some(last_good) = history.last_good()
        && let Some(mut problem) = most_urgent_loss(facts, &history, now)
    {
        let may_be_intended = facts.protection.is_none()
            && (!last_good.is_local()
                || (problem.kind == Kind::Missing && health.is_due(warning_at(problem.evidence.since), now)));
        if may_be_intended {
            problem.severity = Severity::Warning;
        }
        health.problems.push(problem);
    }

    health
}

/// The absence of the PVC, or else its most urgent open loss, as an error.
fn most_urgent_loss(facts: &Facts, history: &History, now: Timestamp) -> Option<Problem> {
    let newest = history.newest()?;
    if history.is_retired() {
        return None;
    }

    if facts.volume.is_none() {
        return Some(Problem {
            kind: Kind::Missing,
            severity: Severity::Error,
            evidence: Evidence {
                cause: facts.is_terminating.then_some(Reason::PvcTerminating),
                ..Evidence::since(facts.missing_since.unwrap_or(now))
            },
            accept_with: Some(covering(newest.started_at)),
        });
    }

    let loss = history.losses().iter().min_by_key(|loss| loss.kind)?;
    let kind = match loss.kind {
        LossKind::Recreated | LossKind::Uncertain => Kind::Recreated,
        LossKind::Shrunk => Kind::Shrunk,
    };
    let sizes = loss.backup.bytes.zip(newest.bytes);

    Some(Problem {
        kind,
        severity: Severity::Error,
        evidence: Evidence {
            cause: (loss.kind == LossKind::Uncertain).then_some(Reason::LineageUnknown),
            has_earlier_data: history.is_passed_over(loss),
            sizes: sizes.map(|(earlier, newest)| SizeChange { earlier, newest }),
            ..Evidence::since(loss.since)
        },
        accept_with: Some(history.acceptance()),
    })
}
