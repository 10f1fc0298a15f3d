//! Tests of the health of a PVC.

use holdfast_core::health::{
    Backup, Evidence, Facts, Kind, Protection, Restored, Schedule, Volume, evaluate,
};
use holdfast_core::reasons::{Reason, Severity};
use holdfast_core::schedule::Timetable;
use jiff::{SignedDuration, Timestamp};

/// Something that happens to a PVC.
#[derive(Debug, Clone, Copy)]
enum Event {
    /// A backup of this size.
    Own(u64),
    /// A backup of this size that another cluster took.
    Foreign(u64),
    Delete,
    Recreate,
    /// The PVC is created from a data source.
    Populate,
    /// A restore of the backup of this day. On a day without one, of an empty safety backup.
    Rollback(u8),
    Accept,
    AcceptAlways,
}
use Event::{Accept, AcceptAlways, Delete, Foreign, Own, Populate, Recreate, Rollback};

/// The first day is a Sunday.
fn at(day: u8) -> Timestamp {
    format!("2026-03-{day:02}T02:00:00Z").parse().unwrap()
}

/// The PVC is created on day 1. One event happens on each later day.
fn after(events: &[Event]) -> Facts {
    let mut facts = Facts::default();
    for (day, &event) in (1..).zip([Recreate].iter().chain(events)) {
        let now = at(day);
        let is_recreated = kinds(&facts, now).contains(&Kind::Recreated);
        match event {
            Own(bytes) | Foreign(bytes) => facts.backups.push(Backup {
                id: day.to_string(),
                started_at: now,
                ended_at: now,
                bytes: Some(bytes),
                is_foreign: matches!(event, Foreign(_)),
                unrestored: if is_recreated { facts.known_good } else { None },
                ..Backup::default()
            }),
            Delete => (facts.volume, facts.missing_since) = (None, Some(now)),
            Recreate | Populate => {
                facts.volume = Some(Volume {
                    created_at: now,
                    created_empty: matches!(event, Recreate),
                    ..Volume::default()
                });
            }
            Rollback(from) => {
                let volume = facts.volume.as_mut().unwrap();
                let backup = facts.backups.iter().find(|backup| backup.started_at == at(from));
                let refilled_at = volume.restored.and_then(|last| last.refilled_at);
                volume.restored = Some(Restored {
                    at: now,
                    backup_started_at: at(from),
                    bytes: backup.map_or(Some(0), |backup| backup.bytes),
                    refilled_at: refilled_at.or((at(from) < volume.created_at).then_some(now)),
                });
            }
            Accept => facts.accepted_before = evaluate(&facts, now).problems[0].accept_with,
            AcceptAlways => facts.volume.as_mut().unwrap().size_varies = true,
        }
        facts.known_good = evaluate(&facts, now).last_good.map(|backup| backup.started_at);
    }
    facts
}

fn kinds(facts: &Facts, now: Timestamp) -> Vec<Kind> {
    evaluate(facts, now)
        .problems
        .iter()
        .map(|problem| problem.kind)
        .collect()
}

#[test]
fn loss_lasts_until_it_is_restored_or_accepted() {
    let [missing, recreated, shrunk] = [Kind::Missing, Kind::Recreated, Kind::Shrunk].map(Some);
    let full = Own(1000);
    // The events, the problem, and the day of the last good backup.
    #[rustfmt::skip]
    let cases: &[(&[Event], _, _)] = &[
        (&[full, Own(100)], None, 3),
        (&[full, Delete], missing, 2),
        (&[full, Own(0), Delete], missing, 2),
        (&[full, Own(0), Delete, Accept], None, 2),
        (&[full, Own(5), Accept, Delete], missing, 3),
        (&[full, Own(5), AcceptAlways, Delete], missing, 3),
        (&[full, Delete, Accept, Recreate], None, 2),
        (&[full, Delete, Accept, Recreate, Own(900), Own(0)], shrunk, 6),
        (&[full, Delete, Accept, Populate, Rollback(2), Own(0)], shrunk, 2),
        (&[full, Recreate], recreated, 2),
        (&[Own(0), Recreate], None, 2),
        (&[full, Recreate, Own(0), Own(0)], recreated, 2),
        (&[full, Recreate, full, Own(2000)], recreated, 2),
        (&[full, Own(0), Recreate], recreated, 2),
        (&[full, Own(0), Recreate, Accept], None, 2),
        (&[full, Own(0), Recreate, Rollback(3)], shrunk, 2),
        (&[full, Recreate, Own(0), Rollback(2)], None, 2),
        (&[full, Recreate, full, Rollback(2)], None, 2),
        (&[full, Recreate, full, Rollback(2), Own(0), Delete], missing, 2),
        (&[full, Recreate, full, Delete, Populate, Rollback(2), Delete], missing, 2),
        (&[full, Own(0), Recreate, full, Rollback(2), Recreate], recreated, 2),
        (&[full, Recreate, full, Accept, Recreate], recreated, 4),
        (&[full, Recreate, full, Rollback(4)], recreated, 2),
        (&[full, Recreate, Rollback(2), full, Rollback(5)], None, 5),
        (&[full, Recreate, Rollback(2), Rollback(3)], recreated, 2),
        (&[full, Rollback(2), Recreate], recreated, 2),
        (&[full, Recreate, Accept, Own(0)], None, 5),
        (&[full, Recreate, AcceptAlways], recreated, 2),
        (&[full, Populate], None, 2),
        (&[full, Own(0), Populate, Rollback(3)], shrunk, 2),
        (&[Foreign(1000), Recreate, Own(0)], recreated, 2),
        (&[Foreign(1000), Recreate, Foreign(1000), Own(0)], None, 5),
        (&[full, Own(800), Own(0)], shrunk, 3),
        (&[full, Own(800), Own(0), Delete], missing, 3),
        (&[full, Own(800), Own(5), Recreate], recreated, 3),
        (&[full, Own(0), Own(500)], None, 4),
        (&[full, Own(0), Rollback(2)], None, 2),
        (&[full, Own(0), Rollback(2), Rollback(4)], shrunk, 2),
        (&[full, Own(0), Rollback(2), Own(0)], shrunk, 2),
        (&[Own(5), full, Rollback(2), Own(5)], None, 5),
        (&[full, Own(400), Own(5), Accept, Own(5)], None, 6),
        (&[full, Own(0), Accept, Own(300), Own(0)], shrunk, 5),
        (&[full, Own(50), Accept, Own(0)], shrunk, 3),
        (&[full, Own(0), AcceptAlways, full, Own(0)], None, 6),
    ];
    for (events, problem, day) in cases {
        let facts = after(events);
        let last_good = evaluate(&facts, at(20)).last_good.unwrap().started_at;
        assert_eq!(
            (kinds(&facts, at(20)).as_slice(), last_good),
            (problem.as_slice(), at(*day)),
            "{events:?}"
        );
    }
}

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
            created_at: at(1),
            last_run: Some(at(9)),
        }],
        last_success: Some((at(2), at(2))),
        ..Protection::default()
    });
    assert_eq!(kinds(&facts, at(15)), []);
    assert_eq!(kinds(&facts, at(16)), [Kind::Late]);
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
