//! Tests backup schedules: cron syntax, jitter, time zones, missed runs, concurrency and Snapshot names.

use holdfast_core::schedule::cron::substitute;
use holdfast_core::schedule::{
    Concurrency, MAX_POLICIES, Runs, ScheduleError, ScheduleFacts, SchedulePlan, ScheduleWait, Timetable,
    Turn, decide, selected_name, snapshot_name,
};
use jiff::{SignedDuration, Timestamp};
use proptest::prelude::*;

const UID: &str = "5f2b6c1e-0d4a-4c58-9a6f-0a1b2c3d4e5f";

fn at(text: &str) -> Timestamp {
    text.parse().unwrap()
}

const STARTED: Runs = Runs {
    started: 1,
    pending: 0,
    unreadable: 0,
};
const PENDING: Runs = Runs {
    started: 0,
    pending: 1,
    unreadable: 0,
};
const UNREADABLE: Runs = Runs {
    started: 0,
    pending: 0,
    unreadable: 1,
};

fn timetable(cron: &str, zone: Option<&str>, jitter: i64) -> Timetable {
    Timetable::new(cron, zone, SignedDuration::from_secs(jitter), UID).unwrap()
}

/// The next `count` slots.
fn slots(timetable: &Timetable, after: &str, count: usize) -> Vec<String> {
    let mut after = at(after);
    (0..count)
        .map(|_| {
            after = timetable.next_after(after).unwrap();
            after.to_string()
        })
        .collect()
}

fn facts() -> ScheduleFacts {
    ScheduleFacts {
        created_at: at("2026-01-01T00:00:00Z"),
        suspend: false,
        run_on_create: false,
        starting_deadline: None,
        concurrency: Concurrency::Forbid,
        policies: vec![Runs::default()],
        recorded_slot: Some(at("2026-01-02T03:00:00Z")),
        last: None,
        timetable_changed: false,
    }
}

fn daily(facts: &ScheduleFacts, now: &str) -> SchedulePlan {
    decide(facts, &timetable("0 3 * * *", None, 0), at(now)).unwrap()
}

#[test]
fn five_fields_with_names_and_steps() {
    assert_eq!(
        slots(
            &timetable("*/20 22-23 * * MON", None, 0),
            "2026-01-01T00:00:00Z",
            2
        ),
        ["2026-01-05T22:00:00Z", "2026-01-05T22:20:00Z"]
    );
    assert_eq!(
        slots(&timetable("0 0 1 jan *", None, 0), "2026-01-01T00:00:00Z", 1),
        ["2027-01-01T00:00:00Z"]
    );
    assert_eq!(
        slots(&timetable("0 0 * * 7", None, 0), "2026-01-01T00:00:00Z", 1),
        ["2026-01-04T00:00:00Z"]
    );
    assert_eq!(
        slots(&timetable("0 0 29 2 *", None, 0), "2026-01-01T00:00:00Z", 1),
        ["2028-02-29T00:00:00Z"]
    );
}

#[test]
fn macros_run_when_they_do_in_a_cron_job() {
    for (name, first) in [
        ("@hourly", "2026-01-01T01:00:00Z"),
        ("@daily", "2026-01-02T00:00:00Z"),
        ("@weekly", "2026-01-04T00:00:00Z"),
        ("@monthly", "2026-02-01T00:00:00Z"),
        ("@yearly", "2027-01-01T00:00:00Z"),
    ] {
        assert_eq!(
            slots(&timetable(name, None, 0), "2026-01-01T00:30:00Z", 1),
            [first]
        );
    }
}

#[test]
fn invalid_cron_error_names_the_problem() {
    for (pattern, part) in [
        ("", "found 0"),
        ("@reboot", "found 1"),
        ("* * * *", "found 4"),
        ("0 0 3 * * *", "found 6"),
        ("61 * * * *", "61 * * * *"),
        ("x * * * *", "is invalid"),
        ("H(0-60) * * * *", "minute"),
        ("* H(5-2) * * *", "hour"),
        ("* * H(0-3) * *", "day of month"),
        ("* * * H/0 *", "month"),
        ("* * * * HH", "day of week"),
        ("H( * * * *", "minute"),
        ("H-5 * * * *", "minute"),
    ] {
        let error = Timetable::new(pattern, None, SignedDuration::ZERO, UID)
            .unwrap_err()
            .to_string();
        assert!(error.contains(part), "{pattern:?}: {error}");
    }
}

