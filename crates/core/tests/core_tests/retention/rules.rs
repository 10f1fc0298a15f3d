//! Tests snapshot retention.

use holdfast_core::history::Grade;
use holdfast_core::retention::pruned_by::is_left_over;
use holdfast_core::retention::recreated::{MAX_RECORDS, Pruned, pruned_at, record_prunes};
use holdfast_core::retention::{Completed, Keep, KeepReason, Retained, retain};
use jiff::{SignedDuration, Timestamp};
use proptest::prelude::*;

fn at(text: &str) -> Timestamp {
    format!("{text}Z").parse().unwrap()
}

fn snapshot(name: &str, ended_at: &str) -> Completed {
    Completed {
        uid: format!("uid-{name}"),
        id: format!("id-{name}").into(),
        group: "source".into(),
        ended_at: at(ended_at),
        ..Completed::default()
    }
}

fn kept(retained: &Retained) -> Vec<&str> {
    retained
        .keep
        .iter()
        .map(|uid| uid.trim_start_matches("uid-"))
        .collect()
}

fn days(count: i64) -> Vec<Completed> {
    (0..count)
        .map(|n| {
            let ended_at = at("2026-01-01T12:00:00") + SignedDuration::from_hours(24 * n);
            Completed {
                ended_at,
                ..snapshot(&format!("{n:03}"), "2026-01-01T12:00:00")
            }
        })
        .collect()
}

#[test]
fn missing_or_empty_policy_prunes_nothing() {
    let zero = Keep {
        latest: Some(0),
        daily: Some(0),
        ..Keep::default()
    };
    for policy in [None, Some(&Keep::default()), Some(&zero)] {
        let retained = retain(&days(5), policy);
        assert_eq!((retained.keep.len(), retained.prune.len()), (5, 0));
    }
}

#[test]
fn keep_latest_keeps_the_newest_and_prunes_oldest_first() {
    let retained = retain(
        &days(5),
        Some(&Keep {
            latest: Some(2),
            ..Keep::default()
        }),
    );
    assert_eq!(kept(&retained), ["004", "003"]);
    assert_eq!(retained.prune, ["uid-000", "uid-001", "uid-002"]);
}

#[test]
fn a_tie_is_broken_by_id_and_not_by_the_order_of_the_list() {
    let mut same = vec![
        snapshot("b", "2026-01-01T00:00:00"),
        snapshot("a", "2026-01-01T00:00:00"),
    ];
    let policy = Keep {
        latest: Some(1),
        ..Keep::default()
    };
    let first = retain(&same, Some(&policy));
    same.reverse();
    assert_eq!(first, retain(&same, Some(&policy)));
}

#[test]
fn pinned_snapshots_are_kept() {
    let mut all = days(4);
    all[0].kept_for.insert(KeepReason::Pinned);
    let retained = retain(
        &all,
        Some(&Keep {
            latest: Some(1),
            ..Keep::default()
        }),
    );
    assert_eq!(kept(&retained), ["003", "000"]);
    assert_eq!(retained.prune, ["uid-001", "uid-002"]);
}

#[test]
fn retention_applies_per_source_and_repository() {
    let mut all = days(4);
    all[0].group = "other".into();
    let retained = retain(
        &all,
        Some(&Keep {
            latest: Some(1),
            ..Keep::default()
        }),
    );
    assert_eq!(kept(&retained), ["003", "000"]);
}

#[test]
fn objects_sharing_a_kept_id_are_kept() {
    let mut all = days(3);
    all[0].id = all[2].id.clone();
    let retained = retain(
        &all,
        Some(&Keep {
            latest: Some(1),
            ..Keep::default()
        }),
    );
    assert_eq!(retained.prune, ["uid-001"]);
}

#[test]
fn outage_does_not_empty_history() {
    let mut all = days(3);
    all.push(snapshot("late", "2026-03-01T00:00:00"));
    let retained = retain(
        &all,
        Some(&Keep {
            daily: Some(3),
            ..Keep::default()
        }),
    );
    assert_eq!(kept(&retained), ["late", "002", "001"]);
}

#[test]
fn each_period_keeps_its_newest_in_utc() {
    let all = [
        snapshot("a", "2024-12-29T23:59:59"),
        snapshot("b", "2024-12-30T00:00:00"),
        snapshot("c", "2024-12-31T23:59:59"),
        snapshot("d", "2025-01-01T00:00:00"),
        snapshot("e", "2025-01-01T00:30:00"),
        snapshot("f", "2025-01-01T01:00:00"),
    ];
    let keep = |policy: Keep| kept(&retain(&all, Some(&policy))).join("");
    let ten = Some(10);
    assert_eq!(
        keep(Keep {
            hourly: ten,
            ..Keep::default()
        }),
        "fecba"
    );
    assert_eq!(
        keep(Keep {
            daily: ten,
            ..Keep::default()
        }),
        "fcba"
    );
    assert_eq!(
        keep(Keep {
            weekly: ten,
            ..Keep::default()
        }),
        "fa",
        "ISO week 1 of 2025 begins on 30 December"
    );
    assert_eq!(
        keep(Keep {
            monthly: ten,
            ..Keep::default()
        }),
        "fc"
    );
    assert_eq!(
        keep(Keep {
            annual: ten,
            ..Keep::default()
        }),
        "fc"
    );
    assert_eq!(
        keep(Keep {
            annual: ten,
            latest: Some(2),
            ..Keep::default()
        }),
        "fec",
        "the union"
    );
}

#[test]
fn a_year_of_dailies_under_a_usual_policy() {
    let policy = Keep {
        daily: Some(7),
        weekly: Some(4),
        monthly: Some(12),
        ..Keep::default()
    };
    let retained = retain(&days(365), Some(&policy));
    // Two of the four weeks and one of the twelve months end within the seven days.
    assert_eq!(retained.keep.len(), 7 + 2 + 11);
}

