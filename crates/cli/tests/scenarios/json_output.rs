//! Checks that `docs/reference/json-output.md` lists exactly the fields that `status` and `doctor` print.

use std::collections::BTreeSet;

use holdfast_api::policy::CopyMethod;
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use serde_json::{Value, from_value, json};

use super::TestEnv;
use crate::backups::progress::Progress;
use crate::backups::quota::Limit;
use crate::backups::running::Running;
use crate::client::object_name::ObjectName;
use crate::diagnosis::health::{State, Tone};
use crate::diagnosis::report::{PvcRow, Report, RepositoryRow};
use crate::diagnosis::{Finding, Related, Severity, Step};

const PAGE: &str = include_str!("../../../../docs/reference/json-output.md");
const TIME: Timestamp = Timestamp::UNIX_EPOCH;

/// The fields in the first column of the table under `heading`.
fn documented(heading: &str) -> BTreeSet<String> {
    let mut sections = PAGE.split("\n## ");
    let section = sections.find(|section| section.starts_with(heading)).unwrap();
    let cells = section
        .lines()
        .filter_map(|row| row.strip_prefix("| ")?.split(" | ").next());
    let names = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    names.map(str::to_owned).collect()
}

/// The paths of the values that have no fields of their own.
fn fields(value: &Value, path: &str) -> BTreeSet<String> {
    if let Some(object) = value.as_object() {
        let prefix = if path.is_empty() { "" } else { "." };
        let children = object
            .iter()
            .map(|(key, child)| fields(child, &format!("{path}{prefix}{key}")));
        children.flatten().collect()
    } else if let Some(first) = value.get(0) {
        fields(first, &format!("{path}[]"))
    } else {
        [path.to_owned()].into()
    }
}

/// The struct literals here have every field, so that a new one does not compile until it is added.
fn finding(affected: Vec<Finding>) -> Finding {
    Finding {
        severity: Severity::Error,
        object: ObjectName::file("a"),
        related: Related::default(),
        reason: Reason::QuotaExceeded.into(),
        cause: Some(Reason::QuotaExceeded),
        message: Default::default(),
        commands: vec![Step::new("", "")],
        similar: 0,
        affected,
    }
}

fn pvc() -> PvcRow {
    let result = holdfast_api::restore_test::TestResult {
        job_uid: String::new(),
        end_time: TIME,
        duration_seconds: 0,
        failure: Some(String::new()),
        output: Some(String::new()),
    };

    PvcRow {
        namespace: String::new(),
        pvc: String::new(),
        policy: Some(String::new()),
        repository: String::new(),
        copy_method: Some(CopyMethod::Direct),
        state: State::new("", "", Tone::Good),
        is_being_listed: false,
        problems: vec![holdfast_api::health::Problem {
            reason: String::new(),
            severity: holdfast_api::health::ProblemSeverity::Error,
            since: TIME,
            message: String::new(),
            cause: Some(String::new()),
            snapshot: Some(String::new()),
            restore: Some(String::new()),
            accept_with: Some(TIME),
        }],
        last_good: Some(TIME),
        size_bytes: Some(0),
        last_verified: Some(TIME),
        test: Some(holdfast_api::restore_test::TestStatus {
            last_run: Some(result.clone()),
            last_passed: Some(holdfast_api::restore_test::TestResult {
                failure: None,
                output: None,
                ..result
            }),
            waiting_since: Some(TIME),
            message: Some(String::new()),
        }),
        next: Some(TIME),
        backups: vec![TIME],
        failures: vec![TIME],
        held: vec![TIME],
        good: Vec::new(),
        discovered: 0,
        by_others: 0,
    }
}

#[test]
fn page_lists_the_fields_of_status() {
    let report = Report {
        repositories: vec![RepositoryRow {
            kind: String::new(),
            namespace: Some(String::new()),
            name: String::new(),
            state: String::new(),
            backend: Some(String::new()),
            binned: 0,
            stored_bytes: Some(0),
            measured: from_value(json!({ "bytes": 0, "measuredAt": TIME })).unwrap(),
        }],
        running: vec![Running {
            namespace: Some(String::new()),
            object: String::new(),
            pvc: Some(String::new()),
            started: Some(TIME),
            progress: Progress::new(1, Some(1)),
        }],
        pvcs: vec![pvc()],
        quotas: vec![Limit {
            namespace: String::new(),
            name: String::new(),
            resource: "",
            used: Some(0),
            binned: 0,
            safety: 0,
            hard: 0,
        }],
        uncovered_pvcs: vec![String::new()],
        // Findings have their own table.
        problems: Vec::new(),
        notes: vec![String::new()],
    };
    assert_eq!(documented("status"), fields(&json!(report), ""));
}

#[tokio::test(start_paused = true)]
async fn page_lists_the_fields_of_doctor() {
    let env = TestEnv::protected().await;
    let report: Value = env.ok("doctor -o json").await.stdout.parse().unwrap();
    assert_eq!(
        documented("doctor"),
        report.as_object().unwrap().keys().cloned().collect()
    );

    let mut finding = json!(finding(vec![finding(Vec::new())]));
    *finding.get_mut("affected").unwrap() = json!([]);
    assert_eq!(documented("Findings"), fields(&finding, ""));
}
