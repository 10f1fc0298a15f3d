//! Model check of the snapshot deletion controller's safety invariants (`docs/design.md#invariants`, numbers
//! 1 to 4).
//!
//! The checker explores every interleaving of deletions, acknowledgements, threshold edits, schedule
//! recreation, stale caches, crashes, writes from a former leader, killed Jobs and deletions that the engine
//! loses. It uses the real decision function; the controller's write order is modeled in [`reconcile`] and
//! [`writes`]. Further tests show that injected bugs and violated assumptions are detected.

#![allow(clippy::disallowed_types, reason = "the model check reports its duration")]

mod bin;
mod bugs;
mod drain;
mod facts;
mod model;
mod mover;
mod oracle;
mod plan;
mod properties;
mod reconcile;
mod state;
mod users;
mod watch;
mod writes;

use model::{Bug, Clearing, Model};
use state::{Budget, Mask};
use stateright::{Checker, HasDiscoveries, Model as _};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Instant;

/// Minimum number of states in the largest scenario.
const MIN_STATES: usize = 1_000_000;

fn budget(user_actions: u8, crashes: u8, faults: u8, stale: u8) -> Budget {
    Budget {
        user_actions,
        crashes,
        faults,
        stale,
    }
}

fn with(mut model: Model, change: impl FnOnce(&mut Model)) -> Model {
    change(&mut model);
    model
}

/// Explores a scenario fully, adds the reached `sometimes` properties to `possible` and returns the state
/// count.
fn explore(name: &str, model: Model, possible: &mut BTreeSet<&'static str>) -> usize {
    let started = Instant::now();
    let seen = model.seen.clone();
    let checker = model.checker().threads(2).spawn_bfs().join();
    let states = checker.unique_state_count();
    println!(
        "model check: {name}: {states} distinct states, depth {}, {:.1} s; {} conflicts, {} batches \
         stopped by preflight, {} states drained",
        checker.max_depth(),
        started.elapsed().as_secs_f64(),
        seen.conflicts.load(Ordering::Relaxed),
        seen.disproven.load(Ordering::Relaxed),
        seen.drained.load(Ordering::Relaxed),
    );
    assert!(checker.is_done(), "{name} was not fully explored");
    for (property, path) in checker.discoveries() {
        assert!(
            !property.starts_with(char::is_numeric),
            "{name}: broken: {property}: {:?}",
            path.into_actions()
        );
        possible.insert(property);
    }
    states
}

/// Returns a counterexample for the invariant with this number.
fn counterexample(model: Model, invariant: char) -> Option<String> {
    let properties = model.properties().into_iter().map(|property| property.name);
    let wanted: BTreeSet<&'static str> = properties.filter(|name| name.starts_with(invariant)).collect();
    let checker = model
        .checker()
        .finish_when(HasDiscoveries::AnyOf(wanted.clone()))
        .spawn_bfs()
        .join();
    let mut discoveries = checker.discoveries().into_iter();
    let (_, path) = discoveries.find(|(name, _)| wanted.contains(name))?;
    Some(format!("{:?}", path.into_actions()))
}

/// Small initial states: the Snapshots that are terminating, and those that may be deleted later.
const INITIAL_STATES: [(Mask, Mask); 5] = [
    (0b0010, 0b0001),
    (0b1100, 0),
    (0b0000, 0b1000),
    (0b0110, 0b0001),
    (0b0101, 0b1000),
];

fn any_counterexample(invariant: char, change: impl Fn(&mut Model)) -> Option<String> {
    INITIAL_STATES.into_iter().find_map(|(deleting, deletable)| {
        let model = Model::new(deleting, deletable, budget(1, 0, 1, 0));
        counterexample(with(model, &change), invariant)
    })
}

