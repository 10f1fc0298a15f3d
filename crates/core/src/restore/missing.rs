//! Decides whether a Restore waits, fails or leaves its target empty when no snapshot matches its `spec.source`.

use jiff::{SignedDuration, Timestamp};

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

/// The facts about a Restore whose `spec.source` matches no snapshot.
#[derive(Debug, Clone, Copy)]
pub struct MissingFacts {
    /// `onMissingSnapshot` is `Continue`.
    pub may_leave_empty: bool,
    /// The creation time of the Restore, or of the PVC that it populates.
    pub since: Timestamp,
    /// How long after `since` a snapshot may still appear.
    pub wait: SignedDuration,
    /// Whether the repository may have snapshots of this volume that do not match the Restore's `spec.source`, for
    /// example because they are newer than `asOf` or have another identity. False if a user has approved an empty volume.
    pub has_data: bool,
}

/// Retries until the wait has ended, and then applies `onMissingSnapshot`.
#[must_use]
pub fn missing(facts: MissingFacts, now: Timestamp) -> Missing {
    let until = facts.since.checked_add(facts.wait).unwrap_or(Timestamp::MAX);
    if now < until {
        return Missing::RetryUntil(until);
    }

    match (facts.may_leave_empty, facts.has_data) {
        (false, _) => Missing::Fail,
        (true, true) => Missing::HasData,
        (true, false) => Missing::Continue,
    }
}
