//! Decides whether a replica should create, renew, take over or wait for the leader election Lease. Performs
//! no I/O.
//!
//! A candidate takes over only after observing no renewal for the full lease duration, while the holder steps
//! down after the shorter renew deadline. This requires similar clock rates but not synchronized clocks.
//! Writes carry a resourceVersion, which resolves races between candidates and stops a machine that resumes
//! from suspension.

use super::leader::{Role, Takeover};
use jiff::Timestamp;
use std::time::{Duration, Instant};

/// Validated election timings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    duration: Duration,
    renew_deadline: Duration,
    renew_period: Duration,
    retry_period: Duration,
    attempt_timeout: Duration,
}

/// Why election timings are invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTimings {
    /// The holder could still lead after a candidate has taken over.
    #[error("lease settings: the renew deadline must be shorter than the lease duration")]
    DeadlineNotBelowDuration,
    /// One slow request would use up the whole deadline.
    #[error(
        "lease settings: renew period and retry period must be above zero and both below half the renew deadline"
    )]
    PeriodTooLong,
}

impl Settings {
    /// Validates the timings. The timeout per attempt is chosen so that two attempts fit into the renew
    /// deadline, and one hung request cannot lose the Lease.
    ///
    /// # Errors
    /// If the renew deadline is not below the duration, or a period is zero or not below half the deadline.
    pub fn new(
        duration: Duration,
        renew_deadline: Duration,
        renew_period: Duration,
        retry_period: Duration,
    ) -> Result<Self, InvalidTimings> {
        if renew_deadline >= duration {
            return Err(InvalidTimings::DeadlineNotBelowDuration);
        }

        let longest = renew_period.max(retry_period);
        if renew_period.is_zero() || retry_period.is_zero() || longest * 2 >= renew_deadline {
            return Err(InvalidTimings::PeriodTooLong);
        }

        let attempt_timeout = (renew_deadline - renew_period - retry_period) / 2;
        Ok(Self {
            duration,
            renew_deadline,
            renew_period,
            retry_period,
            attempt_timeout,
        })
    }

    /// How long a candidate waits without a renewal before taking over.
    #[must_use]
    pub fn duration(&self) -> Duration {
        self.duration
    }

    /// How long leadership lasts after a successful renewal was sent.
    #[must_use]
    pub fn renew_deadline(&self) -> Duration {
        self.renew_deadline
    }

    /// Interval between renewals.
    #[must_use]
    pub fn renew_period(&self) -> Duration {
        self.renew_period
    }

    /// Interval between a candidate's attempts, and after a failure.
    #[must_use]
    pub fn retry_period(&self) -> Duration {
        self.retry_period
    }

    /// Longest time one attempt (a read and a write at most) may take.
    #[must_use]
    pub fn attempt_timeout(&self) -> Duration {
        self.attempt_timeout
    }
}

/// The Lease fields that the election uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The holder's identity. `None` after a release.
    pub holder: Option<String>,
    /// When the Lease was acquired, by the holder's clock. Informational.
    pub acquired: Option<Timestamp>,
    /// When it was last renewed, by the holder's clock. Only *whether it changes* matters.
    pub renewed: Option<Timestamp>,
    /// The number of holder changes.
    pub transitions: i32,
    /// The duration the holder asks candidates to wait.
    pub duration: Option<Duration>,
    /// resourceVersion that was read.
    pub version: Option<String>,
}

impl Record {
    /// Ignores the resourceVersion, because editing a label is not a renewal.
    fn same_renewal(&self, other: &Self) -> bool {
        self.holder == other.holder && self.renewed == other.renewed && self.transitions == other.transitions
    }
}

/// The last observed Lease, and when it last changed.
#[derive(Debug, Clone, Default)]
pub struct View {
    /// `None` if the Lease is missing or was never read.
    record: Option<Record>,
    /// `None` until the first read.
    changed_at: Option<Instant>,
    /// Whether any read has found the Lease.
    existed: bool,
}