#[test]
fn never_matching_cron_is_an_error() {
    let never = timetable("0 0 30 2 *", None, 0);
    assert_eq!(
        never.next_after(at("2026-01-01T00:00:00Z")),
        Err(ScheduleError::Never("0 0 30 2 *".to_owned()))
    );
    assert!(
        timetable("0 0 30 2 *", None, 60)
            .next_after(at("2026-01-01T00:00:00Z"))
            .is_err()
    );
}

#[test]
fn interval_has_fixed_runs_at_least_a_minute_apart() {
    for (pattern, seconds) in [("@every 24h", 86_400), (" @every 1.5h ", 5400), ("@every 0s", 60)] {
        let next = |after| timetable(pattern, None, 600).next_after(after).unwrap();
        let start = at("2026-01-01T00:00:00.5Z");
        let first = next(start);
        assert!(first > start && first.duration_since(start).as_secs() < seconds);
        assert_eq!(next(first - SignedDuration::from_millis(1)), first);
        assert_eq!(next(first).duration_since(first).as_secs(), seconds);
    }
}

#[test]
fn spaces_and_question_marks_mean_what_they_do_in_a_cron_job() {
    for (pattern, expected) in [(" 0\t3 * * * ", "0 3 * * *"), ("0 ?/2 ? 1,* ?", "0 */2 * * *")] {
        assert_eq!(substitute(pattern, UID).unwrap(), expected);
    }
}

#[test]
fn time_zone_and_jitter_are_checked() {
    let error_for = |zone, jitter| Timetable::new("0 3 * * *", zone, jitter, UID).unwrap_err();
    assert_eq!(
        error_for(Some("Mars/Base"), SignedDuration::ZERO),
        ScheduleError::TimeZone("Mars/Base".to_owned())
    );
    assert_eq!(
        error_for(None, SignedDuration::from_hours(25)),
        ScheduleError::Jitter
    );
    assert_eq!(
        error_for(None, SignedDuration::from_secs(-1)),
        ScheduleError::Jitter
    );
}

#[test]
fn h_is_stable_per_seed() {
    assert_eq!(
        substitute("H H H H H", UID).unwrap(),
        "36 21 26 1 0",
        "contract across releases"
    );
    assert_eq!(
        substitute("H/15 H(0-6) * * *", UID).unwrap(),
        substitute("H/15 H(0-6) * * *", UID).unwrap()
    );
    assert_ne!(
        substitute("H H * * *", UID).unwrap(),
        substitute("H H * * *", "another").unwrap()
    );
    assert_eq!(
        substitute("0 3 * MAR THU", UID).unwrap(),
        "0 3 * MAR THU",
        "the H in THU is not substituted"
    );
    assert!(substitute("H,30 * * * *", UID).unwrap().ends_with(",30 * * * *"));
}

#[test]
fn fixed_time_runs_once_on_dst_transitions() {
    let berlin = timetable("30 2 * * *", Some("Europe/Berlin"), 0);
    // Forward on 29 March 2026 at 02:00: 02:30 does not exist and runs right after the gap.
    assert_eq!(
        slots(&berlin, "2026-03-28T00:00:00Z", 3),
        [
            "2026-03-28T01:30:00Z",
            "2026-03-29T01:00:00Z",
            "2026-03-30T00:30:00Z"
        ]
    );
    // Back on 25 October 2026 at 03:00: 02:30 comes twice and runs once.
    assert_eq!(
        slots(&berlin, "2026-10-24T12:00:00Z", 2),
        ["2026-10-25T00:30:00Z", "2026-10-26T01:30:00Z"]
    );
}

#[test]
fn interval_continues_through_dst_transitions() {
    let berlin = timetable("*/30 * * * *", Some("Europe/Berlin"), 0);
    assert_eq!(
        slots(&berlin, "2026-10-25T00:15:00Z", 4),
        [
            "2026-10-25T00:30:00Z",
            "2026-10-25T01:00:00Z",
            "2026-10-25T01:30:00Z",
            "2026-10-25T02:00:00Z"
        ]
    );
    assert_eq!(
        slots(&berlin, "2026-03-29T00:15:00Z", 3),
        [
            "2026-03-29T00:30:00Z",
            "2026-03-29T01:00:00Z",
            "2026-03-29T01:30:00Z"
        ]
    );
}

#[test]
fn jitter_longer_than_interval_loses_no_slots() {
    let spread = timetable("0 * * * *", None, 6 * 3600);
    let found = slots(&spread, "2026-01-01T00:00:00Z", 240);
    let first = at(&found[0]);
    let last = at(found.last().unwrap());
    let hours = last.duration_since(first).as_hours();
    assert!((230..=250).contains(&hours), "240 slots in {hours} hours");
    assert!(found.windows(2).all(|pair| at(&pair[0]) < at(&pair[1])));
}

