//! Computes when a BackupStore's bucket is listed next (`docs/design/quota.md#inventory`).
//!
//! Failures are retried with exponential backoff, capped at the regular interval. A manual request triggers
//! one immediate listing. A clock that jumps backwards delays a listing by at most one interval.

use jiff::{SignedDuration, Timestamp};

/// Delay after the first failure; doubles with each further failure.
pub const FIRST_RETRY: SignedDuration = SignedDuration::from_secs(60);
/// Further failures do not lengthen the delay, so that it cannot overflow.
const MAX_COUNTED_FAILURES: u32 = 16;

/// The history of a store's listings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ListingHistory {
    /// When the last complete listing started.
    pub last_complete_start: Option<Timestamp>,
    /// When the last attempt ended, successfully or not.
    pub attempted: Option<Timestamp>,
    /// Number of consecutive failed attempts.
    pub failures: u32,
    /// When a user last requested a listing.
    pub requested: Option<Timestamp>,
}

impl ListingHistory {
    /// The time of a user's request that no listing has served. A failed attempt serves it too, so the backoff applies.
    fn pending_request(&self) -> Option<Timestamp> {
        let requested = self.requested?;
        let listed = self.last_complete_start.is_some_and(|at| requested <= at);
        let failed = self.failures > 0 && self.attempted.is_some_and(|at| requested <= at);

        (!listed && !failed).then_some(requested)
    }
}

/// The time of the next listing. A time at or before `now` means immediately.
#[must_use]
pub fn next(history: &ListingHistory, interval: SignedDuration, now: Timestamp) -> Timestamp {
    let Some(attempted) = history.attempted else {
        return now;
    };

    let delay = match history.failures {
        0 => interval,
        failures => retry(failures).min(interval),
    };
    let due = attempted.checked_add(delay).unwrap_or(now);
    // The last attempt is in the future if the clock was set back.
    let due = due.min(now.checked_add(delay).unwrap_or(now));

    match history.pending_request() {
        // The requester's clock may be ahead.
        Some(requested_at) => due.min(requested_at.max(now)),
        None => due,
    }
}

fn retry(failures: u32) -> SignedDuration {
    let factor = 1_i32 << (failures.clamp(1, MAX_COUNTED_FAILURES) - 1);
    FIRST_RETRY.saturating_mul(factor)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: SignedDuration = SignedDuration::from_hours(1);

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("a time")
    }

    fn history() -> ListingHistory {
        ListingHistory {
            last_complete_start: Some(at(900)),
            attempted: Some(at(1_000)),
            failures: 0,
            requested: None,
        }
    }

    #[test]
    fn new_store_is_due_immediately() {
        assert_eq!(next(&ListingHistory::default(), HOUR, at(5)), at(5));
    }

    #[test]
    fn interval_starts_at_end_of_last_listing() {
        assert_eq!(next(&history(), HOUR, at(1_001)), at(4_600));
    }

    #[test]
    fn failure_backoff_is_capped_at_interval() {
        let failed = |failures| ListingHistory {
            failures,
            ..history()
        };
        assert_eq!(next(&failed(1), HOUR, at(1_001)), at(1_060));
        assert_eq!(next(&failed(3), HOUR, at(1_001)), at(1_240));
        assert_eq!(next(&failed(u32::MAX), HOUR, at(1_001)), at(4_600));
    }

    #[test]
    fn manual_request_triggers_one_listing() {
        let requested_at = |second, failures| ListingHistory {
            requested: Some(at(second)),
            failures,
            ..history()
        };
        // A request made during the last listing is not satisfied by that listing.
        assert_eq!(next(&requested_at(950, 0), HOUR, at(1_001)), at(1_001));
        assert_eq!(next(&requested_at(900, 0), HOUR, at(1_001)), at(4_600));
        // After the requested attempt fails, the backoff applies.
        assert_eq!(next(&requested_at(990, 1), HOUR, at(1_001)), at(1_060));
        assert_eq!(next(&requested_at(1_050, 1), HOUR, at(1_055)), at(1_055));
        // A future request runs at its time or at the regular time, whichever is earlier.
        assert_eq!(next(&requested_at(1_003, 0), HOUR, at(1_001)), at(1_003));
        assert_eq!(next(&requested_at(9_000, 0), HOUR, at(1_001)), at(4_600));
    }

    #[test]
    fn backward_clock_jump_delays_at_most_one_interval() {
        assert_eq!(next(&history(), HOUR, at(10)), at(3_610));
    }
}
