//! Decides whether a run of a restore test has passed or failed. Performs no I/O.

use super::observe::Run;
use crate::jobs::admission::is_denial;
use crate::restore::{Pvc, RestoreFacts, Stage};
use holdfast_api::conditions;
use holdfast_api::restore::{Resolution, RestorePhase};
use holdfast_api::restore_test::{TestResult, TestStatus};
use holdfast_core::reasons::{Reason, Severity};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ContainerState, ContainerStateTerminated, PodCondition};
use kube::ResourceExt as _;

/// How long a run waits for something that can be slow, such as provisioning or an image pull.
const STARTUP_LIMIT: SignedDuration = SignedDuration::from_mins(30);
/// How long a run waits for a restore or a pod that probably only a user can unblock.
const ERROR_LIMIT: SignedDuration = SignedDuration::from_secs(90);
/// How many times a run tries to reach the repository. With the backoff, these attempts take about half an hour.
const MAX_ATTEMPTS: u32 = 8;
/// The most characters of a message, which can quote any number of events.
const MAX_MESSAGE_CHARS: usize = 2_000;

/// The state of a run. Each string is a message for users.
enum RunOutcome {
    Running(String),
    /// The run fails if it makes no progress for this long.
    Waiting(String, SignedDuration),
    Passed,
    Failed(String),
}

/// Returns `status.test` with the state or result of `run`. The PVCs in `facts` must be only those of the run.
pub fn next_status(facts: &RestoreFacts, run: &Run, now: Timestamp) -> TestStatus {
    let mut status = facts.restore.test_status();
    let since = status.waiting_since.take().unwrap_or(now);
    status.message = None;

    let failure = match verdict(facts, run) {
        RunOutcome::Running(message) => {
            status.message = Some(message);
            return status;
        }
        RunOutcome::Waiting(message, limit) if now.duration_since(since) < limit => {
            status.waiting_since = Some(since);
            status.message = Some(message);
            return status;
        }
        RunOutcome::Waiting(message, limit) => {
            Some(format!("The test made no progress for {limit:#}. {message}"))
        }
        RunOutcome::Failed(cause) => Some(cause),
        RunOutcome::Passed => None,
    };

    // A queued run starts when the previous one ends.
    let previous = status.last_run.as_ref().map(|previous| previous.end_time);
    let start = run.job.creation_timestamp().map(|time| time.0).max(previous);
    let output = command_state(run).and_then(|state| state.terminated.as_ref()?.message.clone());
    let result = TestResult {
        job_uid: run.job.uid().unwrap_or_default(),
        end_time: now,
        duration_seconds: now.duration_since(start.unwrap_or(now)).as_secs(),
        output: if failure.is_some() { output } else { None },
        failure,
    };

    if result.failure.is_none() {
        status.last_passed = Some(result.clone());
    }
    status.last_run = Some(result);
    status
}

fn verdict(facts: &RestoreFacts, run: &Run) -> RunOutcome {
    // The exit code of an interrupted command says nothing about the backup, even if it is 0.
    if disruption(run).is_some() {
        let message = "The test's pod was evicted.";
        return failure_without_result(run)
            .unwrap_or_else(|| RunOutcome::Waiting(message.into(), STARTUP_LIMIT));
    }
    if let Some(cause) = restore_failure(facts, run) {
        return RunOutcome::Failed(cause);
    }

    if let Some(pod) = &run.pod
        && pod
            .status
            .iter()
            .any(|status| status.reason.as_deref() == Some("DeadlineExceeded"))
        && let Some(seconds) = pod.spec.as_ref().and_then(|spec| spec.active_deadline_seconds)
    {
        return RunOutcome::Failed(format!(
            "The test's pod reached its activeDeadlineSeconds of {seconds} s."
        ));
    }

    let command = command_state(run).cloned().unwrap_or_default();
    if let Some(exit) = command.terminated {
        return outcome_of_exit(facts, exit);
    }

    if let Some(failed) = failure_without_result(run) {
        return failed;
    }
    if command.running.is_some() {
        return RunOutcome::Running("The command is running.".into());
    }

    restore_progress(facts)
        .or_else(|| rejection(run))
        .unwrap_or_else(|| {
            let cause = command.waiting.and_then(|waiting| waiting.message);
            let message = format!(
                "Waiting for the test's pod to start. {}",
                cause.unwrap_or_else(|| run.warnings.join(" "))
            );
            RunOutcome::Waiting(
                message.trim_end().chars().take(MAX_MESSAGE_CHARS).collect(),
                STARTUP_LIMIT,
            )
        })
}

/// The outcome of a run whose pod or PVCs the API server does not accept.
fn rejection(run: &Run) -> Option<RunOutcome> {
    let mut warnings = run.warnings.iter();
    let warning = warnings.find(|warning| run.pod.is_none() || is_denial(warning))?;
    let cause: String = warning.chars().take(MAX_MESSAGE_CHARS).collect();
    let message = format!("The test's pod was rejected. {}.", cause.trim_end_matches('.'));

    Some(if is_denial(warning) {
        RunOutcome::Failed(format!(
            "{message} If the rule requires a label, add it to the repository's spec.moverDefaults.podLabels, and \
             update the test with `protect --test`."
        ))
    } else if warning.contains("is forbidden") && !warning.contains("exceeded quota") {
        RunOutcome::Failed(message)
    } else {
        // A pod that has just ended may still count toward a quota, and a webhook may be restarting.
        RunOutcome::Waiting(message, ERROR_LIMIT)
    })
}

