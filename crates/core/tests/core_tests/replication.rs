//! Tests when a replication Job starts or is replaced.

use holdfast_core::periodic::replication::{Facts, Job, Step, decide};
use holdfast_core::schedule::Timetable;
use jiff::{SignedDuration, Timestamp};

fn minute(n: i64) -> Timestamp {
    Timestamp::from_second(n * 60).unwrap()
}

#[test]
fn step_follows_job_request_and_failures() {
    let job = |outdated, deletes_unsafely| {
        Some(Job {
            outdated,
            deletes_unsafely,
        })
    };
    for (suspended, job, requested, failures, expected) in [
        (false, None, false, 0, Step::Wait(minute(120))),
        (false, None, true, 0, Step::Start),
        (false, None, false, 1, Step::Start),
        (false, None, false, 3, Step::Wait(minute(64))),
        (false, None, false, 99, Step::Wait(minute(120))),
        (false, job(false, false), true, 0, Step::Monitor),
        (false, job(true, false), false, 0, Step::Replace),
        (false, job(false, true), false, 0, Step::Replace),
        (true, job(true, true), true, 0, Step::Suspend),
    ] {
        let facts = Facts {
            suspended,
            job,
            requested,
            since: minute(60),
            failures,
            timetable: Timetable::new("0 * * * *", None, SignedDuration::ZERO, "uid"),
        };
        assert_eq!(decide(&facts, minute(61)), expected);
    }
}
