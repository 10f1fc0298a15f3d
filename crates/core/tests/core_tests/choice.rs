//! Tests which run a command takes from the histories of PVCs, and that it never passes over a newer backup in silence.

use holdfast_core::history::choice::{Choice, DoubtKind, choose};
use holdfast_core::history::{
    Backup, Entry, History, Lineage, Origin, Place, Provenance, PvcHistory, Request, Restored,
};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use crate::history::at;

/// The backup `PVC-DAY`, which this cluster's policy took in the run of that day.
fn entry(pvc: &str, day: u8, policy: &str, policy_pvcs: usize) -> Entry {
    let name = format!("{pvc}-{day}");
    let provenance = Provenance {
        pvc_uid: pvc.to_owned(),
        policy_pvcs: Some(policy_pvcs),
        ..Provenance::default()
    };
    Entry {
        backup: Backup {
            id: name.as_str().into(),
            name,
            started_at: at(day),
            ended_at: at(day),
            bytes: Some(1 << 30),
            provenance: Some(provenance),
            ..Backup::default()
        },
        pvc: pvc.to_owned(),
        policy: policy.to_owned(),
        identity: format!("{policy}@shop"),
        run: day.to_string(),
        repository: "nas".to_owned(),
        ..Entry::default()
    }
}

/// The history of a missing PVC, which these policies back up.
fn history(pvc: &str, all: &[Entry], policies: &[&str]) -> PvcHistory {
    let entries: Vec<_> = all.iter().filter(|entry| entry.pvc == pvc).cloned().collect();
    let available = entries.iter().filter(|entry| entry.place() == Place::Available);
    PvcHistory {
        pvc: pvc.to_owned(),
        data: History::of_listing(available.map(|entry| entry.backup.clone()).collect()),
        entries,
        policies: policies.iter().map(|name| (*name).to_owned()).collect(),
        is_of_other_volume: false,
    }
}

fn choose_by(all: &[Entry], pvcs: &[&str], day: Option<u8>) -> Choice {
    let histories: Vec<_> = pvcs.iter().map(|pvc| history(pvc, all, &["app"])).collect();
    let request = Request {
        at: day.map(at),
        ..Request::default()
    };
    choose(&histories.iter().collect::<Vec<_>>(), &request)
}

fn names<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Vec<&'a str> {
    entries
        .into_iter()
        .map(|entry| entry.backup.name.as_str())
        .collect()
}

#[test]
fn pvcs_get_one_run_that_has_every_pvc_of_its_time() {
    let mut all = [("db", 1, 1), ("db", 3, 2), ("web", 4, 2), ("db", 5, 2)]
        .map(|(pvc, day, count)| entry(pvc, day, "app", count));
    all[2].run = all[1].run.clone();

    let newest = choose_by(&all, &["db", "web"], None);
    assert_eq!(names(newest.run.values()), ["db-3", "web-4"]);
    assert_eq!(names(&newest.of_partial_runs), ["db-5"]);
    for (pvcs, day, expected) in [
        (&["db"][..], None, &["db-5"][..]),
        (&["db", "web"], Some(3), &["db-3", "web-4"]),
        (&["db", "web"], Some(2), &["db-1"]),
        (&["web"], Some(2), &[]),
    ] {
        assert_eq!(names(choose_by(&all, pvcs, day).run.values()), expected);
    }
}

#[test]
fn incomplete_run_is_passed_over_only_for_a_run_that_has_more() {
    // The policy gains `web` and `pending` after its first run. Only the third run backs up `web`.
    let all = [
        ("db", 1, 1),
        ("db", 2, 3),
        ("db", 3, 3),
        ("web", 3, 3),
        ("db", 4, 3),
    ]
    .map(|(pvc, day, count)| entry(pvc, day, "app", count));

    for (day, expected) in [(1, "1"), (2, "2"), (3, "3"), (4, "3")] {
        let choice = choose_by(&all, &["db", "web", "pending"], Some(day));
        assert_eq!(
            (choice.run["db"].run.as_str(), choice.is_mixed),
            (expected, false)
        );
    }
}

#[test]
fn backups_of_policies_that_were_merged_are_not_taken_for_one_run() {
    let all = [entry("db", 1, "first", 1), entry("web", 2, "second", 1)];
    let choice = choose_by(&all, &["db", "web"], None);
    assert_eq!(
        (names(choice.run.values()), choice.is_mixed),
        (vec!["db-1", "web-2"], true)
    );
}

