//! Records the result of a maintenance Job in the status, metrics and events.

use super::observe::{Observed, run_status};
use super::report;
use crate::context::{Context, Error};
use crate::jobs::{MoverJob, UNEXPECTED_RESULT};
use crate::metrics::{MaintenanceMode, MaintenanceResult};
use holdfast_api::maintenance::{MaintenanceStatus, ManualRun, OwnershipStatus, RunStatus};
use holdfast_api::{conditions, names};
use holdfast_core::backoff;
use holdfast_core::periodic::maintenance::{Effort, MaintenanceReason};
use holdfast_core::reasons::Reason;
use holdfast_core::units;
use holdfast_protocol::outcome::{FailureClass, OperationResult};
use jiff::Timestamp;
use kube::runtime::events::EventType;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunResult {
    Succeeded {
        /// Bytes freed.
        freed: u64,
        /// Bytes that a later run will free.
        marked: u64,
        /// Total bytes in storage.
        stored: Option<u64>,
        /// The maintenance owner recorded in the repository.
        owner: Option<String>,
    },
    /// Skipped because another client is the maintenance owner.
    NotOwner(String),
    Failed(MaintenanceReason, String),
}

fn parse_result(job: &MoverJob) -> RunResult {
    let failed = |message| RunResult::Failed(MaintenanceReason::MaintenanceFailed, message);
    let outcome = match job.output.outcome() {
        Ok(outcome) => outcome,
        Err(cause) if job.job.exceeded_deadline() => {
            return failed(format!(
                "The Job exceeded spec.failurePolicy.activeDeadlineSeconds ({cause})."
            ));
        }
        Err(cause) => return failed(format!("The Job returned no result: {cause}.")),
    };
    match (outcome.error.clone(), outcome.result.clone()) {
        (Some(failure), _) if failure.class == FailureClass::RepositoryReplaced => {
            RunResult::Failed(MaintenanceReason::RepositoryReplaced, failure.message)
        }
        (Some(failure), _) => failed(failure.message),
        (
            None,
            OperationResult::Maintained {
                freed_bytes,
                marked_bytes,
                stored_bytes,
                owner,
            },
        ) => RunResult::Succeeded {
            freed: freed_bytes,
            marked: marked_bytes,
            stored: stored_bytes,
            owner,
        },
        (None, OperationResult::NotOwner { owner }) => RunResult::NotOwner(owner),
        (None, _) => failed(UNEXPECTED_RESULT.to_owned()),
    }
}

/// The parameters of a run, read from its Job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunParameters {
    pub effort: Effort,
    /// The `run-requested` annotation value of a manual run.
    pub request: Option<String>,
}

impl RunParameters {
    #[must_use]
    pub fn of(job: &MoverJob) -> Self {
        Self {
            effort: match job.job.annotation(names::MAINTENANCE_MODE) {
                Some("quick") => Effort::Quick,
                _ => Effort::Full,
            },
            request: job.job.annotation(names::MAINTENANCE_REQUEST).map(str::to_owned),
        }
    }
}

/// Returns `status.quick` or `status.full`, creating it if necessary.
pub fn run_mut(status: &mut MaintenanceStatus, effort: Effort) -> &mut RunStatus {
    match effort {
        Effort::Quick => status.quick.get_or_insert_default(),
        Effort::Full => status.full.get_or_insert_default(),
    }
}

/// Applies a run's result to the status.
pub fn apply(
    status: &mut MaintenanceStatus,
    parameters: &RunParameters,
    run_result: &RunResult,
    now: Timestamp,
) {
    let bytes = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
    let now_seconds = Timestamp::from_second(now.as_second()).unwrap_or(now);
    if let Some(value) = &parameters.request {
        status.manual_run = Some(ManualRun {
            requested_at: value.clone(),
            mode: parameters.effort.as_str().to_owned(),
            succeeded: matches!(run_result, RunResult::Succeeded { .. }),
            message: match run_result {
                RunResult::Succeeded { freed, marked, .. } => {
                    format!(
                        "Freed {} and marked {} for later removal.",
                        units::bytes(*freed),
                        units::bytes(*marked)
                    )
                }
                RunResult::NotOwner(owner) => {
                    format!("Maintenance was skipped: {owner} is the repository's maintenance owner.")
                }
                RunResult::Failed(_, cause) => cause.clone(),
            },
        });
    }
    match run_result {
        RunResult::Succeeded {
            freed,
            marked,
            stored,
            owner,
        } => {
            let run = run_mut(status, parameters.effort);
            run.last_run_at = Some(now_seconds);
            run.last_content_reclaimed_bytes = Some(bytes(*freed));
            run.pending_reclaim_bytes = Some(bytes(*marked));
            status.stored_bytes = stored.map(bytes).or(status.stored_bytes);
            let since = status.ownership.as_ref();
            let since = since
                .filter(|o| Some(&o.owner) == owner.as_ref())
                .and_then(|o| o.claimed_at);
            status.ownership = owner.clone().map(|owner| OwnershipStatus {
                owner,
                claimed_at: since.or(Some(now_seconds)),
            });
            mark_handled(status, parameters.effort, now);
        }
        RunResult::NotOwner(owner) => {
            status.ownership = Some(OwnershipStatus {
                owner: owner.clone(),
                claimed_at: None,
            });
            mark_handled(status, parameters.effort, now);
        }
        // Manual runs are not retried.
        RunResult::Failed(..) if parameters.request.is_some() => {}
        RunResult::Failed(_, cause) => {
            let run = run_mut(status, parameters.effort);
            run.consecutive_failures = run.consecutive_failures.saturating_add(1);
            run.last_error = Some(cause.clone());
            run.next_attempt_at = Some(backoff::MAINTENANCE.next(run.consecutive_failures, now));
        }
    }
}

