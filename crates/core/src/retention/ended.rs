//! Clamps a snapshot's reported end time so that a wrong node clock cannot distort retention.
//!
//! The end time lies between the Snapshot's creation and the time its result was recorded. An object created
//! after its snapshot (adopted, discovered or restored from a cluster backup) has no lower bound.

use jiff::Timestamp;

/// Clamps a mover's `reported` end time to `created..=recorded`. If the bounds cross, `created` wins.
#[must_use]
pub fn taken(reported: Timestamp, created: Option<Timestamp>, recorded: Timestamp) -> Timestamp {
    let known = known(reported, recorded);
    created.map_or(known, |created| known.max(created))
}

/// Clamps an already recorded end time to `now`.
#[must_use]
pub fn known(reported: Timestamp, now: Timestamp) -> Timestamp {
    reported.min(now)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap_or_default()
    }

    #[test]
    fn end_time_is_clamped_between_creation_and_recording() {
        let created = Some(at(100));
        let recorded = at(200);
        for (reported, ended) in [
            (0, 100),
            (99, 100),
            (100, 100),
            (150, 150),
            (200, 200),
            (201, 200),
            (9_999, 200),
        ] {
            assert_eq!(taken(at(reported), created, recorded), at(ended), "{reported}");
        }
        assert_eq!(taken(at(0), None, recorded), at(0), "no bound is known");
        assert_eq!(
            taken(at(150), Some(at(300)), recorded),
            at(300),
            "the API server's clock is ahead of ours"
        );
    }

    #[test]
    fn end_time_is_never_in_the_future() {
        assert_eq!(known(at(5), at(10)), at(5));
        assert_eq!(known(at(50), at(10)), at(10));
    }
}
