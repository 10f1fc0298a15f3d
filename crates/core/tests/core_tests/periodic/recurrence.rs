//! Tests when maintenance, verification and replication are due.

use holdfast_core::periodic::{LastRun, Recurrence, due_runs};
use holdfast_core::schedule::Timetable;
use jiff::{SignedDuration, Timestamp};

fn minute(n: i64) -> Timestamp {
    Timestamp::from_second(n * 60).unwrap()
}

/// An hourly task that was created at minute 10.
fn hourly(finished: Option<i64>, failures: u32) -> Recurrence {
    Recurrence {
        timetable: Some(Timetable::new("0 * * * *", None, SignedDuration::ZERO, "uid").unwrap()),
        created_at: minute(10),
        request: None,
        last: LastRun {
            finished_at: finished.map(minute),
            failures,
            request: None,
        },
    }
}

#[test]
fn next_run_follows_the_last_run_and_its_failures() {
    for (case, finished, failures, expected) in [
        ("the first run is scheduled from the creation", None, 0, 60),
        ("a missed run stays due", Some(61), 0, 120),
        ("missed runs are made up once", Some(605), 0, 660),
        ("a failure is retried", Some(605), 1, 606),
        ("the delay doubles", Some(605), 4, 613),
        ("the backoff never delays a scheduled run", Some(605), 99, 660),
        ("a small clock skew repeats no run", Some(661), 0, 720),
        ("a wrong clock postpones no run", Some(99_999), 0, 60),
    ] {
        assert_eq!(
            hourly(finished, failures).next_at(minute(610)),
            Some(minute(expected)),
            "{case}"
        );
    }
}

#[test]
fn task_without_a_schedule_is_retried_at_least_daily() {
    for (failures, expected) in [(0, None), (1, Some(61)), (99, Some(60 + 24 * 60))] {
        let mut task = hourly(Some(60), failures);
        task.timetable = None;
        assert_eq!(task.next_at(minute(60)), expected.map(minute));
    }
}

#[test]
fn new_requests_run_first_and_then_the_longest_overdue() {
    let tasks = [
        ("due", 120, None),
        ("overdue", 60, None),
        ("request handled", 180, Some("old")),
        ("request removed", 180, None),
        ("requested", 180, Some("new")),
    ]
    .map(|(name, finished, request)| {
        let mut task = hourly(Some(finished), 0);
        task.request = request.map(str::to_owned);
        task.last.request = Some("old".to_owned());
        (name, task)
    });
    let runs = due_runs(tasks.into(), minute(180));
    let names: Vec<_> = runs.due.iter().map(|(name, _)| *name).collect();
    assert_eq!(names, ["requested", "overdue", "due"]);
    assert_eq!(runs.next_at, Some(minute(240)));
}
