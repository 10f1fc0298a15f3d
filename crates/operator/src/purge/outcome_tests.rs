use super::*;
use holdfast_core::reasons::Reason;
use holdfast_protocol::outcome::{Failure, OperationResult, Outcome};

fn read(unique_id: &str, result_codes: Option<&str>, class: Option<FailureClass>) -> Output {
    Output::Reported {
        exit_ok: class.is_none(),
        outcome: Box::new(Outcome {
            version: holdfast_protocol::VERSION,
            unique_id: Some(unique_id.into()),
            error: class.map(|class| Failure {
                class,
                message: "disk full".to_owned(),
                details: None,
                log: Vec::new(),
            }),
            result: result_codes.map_or(OperationResult::None, |result_codes| OperationResult::Batch {
                missing: Vec::new(),
                result_codes: result_codes.to_owned(),
            }),
        }),
    }
}

fn result_codes(verdict: &JobOutcome) -> Vec<ResultCode> {
    match verdict {
        JobOutcome::Members { results, .. } => results.iter().map(|r| r.code).collect(),
        JobOutcome::Repository { .. } => Vec::new(),
    }
}

fn is_repository(verdict: &JobOutcome, expected: Reason) -> bool {
    match verdict {
        JobOutcome::Members { .. } => false,
        JobOutcome::Repository { reason, .. } => *reason == expected,
    }
}

#[test]
fn never_recorded_snapshot_is_neither_confirmed_nor_a_repository_failure() {
    let verdict = interpret(1, &"id".into(), &read("id", Some("N"), None));
    assert_eq!(result_codes(&verdict), [ResultCode::NotInRepository]);
    let JobOutcome::Members { results, .. } = verdict else {
        panic!("expected per-snapshot results")
    };
    assert!(results[0].explanation.contains("may be in another one"));
}

#[test]
fn each_snapshot_has_its_own_result() {
    let verdict = interpret(
        3,
        &"id".into(),
        &read("id", Some("DFA"), Some(FailureClass::OperationFailed)),
    );
    assert_eq!(
        result_codes(&verdict),
        vec![ResultCode::Deleted, ResultCode::Failed, ResultCode::Absent]
    );
    let JobOutcome::Members { results, .. } = verdict else {
        unreachable!()
    };
    assert_eq!(results[1].explanation, "disk full");
    assert_eq!(results[0].explanation, "");
}

#[test]
fn an_unreadable_outcome_confirms_nothing() {
    let verdict = interpret(1, &"id".into(), &Output::Missing(crate::jobs::NoResult::NoPod));
    assert!(is_repository(&verdict, Reason::JobResultMissing));
}

#[test]
fn wrong_number_of_results_confirms_nothing() {
    assert!(is_repository(
        &interpret(3, &"id".into(), &read("id", Some("DD"), None)),
        Reason::JobResultMissing
    ));
}

#[test]
fn results_from_another_repository_confirm_nothing() {
    let verdict = interpret(2, &"id".into(), &read("other", Some("DD"), None));
    assert!(is_repository(&verdict, Reason::RepositoryReplaced));
}

#[test]
fn unreachable_repository_counts_against_no_snapshot() {
    let verdict = interpret(
        2,
        &"id".into(),
        &read("id", Some("FF"), Some(FailureClass::BackendUnreachable)),
    );
    assert!(is_repository(&verdict, Reason::BackendUnreachable));
    let one_worked = interpret(
        2,
        &"id".into(),
        &read("id", Some("FD"), Some(FailureClass::BackendUnreachable)),
    );
    assert_eq!(
        result_codes(&one_worked),
        vec![ResultCode::Failed, ResultCode::Deleted]
    );
    let its_own = interpret(
        2,
        &"id".into(),
        &read("id", Some("FF"), Some(FailureClass::OperationFailed)),
    );
    assert_eq!(result_codes(&its_own).len(), 2);
}
