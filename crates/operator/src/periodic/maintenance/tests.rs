//! Tests how maintenance results update the status.

use super::record::{RunParameters, RunResult, apply};
use holdfast_api::maintenance::MaintenanceStatus;
use holdfast_core::periodic::maintenance::Effort;
use holdfast_core::reasons::Reason;
use jiff::Timestamp;

fn t(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn parameters(effort: Effort) -> RunParameters {
    RunParameters {
        effort,
        request: None,
    }
}

fn succeeded(owner: Option<&str>) -> RunResult {
    RunResult::Succeeded {
        freed: 10,
        marked: 20,
        owner: owner.map(str::to_owned),
    }
}

#[test]
fn full_run_includes_quick_run_but_not_the_reverse() {
    let mut status = MaintenanceStatus::default();
    apply(&mut status, &parameters(Effort::Full), &succeeded(None), t(1_000));
    let quick = status.quick.unwrap();
    let full = status.full.unwrap();
    assert_eq!(
        (quick.last_handled_at, full.last_handled_at),
        (Some(t(1_000)), Some(t(1_000)))
    );
    assert_eq!((quick.last_run_at, full.last_run_at), (None, Some(t(1_000))));
    assert_eq!(full.last_content_reclaimed_bytes, Some(10));
    assert_eq!(full.pending_reclaim_bytes, Some(20));
    assert_eq!(status.ownership, None);

    let mut status = MaintenanceStatus::default();
    apply(
        &mut status,
        &parameters(Effort::Quick),
        &succeeded(None),
        t(1_000),
    );
    assert_eq!(status.full, None);
}

#[test]
fn failures_are_counted_until_a_success() {
    let mut status = MaintenanceStatus::default();
    let failed = RunResult::Failed(Reason::OperationFailed, "why".into());
    for (n, at) in [(1, 1_600), (2, 2_200)] {
        apply(&mut status, &parameters(Effort::Full), &failed, t(at));
        let full = status.full.clone().unwrap();
        assert_eq!(
            (full.consecutive_failures, full.last_handled_at),
            (n, Some(t(at)))
        );
        assert_eq!(
            (full.last_error.as_deref(), full.last_run_at),
            (Some("why"), None)
        );
    }
    apply(&mut status, &parameters(Effort::Full), &succeeded(None), t(3_000));
    let full = status.full.unwrap();
    assert_eq!((full.consecutive_failures, full.last_error), (0, None));
}

#[test]
fn later_runs_do_not_replace_the_result_of_a_request() {
    let mut status = MaintenanceStatus::default();
    let manual = RunParameters {
        effort: Effort::Full,
        request: Some("2026-01-31T12:00:00Z".into()),
    };
    let failed = RunResult::Failed(Reason::OperationFailed, "why".into());
    apply(&mut status, &manual, &failed, t(1_000));
    let run = status.manual_run.clone().unwrap();
    assert_eq!((run.succeeded, run.message.as_str()), (false, "why"));
    assert_eq!(status.full.as_ref().unwrap().consecutive_failures, 1);
    apply(&mut status, &manual, &succeeded(None), t(1_000));
    assert_eq!(status.manual_run, Some(run));
}

#[test]
fn ownership_mirrors_the_repository_and_keeps_its_claim_time() {
    let mut status = MaintenanceStatus::default();
    apply(
        &mut status,
        &parameters(Effort::Quick),
        &RunResult::NotOwner("they".into()),
        t(1_000),
    );
    let theirs = status.ownership.clone().unwrap();
    assert_eq!((theirs.owner.as_str(), theirs.claimed_at), ("they", None));
    assert_eq!(
        status.quick.as_ref().unwrap().last_run_at,
        None,
        "the run was skipped"
    );
    assert_eq!(status.quick.as_ref().unwrap().last_handled_at, Some(t(1_000)));
    for now in [2_000, 3_000] {
        apply(
            &mut status,
            &parameters(Effort::Quick),
            &succeeded(Some("we")),
            t(now),
        );
        let ours = status.ownership.clone().unwrap();
        assert_eq!((ours.owner.as_str(), ours.claimed_at), ("we", Some(t(2_000))));
    }
}