#[test]
fn jitter_is_shortened_only_if_it_spans_more_than_a_hundred_runs() {
    let runs = |cron, minutes: i64| slots(&timetable(cron, None, minutes * 60), "2026-01-01T00:00:00Z", 20);

    assert_eq!(runs("* * * * *", 1440), runs("* * * * *", 100));
    for (cron, minutes) in [
        ("* * * * *", 100),
        ("*/5 * * * *", 500),
        ("*/15 * * * *", 1440),
        ("0,1 3 * * *", 1440),
    ] {
        assert_ne!(runs(cron, minutes), runs(cron, minutes - 1), "{cron}");
    }
}

#[test]
fn search_reaches_the_next_leap_day_and_no_further() {
    let leap_day = timetable("0 0 29 2 *", None, 0);
    assert_eq!(
        slots(&leap_day, "2096-03-01T00:00:00Z", 1),
        ["2104-02-29T00:00:00Z"]
    );

    // February next has five Mondays in 2044.
    let fifth_monday = timetable("0 0 * 2 1#5", None, 0);
    assert!(fifth_monday.next_after(at("2026-01-01T00:00:00Z")).is_err());
}

#[test]
fn first_reconcile_only_records_next_slot() {
    let plan = daily(
        &ScheduleFacts {
            created_at: at("2026-01-02T01:59:59Z"),
            recorded_slot: None,
            ..facts()
        },
        "2026-01-02T02:00:00Z",
    );
    assert_eq!((plan.run, plan.next_slot), (None, at("2026-01-02T03:00:00Z")));
    assert_eq!(plan.wake_at, Some(plan.next_slot));
}

#[test]
fn run_on_create_uses_creation_time_once() {
    let new = ScheduleFacts {
        recorded_slot: None,
        run_on_create: true,
        ..facts()
    };
    let plan = daily(&new, "2026-01-01T00:00:02Z");
    assert_eq!(
        (plan.run, plan.next_slot),
        (Some(new.created_at), at("2026-01-01T03:00:00Z"))
    );
    let again = ScheduleFacts {
        last: plan.run,
        ..new.clone()
    };
    assert_eq!(daily(&again, "2026-01-01T00:00:03Z").run, None);
    let edited = ScheduleFacts {
        timetable_changed: true,
        ..new
    };
    assert_eq!(daily(&edited, "2026-01-01T00:00:03Z").run, None);
}

#[test]
fn a_due_slot_runs_and_several_missed_ones_run_once() {
    let plan = daily(&facts(), "2026-01-02T03:00:00Z");
    assert_eq!(
        (plan.run, plan.next_slot),
        (Some(at("2026-01-02T03:00:00Z")), at("2026-01-03T03:00:00Z"))
    );
    let plan = daily(&facts(), "2026-01-09T12:00:00Z");
    assert_eq!(
        (plan.run, plan.next_slot),
        (Some(at("2026-01-02T03:00:00Z")), at("2026-01-10T03:00:00Z"))
    );
    let before = daily(&facts(), "2026-01-02T02:59:59Z");
    assert_eq!((before.run, before.next_slot), (None, at("2026-01-02T03:00:00Z")));
}

#[test]
fn slot_that_already_ran_only_advances_next_schedule() {
    let ran = ScheduleFacts {
        last: facts().recorded_slot,
        ..facts()
    };
    let plan = daily(&ran, "2026-01-02T03:00:10Z");
    assert_eq!((plan.run, plan.next_slot), (None, at("2026-01-03T03:00:00Z")));
}

#[test]
fn slot_past_starting_deadline_is_skipped() {
    let strict = ScheduleFacts {
        starting_deadline: Some(SignedDuration::from_secs(60)),
        ..facts()
    };
    assert!(daily(&strict, "2026-01-02T03:01:00Z").run.is_some());
    let plan = daily(&strict, "2026-01-02T03:01:01Z");
    assert_eq!((plan.run, plan.missed), (None, Some(at("2026-01-02T03:00:00Z"))));
    assert_eq!(plan.next_slot, at("2026-01-03T03:00:00Z"));
}

