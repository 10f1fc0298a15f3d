//! Runs a policy's restore tests now, and reports their progress and results.

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_api::restore_test::{TestResult, TestStatus};
use holdfast_api::{Restore, SnapshotPolicy, names};
use holdfast_core::command::Command;
use holdfast_core::units;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt as _;
use tokio::time::Instant;

use crate::client::budget::Budget;
use crate::client::connect::Connection;
use crate::client::objects;
use crate::client::text::printable;
use crate::client::wait::Wait;
use crate::protection::restore_test::{self, RestoreTest};
use crate::terminal::progress::ProgressDisplay;
use crate::terminal::style::ago;

/// Says when the test last passed, and how long that took.
pub fn last_pass(test: &RestoreTest, now: Timestamp) -> String {
    let result = match test.restore.test_status().last_passed {
        Some(passed) => format!("last passed {}", age_and_duration(&passed, now)),
        None => "has not passed yet".to_owned(),
    };
    format!(
        "Restore test {}/{} {result}.",
        test.restore.namespace().unwrap_or_default(),
        test.name()
    )
}

/// Formats a result like `3 d ago (took 5m3s)`.
pub fn age_and_duration(result: &TestResult, now: Timestamp) -> String {
    let took = units::duration(result.duration_seconds);
    format!("{} (took {took})", ago(result.end_time, now))
}

/// Runs the policy's restore tests one after another, and returns a line for each. Progress goes to stderr. With `pvcs`,
/// only the tests that restore one of them run.
///
/// # Errors
/// Fails at the first test that fails, with the end of its output. Also fails if `deadline` passes, which cancels nothing.
pub async fn run_tests(
    connection: &Connection,
    policy: &str,
    pvcs: Option<&[String]>,
    deadline: Option<Instant>,
) -> Result<String> {
    let namespace = connection.namespace.as_str();
    let restores = objects::list(connection, Some(namespace), Some(names::RESTORE_TEST_LABEL)).await?;
    let mut tests = restore_test::find(connection, Some(namespace), restores, &mut Budget::default()).await?;
    if let Some(policy) = objects::find::<SnapshotPolicy>(connection, policy).await? {
        tests.retain(|test| !test.is_retired(&policy));
    }

    let mut report = String::new();
    for test in tests.iter().filter(|test| test.policy() == policy) {
        if !is_selected(test, pvcs) {
            continue;
        }

        let name = test.name();
        let cron_job = test.cron_job.as_ref().with_context(|| {
            format!(
                "restore test {name} has no CronJob: run `protect` again, with --test COMMAND or --no-test"
            )
        })?;
        let job = restore_test::start(connection, cron_job).await?;
        let result = wait(connection, &name, &job, deadline).await?;

        if let Some(cause) = &result.failure {
            let lines = result.output.iter().flat_map(|output| output.lines());
            bail!(
                "restore test {name} failed. {}{}\nTo run the test again:\n    {}",
                printable(cause),
                lines
                    .map(|line| format!("\n  | {}", printable(line)))
                    .collect::<String>(),
                Command::new("verify").arg(policy).namespace(namespace),
            );
        }

        let took = units::duration(result.duration_seconds);
        report.push_str(&format!("Restore test {name} passed in {took}.\n"));
    }
    Ok(report)
}

/// Whether the test restores one of the `pvcs`. A test without its CronJob has no copies, and is selected so that it
/// is reported.
fn is_selected(test: &RestoreTest, pvcs: Option<&[String]>) -> bool {
    let copies = test.copies();
    copies.is_empty() || pvcs.is_none_or(|pvcs| pvcs.iter().any(|pvc| copies.contains_key(pvc.as_str())))
}

/// Waits until the operator has recorded the result of the test's `job`.
async fn wait(
    connection: &Connection,
    test: &str,
    job: &Job,
    deadline: Option<Instant>,
) -> Result<TestResult> {
    let wait = Wait::until(deadline);
    let mut display = ProgressDisplay::new(test.to_owned());

    loop {
        let TestState { job_exists, status } = wait.next(async || poll(connection, test, job).await).await?;

        if let Some(result) = status
            .last_run
            .filter(|result| job.metadata.uid.as_ref() == Some(&result.job_uid))
        {
            return Ok(result);
        }
        ensure!(
            job_exists,
            "the Job of restore test {test} was deleted before it finished"
        );

        let message = printable(status.message.as_deref().unwrap_or("Waiting for the operator."));
        ensure!(
            !wait.is_over(),
            "timed out waiting for restore test {test}: {message}"
        );
        display.show(message, None)?;
    }
}

/// The state of a running restore test.
struct TestState {
    job_exists: bool,
    status: TestStatus,
}

async fn poll(connection: &Connection, test: &str, job: &Job) -> Result<TestState> {
    // The Job is read first, because the operator deletes it after recording the result.
    let job_exists = objects::find::<Job>(connection, &job.name_any()).await?.is_some();
    let status = objects::get::<Restore>(connection, test).await?.test_status();
    Ok(TestState { job_exists, status })
}
