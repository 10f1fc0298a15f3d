//! Property tests of quota accounting over random event sequences, with operator crashes between any two
//! writes.
//!
//! After each step they check invariants 7 to 9 of `docs/design.md` section 8: usage drops only with
//! evidence, equals a recount, and admission respects the limits. The simulation tracks the true state
//! independently of the code under test.

mod acts;
mod steps;
mod world;

use holdfast_core::quota::Reason;
use holdfast_core::quota::transitions::BackupFact;
use proptest::prelude::*;
use std::collections::BTreeSet;
use steps::{Step, step};
use world::World;

/// Coverage counters, which guard against vacuous runs.
#[derive(Debug, Default)]
struct Seen {
    admitted: usize,
    proofs: usize,
    reasons: BTreeSet<Reason>,
}

fn run_history(steps: Vec<Step>, seen: &mut Seen) {
    let mut world = World::default();
    for step in steps {
        world.step(step);
        world.check();
    }
    // After one full resync the ledger is stable, regardless of crashes.
    world.dies_after = None;
    world.resync();
    world.check();
    world.check_indexes();
    let before = world.written.clone();
    world.resync();
    assert_eq!(world.written, before, "a second resync changes nothing");
    for backup in world.backups.values() {
        assert!(
            world.ledger.of_backup(&backup.uid).next().is_some() || refuses(&world, backup),
            "{backup:?} is not recorded"
        );
    }
    seen.admitted += world.admitted;
    seen.proofs += world.proofs;
    seen.reasons.append(&mut world.reasons);
}

/// Whether the Backup's artifact has been released or written off.
fn refuses(world: &World, backup: &BackupFact) -> bool {
    world
        .ledger
        .get(&backup.identity().record_name())
        .is_some_and(|record| !record.state.is_charged())
}

/// One of four parallel shards.
fn part_of_histories() {
    let cases = 15_000;
    let seen = std::cell::RefCell::new(Seen::default());
    let mut runner = proptest::test_runner::TestRunner::new(ProptestConfig {
        cases,
        failure_persistence: None,
        ..ProptestConfig::default()
    });
    runner
        .run(&prop::collection::vec(step(), 1..80), |steps| {
            run_history(steps, &mut seen.borrow_mut());
            Ok(())
        })
        .unwrap();
    let seen = seen.into_inner();
    assert!(seen.admitted > 2 * cases as usize, "{seen:?}");
    assert!(seen.proofs > cases as usize / 50, "{seen:?}");
    let mut all: BTreeSet<Reason> = Reason::ALL.iter().copied().collect();
    all.remove(&Reason::NewerVersion);
    assert_eq!(seen.reasons, all, "the histories must reach every reason");
}

#[test]
fn invariants_7_8_9_hold_in_random_histories_part_1() {
    part_of_histories();
}

#[test]
fn invariants_7_8_9_hold_in_random_histories_part_2() {
    part_of_histories();
}

#[test]
fn invariants_7_8_9_hold_in_random_histories_part_3() {
    part_of_histories();
}

#[test]
fn invariants_7_8_9_hold_in_random_histories_part_4() {
    part_of_histories();
}

/// Regression: with a driver that reuses one key, a run whose BackupJob and Backup deletions were both missed
/// times out while its application already has a charged record.
#[test]
fn unobserved_run_on_shared_key_is_covered_by_existing_record() {
    let create = |app, kind| Step::Create {
        namespace: 0,
        kind,
        app,
        dry_run: false,
    };
    let finish = |job, shown| Step::Finish {
        job,
        key: 0,
        claim: 31,
        shown,
    };
    let mut steps = vec![
        // Establish a known size, so that concurrent runs are admitted.
        create(1, 0),
        finish(0, true),
        create(0, 1),
        create(0, 1),
        Step::Begin(0),
        Step::DeleteJob { job: 0, shown: false },
        finish(1, true),
        finish(0, false),
        Step::DeleteBackup {
            backup: 1,
            shown: false,
            kept: true,
        },
        Step::Wait(98_143),
    ];
    steps.extend((0..world::HARD_COUNT).map(|_| create(0, 0)));
    run_history(steps, &mut Seen::default());
}
