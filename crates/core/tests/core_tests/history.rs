//! Tests which backup has a PVC's data, by simulating what backups and restores record.

use holdfast_core::health::{Facts, Kind, evaluate};
use holdfast_core::history::choice::choose;
use holdfast_core::history::{
    Backup, Entry, Lineage, LossKind, Origin, Provenance, PvcHistory, Request, Restored, Volume,
};
use jiff::{SignedDuration, Timestamp};

/// Something that happens to a PVC.
#[derive(Debug, Clone, Copy)]
pub enum Event {
    /// A backup of this size.
    Own(u64),
    /// The same, while no earlier backup is listed.
    BeforeScan(u64),
    /// A backup of this size that another tool took.
    Foreign(u64),
    Delete,
    Recreate,
    /// The PVC is created for a Restore that has recorded no lineage.
    Populate,
    /// A new PVC is bound to the volume that was created on this day.
    Rebind(u8),
    /// A restore of the backup of this day. On the day of a restore, of its empty safety backup.
    Rollback(u8),
    Accept,
    AcceptAlways,
    /// The backup of this day is deleted.
    Prune(u8),
    /// Retention runs with `keepLatest: 1`.
    Retain,
    /// Everything but the repository is lost.
    LoseCluster,
}
use Event::{
    Accept, AcceptAlways, BeforeScan, Delete, Foreign, LoseCluster, Own, Populate, Prune, Rebind, Recreate,
    Retain, Rollback,
};

/// The first day is a Sunday.
pub fn at(day: u8) -> Timestamp {
    "2026-02-28T02:00:00Z".parse::<Timestamp>().unwrap() + SignedDuration::from_hours(24 * i64::from(day))
}

fn new_pvc(day: u8, volume_day: u8, event: Event) -> Volume {
    let id = format!("pv-{volume_day}");
    let provenance = Provenance {
        pvc_uid: format!("pvc-{day}"),
        volume_uid: Some(id.clone()),
        lineage: (!matches!(event, Populate)).then(|| Lineage {
            id,
            began_at: at(day),
        }),
        is_preexisting: matches!(event, Rebind(_)),
        ..Provenance::default()
    };
    Volume {
        created_at: at(day),
        provenance,
        ..Volume::default()
    }
}

fn take_backup(facts: &Facts, day: u8, bytes: u64) -> Backup {
    let record = facts.history(at(day)).record_backup().unwrap();
    assert_eq!(Provenance::parse(&record.to_string()).as_ref(), Some(&record));
    Backup {
        name: day.to_string(),
        id: day.to_string().into(),
        started_at: at(day),
        ended_at: at(day),
        bytes: Some(bytes),
        provenance: Some(record),
        ..Backup::default()
    }
}

/// The PVC is created on day 1. One event happens on each later day.
pub fn after(events: &[Event]) -> Facts {
    let mut facts = Facts::default();
    let mut safety_backups = Vec::new();
    for (day, &event) in (1..).zip([Recreate].iter().chain(events)) {
        let now = at(day);
        let history = facts.history(now);
        match event {
            Own(bytes) => facts.backups.push(take_backup(&facts, day, bytes)),
            BeforeScan(bytes) => {
                let unlisted = Facts {
                    volume: facts.volume.clone(),
                    ..Facts::default()
                };
                facts.backups.push(take_backup(&unlisted, day, bytes));
            }
            Foreign(bytes) => facts.backups.push(Backup {
                origin: Origin::OtherTool,
                provenance: None,
                ..take_backup(&facts, day, bytes)
            }),
            Delete => (facts.volume, facts.missing_since) = (None, Some(now)),
            Recreate | Populate => facts.volume = Some(new_pvc(day, day, event)),
            Rebind(volume_day) => facts.volume = Some(new_pvc(day, volume_day, event)),
            Rollback(from) => {
                safety_backups.push(take_backup(&facts, day, 0));
                let mut all = facts.backups.iter().chain(&safety_backups);
                let backup = all.find(|backup| backup.started_at == at(from)).unwrap();
                let restored = Restored {
                    at: now,
                    backup_started_at: at(from),
                    bytes: backup.bytes,
                };
                let record = &mut facts.volume.as_mut().unwrap().provenance;
                *record = history
                    .record_restore(restored, backup.provenance.as_ref(), record.lineage.is_some())
                    .unwrap();
            }
            Accept => facts.accepted_before = evaluate(&facts, now).problems[0].accept_with,
            AcceptAlways => facts.volume.as_mut().unwrap().size_varies = Some(true),
            Prune(of) => facts.backups.retain(|backup| backup.started_at != at(of)),
            Retain => {
                let exempt = history.exemptions();
                facts.backups.retain(|backup| {
                    exempt.reasons.contains_key(&backup.id) || history.newest() == Some(backup)
                });
                facts.sizes = exempt.sizes;
            }
            LoseCluster => {
                facts = Facts {
                    backups: facts.backups,
                    ..Facts::default()
                }
            }
        }
    }
    facts
}

