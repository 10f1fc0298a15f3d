//! Tests how maintenance results update the status.

use super::record::{RunParameters, RunResult, apply};
use holdfast_api::maintenance::{MaintenanceStatus, RunStatus};
use holdfast_core::periodic::maintenance::{Effort, MaintenanceReason};
use jiff::Timestamp;

fn t(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn scheduled() -> MaintenanceStatus {
    let run = |at| RunStatus {
        next_scheduled_at: Some(t(at)),
        ..RunStatus::default()
    };
    MaintenanceStatus {
        quick: Some(run(900)),
        full: Some(run(950)),
        ..MaintenanceStatus::default()
    }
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
        stored: Some(30),
        owner: owner.map(str::to_owned),
    }
}

#[test]
fn full_run_includes_quick_run_but_not_the_reverse() {
    let mut status = scheduled();
    apply(&mut status, &parameters(Effort::Full), &succeeded(None), t(1_000));
    let quick = status.quick.unwrap();
    let full = status.full.unwrap();
    assert_eq!(
        (quick.last_handled_at, full.last_handled_at),
        (Some(t(900)), Some(t(950)))
    );
    assert_eq!((quick.last_run_at, full.last_run_at), (None, Some(t(1_000))));
    assert_eq!(full.last_content_reclaimed_bytes, Some(10));
    assert_eq!(full.pending_reclaim_bytes, Some(20));
    assert_eq!((status.stored_bytes, status.ownership), (Some(30), None));

    let mut status = scheduled();
    apply(
        &mut status,
        &parameters(Effort::Quick),
        &succeeded(None),
        t(1_000),
    );
    assert_eq!(status.full.unwrap().last_handled_at, None);
}

#[test]
fn future_slot_is_not_marked_handled() {
    let mut status = scheduled();
    apply(&mut status, &parameters(Effort::Full), &succeeded(None), t(920));
    assert_eq!(status.full.unwrap().last_handled_at, None);
    assert_eq!(status.quick.unwrap().last_handled_at, Some(t(900)));
}

#[test]
fn failures_back_off_until_a_success() {
    let mut status = scheduled();
    let failed = RunResult::Failed(MaintenanceReason::MaintenanceFailed, "why".into());
    for (n, at) in [(1, 1_600), (2, 2_200)] {
        apply(&mut status, &parameters(Effort::Full), &failed, t(1_000));
        let full = status.full.clone().unwrap();
        assert_eq!(
            (full.consecutive_failures, full.next_attempt_at),
            (n, Some(t(at)))
        );
        assert_eq!(
            (full.last_error.as_deref(), full.last_handled_at),
            (Some("why"), None)
        );
    }
    apply(&mut status, &parameters(Effort::Full), &succeeded(None), t(3_000));
    let full = status.full.unwrap();
    assert_eq!(
        (full.consecutive_failures, full.next_attempt_at, full.last_error),
        (0, None, None)
    );
}

#[test]
fn manual_run_is_not_retried() {
    let mut status = scheduled();
    let manual = RunParameters {
        effort: Effort::Full,
        request: Some("2026-01-31T12:00:00Z".into()),
    };
    let failed = RunResult::Failed(MaintenanceReason::MaintenanceFailed, "why".into());
    apply(&mut status, &manual, &failed, t(1_000));
    let run = status.manual_run.clone().unwrap();
    assert_eq!((run.succeeded, run.message.as_str()), (false, "why"));
    assert_eq!(status.full.as_ref().unwrap().next_attempt_at, None);
    apply(&mut status, &manual, &succeeded(None), t(1_000));
    assert!(status.manual_run.unwrap().succeeded);
}

#[test]
fn ownership_mirrors_the_repository_and_keeps_its_claim_time() {
    let mut status = scheduled();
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
    assert_eq!(status.quick.as_ref().unwrap().last_handled_at, Some(t(900)));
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