#[test]
fn forbid_waits_for_the_active_run_and_allow_does_not() {
    let busy = ScheduleFacts {
        policies: vec![STARTED],
        ..facts()
    };
    let plan = daily(&busy, "2026-01-02T03:00:00Z");
    assert_eq!(
        (plan.run, plan.wait),
        (None, Some(ScheduleWait::PreviousRunActive))
    );
    assert_eq!(
        (plan.next_slot, plan.wake_at),
        (at("2026-01-02T03:00:00Z"), None),
        "the slot is kept until a watch event"
    );
    let allow = ScheduleFacts {
        concurrency: Concurrency::Allow,
        policies: vec![Runs {
            unreadable: 1,
            ..STARTED
        }],
        ..busy.clone()
    };
    assert!(daily(&allow, "2026-01-02T03:00:00Z").run.is_some());
    let deadline = ScheduleFacts {
        starting_deadline: Some(SignedDuration::from_secs(60)),
        ..busy
    };
    let plan = daily(&deadline, "2026-01-02T03:00:30Z");
    assert_eq!(
        plan.wake_at,
        Some(at("2026-01-02T03:01:01Z")),
        "the slot is skipped at the deadline"
    );
}

#[test]
fn replace_cancels_started_run() {
    let busy = ScheduleFacts {
        policies: vec![STARTED],
        concurrency: Concurrency::Replace,
        ..facts()
    };
    let plan = daily(&busy, "2026-01-02T03:00:00Z");
    assert_eq!(
        (plan.run, plan.turns),
        (Some(at("2026-01-02T03:00:00Z")), vec![Turn::Replace])
    );
    let idle = ScheduleFacts {
        policies: vec![Runs::default()],
        ..busy
    };
    assert_eq!(daily(&idle, "2026-01-02T03:00:00Z").turns, [Turn::Run]);
}

#[test]
fn unstarted_run_skips_later_slots() {
    for (concurrency, wait) in [
        (Concurrency::Replace, ScheduleWait::ReplacementHeld),
        (Concurrency::Allow, ScheduleWait::PreviousRunPending),
        (Concurrency::Forbid, ScheduleWait::PreviousRunPending),
    ] {
        let pending = ScheduleFacts {
            policies: vec![PENDING],
            concurrency,
            ..facts()
        };
        let plan = daily(&pending, "2026-01-02T03:00:00Z");
        assert_eq!((plan.run, plan.wait), (None, Some(wait)));
        assert_eq!(
            (plan.missed, plan.next_slot),
            (facts().recorded_slot, at("2026-01-03T03:00:00Z")),
            "the skipped slot must not replace the run later"
        );
    }
}

#[test]
fn slot_waits_only_if_all_policies_are_blocked() {
    let several = |policies| ScheduleFacts { policies, ..facts() };
    let plan = daily(
        &several(vec![Runs::default(), STARTED, Runs::default()]),
        "2026-01-02T03:00:00Z",
    );
    assert_eq!(
        plan.turns,
        [Turn::Run, Turn::Wait(ScheduleWait::PreviousRunActive), Turn::Run]
    );
    assert_eq!(
        plan.next_slot,
        at("2026-01-03T03:00:00Z"),
        "blocked policies skip the slot"
    );
    let plan = daily(&several(vec![STARTED, PENDING]), "2026-01-02T03:00:00Z");
    assert_eq!(
        (plan.run, plan.wait),
        (None, Some(ScheduleWait::PreviousRunActive))
    );
    assert_eq!(plan.next_slot, at("2026-01-02T03:00:00Z"));
    let mixed = ScheduleFacts {
        concurrency: Concurrency::Replace,
        ..several(vec![PENDING, UNREADABLE])
    };
    let plan = daily(&mixed, "2026-01-02T03:00:00Z");
    assert_eq!(plan.wait, Some(ScheduleWait::BlockedOnUnreadableRun));
    assert_eq!(plan.missed, None, "a wait that keeps the slot takes precedence");
}

#[test]
fn too_many_policies_run_none() {
    let many = |count| ScheduleFacts {
        policies: vec![Runs::default(); count],
        ..facts()
    };
    let now = "2026-01-02T03:00:00Z";
    assert_eq!(daily(&many(MAX_POLICIES), now).turns.len(), MAX_POLICIES);
    let plan = daily(&many(MAX_POLICIES + 1), now);
    assert_eq!((plan.run, plan.wait), (None, Some(ScheduleWait::FanoutTooLarge)));
    assert_eq!(plan.missed, facts().recorded_slot);
}

