//! Tests the scheduling, failure threshold and deadlines of repository health probes.
use holdfast_core::repository::health::{
    Due, FIRST_DEADLINE, LONGEST_DEADLINE, Probe, Trigger, due, extended_deadline, is_usable, next_attempt,
};
use jiff::{SignedDuration, Timestamp};

fn t(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn every(seconds: i64) -> Probe {
    Probe {
        interval: SignedDuration::from_secs(seconds),
        ..Probe::default()
    }
}

#[test]
fn probe_runs_each_interval_or_on_request() {
    let probe = every(600);
    assert_eq!(
        due(probe, None, Trigger::Interval, t(1_000)),
        Due::Now,
        "never probed"
    );
    assert_eq!(
        due(probe, Some(t(1_000)), Trigger::Interval, t(1_000)),
        Due::At(t(1_600))
    );
    assert_eq!(due(probe, Some(t(1_000)), Trigger::Interval, t(1_600)), Due::Now);
    assert_eq!(
        due(probe, Some(t(1_000)), Trigger::Request, t(1_010)),
        Due::At(t(1_030)),
        "requests are rate limited"
    );
    assert_eq!(due(probe, Some(t(1_000)), Trigger::Request, t(1_030)), Due::Now);
    assert_eq!(
        due(probe, Some(t(9_000)), Trigger::Interval, t(1_000)),
        Due::Now,
        "a clock set back"
    );
    let off = Probe {
        enabled: false,
        ..probe
    };
    assert_eq!(due(off, None, Trigger::Interval, t(1_000)), Due::Never);
    assert_eq!(due(off, None, Trigger::Request, t(1_000)), Due::Now);
}

#[test]
fn failure_threshold_degrades_unless_alert_only() {
    let probe = every(600);
    assert!(is_usable(probe, 2) && !is_usable(probe, 3));
    let alert = Probe {
        degrades: false,
        ..probe
    };
    assert!(is_usable(alert, 100));
}

#[test]
fn retry_delay_is_capped_by_probe_interval() {
    for failures in 1..50 {
        for seconds in [30, 60, 600, 1_800] {
            let next = next_attempt(every(seconds), failures, t(0));
            assert!(
                next > t(0) && next <= t(seconds.min(600)),
                "{failures} {seconds} {next}"
            );
        }
    }
    assert_eq!(next_attempt(every(1_800), 1, t(0)), t(15), "soon after the first");
}

#[test]
fn deadline_grows_for_slow_repository() {
    let mut deadline = FIRST_DEADLINE;
    let mut tries = 0;
    while deadline < 25 * 60 {
        deadline = extended_deadline(deadline);
        tries += 1;
    }
    assert!(
        tries <= 4,
        "a connection of 25 minutes succeeds at the latest in the fifth try"
    );
    assert_eq!(extended_deadline(LONGEST_DEADLINE), LONGEST_DEADLINE);
    assert_eq!(extended_deadline(0), FIRST_DEADLINE);
}
