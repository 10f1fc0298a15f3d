//! Runs each random history twice, as the plugin's property of the same name does with the real reconcilers. That takes
//! seconds for one history, so only this model can try many thousands.

use super::source::Source;
use holdfast_core::history::Backup;
use holdfast_core::retention::Keep;
use jiff::SignedDuration;
use proptest::prelude::*;
use proptest::sample::select;
use std::collections::BTreeSet;
use std::mem::take;

const HOURS_4: SignedDuration = SignedDuration::from_hours(4);
const WEEK: SignedDuration = SignedDuration::from_hours(7 * 24);

#[derive(Debug, Clone, Copy)]
enum Event {
    None,
    Pin,
    RecreatePvc,
    Accept,
}

/// The policy is deleted, and applied again. It adopts all backups, including those in the bin.
#[derive(Debug, Clone, Copy)]
struct Disturbance {
    /// The next backup precedes the adoption.
    is_late: bool,
    /// The rules keep one backup until the next backup is taken.
    has_mistake: bool,
}

type Period = (Event, u64, Option<Disturbance>);

fn keep(latest: u32, daily: Option<u32>) -> Keep {
    Keep {
        latest: Some(latest),
        daily,
        ..Keep::default()
    }
}

fn back_up_after(disturbance: Disturbance, source: &mut Source, name: &str, bytes: u64) {
    let rules = source.keep;
    if disturbance.has_mistake {
        source.keep = keep(1, None);
    }
    let mut found: Vec<Backup> = take(&mut source.managed);
    found.extend(take(&mut source.bin).into_iter().map(|(backup, _)| backup));

    if disturbance.is_late {
        let journal = take(&mut source.sizes);
        source.back_up(name, bytes);
        source.run_retention();
        for (lineage, sizes) in journal {
            let own = source.sizes.entry(lineage).or_default();
            own.recent.clear();
            own.merge(sizes);
        }
    }
    source.managed.extend(found);
    source.run_retention();
    if !disturbance.is_late {
        source.back_up(name, bytes);
        source.run_retention();
    }
    source.keep = rules;
}

/// The backups that are kept in the end, and those that the open losses name. Removes each acceptance that finds no loss,
/// because an acceptance in only the second run would be another history.
fn run(keep: Keep, periods: &mut [Period], is_disturbed: bool) -> [BTreeSet<String>; 2] {
    let mut source = Source {
        keep,
        ..Source::default()
    };
    source.recreate();
    source.now += HOURS_4;
    source.back_up("0", 4096);
    source.run_retention();

    for (index, &mut (ref mut event, bytes, disturbance)) in periods.iter_mut().enumerate() {
        source.now += HOURS_4;
        match event {
            Event::None => {}
            Event::Pin => _ = source.pinned.insert(index.to_string()),
            Event::RecreatePvc => source.recreate(),
            Event::Accept if source.history().losses().is_empty() => *event = Event::None,
            Event::Accept => source.accepted_before = Some(source.history().acceptance()),
        }
        source.run_retention();

        source.now += HOURS_4;
        let name = (index + 1).to_string();
        match disturbance {
            Some(disturbance) if is_disturbed => back_up_after(disturbance, &mut source, &name, bytes),
            Some(_) | None => source.back_up(&name, bytes),
        }
        source.run_retention();
    }

    source.now += WEEK;
    source.run_retention();
    let history = source.history();
    let losses = history.losses().iter().map(|loss| loss.backup.name.clone());
    [source.names(), losses.collect()]
}

fn check(cases: u32) {
    let events = prop_oneof![
        6 => Just(Event::None),
        2 => Just(Event::Pin),
        1 => Just(Event::RecreatePvc),
        1 => Just(Event::Accept),
    ];
    let disturbances =
        any::<[bool; 2]>().prop_map(|[is_late, has_mistake]| Disturbance { is_late, has_mistake });
    let periods = (
        events,
        select(vec![4096, 4096, 1024, 1024, 1]),
        prop::option::weighted(0.4, disturbances),
    );
    let rules = select(vec![keep(1, None), keep(3, None), keep(2, Some(4))]);
    let config = ProptestConfig {
        cases,
        failure_persistence: None,
        ..ProptestConfig::default()
    };

    proptest!(config, |(keep in rules, mut periods in prop::collection::vec(periods, 5..13))| {
        let [[kept, losses], [still_kept, still_lost]] = [false, true].map(|is_disturbed| run(keep, &mut periods, is_disturbed));
        prop_assert!(still_kept.is_superset(&kept), "a backup is lost: {still_kept:?} instead of {kept:?}");
        prop_assert!(still_lost.is_superset(&losses), "a loss has ended: {still_lost:?} instead of {losses:?}");
    });
}

#[test]
fn applying_a_policy_again_loses_no_backup_and_ends_no_loss() {
    check(200);
}

#[test]
#[ignore = "slow"]
fn applying_a_policy_again_loses_nothing_in_many_histories() {
    check(25_000);
}
