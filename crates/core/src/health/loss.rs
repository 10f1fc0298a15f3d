//! Reports a PVC that is missing, or whose [history](crate::history) has an open loss (`docs/design/health.md#losses`).

use super::{Evidence, Facts, Health, Kind, Problem, SizeChange, covering, warning_at};
use crate::history::LossKind;
use crate::reasons::{Reason, Severity};
use jiff::Timestamp;

/// Returns the last good backup, and at most one problem.
pub(super) fn evaluate(facts: &Facts, now: Timestamp) -> Health {
    let history = facts.history(now);
    let mut health = Health {
        last_good: history.last_good().cloned(),
        is_retired: history.is_retired(),
        ..Health::default()
    };
    let Some((newest, last_good)) = history.newest().zip(history.last_good()) else {
        return health;
    };
    let losses = history.losses();
    let (kind, evidence, accept_with) = match (&facts.volume, losses.iter().min_by_key(|loss| loss.kind)) {
        (None, _) if !health.is_retired => {
            let since = facts.missing_since.unwrap_or(now);
            (Kind::Missing, Evidence::since(since), covering(newest.started_at))
        }
        (Some(_), Some(loss)) => {
            let (kind, cause) = match loss.kind {
                LossKind::Recreated => (Kind::Recreated, None),
                LossKind::Uncertain => (Kind::Recreated, Some(Reason::LineageUnknown)),
                LossKind::Shrunk => (Kind::Shrunk, None),
            };
            let sizes = loss.backup.bytes.zip(newest.bytes);

            (
                kind,
                Evidence {
                    cause,
                    has_earlier_data: history.is_passed_over(loss),
                    sizes: sizes.map(|(earlier, newest)| SizeChange { earlier, newest }),
                    ..Evidence::since(loss.since)
                },
                history.acceptance(),
            )
        }
        (None, _) | (Some(_), None) => return health,
    };
    let may_be_intended = facts.protection.is_none()
        && (last_good.is_foreign
            || (kind == Kind::Missing && health.is_due(warning_at(evidence.since), now)));
    health.problems.push(Problem {
        kind,
        severity: if may_be_intended {
            Severity::Warning
        } else {
            Severity::Error
        },
        evidence,
        accept_with: Some(accept_with),
    });
    health
}
