//! Decides whether it is a problem that a PVC's scheduled backups have stopped
//! (`docs/design/health.md#stopped-backups`).

use super::{Evidence, Kind, Problem, after};
use crate::reasons::Severity;
use jiff::{SignedDuration, Timestamp};

/// How long a schedule or policy may be absent, as while a deployment tool replaces it.
pub(super) const MAX_ABSENCE: SignedDuration = SignedDuration::from_mins(15);
/// How long backups may be suspended before that is an error.
const MAX_SUSPENSION: SignedDuration = SignedDuration::from_hours(7 * 24);

crate::causes! {
    /// Why no schedule backs up a PVC.
    Cause {
        NoPolicy => PvcNotProtected,
        NoSchedule => NoSchedule,
        InvalidSchedule => InvalidSchedule,
        Suspended => Suspended,
    }
}

/// Whether a workload uses a PVC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Usage {
    Used,
    Unused,
}

/// A period without scheduled backups that has not ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stop {
    /// The current cause. A change of the cause does not start a new period.
    pub cause: Cause,
    pub since: Timestamp,
}

impl Stop {
    /// When the problem becomes an error, if a workload uses the PVC.
    #[must_use]
    pub fn error_at(self) -> Timestamp {
        match self.cause {
            Cause::NoPolicy | Cause::NoSchedule | Cause::InvalidSchedule => after(self.since, MAX_ABSENCE),
            Cause::Suspended => after(self.since, MAX_SUSPENSION),
        }
    }

    /// Whether an acceptance with this time covers the stop. A time in the future is ignored, because it would also
    /// cover later stops.
    #[must_use]
    pub fn is_accepted_by(self, acceptance: Timestamp, now: Timestamp) -> bool {
        self.cause != Cause::NoPolicy && (self.since..=now).contains(&acceptance)
    }

    /// The problem at `now`.
    #[must_use]
    pub fn problem(self, usage: Usage, now: Timestamp) -> Problem {
        Problem {
            kind: Kind::Stopped,
            severity: if usage == Usage::Used && self.error_at() <= now {
                Severity::Error
            } else {
                Severity::Warning
            },
            evidence: Evidence {
                cause: Some(self.cause.reason()),
                ..Evidence::since(self.since)
            },
            accept_with: None,
        }
    }
}