impl View {
    /// Records a successful read or write whose response arrived at `now`.
    pub fn observe(&mut self, record: Option<Record>, now: Instant) {
        let unchanged = match (&self.record, &record) {
            (Some(old), Some(new)) => old.same_renewal(new),
            (None, None) => self.changed_at.is_some(),
            (Some(_), None) | (None, Some(_)) => false,
        };
        if !unchanged {
            self.changed_at = Some(now);
        }

        self.existed |= record.is_some();
        self.record = record;
    }

    /// Classifies the takeover that `step` would perform.
    #[must_use]
    pub fn takeover(&self, identity: &str, step: LeaseStep) -> Takeover {
        match (step, self.record().and_then(|record| record.holder.as_deref())) {
            // No other replica led in between.
            (LeaseStep::Renew, Some(holder)) if holder == identity => Takeover::Quiet,
            (LeaseStep::TakeOver, None | Some("")) => Takeover::Quiet,
            (LeaseStep::Create, _) if !self.existed => Takeover::Quiet,
            (
                LeaseStep::Create
                | LeaseStep::TakeOver
                | LeaseStep::Renew
                | LeaseStep::Wait(_)
                | LeaseStep::Read,
                _,
            ) => Takeover::Unannounced,
        }
    }

    /// The record as last seen.
    #[must_use]
    pub fn record(&self) -> Option<&Record> {
        self.record.as_ref()
    }
}

/// The result of [`decide`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseStep {
    /// Create the missing Lease.
    Create,
    /// Acquire a released or expired Lease.
    TakeOver,
    /// Renew this replica's Lease.
    Renew,
    /// Another replica holds the Lease until this time, unless it renews.
    Wait(Instant),
    /// Nothing was read yet.
    Read,
}

/// Decides the next step. `role` is that of this replica at `now`.
#[must_use]
pub fn decide(identity: &str, view: &View, role: Role, settings: &Settings, now: Instant) -> LeaseStep {
    let Some(since) = view.changed_at else {
        return LeaseStep::Read;
    };
    let Some(record) = &view.record else {
        // If the Lease was deleted, its holder may still be leading and gets time to re-create it.
        let expires_at = since + settings.duration;
        return if role != Role::Standby || !view.existed || now >= expires_at {
            LeaseStep::Create
        } else {
            LeaseStep::Wait(expires_at)
        };
    };

    match record.holder.as_deref() {
        None | Some("") => LeaseStep::TakeOver,
        Some(holder) if holder == identity => LeaseStep::Renew,
        Some(_) => {
            // During an upgrade the holder may have been started with a longer duration than ours.
            let duration = settings.duration.max(record.duration.unwrap_or_default());
            let expires_at = since + duration;
            if now >= expires_at {
                LeaseStep::TakeOver
            } else {
                LeaseStep::Wait(expires_at)
            }
        }
    }
}

/// Returns the Lease record to write when acquiring or renewing the Lease.
#[must_use]
pub fn next_record(
    identity: &str,
    step: LeaseStep,
    seen: Option<&Record>,
    settings: &Settings,
    wall: Timestamp,
) -> Option<Record> {
    let (acquired, transitions) = match (step, seen) {
        (LeaseStep::Wait(_) | LeaseStep::Read, _) => return None,
        (LeaseStep::Create, _) | (_, None) => (Some(wall), 0),
        (LeaseStep::TakeOver, Some(seen)) => (Some(wall), seen.transitions.saturating_add(1)),
        (LeaseStep::Renew, Some(seen)) => (seen.acquired, seen.transitions),
    };

    Some(Record {
        holder: Some(identity.to_owned()),
        acquired,
        renewed: Some(wall),
        transitions,
        duration: Some(settings.duration),
        version: match step {
            LeaseStep::Create | LeaseStep::Wait(_) | LeaseStep::Read => None,
            LeaseStep::TakeOver | LeaseStep::Renew => seen.and_then(|seen| seen.version.clone()),
        },
    })
}

#[cfg(test)]
#[path = "lease_tests.rs"]
mod tests;