#[test]
fn stale_prune_annotation_is_detected() {
    let now = at("2026-01-01T00:02:00");
    assert!(!is_left_over(Some(at("2026-01-01T00:01:00")), now));
    assert!(is_left_over(Some(at("2026-01-01T00:00:59")), now));
    assert!(is_left_over(Some(at("2026-01-01T00:03:01")), now));
    assert!(is_left_over(None, now));
}

#[test]
fn recreated_name_is_detected_for_one_day() {
    let pruned = at("2026-01-10T12:00:00");
    let records = record_prunes(&[], &["before".to_owned()], pruned);
    let recreated = |name: &str, created: &str| pruned_at(&records, name, at(created));
    assert_eq!(recreated("before", "2026-01-10T12:03:00"), Some(pruned));
    assert_eq!(
        recreated("before", "2026-01-10T11:59:59"),
        Some(pruned),
        "clocks differ"
    );
    assert_eq!(recreated("other", "2026-01-10T12:03:00"), None);
    assert_eq!(
        recreated("before", "2026-01-11T12:00:00"),
        None,
        "the record expired"
    );
    assert_eq!(
        recreated("before", "2026-01-09T12:00:00"),
        None,
        "created before the prune"
    );
    let later = record_prunes(&records, &["next".to_owned()], at("2026-01-10T13:00:00"));
    assert_eq!(later.len(), 2);
    assert_eq!(
        record_prunes(&later, &["next".to_owned()], at("2026-01-10T14:00:00")),
        later,
        "nothing is written twice"
    );
    assert_eq!(record_prunes(&later, &[], at("2026-01-12T00:00:00")), []);
}

#[test]
fn pruned_name_records_are_bounded_and_keep_newest() {
    let names = |from: usize, count: usize| -> Vec<String> {
        (from..from + count).map(|n| format!("s{n}")).collect()
    };
    let now = at("2026-01-10T12:00:00");
    let many = record_prunes(&[], &names(0, MAX_RECORDS + 50), now);
    assert_eq!(many.len(), MAX_RECORDS);
    let more = record_prunes(&many, &names(1_000, 30), now);
    assert_eq!(more.len(), MAX_RECORDS);
    let known = |name: &String| more.iter().any(|record: &Pruned| record.name == *name);
    assert!(names(1_000, 30).iter().all(known));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn retention_is_idempotent(
        hours in prop::collection::vec((0_i64..5000, any::<bool>()), 0..60),
        latest in 0_u32..5, daily in 0_u32..5, weekly in 0_u32..5, monthly in 0_u32..5,
    ) {
        let policy = Keep {
            latest: Some(latest), daily: Some(daily), weekly: Some(weekly), monthly: Some(monthly), ..Keep::default()
        };
        let all: Vec<Completed> = hours.iter().enumerate().map(|(n, (hour, pinned))| Completed {
            ended_at: at("2026-01-01T00:00:00") + SignedDuration::from_hours(*hour),
            kept_for: (*pinned && n % 5 == 0).then_some(KeepReason::Pinned).into_iter().collect(),
            ..snapshot(&n.to_string(), "2026-01-01T00:00:00")
        }).collect();
        let retained = retain(&all, Some(&policy));
        prop_assert_eq!(retained.keep.len() + retained.prune.len(), all.len());
        prop_assert!(all.is_empty() || !retained.keep.is_empty(), "something is always kept");
        prop_assert!(all.iter().filter(|s| !s.kept_for.is_empty()).all(|s| retained.keep.contains(&s.uid)));
        let rest: Vec<Completed> = all.into_iter().filter(|s| retained.keep.contains(&s.uid)).collect();
        prop_assert!(retain(&rest, Some(&policy)).prune.is_empty());
    }
}

#[test]
fn partial_snapshots_do_not_displace_complete_ones() {
    let mut history = days(10);
    for broken in &mut history[4..] {
        broken.standing.grade = Grade::Partial;
    }
    let three = Some(3);
    for keep in [
        Keep {
            latest: three,
            ..Keep::default()
        },
        Keep {
            daily: three,
            ..Keep::default()
        },
    ] {
        let retained = retain(&history, Some(&keep));
        assert_eq!(
            kept(&retained),
            ["009", "008", "007", "003", "002", "001"],
            "{keep:?}"
        );
    }
}

#[test]
fn forecast_is_the_most_that_the_rules_ever_keep() {
    let keep = |latest, hourly, daily, weekly, monthly| Keep {
        latest,
        hourly,
        daily,
        weekly,
        monthly,
        annual: None,
    };
    for (hours, rules) in [
        (24, keep(Some(3), None, Some(14), Some(8), Some(6))),
        (24, keep(Some(9), None, None, None, None)),
        (24, keep(None, Some(24), Some(7), None, None)),
        (6, keep(Some(3), Some(12), Some(7), Some(4), None)),
        (168, keep(None, None, Some(7), Some(4), Some(3))),
    ] {
        let interval = SignedDuration::from_hours(hours);
        let mut history = Vec::new();
        let mut most = 0;
        for n in 0..400 {
            history.push(Completed {
                ended_at: at("2026-01-01T02:00:00") + interval * n,
                ..snapshot(&n.to_string(), "2026-01-01T02:00:00")
            });
            let pruned = retain(&history, Some(&rules)).prune;
            history.retain(|backup| !pruned.contains(&backup.uid));
            most = most.max(history.len());
        }
        assert_eq!(rules.most_kept(interval), i64::try_from(most).ok(), "{rules:?}");
    }
    assert_eq!(Keep::default().most_kept(SignedDuration::from_hours(24)), None);
}
