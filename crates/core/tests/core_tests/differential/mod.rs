//! Differential test of the snapshot deletion decision against an independent reference implementation of
//! `docs/design/deletion.md#deletion-rules`.
//!
//! The production code is an ordered chain of rules. The reference is an unordered table ([`rows`]) with a
//! count and a list of wait reasons ([`reference`]), and shares only types with it. [`space`] defines the
//! compared inputs.
//!
//! Where the design is ambiguous, both use these readings:
//! - Rule 3 applies only without a snapshot ID. With one, an unfinished backup Job only defers the deletion.
//! - An unknown owner waits if it could retain the data (rule 6). Otherwise the deletion is subject to the
//!   breaker but never submitted.
//! - A policy of Retain, Orphan or unknown overrides a prune (rule 5). A latched prune is subject to rule 6.
//! - A prune annotation without a valid time is ignored, even during an upgrade.
//! - The reason Acknowledged takes precedence over BreakerDisabled.

mod axes;
mod bugs;
mod columns;
mod compare;
mod reference;
mod rows;
mod space;

use columns::Columns;
use holdfast_core::deletion::{Rule, wave};

#[test]
fn every_rule_has_a_row() {
    for rule in [
        Rule::InFlight,
        Rule::Skip,
        Rule::ApiGoingAway,
        Rule::NothingRecorded,
        Rule::Namespace,
        Rule::PruneAnnotation,
        Rule::ScheduleGuard,
        Rule::Policy,
        Rule::SharedOrUnknown,
        Rule::Breaker,
    ] {
        assert!(rows::ROWS.iter().any(|row| row.rule == rule), "{rule:?}");
    }
}

/// `matching_row` panics unless exactly one row matches.
#[test]
#[ignore = "slow"]
fn every_combination_has_exactly_one_row() {
    use columns::{JobPlacement, NamespaceEffect, Others, Requester, Run, Schedule, Store};
    use holdfast_core::deletion::Policy;
    const RUNS: [Run; 5] = [
        Run::Nothing,
        Run::Written,
        Run::Running,
        Run::Unread,
        Run::Unknown,
    ];
    const NAMESPACE_EFFECTS: [NamespaceEffect; 3] = [
        NamespaceEffect::Stays,
        NamespaceEffect::TornDown,
        NamespaceEffect::OptedIn,
    ];
    const PLACEMENTS: [JobPlacement; 3] = [JobPlacement::Active, JobPlacement::None, JobPlacement::Unknown];
    const REQUESTERS: [Requester; 6] = [
        Requester::External,
        Requester::Prune,
        Requester::LatchedPrune,
        Requester::PolicyDeleted,
        Requester::Replaced,
        Requester::VoidPrune,
    ];
    const POLICIES: [Policy; 4] = [Policy::Delete, Policy::Retain, Policy::Orphan, Policy::Unknown];
    const SCHEDULES: [Schedule; 4] = [
        Schedule::Allows,
        Schedule::Keeps,
        Schedule::Unknown,
        Schedule::Unreadable,
    ];
    const OTHERS: [Others; 3] = [Others::None, Others::Live, Others::Unknown];
    const STORES: [Store; 4] = [Store::Here, Store::Gone, Store::Unreadable, Store::Other];
    let mut number = 0;
    for flags in 0..8 {
        for run in RUNS {
            for namespace_effect in NAMESPACE_EFFECTS {
                for placement in PLACEMENTS {
                    for requester in REQUESTERS {
                        for policy in POLICIES {
                            for schedule in SCHEDULES {
                                for others in OTHERS {
                                    for store in STORES {
                                        number += 1;
                                        rows::matching_row(&Columns {
                                            in_flight: flags & 1 != 0,
                                            skip: flags & 2 != 0,
                                            uninstall: flags & 4 != 0,
                                            run,
                                            namespace_effect,
                                            placement,
                                            requester,
                                            policy,
                                            schedule,
                                            others,
                                            store,
                                        });
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
    println!("{number} combinations of columns, each in exactly one row");
}

/// Compares every block exhaustively, and a sample of the whole input space.
#[test]
#[ignore = "slow"]
fn decision_matches_reference_implementation() {
    const SAMPLES: u64 = 500_000;
    let mut found = Vec::new();
    if let Some(every) = every() {
        println!("comparing 1 in {every} combinations (HOLDFAST_EVERY)");
        found.extend(compare::sampled(SAMPLES / every, every, wave).into_values());
        assert!(found.is_empty(), "{} kinds of difference", found.len());
        return;
    }
    let mut number = 0;
    for block in space::BLOCKS {
        println!("{:>9} combinations: {}", block.len(), block.name);
        number += block.len();
        found.extend(compare::over(block, wave).into_values());
    }
    println!(
        "{SAMPLES:>9} combinations of all {} axes, of {:.1e}",
        axes::AXES,
        space::everything()
    );
    found.extend(compare::sampled(SAMPLES, u64::MAX, wave).into_values());
    println!("{:>9} combinations", number + SAMPLES);
    for (difference, times) in &found {
        println!(
            "rule {:?}: {} ({times} times), first at: {}",
            difference.rule,
            difference.description,
            compare::describe(&difference.point)
        );
    }
    assert!(found.is_empty(), "{} kinds of difference", found.len());
}

/// `HOLDFAST_EVERY=n` compares only every nth combination, to speed up mutation testing.
fn every() -> Option<u64> {
    let value = std::env::var("HOLDFAST_EVERY").ok()?;
    Some(value.parse().expect("HOLDFAST_EVERY is a number of at least 1"))
}

/// Proves that the comparison can fail: each injected bug is detected at the rule that it breaks.
#[test]
#[ignore = "slow"]
fn ten_wrong_rules_are_each_caught() {
    const { assert!(bugs::BUGS.len() >= 10) };
    let mut missed = Vec::new();
    for (name, rule, decide) in bugs::BUGS {
        let found = compare::sampled(20_000, 97, *decide);
        let caught: Vec<_> = found.values().filter(|(d, _)| d.rule == *rule).collect();
        let Some((first, _)) = caught.first() else {
            missed.push(*name);
            continue;
        };
        println!(
            "{name}: {} kinds of difference, such as: {}, at {}",
            found.len(),
            first.description,
            compare::describe(&first.point)
        );
    }
    assert!(missed.is_empty(), "not caught: {missed:?}");
}
