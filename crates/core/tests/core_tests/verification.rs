//! Tests which backup checks are due.

use holdfast_core::periodic::verification::{Check, decide};
use holdfast_core::schedule::Timetable;
use jiff::{SignedDuration, Timestamp};

fn minute(n: i64) -> Timestamp {
    Timestamp::from_second(n * 60).unwrap()
}

#[test]
fn requested_and_overdue_checks_run_first() {
    let checks = [
        ("later", true, false, 180),
        ("due", true, false, 120),
        ("overdue", true, false, 60),
        ("requested", true, true, 180),
        ("no backup", false, true, 60),
    ]
    .map(|(key, has_backup, requested, since)| {
        let timetable = Some(Ok(
            Timetable::new("0 * * * *", None, SignedDuration::ZERO, "uid").unwrap()
        ));
        (
            key,
            Check {
                has_backup,
                requested,
                since: minute(since),
                timetable,
            },
        )
    });
    let plan = decide(Vec::from(checks), minute(180)).unwrap();
    assert_eq!(plan.due, ["requested", "overdue", "due"]);
    assert_eq!(plan.wait, Some(SignedDuration::from_hours(1)));
}
