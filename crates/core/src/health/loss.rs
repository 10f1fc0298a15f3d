//! Reports a PVC that is missing, or whose [history](crate::history) has an open loss (`docs/design/health.md#problems`).

use super::{Evidence, Facts, Health, Kind, Problem, SizeChange, covering, warning_at};
use crate::history::{History, LossKind};
use crate::reasons::{Reason, Severity};
use jiff::Timestamp;

/// Returns the last good backup, and at most one problem.
pub(super) fn evaluate(facts: &Facts, now: Timestamp) -> Health {
    let history = facts.history(now);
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
