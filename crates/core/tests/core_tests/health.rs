//! Tests of the health of a PVC.

use crate::history::Event::{Delete, Foreign, Own};
use crate::history::{after, at, kinds};
use holdfast_core::health::overdue::Clocks;
use holdfast_core::health::{Evidence, Facts, Kind, Protection, Schedule, Success, evaluate};
use holdfast_core::reasons::{Reason, Severity};
use holdfast_core::schedule::Timetable;
use jiff::SignedDuration;

#[test]
fn missing_pvc_without_a_policy_is_a_warning_after_a_week_or_if_it_is_foreign() {
    let severity = |facts: &Facts, day| evaluate(facts, at(day)).problems[0].severity;
    let mut facts = after(&[Own(1), Delete]);
    assert_eq!(evaluate(&facts, at(9)).recheck_at, Some(at(10)));
    assert_eq!(
        [9, 10].map(|day| severity(&facts, day)),
        [Severity::Error, Severity::Warning]
    );
    facts.protection = Some(Protection::default());
    assert_eq!(severity(&facts, 30), Severity::Error);
    assert_eq!(severity(&after(&[Foreign(1), Delete]), 3), Severity::Warning);
}

#[test]
fn weekly_backup_is_late_only_after_two_runs() {
    let mut facts = after(&[Own(1)]);
    facts.protection = Some(Protection {
        schedules: vec![Schedule {
            timetable: Timetable::new("0 1 * * 1", None, SignedDuration::ZERO, "").unwrap(),
            times: "0 1 * * 1".to_owned(),
            created_at: at(1),
            active_since: at(1),
        }],
        last_success: Some(Success {
            started_at: at(2),
            ended_at: at(2),
        }),
        ..Protection::default()
    });
    assert_eq!(kinds(&facts, at(15)), []);
    assert_eq!(kinds(&facts, at(16)), [Kind::Late]);
}

#[test]
fn inherited_time_zone_gives_one_grace_period_unless_the_schedule_is_recreated() {
    const CRON: &str = "0 1 * * *";
    let clocks_after = |clocks: &Clocks, timezone: &str, created_on, changed_on| {
        let mut facts = after(&[Own(1)]);
        facts.protection = Some(Protection {
            schedules: vec![Schedule {
                timetable: Timetable::new(CRON, Some(timezone), SignedDuration::ZERO, "").unwrap(),
                times: CRON.to_owned(),
                created_at: at(created_on),
                active_since: at(changed_on),
            }],
            clocks: clocks.clone(),
            last_success: Some(Success {
                started_at: at(2),
                ended_at: at(2),
            }),
            ..Protection::default()
        });
        evaluate(&facts, at(5)).clocks
    };

    let original = clocks_after(&Clocks::new(), "UTC", 1, 1);
    assert_eq!(clocks_after(&original, "UTC", 1, 3)[CRON].since, at(2));
    assert_eq!(clocks_after(&original, "Asia/Tokyo", 3, 3)[CRON].since, at(2));

    let changed = clocks_after(&original, "Asia/Tokyo", 1, 3);
    assert_eq!(changed[CRON].since, at(3));
    assert_eq!(clocks_after(&changed, "UTC", 1, 4)[CRON].since, at(3));
}

#[test]
fn wait_blocks_backups_unless_it_is_known_to_be_harmless() {
    for (cause, at_once, later) in [
        (Some(Reason::QuotaExceeded), true, true),
        (None, true, true),
        (Some(Reason::RepositoryNotReady), false, true),
        (Some(Reason::ConcurrencyLimitReached), false, false),
    ] {
        let mut facts = after(&[Own(1)]);
        let waits = vec![Evidence {
            cause,
            ..Evidence::since(at(3))
        }];
        facts.protection = Some(Protection {
            waits,
            ..Protection::default()
        });
        assert_eq!(
            [3, 4].map(|day| kinds(&facts, at(day)) == [Kind::Blocked]),
            [at_once, later],
            "{cause:?}"
        );
    }
}