#[test]
fn unknown_input_or_missing_policy_blocks_run() {
    for (input, wait) in [
        (
            ScheduleFacts {
                policies: vec![UNREADABLE],
                ..facts()
            },
            ScheduleWait::BlockedOnUnreadableRun,
        ),
        (
            ScheduleFacts {
                policies: vec![UNREADABLE],
                concurrency: Concurrency::Replace,
                ..facts()
            },
            ScheduleWait::BlockedOnUnreadableRun,
        ),
        (
            ScheduleFacts {
                concurrency: Concurrency::Unknown,
                ..facts()
            },
            ScheduleWait::UnknownConcurrencyPolicy,
        ),
        (
            ScheduleFacts {
                policies: Vec::new(),
                ..facts()
            },
            ScheduleWait::PolicyNotReady,
        ),
    ] {
        let plan = daily(&input, "2026-01-02T03:00:00Z");
        assert_eq!((plan.run, plan.wait), (None, Some(wait)));
    }
}

#[test]
fn suspended_schedule_skips_slots() {
    let suspended = ScheduleFacts {
        suspend: true,
        ..facts()
    };
    let plan = daily(&suspended, "2026-01-02T03:00:00Z");
    assert_eq!((plan.run, plan.missed), (None, facts().recorded_slot));
    assert_eq!(
        (plan.next_slot, plan.wait),
        (at("2026-01-03T03:00:00Z"), Some(ScheduleWait::Suspended))
    );
}

#[test]
fn edited_schedule_recomputes_next_slot() {
    let edited = ScheduleFacts {
        timetable_changed: true,
        ..facts()
    };
    let plan = daily(&edited, "2026-01-05T00:00:00Z");
    assert_eq!((plan.run, plan.next_slot), (None, at("2026-01-05T03:00:00Z")));
}

#[test]
fn a_snapshot_is_named_by_its_slot() {
    let slot = at("2026-01-02T03:04:05Z");
    assert_eq!(snapshot_name("nightly", slot), "nightly-20260102030405");
    let long = "a".repeat(47) + "-.b";
    let name = snapshot_name(&long, slot);
    assert!(name.len() <= 63 && name.ends_with("-20260102030405"), "{name}");
    assert_ne!(name, snapshot_name(&("a".repeat(47) + "-.c"), slot));
    assert_eq!(snapshot_name(&"a".repeat(48), slot).len(), 63);
    assert!(snapshot_name(&"a".repeat(253), slot).len() <= 63);
}

#[test]
fn selected_policies_get_distinct_snapshot_names() {
    let slot = at("2026-01-02T03:04:05Z");
    let name = selected_name("nightly", "web", slot);
    assert!(
        name.starts_with("nightly-web-") && name.ends_with("-20260102030405"),
        "{name}"
    );
    assert_ne!(name, selected_name("nightly-web", "", slot));
    assert_ne!(
        selected_name("a", "b-c", slot),
        selected_name("a-b", "c", slot),
        "equal concatenations must not collide"
    );
    let long = "p".repeat(80);
    let first = selected_name("s", &(long.clone() + "1"), slot);
    let two = selected_name("s", &(long + "2"), slot);
    assert!(first.len() == 63 && two.len() == 63 && first != two);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn h_stays_within_field_range(uid in ".{0,40}", from in 0_u32..60, to in 0_u32..60, step in 1_u32..70) {
        let (from, to) = (from.min(to), from.max(to));
        for pattern in [
            "H H H H H".to_owned(),
            format!("H/{step} H/{step} H/{step} H/{step} H/{step}"),
            format!("H({from}-{to}) * * * *"),
            format!("H({from}-{to})/{step} * * * *"),
        ] {
            let timetable = Timetable::new(&pattern, None, SignedDuration::ZERO, &uid);
            prop_assert!(timetable.is_ok(), "{} {:?}", pattern, timetable.err());
            if pattern.starts_with("H(") {
                let slot = timetable.unwrap().next_after(at("2026-01-01T00:00:00Z")).unwrap();
                let minute = u32::try_from(slot.as_second() / 60 % 60).unwrap();
                prop_assert!((from..=to).contains(&minute));
            }
        }
    }

    #[test]
    fn slots_advance_and_agree_across_replicas(start in 0_i64..400_000_000, jitter in 0_i64..7200) {
        let two_hourly = timetable("H */2 * * *", Some("America/New_York"), jitter);
        let two = timetable("H */2 * * *", Some("America/New_York"), jitter);
        let mut after = Timestamp::from_second(1_700_000_000 + start).unwrap();
        for _ in 0..20 {
            let slot = two_hourly.next_after(after).unwrap();
            prop_assert!(slot > after && slot.duration_since(after).as_hours() <= 6);
            // From anywhere before it, the next slot is never later than this one.
            let between = after + (slot.duration_since(after) / 2);
            prop_assert_eq!(two.next_after(between).unwrap(), slot);
            prop_assert_eq!(slot, two.next_after(after).unwrap());
            after = slot;
        }
    }
}