fn outcome_of_exit(facts: &RestoreFacts, exit: ContainerStateTerminated) -> RunOutcome {
    if exit.exit_code != 0 {
        // The runtime reports `Error` unless it knows a cause, such as `OOMKilled`.
        let cause = exit.reason.filter(|reason| reason != "Error");
        return RunOutcome::Failed(format!(
            "The command exited with code {}{}.",
            exit.exit_code,
            cause.map_or_else(String::new, |cause| format!(" ({cause})"))
        ));
    }

    match bound_pvcs(facts).next() {
        None => RunOutcome::Failed("The test's pod had no restored volume.".into()),
        Some(_) => RunOutcome::Passed,
    }
}

/// The condition that Kubernetes sets on the run's pod when it evicts or preempts the pod.
fn disruption(run: &Run) -> Option<&PodCondition> {
    let conditions = run.pod.as_ref()?.status.as_ref()?.conditions.as_ref()?;
    conditions
        .iter()
        .find(|c| c.type_ == "DisruptionTarget" && c.status == "True")
}

/// The failure of a run whose command has no result. `None` until the Job has ended.
fn failure_without_result(run: &Run) -> Option<RunOutcome> {
    let conditions = run.job.status.as_ref()?.conditions.as_ref()?;
    let end = conditions
        .iter()
        .find(|c| matches!(c.type_.as_str(), "Failed" | "Complete") && c.status == "True")?;

    let of_pod = run
        .pod
        .as_ref()
        .and_then(|pod| pod.status.as_ref()?.message.clone());
    let cause = match end.reason.as_deref() {
        Some("BackoffLimitExceeded") => "was evicted or rejected by its node too often",
        Some("DeadlineExceeded") => "exceeded the activeDeadlineSeconds of its Job",
        _ => "was stopped or deleted before the command finished",
    };

    let details = of_pod
        .or_else(|| disruption(run)?.message.clone())
        .unwrap_or_default();
    let message = format!("The test's pod {cause}. {details}");
    Some(RunOutcome::Failed(message.trim_end().to_owned()))
}

/// The state of the container that runs the command. A webhook may have added other containers to the pod.
fn command_state(run: &Run) -> Option<&ContainerState> {
    let template = run.job.spec.as_ref()?.template.spec.as_ref()?;
    let container = template.containers.first()?;

    let statuses = run.pod.as_ref()?.status.as_ref()?.container_statuses.as_ref()?;
    statuses
        .iter()
        .find(|status| status.name == container.name)?
        .state
        .as_ref()
}

fn bound_pvcs(facts: &RestoreFacts) -> impl Iterator<Item = &Pvc> {
    facts.claims.iter().filter(|pvc| pvc.volume.is_some())
}

/// Explains why one of the run's volumes does not get its backup. The first failure ends the run, so every PVC that
/// the populator finished earlier has its data.
fn restore_failure(facts: &RestoreFacts, run: &Run) -> Option<String> {
    let status = facts.status();

    if let Some(pvc) = facts.target_pvc() {
        if status.phase == Some(RestorePhase::Failed) {
            let cause = status.failure.as_ref().map_or("", |failure| &failure.message);
            return Some(not_restored(pvc, cause));
        }
        if facts
            .resolved()
            .is_some_and(|resolved| resolved.resolution != Resolution::Snapshot)
            && !run.skips_current_pvc(facts)
        {
            return Some(not_restored(pvc, "No backup was found."));
        }
    }

    let unpopulated = bound_pvcs(facts).find(|pvc| !is_populated(facts, pvc))?;
    Some(not_restored(
        unpopulated,
        "The storage ignored dataSourceRef and bound another volume. In the test's CronJob, set a storageClassName \
         that supports volume populators, or remove the test with `protect --no-test`.",
    ))
}

fn is_populated(facts: &RestoreFacts, pvc: &Pvc) -> bool {
    facts.status().finished_pvc_uids.contains(&pvc.uid) || pvc.volume.as_deref() == facts.recorded_volume()
}

fn not_restored(pvc: &Pvc, cause: &str) -> String {
    format!(
        "The backup of PVC {} was not restored. {cause}",
        pvc.source_pvc().unwrap_or(&pvc.name)
    )
}

/// The state of the PVC that is being populated. `None` if there is none, or if it waits for the pod to be scheduled.
fn restore_progress(facts: &RestoreFacts) -> Option<RunOutcome> {
    let pvc = facts
        .target_pvc()
        .filter(|pvc| facts.stage() != Stage::Finished && !pvc.waits_for_consumer)?;

    let status = facts.status();
    let ready = conditions::get(&status.conditions, conditions::READY)?;
    let restoring = format!(
        "Restoring a copy of PVC {}.",
        pvc.source_pvc().unwrap_or(&pvc.name)
    );

    let reason = Reason::parse(&ready.reason)?;
    if reason == Reason::ConcurrencyLimitReached {
        return Some(RunOutcome::Running(ready.message.clone()));
    }

    let has_attempts_left = status.attempts.is_none_or(|attempts| attempts < MAX_ATTEMPTS);
    let is_outage = matches!(reason, Reason::BackendUnreachable | Reason::JobStalled);
    let limit = match reason.severity() {
        _ if is_outage && has_attempts_left => STARTUP_LIMIT,
        // Each wait for a slot restarts the clock, so a pod that is requeued again and again would never fail the run.
        _ if reason == Reason::PodNotStarted && !has_attempts_left => ERROR_LIMIT,
        Severity::Normal => return Some(RunOutcome::Running(restoring)),
        Severity::Transient => STARTUP_LIMIT,
        Severity::Warning | Severity::Error => ERROR_LIMIT,
    };

    Some(RunOutcome::Waiting(
        format!("{restoring} {}", ready.message),
        limit,
    ))
}