#[test]
fn invariants_1_to_4_hold_over_a_million_states() {
    let plain = Model::new;
    let prunes = |model| with(model, |m| m.user_actions.prune = true);
    let scenarios = [
        (
            "user actions and mover faults",
            // Other scenarios cover threshold edits.
            with(plain(0b0000, 0b1111, budget(1, 0, 1, 0)), |m| {
                m.user_actions.threshold = false
            }),
        ),
        (
            "two user actions in a growing wave",
            plain(0b0111, 0b1000, budget(2, 0, 0, 0)),
        ),
        (
            "a wave, a crash, a mover that dies",
            plain(0b1111, 0, budget(1, 1, 1, 0)),
        ),
        (
            "a crash in a growing wave",
            plain(0b0011, 0b0100, budget(1, 1, 0, 0)),
        ),
        (
            "stale caches and a failover",
            plain(0b0010, 0b0100, budget(1, 1, 0, 1)),
        ),
        (
            "prunes during a wave",
            prunes(plain(0b1010, 0b0101, budget(1, 0, 0, 0))),
        ),
        (
            "prunes and a crash",
            prunes(plain(0b1010, 0b0101, budget(0, 1, 0, 0))),
        ),
        (
            "the API server's clock is ahead",
            with(plain(0b1100, 0b0011, budget(1, 0, 0, 0)), |m| m.skew = 1),
        ),
        (
            "the next leader's watches hang, and the latch is cleared after an uncached list",
            with(plain(0b1100, 0, budget(1, 1, 0, 2)), |m| {
                m.hangs = true;
                m.clearing = Clearing::AfterLiveList;
            }),
        ),
    ];
    let mut states = Vec::new();
    let mut possible = BTreeSet::new();
    for (name, model) in scenarios {
        states.push(explore(
            name,
            with(model, |m| m.drain_one_in = 1000),
            &mut possible,
        ));
    }
    let largest = states.iter().max().copied().unwrap_or_default();
    println!(
        "model check: {} distinct states in {} scenarios, {largest} in the largest",
        states.iter().sum::<usize>(),
        states.len()
    );
    assert!(largest >= MIN_STATES, "only {largest} distinct states");
    for property in properties::reachable() {
        assert!(possible.contains(property.name), "never: {}", property.name);
    }
}

#[test]
#[ignore = "slow"]
fn injected_rule_bugs_are_detected() {
    let mut found = 0;
    for (name, invariant, rule) in bugs::RULES.into_iter().chain(bugs::MORE) {
        let trace = any_counterexample(invariant, |model| {
            model.decide = rule;
            // This bug only breaks liveness, so drain every state.
            model.drain_one_in = u64::from(name.ends_with("is ignored"));
        });
        let trace = trace.unwrap_or_else(|| panic!("not found: {name}"));
        println!("model check: wrong rule: {name}: breaks invariant {invariant}: {trace}");
        found += 1;
    }
    println!("model check: {found} wrong rules, each found");
    assert!(bugs::RULES.len() >= 8);
}

/// Control: the scenarios that expose injected bugs pass without them.
#[test]
#[ignore = "slow"]
fn correct_rules_pass_bug_scenarios() {
    for (deleting, deletable) in INITIAL_STATES {
        let model = Model::new(deleting, deletable, budget(1, 0, 1, 0));
        let name = format!("control {deleting:04b} {deletable:04b}");
        explore(&name, with(model, |m| m.drain_one_in = 100), &mut BTreeSet::new());
    }
}

#[test]
#[ignore = "slow"]
fn injected_controller_bugs_are_detected() {
    for (bug, invariant) in [
        (Bug::NoPreflight, '1'),
        (Bug::NoBarrier, '1'),
        (Bug::BlindAssignment, '1'),
        (Bug::LatchNotRecorded, '0'),
        (Bug::NoReadBack, '4'),
    ] {
        let trace = any_counterexample(invariant, |model| model.bug = bug);
        let trace = trace.unwrap_or_else(|| panic!("not found: {bug:?}"));
        println!("model check: wrong order: {bug:?}: breaks invariant {invariant}: {trace}");
    }
}

/// After a crash, the new leader repeats the assignment.
#[test]
fn barrier_needs_a_write_that_changes_the_snapshot() {
    let model = || {
        with(Model::new(0b0010, 0b0001, budget(0, 1, 0, 1)), |m| {
            m.clock_max = 3
        })
    };
    assert_eq!(counterexample(model(), '1'), None);
    assert!(counterexample(with(model(), |m| m.bug = Bug::UnchangedWriteAsBarrier), '1').is_some());
}

/// Removing any assumption of the invariants yields a counterexample.
#[test]
#[ignore = "slow"]
fn each_assumption_is_necessary() {
    let late = with(Model::new(0b0001, 0b0010, budget(0, 1, 0, 0)), |m| {
        m.late_create = true;
        m.thresholds = [9, 9];
        m.clock_max = 3;
    });
    let hangs = with(Model::new(0b1100, 0, budget(1, 1, 0, 1)), |m| m.hangs = true);
    let appears = with(Model::new(0b0100, 0, budget(1, 0, 0, 0)), |m| m.appears = true);
    for (name, invariant, model) in [
        (
            "a guarded CREATE arrives before the next leader begins",
            '3',
            late,
        ),
        ("the next leader's watch of Snapshots does not hang", '2', hangs),
        (
            "all Snapshots with the same ID are known when a batch is submitted",
            '1',
            appears,
        ),
    ] {
        let trace = counterexample(model, invariant).unwrap_or_else(|| panic!("not needed: {name}"));
        println!("model check: without \"{name}\": breaks invariant {invariant}: {trace}");
    }
}
