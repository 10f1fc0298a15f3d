//! Decides whether a Restore waits, fails or leaves its target empty when no snapshot matches.

use jiff::{SignedDuration, Timestamp};

/// The Restore's `onMissingSnapshot`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnMissing {
    Fail,
    /// The target is left empty.
    Continue,
}

/// The action for a missing snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Missing {
    /// Keep retrying until this time.
    RetryUntil(Timestamp),
    Fail,
    /// Leave the target empty.
    Continue,
    /// The repository may have data for the volume, so an empty volume is probably a mistake.
    HasData,
}

/// A Restore for which no snapshot matches.
#[derive(Debug, Clone, Copy)]
pub struct MissingFacts {
    pub on_missing: OnMissing,
    /// The creation of the Restore, or of the PVC that it populates.
    pub since: Timestamp,
    /// How long after `since` a snapshot may still appear.
    pub wait: SignedDuration,
    /// Whether snapshots that do not match may be of this volume.
    pub has_data: bool,
}

/// Chooses the action.
#[must_use]
pub fn missing(facts: MissingFacts, now: Timestamp) -> Missing {
    let until = facts.since.checked_add(facts.wait).unwrap_or(Timestamp::MAX);
    if now < until {
        return Missing::RetryUntil(until);
    }

    match facts.on_missing {
        OnMissing::Fail => Missing::Fail,
        OnMissing::Continue if facts.has_data => Missing::HasData,
        OnMissing::Continue => Missing::Continue,
    }
}