pub fn kinds(facts: &Facts, now: Timestamp) -> Vec<Kind> {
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
        (&[full, Own(5), AcceptAlways, Own(5), Delete], missing, 5),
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
        (&[full, Recreate, Rollback(2), Rollback(4)], recreated, 2),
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
        (&[full, Own(0), full, Own(300)], shrunk, 4),
        (&[full, Own(0), Retain, Prune(2), full, Own(300)], shrunk, 6),
        (&[full, Own(0), Retain, Prune(2), Own(300)], None, 6),
        (&[full, Own(0), Rollback(2)], None, 2),
        (&[full, Own(0), Rollback(2), Rollback(4)], shrunk, 2),
        (&[full, Own(0), Rollback(2), Own(0)], shrunk, 2),
        (&[Own(5), full, Rollback(2), Own(5)], None, 5),
        (&[full, Own(400), Own(5), Accept, Own(5)], None, 6),
        (&[full, Own(0), Accept, Own(300), Own(0)], shrunk, 5),
        (&[full, Own(50), Accept, Own(0)], shrunk, 3),
        (&[full, Own(0), AcceptAlways, full, Own(0)], None, 6),
        // A restore of the newer data ends nothing.
        (&[full, Recreate, full, Populate, Rollback(4), full], recreated, 2),
        (&[full, Recreate, full, Populate, Rollback(4), Accept], None, 4),
        (&[full, Recreate, full, Populate, full, Prune(4)], recreated, 2),
        (&[full, Recreate, BeforeScan(900), LoseCluster], missing, 2),
        (&[Foreign(1000), Recreate, BeforeScan(900), Populate, Rollback(4), full, Prune(4)], recreated, 2),
        // Several losses.
        (&[full, Recreate, full, Recreate, full, Rollback(2)], recreated, 4),
        (&[full, Recreate, full, Recreate, full, Rollback(2), Accept], None, 2),
        (&[full, Recreate, full, Recreate, full, Rebind(1), full, Prune(6)], recreated, 4),
        (&[full, Recreate, full, Rollback(2), Recreate, Rollback(2)], recreated, 4),
        (&[full, Recreate, full, Rollback(2), Delete, Accept, Recreate], None, 4),
        (&[full, Recreate, Accept, full, Rollback(2), Recreate], recreated, 5),
        (&[full, Recreate, full, Recreate, full, Rollback(4)], recreated, 2),
        (&[full, Recreate, Accept, full, Recreate, Rollback(2)], recreated, 5),
        (&[full, Recreate, Accept, full, Rollback(2)], None, 2),
        (&[full, Recreate, Rollback(2), full, Rollback(4)], recreated, 5),
        (&[full, Recreate, Rollback(2), full, Rollback(4), Accept], None, 5),
        // The same volume under another PVC.
        (&[full, Rebind(1), BeforeScan(1000)], None, 4),
        (&[full, Rebind(1), Own(0)], shrunk, 2),
        (&[full, Populate, Rollback(2), full, Rebind(3)], None, 5),
        (&[full, Recreate, full, Rebind(1)], None, 2),
        (&[full, Recreate, full, Rebind(3)], recreated, 2),
        // A recovery reopens no old loss.
        (&[full, Recreate, full, Rebind(1), full, LoseCluster], missing, 6),
        (&[full, Recreate, Accept, full, LoseCluster], missing, 5),
        (&[full, Own(5), Accept, Own(5), LoseCluster], missing, 5),
        (&[full, Recreate, full, Rollback(2), full, Populate, Rollback(6), full, Prune(6), LoseCluster], missing, 9),
        (&[Own(5), full, Rollback(2), Own(5), Own(5), LoseCluster, Populate, Rollback(6), Own(5)], None, 10),
        (&[Foreign(1000), full, LoseCluster, Populate, Rollback(3), full, Prune(3)], None, 7),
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
fn loss_is_uncertain_without_a_record_or_on_an_unknown_volume() {
    for (events, kind) in [
        (&[Own(9), Recreate][..], LossKind::Recreated),
        (&[Populate, Own(9), Recreate], LossKind::Recreated),
        (&[Foreign(9), Recreate], LossKind::Uncertain),
        (&[Own(9), Rebind(0)], LossKind::Uncertain),
        (&[Own(9), Rebind(0), Own(9), LoseCluster], LossKind::Uncertain),
    ] {
        assert_eq!(after(events).history(at(20)).losses()[0].kind, kind, "{events:?}");
    }
}

#[test]
fn backup_after_an_open_loss_is_one_of_two_candidates() {
    let reinstalled = [Own(300), Recreate, Own(200)];
    // The further events, the day of `as_of`, and the answer.
    for (events, as_of, expected) in [
        (&[][..], None, "2 or 4"),
        (&[], Some(4), "2 or 4"),
        (&[], Some(3), "2"),
        (&[], Some(1), ""),
        (&[Delete], None, "2 or 4"),
        (&[Accept], None, "4"),
        (&[Rollback(2)], None, "2"),
        (&[Rollback(2), Delete], None, "2 or 4"),
        (&[Rollback(2), Own(300), Delete], None, "6"),
        (&[Recreate, Rollback(2)], None, "2"),
        (&[Accept, Own(5), Rollback(4)], None, "4"),
        (&[Rollback(2)], Some(4), "4"),
        (&[Prune(2)], None, "4"),
    ] {
        let data = after(&[&reinstalled, events].concat()).history(at(20));
        let entries = data.backups().iter().map(|backup| Entry {
            backup: backup.clone(),
            run: backup.id.to_string(),
            ..Entry::default()
        });
        let history = PvcHistory {
            pvc: String::new(),
            entries: entries.collect(),
            policies: Vec::new(),
            data,
            is_of_other_volume: false,
        };

        let request = Request {
            at: as_of.map(at),
            ..Request::default()
        };
        let choice = choose(&[&history], &request);
        let doubts = choice.doubts.iter().take(1).map(|doubt| &doubt.backup);
        let runs: Vec<_> = doubts
            .chain(choice.run.values())
            .map(|entry| entry.run.as_str())
            .collect();
        assert_eq!(runs.join(" or "), expected, "{events:?} {as_of:?}");
    }
}

/// The sizes of the backups that remain if retention runs after each event.
fn retained(events: &[Event]) -> Vec<u64> {
    let events: Vec<_> = events.iter().flat_map(|event| [*event, Retain]).collect();
    after(&events)
        .backups
        .iter()
        .filter_map(|backup| backup.bytes)
        .collect()
}

#[test]
fn retention_keeps_the_backup_before_every_loss() {
    let sizes = [30, 20, 90, 40, 50, 60];
    assert_eq!(
        retained(&sizes.map(|bytes| [Recreate, Own(bytes)]).concat()),
        sizes
    );
    assert_eq!(
        retained(&[Own(900), Own(5), Recreate, Own(800), Own(0), Own(1)]),
        [900, 5, 800, 1]
    );
}

#[test]
fn accepted_loss_stays_exempt_whatever_follows() {
    let recreated = [30, 40, 50].map(|bytes| [Recreate, Own(bytes)]).concat();
    let regrown = vec![Own(900); 20];
    let varying = [vec![AcceptAlways], vec![Own(20); 20]].concat();
    let restored = [vec![Rollback(2)], vec![Own(800); 20]].concat();
    for loss in [Recreate, Own(1)] {
        for later in [&recreated, &regrown, &varying, &restored] {
            let events = [&[Own(999), loss, Accept, Own(20)], &later[..]].concat();
            assert_eq!(retained(&events)[0], 999, "{events:?}");
        }
    }

    // The second backup is not a tenth of the first, but the volume has lost its data.
    let halved = [Own(1000), Own(0), Own(900), Own(300), Accept];
    assert_eq!(
        retained(&[&halved[..], &[Own(300); 20]].concat()),
        [1000, 900, 300]
    );
}

#[test]
fn expected_loss_is_exempt_for_thirty_days() {
    for loss in [Recreate, Own(1)] {
        // Each event and each run of retention takes a day.
        let after_backups =
            |count| retained(&[vec![AcceptAlways, Own(900), loss], vec![Own(2); count]].concat());
        assert_eq!(
            (after_backups(14), after_backups(15)),
            (vec![900, 2], vec![2]),
            "{loss:?}"
        );
    }
}

#[test]
fn varying_size_outlasts_the_pvc_until_its_label_is_removed() {
    let inherited = [AcceptAlways, Own(9), Recreate, Accept, Own(900), Own(900), Own(1)];
    assert_eq!(kinds(&after(&inherited), at(20)), []);

    for (events, label) in [(&inherited[..6], Some(false)), (&[AcceptAlways, Own(900)], None)] {
        let mut facts = after(events);
        facts.volume.as_mut().unwrap().size_varies = label;
        facts.backups.push(take_backup(&facts, 10, 1));
        assert_eq!(kinds(&facts, at(20)), [Kind::Shrunk], "{events:?}");
    }
}

#[test]
fn both_candidates_are_exempt_until_a_week_after_the_lost_data_is_restored() {
    let remaining = |restored_day, later_backups| {
        let restored = vec![Own(300), Recreate, Own(200), Rollback(restored_day)];
        retained(&[restored, vec![Own(250); later_backups]].concat())
    };
    assert_eq!(remaining(2, 2), [300, 200, 250]);
    assert_eq!(remaining(2, 4), [250]);
    assert_eq!(remaining(6, 20), [300, 250]);
    let without_later_backup = [vec![Own(300), Recreate, Own(200), Rollback(2)], vec![Retain; 10]];
    assert_eq!(retained(&without_later_backup.concat()), [300, 200]);
}

#[test]
fn loss_that_a_restore_passes_over_stays_exempt() {
    let restored = vec![Own(300), Recreate, Own(900), Recreate, Rollback(2)];
    assert_eq!(retained(&[restored, vec![Own(250); 20]].concat()), [900, 250]);
}

#[test]
fn forged_record_gives_up_no_later_backup() {
    let mut facts = after(&[Own(9), Own(9), Recreate]);
    let record = facts.backups[0].provenance.as_mut().unwrap();
    record.accepted_before = Some(Timestamp::MAX);
    record.given_up.insert("pv-1".to_owned(), Timestamp::MAX);
    assert_eq!(kinds(&facts, at(20)), [Kind::Recreated]);
}

#[test]
fn malformed_or_oversized_record_is_not_read() {
    let many = Provenance {
        pvc_uid: "a".to_owned(),
        given_up: (0..17).map(|id: u8| (id.to_string(), at(1))).collect(),
        ..Provenance::default()
    };
    for text in [
        "",
        r#"{"volumeUid":"a"}"#,
        r#"{"pvcUid":"$(reboot)"}"#,
        r#"{"pvcUid":"a","lineage":{"id":"b"}}"#,
        &format!(r#"{{"pvcUid":"{:064}"}}"#, 0),
    ] {
        assert_eq!(Provenance::parse(text), None, "{text}");
    }
    for text in [
        r#"{"pvcUid":"a","future":1}"#,
        r#"{"pvcUid":"a","policy":"$(reboot)"}"#,
        &many.to_string(),
    ] {
        assert_eq!(Provenance::parse(text).unwrap().to_string(), r#"{"pvcUid":"a"}"#);
    }
}