#[test]
fn copy_in_a_second_repository_is_no_newer_backup() {
    let mut all = [1, 2].map(|day| entry("db", day, "app", 1));
    all[0].is_in_first_repository = true;
    all[1].run = all[0].run.clone();
    all[1].repository = "archive".to_owned();

    for place in [Place::Available, Place::InBin] {
        all[1].backup.standing.place = place;
        let choice = choose_by(&all, &["db"], None);
        assert_eq!(
            (names(choice.run.values()), choice.doubts.len()),
            (vec!["db-1"], 0)
        );
    }
}

#[test]
fn other_cluster_is_a_doubt_unless_it_only_rehearsed_a_week_ago() {
    /// A backup of a volume that began on day 0, or of a copy that was restored on one day from the backup of another.
    fn of_volume(day: u8, restored: Option<(u8, u8)>) -> Entry {
        let mut entry = entry("db", day, "app", 1);
        let record = entry.backup.provenance.as_mut().unwrap();
        record.pvc_uid = if restored.is_some() { "copy" } else { "db" }.to_owned();
        record.lineage = Some(Lineage {
            id: "db".to_owned(),
            began_at: at(0),
        });
        record.restored = restored.map(|(day, from)| Restored {
            at: at(day),
            backup_started_at: at(from),
            bytes: None,
        });
        entry
    }

    let copy = Some((3, 2));
    let late_copy = Some((9, 5));
    for (situation, ours, our_restore, theirs, their_restore, is_doubt) in [
        ("rehearsal", &[5, 17][..], None, &[10][..], late_copy, false),
        ("recent rehearsal", &[5, 16], None, &[10], late_copy, true),
        (
            "rehearsal that continued",
            &[5, 20],
            None,
            &[10, 15],
            late_copy,
            true,
        ),
        (
            "rehearsal after a restore of our own backup",
            &[2, 5, 20],
            copy,
            &[10],
            late_copy,
            false,
        ),
        (
            "the same, after that backup was pruned",
            &[5, 20],
            copy,
            &[10],
            late_copy,
            false,
        ),
        ("migration", &[5, 20], copy, &[2, 10], None, true),
        (
            "migration without a restore",
            &[5, 20],
            None,
            &[2, 10],
            None,
            true,
        ),
        (
            "migration of which only the final backup is left",
            &[5, 20],
            copy,
            &[10],
            None,
            true,
        ),
        (
            "the same, from a cluster that was itself recovered",
            &[5, 20],
            copy,
            &[10],
            Some((1, 0)),
            true,
        ),
    ] {
        let mut all: Vec<_> = ours.iter().map(|day| of_volume(*day, our_restore)).collect();
        all.extend(theirs.iter().map(|day| {
            let mut entry = of_volume(*day, their_restore);
            entry.backup.origin = Origin::OtherCluster;
            entry.cluster = Some("other".to_owned());
            entry
        }));
        all.sort_by_key(Entry::started_at);

        let doubts = choose_by(&all, &["db"], None).doubts;
        let kinds: Vec<_> = doubts.iter().map(|doubt| doubt.kind).collect();
        assert_eq!(
            kinds == [DoubtKind::OtherCluster],
            is_doubt,
            "{situation}: {kinds:?}"
        );
    }
}

/// What happens to an application with two PVCs on one day.
#[derive(Debug, Clone, Copy)]
enum Event {
    Backup,
    /// The backup of the second PVC fails.
    PartialBackup,
    /// The policy gets its other name, so a second rename reverts the first.
    Rename,
    /// Both PVCs are created again, empty.
    Loss,
    /// The newest run of this cluster goes to the recycle bin.
    Delete,
    /// The repository of the newest run is disconnected.
    Disconnect,
    SecondPolicy,
    SecondCluster,
}

const PVCS: [&str; 2] = ["db", "web"];

