//! Decides whether to run a Job that pins or unpins a snapshot in its repository to match the Snapshot's
//! `spec.pin`.

use jiff::Timestamp;

/// Pin state last observed in the repository. Defaults to not pinned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Seen {
    /// The snapshot has a pin from any client.
    pub pinned: bool,
    /// The snapshot has Holdfast's pin.
    pub set_by_operator: bool,
}

/// Why the pin cannot be changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hold {
    /// The Snapshot has not succeeded or was only discovered.
    NothingRecorded,
    /// The snapshot is missing from the repository.
    Vanished,
    /// Another Snapshot records the same ID, which pinning would change.
    Shared,
}

/// Observed state of a non-terminating Snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PinFacts {
    /// `spec.pin`.
    pub wanted: bool,
    /// The last observed pin state.
    pub seen: Seen,
    /// Why the pin cannot be changed, if so.
    pub hold: Option<Hold>,
    /// Earliest retry after a failed pin Job.
    pub next_attempt_at: Option<Timestamp>,
}

/// The result of [`decide`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PinStep {
    /// No Job is needed or possible; report this reason.
    Report(PinReason),
    /// No action and no condition.
    Nothing,
    /// Retry at this time.
    Wait(Timestamp),
    /// Run a Job that adds or removes Holdfast's pin.
    Job {
        /// True to pin, false to unpin.
        on: bool,
    },
}

crate::causes! {
    /// The state that the `Pinned` condition reports.
    PinReason {
        Pinned => Pinned,
        PinnedInRepository => PinnedInRepository,
        NotPinned => NotPinned,
        PinJobRunning => PinJobRunning,
        PinJobFailed => PinJobFailed,
        SharedSnapshot => SharedSnapshot,
    }
}

impl PinReason {
    /// The reason for an observed pin state.
    #[must_use]
    pub fn of(seen: Seen) -> Self {
        match (seen.pinned, seen.set_by_operator) {
            (_, true) => Self::Pinned,
            (true, false) => Self::PinnedInRepository,
            (false, false) => Self::NotPinned,
        }
    }
}

/// Chooses the next action. Any client's pin satisfies `spec.pin: true`; `false` removes only Holdfast's pin.
/// A snapshot that another Snapshot also records is never modified.
#[must_use]
pub fn decide(facts: &PinFacts, now: Timestamp) -> PinStep {
    let PinFacts {
        wanted,
        seen,
        hold,
        next_attempt_at,
    } = *facts;

    match hold {
        Some(Hold::NothingRecorded | Hold::Vanished) => return PinStep::Nothing,
        Some(Hold::Shared) | None => {}
    }

    let matches_spec = if wanted {
        seen.pinned
    } else {
        !seen.set_by_operator
    };
    if matches_spec {
        return PinStep::Report(PinReason::of(seen));
    }
    if hold == Some(Hold::Shared) {
        return PinStep::Report(PinReason::SharedSnapshot);
    }

    match next_attempt_at {
        Some(at) if at > now => PinStep::Wait(at),
        Some(_) | None => PinStep::Job { on: wanted },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("a time")
    }

    fn step(
        wanted: bool,
        pinned: bool,
        set_by_operator: bool,
        hold: Option<Hold>,
        next: Option<i64>,
    ) -> PinStep {
        let facts = PinFacts {
            wanted,
            seen: Seen {
                pinned,
                set_by_operator,
            },
            hold,
            next_attempt_at: next.map(at),
        };
        decide(&facts, at(100))
    }

    #[test]
    fn pin_follows_spec() {
        assert_eq!(step(true, false, false, None, None), PinStep::Job { on: true });
        assert_eq!(step(false, true, true, None, None), PinStep::Job { on: false });
        assert_eq!(
            step(true, true, true, None, None),
            PinStep::Report(PinReason::Pinned)
        );
        assert_eq!(
            step(false, false, false, None, None),
            PinStep::Report(PinReason::NotPinned)
        );
    }

    #[test]
    fn foreign_pin_satisfies_spec_and_is_never_removed() {
        for wanted in [true, false] {
            assert_eq!(
                step(wanted, true, false, None, None),
                PinStep::Report(PinReason::PinnedInRepository)
            );
        }
    }

    #[test]
    fn shared_or_missing_snapshot_is_not_modified() {
        for (wanted, pinned, set_by_operator) in [(true, false, false), (false, true, true)] {
            assert_eq!(
                step(wanted, pinned, set_by_operator, Some(Hold::Shared), None),
                PinStep::Report(PinReason::SharedSnapshot)
            );
            for hold in [Hold::NothingRecorded, Hold::Vanished] {
                assert_eq!(
                    step(wanted, pinned, set_by_operator, Some(hold), None),
                    PinStep::Nothing
                );
            }
        }
        assert_eq!(
            step(true, true, true, Some(Hold::Shared), None),
            PinStep::Report(PinReason::Pinned),
            "a pin that matches the spec is still reported"
        );
    }

    #[test]
    fn failed_pin_job_backs_off() {
        assert_eq!(step(true, false, false, None, Some(101)), PinStep::Wait(at(101)));
        assert_eq!(
            step(true, false, false, None, Some(100)),
            PinStep::Job { on: true }
        );
    }
}
