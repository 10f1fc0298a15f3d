//! Property tests of quota accounting over random event sequences, with operator crashes between any two
//! writes.
//!
//! After each step they check invariants 7 to 9 of `docs/design.md#invariants`: usage drops only with
//! evidence, equals a recount, and admission respects the limits. The simulation tracks the true state
//! independently of the code under test.

mod actions;
mod simulation;
mod size_verdict;
mod steps;
mod verdict;

use holdfast_quota_core::Reason;
use holdfast_quota_core::transitions::BackupFact;
use proptest::prelude::*;
use simulation::Simulation;
use std::collections::BTreeSet;
use steps::{HistoryStep, step};

/// Coverage counters, which guard against vacuous runs.
#[derive(Debug, Default)]
struct Coverage {
    admitted: usize,
    proofs: usize,
    reasons: BTreeSet<Reason>,
}

fn run_history(steps: Vec<HistoryStep>, coverage: &mut Coverage) {
    let mut simulation = Simulation::default();
    for step in steps {
        simulation.step(step);
        simulation.check();
    }
    // After one full resync the ledger is stable, regardless of crashes.
    simulation.crashes_after = None;
    simulation.resync();
    simulation.check();
    simulation.check_indexes();
    let before = simulation.written.clone();
    simulation.resync();
    assert_eq!(simulation.written, before, "a second resync changes nothing");
    for backup in simulation.backups.values() {
        assert!(
            simulation.ledger.of_backup(&backup.uid).next().is_some() || is_uncharged(&simulation, backup),
            "{backup:?} is not recorded"
        );
    }
    coverage.admitted += simulation.admitted;
    coverage.proofs += simulation.proofs;
    coverage.reasons.append(&mut simulation.reasons);
}

/// Whether the Backup's artifact has been released or written off.
fn is_uncharged(simulation: &Simulation, backup: &BackupFact) -> bool {
    simulation
        .ledger
        .get(&backup.identity().record_name())
        .is_some_and(|record| !record.state.is_charged())
}

fn check_histories(cases: u32) {
    let coverage = std::cell::RefCell::new(Coverage::default());
    let mut runner = proptest::test_runner::TestRunner::new(ProptestConfig {
        cases,
        failure_persistence: None,
        ..ProptestConfig::default()
    });
    runner
        .run(&prop::collection::vec(step(), 1..80), |steps| {
            run_history(steps, &mut coverage.borrow_mut());
            Ok(())
        })
        .unwrap();
    let coverage = coverage.into_inner();
    assert!(coverage.admitted > 2 * cases as usize, "{coverage:?}");
    assert!(coverage.proofs > cases as usize / 50, "{coverage:?}");
    let mut all: BTreeSet<Reason> = Reason::ALL.iter().copied().collect();
    all.remove(&Reason::WrittenByNewerVersion);
    all.remove(&Reason::UnreferencedBucketData);
    // The tests in `snapshots` reach these.
    all.remove(&Reason::SafetyBackup);
    all.remove(&Reason::SnapshotBinned);
    all.remove(&Reason::SnapshotPruned);
    all.retain(|reason| !super::snapshots::REASONS.contains(reason));
    assert_eq!(coverage.reasons, all, "the histories must reach every reason");
}

#[test]
fn invariants_7_8_9_hold_in_random_histories() {
    check_histories(15_000);
}

#[test]
#[ignore = "slow"]
fn invariants_7_8_9_hold_in_many_histories() {
    check_histories(45_000);
}