/// The backups after the events, and the present name of the policy.
fn play(events: &[Event]) -> (Vec<Entry>, &'static str) {
    let mut all = Vec::<Entry>::new();
    let mut policy = "app";
    let mut lineage = Lineage {
        id: "0".to_owned(),
        began_at: at(0),
    };

    for (day, event) in (1..).zip(events) {
        let run = |policy: &str| {
            PVCS.map(|pvc| {
                let mut entry = entry(pvc, day, policy, PVCS.len());
                let record = entry.backup.provenance.as_mut().unwrap();
                record.pvc_uid = lineage.id.clone();
                record.lineage = Some(lineage.clone());
                entry
            })
        };

        match event {
            Event::Backup => all.extend(run(policy)),
            Event::PartialBackup => all.extend(run(policy).into_iter().take(1)),
            Event::SecondPolicy => all.extend(run("hourly")),
            Event::SecondCluster => all.extend(run(policy).map(|mut entry| {
                entry.backup.origin = Origin::OtherCluster;
                entry.cluster = Some("other".to_owned());
                entry
            })),
            Event::Rename => policy = if policy == "app" { "docs" } else { "app" },
            Event::Loss => {
                lineage = Lineage {
                    id: day.to_string(),
                    began_at: at(day),
                }
            }
            Event::Delete | Event::Disconnect => {
                let newest = all
                    .iter()
                    .rfind(|entry| entry.cluster.is_none())
                    .map(|entry| entry.run.clone());
                for entry in all.iter_mut().filter(|entry| Some(&entry.run) == newest.as_ref()) {
                    entry.backup.standing.place = if matches!(event, Event::Delete) {
                        Place::InBin
                    } else {
                        Place::Unreachable
                    };
                }
            }
        }
    }
    (all, policy)
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let event = prop_oneof![
        4 => Just(Event::Backup),
        1 => Just(Event::PartialBackup),
        2 => Just(Event::Rename),
        1 => Just(Event::Loss),
        1 => Just(Event::Delete),
        1 => Just(Event::Disconnect),
        1 => Just(Event::SecondPolicy),
        1 => Just(Event::SecondCluster),
    ];
    vec(event, 1..14)
}

proptest! {
    #[test]
    fn no_choice_passes_over_a_newer_backup_or_a_loss_in_silence(
        events in events(),
        day in option::of(1..14_u8),
        names_policy: bool,
    ) {
        let (all, policy) = play(&events);
        let histories = PVCS.map(|pvc| history(pvc, &all, &[policy, "hourly"]));
        let request = Request { policy: names_policy.then_some(policy), at: day.map(at), ..Request::default() };
        let choice = choose(&histories.each_ref(), &request);

        for history in &histories {
            let counts = |entry: &&Entry| {
                day.is_none_or(|day| entry.started_at() <= at(day)) && !(names_policy && entry.policy == "hourly")
            };
            let doubts = choice.doubts.iter().map(|doubt| &doubt.backup);
            let named: Vec<_> = doubts.chain(&choice.of_partial_runs).chain(choice.run.values()).collect();
            if let Some(newest) = history.entries.iter().rfind(counts) {
                prop_assert!(named.contains(&newest), "{newest} is not named in {choice:#?}");
            }

            let Some(chosen) = choice.run.get(&history.pvc) else { continue };
            prop_assert!(counts(&chosen) && chosen.place() == Place::Available);
            for loss in history.data.losses().iter().filter(|loss| loss.backup.started_at < chosen.started_at()) {
                prop_assert!(named.iter().any(|entry| entry.backup == loss.backup));
            }
        }

        for doubt in &choice.doubts {
            let alternative = doubt.alternative(&histories.each_ref(), &choice.run);
            prop_assert_eq!(&alternative[&doubt.backup.pvc], &doubt.backup);
        }
    }

    #[test]
    fn policy_and_its_pvcs_give_the_same_run_and_doubts(mut events in events(), day in option::of(1..14_u8)) {
        events.retain(|event| !matches!(event, Event::SecondPolicy));
        let (all, policy) = play(&events);
        let histories = PVCS.map(|pvc| history(pvc, &all, &[policy]));
        let request = Request { at: day.map(at), ..Request::default() };

        let by_policy = choose(&histories.each_ref(), &Request { policy: Some(policy), ..request });
        prop_assert_eq!(by_policy, choose(&histories.each_ref(), &request));
    }

    #[test]
    fn renames_and_a_second_policy_cause_no_doubt(mut events in events(), day in option::of(1..14_u8), names_policy: bool) {
        events.retain(|event| matches!(event, Event::Backup | Event::Rename | Event::SecondPolicy));
        let (all, policy) = play(&events);
        let histories = PVCS.map(|pvc| history(pvc, &all, &[policy, "hourly"]));
        let request = Request { policy: names_policy.then_some(policy), at: day.map(at), ..Request::default() };

        let kinds: Vec<DoubtKind> = choose(&histories.each_ref(), &request).doubts.iter().map(|doubt| doubt.kind).collect();
        prop_assert_eq!(kinds, []);
    }
}
