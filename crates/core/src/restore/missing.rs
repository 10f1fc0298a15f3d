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

/// Chooses the action. `wait` counts from `since`, the creation of the Restore or of the PVC that it
/// populates. `has_data` means that snapshots which do not match may be of this volume.
#[must_use]
pub fn missing(
    on: OnMissing,
    since: Timestamp,
    wait: SignedDuration,
    now: Timestamp,
    has_data: bool,
) -> Missing {
    let until = since.checked_add(wait).unwrap_or(Timestamp::MAX);
    if now < until {
        return Missing::RetryUntil(until);
    }
    match on {
        OnMissing::Fail => Missing::Fail,
        OnMissing::Continue if has_data => Missing::HasData,
        OnMissing::Continue => Missing::Continue,
    }
}
