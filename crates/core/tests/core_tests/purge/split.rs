//! Tests the bisection of delete Jobs that crash without a result.

use crate::deletion::support::*;
use holdfast_core::deletion::*;
use holdfast_core::purge::split::{
    CrashedJob, PreviousJob, SplitState, SplitStep, after_no_result, after_result,
};

/// Simulates deleting `count` Snapshots, of which `poison` crashes the mover, until it is isolated and the
/// rest are deleted. Returns the number of crashes and the batch sizes.
fn simulate(count: usize, poison: usize) -> (u32, Vec<usize>) {
    let mut waiting: Vec<usize> = (0..count).collect();
    let mut record = SplitState::default();
    let mut crashes = 0;
    let mut sizes = Vec::new();
    let mut isolated = false;
    let mut previous = PreviousJob::ReportedResult;
    while waiting != [poison] || !isolated {
        let limit = record.max_batch_size.map_or(200, |limit| limit as usize).min(200);
        // An isolated Snapshot no longer joins other batches.
        let batch: Vec<usize> = if isolated {
            waiting
                .iter()
                .copied()
                .filter(|m| *m != poison)
                .take(limit)
                .collect()
        } else {
            waiting.iter().copied().take(limit).collect()
        };
        assert!(!batch.is_empty());
        sizes.push(batch.len());
        if batch.contains(&poison) {
            crashes += 1;
            let step = after_no_result(
                record,
                CrashedJob {
                    members: batch.len(),
                    isolated,
                },
            );
            record = step.record();
            previous = PreviousJob::Failed;
            isolated |= matches!(step, SplitStep::Alone(_));
        } else {
            waiting.retain(|m| !batch.contains(m));
            record = after_result(record, previous);
            previous = PreviousJob::ReportedResult;
        }
        assert!(sizes.len() < 100, "never ends: {sizes:?}");
    }
    (crashes, sizes)
}

fn crashed(members: usize) -> CrashedJob {
    CrashedJob {
        members,
        isolated: false,
    }
}

#[test]
fn crashing_snapshot_is_isolated_and_others_are_deleted() {
    for (count, poison) in [
        (1, 0),
        (2, 0),
        (2, 1),
        (3, 2),
        (200, 0),
        (200, 99),
        (200, 199),
        (450, 260),
    ] {
        let (crashes, sizes) = simulate(count, poison);
        assert!(
            crashes <= 18,
            "{count} Snapshots: {crashes} crashed Jobs: {sizes:?}"
        );
    }
}

#[test]
fn two_consecutive_results_reset_batch_size() {
    let small = SplitState {
        times: 1,
        max_batch_size: Some(50),
    };
    let kept = after_result(small, PreviousJob::Failed);
    assert_eq!(
        kept,
        SplitState {
            times: 0,
            max_batch_size: Some(50)
        }
    );
    assert_eq!(
        after_result(kept, PreviousJob::ReportedResult),
        SplitState::default()
    );
}

#[test]
fn batch_size_is_halved_after_two_crashes() {
    let first = after_no_result(SplitState::default(), crashed(200));
    assert_eq!(
        first,
        SplitStep::Retry(SplitState {
            times: 1,
            max_batch_size: None
        })
    );
    let second = after_no_result(first.record(), crashed(200));
    assert_eq!(
        second,
        SplitStep::Halved(SplitState {
            times: 0,
            max_batch_size: Some(100)
        })
    );
    let odd = after_no_result(
        SplitState {
            times: 1,
            max_batch_size: Some(3),
        },
        crashed(3),
    );
    assert_eq!(odd.record().max_batch_size, Some(2), "halving rounds up");
}

#[test]
fn single_snapshot_is_blamed_after_two_crashes_or_if_isolated() {
    let small = SplitState {
        times: 0,
        max_batch_size: Some(1),
    };
    let once = after_no_result(small, crashed(1));
    assert_eq!(
        once,
        SplitStep::Retry(SplitState {
            times: 1,
            max_batch_size: Some(1)
        })
    );
    assert!(matches!(
        after_no_result(once.record(), crashed(1)),
        SplitStep::Alone(_)
    ));
    assert!(matches!(
        after_no_result(
            SplitState::default(),
            CrashedJob {
                members: 1,
                isolated: true
            }
        ),
        SplitStep::Alone(_)
    ));
}

#[test]
fn batch_respects_size_limit_and_isolation() {
    let mut queue = queue(members(5, 100));
    queue.max_batch_size = Some(2);
    assert_eq!(submitted(&decide(&queue)), ["m0000", "m0001"]);
    queue.max_batch_size = None;
    queue.snapshots[0].isolated = true;
    let plan = decide(&queue);
    assert_eq!(submitted(&plan), ["m0000"]);
    assert_eq!(decision_for(&plan, "m0001").deferred_by, Some(Wait::NextBatch));
    queue.snapshots[0].isolated = false;
    queue.snapshots[2].isolated = true;
    let plan = decide(&queue);
    assert_eq!(submitted(&plan), ["m0000", "m0001", "m0003", "m0004"]);
    assert_eq!(
        decision_for(&plan, "m0002").deferred_by,
        Some(Wait::BatchIsolated)
    );
}