/// Marks due schedule slots as handled. A full run includes a quick run.
fn mark_handled(status: &mut MaintenanceStatus, effort: Effort, now: Timestamp) {
    let included: &[Effort] = match effort {
        Effort::Quick => &[Effort::Quick],
        Effort::Full => &[Effort::Quick, Effort::Full],
    };
    for effort in included {
        let run = run_mut(status, *effort);
        run.consecutive_failures = 0;
        run.last_error = None;
        run.next_attempt_at = None;
        if let Some(due) = run.next_scheduled_at.filter(|due| *due <= now) {
            run.last_handled_at = Some(due);
        }
    }
}

pub async fn record(ctx: &Context, observed: &Observed, job: &MoverJob, now: Timestamp) -> Result<(), Error> {
    let before = observed.view.status.clone().unwrap_or_default();
    if before.last_recorded_job_uid.as_deref() == Some(job.job.uid()) {
        return Ok(());
    }
    let parameters = RunParameters::of(job);
    let run_result = parse_result(job);
    let generation = observed.view.metadata.generation;
    let (reason, message, owned) = match &run_result {
        RunResult::Succeeded {
            freed, marked, owner, ..
        } => {
            let message = format!(
                "The last {} run freed {} and marked {} for later removal.",
                parameters.effort.as_str(),
                units::bytes(*freed),
                units::bytes(*marked)
            );
            (
                MaintenanceReason::Scheduled,
                message,
                owner.as_ref().map(|_| true),
            )
        }
        RunResult::NotOwner(owner) => (
            report::not_owner_reason(observed),
            report::not_owner_message(observed, owner),
            Some(false),
        ),
        RunResult::Failed(reason, cause) => (*reason, format!("The last run failed: {cause}"), None),
    };
    let uid = job.job.uid().to_owned();
    report::write(ctx, observed, reason, &message, now, |status| {
        apply(status, &parameters, &run_result, now);
        status.last_recorded_job_uid = Some(uid);
        if let Some(ours) = owned {
            let (owned_reason, text) = if ours {
                (
                    Reason::AsExpected,
                    "This Maintenance is the repository's maintenance owner.",
                )
            } else {
                (reason.reason(), message.as_str())
            };
            let list = &mut status.conditions;
            conditions::set(
                list,
                conditions::LEASE_OWNED,
                ours,
                owned_reason,
                text,
                generation,
                now,
            );
        }
    })
    .await?;
    record_metrics(ctx, observed, &parameters, &run_result);
    let previous = conditions::get(&before.conditions, conditions::LEASE_OWNED);
    let failed_before = run_status(&observed.view, parameters.effort).consecutive_failures > 0;
    let event_action = match &run_result {
        RunResult::Failed(..) if !failed_before => Some("ReadCondition"),
        RunResult::NotOwner(_)
            if reason == MaintenanceReason::TakeoverRequired
                && previous.is_none_or(|c| c.reason != MaintenanceReason::TakeoverRequired.reason()) =>
        {
            Some("TakeOver")
        }
        RunResult::Succeeded { .. } | RunResult::NotOwner(_) | RunResult::Failed(..) => None,
    };
    if let Some(action) = event_action {
        let kind = EventType::Warning;
        ctx.events
            .publish(&observed.view, kind, reason.reason(), &message, action)
            .await;
    }
    Ok(())
}

fn record_metrics(ctx: &Context, observed: &Observed, parameters: &RunParameters, run_result: &RunResult) {
    let Some(repository) = &observed.repository else {
        return;
    };
    let mode = match parameters.effort {
        Effort::Quick => MaintenanceMode::Quick,
        Effort::Full => MaintenanceMode::Full,
    };
    let (result, freed) = match run_result {
        RunResult::Succeeded { freed, .. } => (MaintenanceResult::Succeeded, Some(*freed)),
        RunResult::NotOwner(_) => (MaintenanceResult::MaintainedElsewhere, None),
        RunResult::Failed(..) => (MaintenanceResult::Failed, None),
    };
    ctx.metrics.maintained(&repository.key, mode, result, freed);
}
