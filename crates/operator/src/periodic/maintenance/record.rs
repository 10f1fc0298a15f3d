//! Records the result of a maintenance Job in the status, metrics and events.

use super::report;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::jobs::driver::output::{NoResult, RAISE_DEADLINE};
use crate::jobs::{MoverJob, UNEXPECTED_RESULT};
use crate::metrics::{MaintenanceMode, MaintenanceResult};
use crate::periodic::driver::handled_request;
use crate::repository_state::status::update_latest;
use holdfast_api::conditions::ConditionStatus;
use holdfast_api::maintenance::{MaintenanceStatus, ManualRun, OwnershipStatus, RunStatus};
use holdfast_api::repository::{MaintenanceOwner, StoredSize};
use holdfast_api::{Maintenance, conditions, names};
use holdfast_core::periodic::maintenance::Effort;
use holdfast_core::reasons::Reason;
use holdfast_core::units;
use holdfast_protocol::outcome::{FailureClass, OperationResult};
use holdfast_runtime::condition_set::ConditionSet;
use jiff::Timestamp;

/// How a maintenance run ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunResult {
    Succeeded {
        /// Bytes freed.
        freed: u64,
        /// Bytes that a later run will free.
        marked: u64,
        /// The maintenance owner recorded in the repository.
        owner: Option<String>,
    },
    /// Skipped because another client is the maintenance owner.
    NotOwner(String),
    Failed(Reason, String),
}

fn failed(message: String) -> RunResult {
    RunResult::Failed(Reason::OperationFailed, message)
}

fn parse_result(job: &MoverJob) -> RunResult {
    let outcome = match job.output.outcome() {
        Ok(outcome) => outcome,
        Err(cause @ NoResult::DeadlineExceeded(_)) => {
            return failed(format!("The run was stopped: {cause}. {RAISE_DEADLINE}"));
        }
        Err(cause) => return failed(format!("The Job returned no result: {cause}.")),
    };

    match (outcome.error.clone(), outcome.result.clone()) {
        (Some(failure), _) if failure.class == FailureClass::RepositoryReplaced => {
            RunResult::Failed(Reason::RepositoryReplaced, failure.message)
        }
        (Some(failure), _) => failed(failure.message),
        (
            None,
            OperationResult::Maintained {
                freed_bytes,
                marked_bytes,
                stored_bytes: _, // Read by `record_in_repository`.
                owner,
            },
        ) => RunResult::Succeeded {
            freed: freed_bytes,
            marked: marked_bytes,
            owner,
        },
        (None, OperationResult::NotOwner { owner, .. }) => RunResult::NotOwner(owner),
        (None, _) => failed(UNEXPECTED_RESULT.to_owned()),
    }
}

/// The parameters of a run, read from its Job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunParameters {
    pub effort: Effort,
    /// The `run-requested` annotation value when the run started.
    pub request: Option<String>,
}

impl RunParameters {
    #[must_use]
    pub fn of(job: &MoverJob) -> Self {
        Self {
            effort: match job.job.annotation(names::RUN_MODE) {
                Some("quick") => Effort::Quick,
                _ => Effort::Full,
            },
            request: handled_request(job),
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
    let now = Timestamp::from_second(now.as_second()).unwrap_or(now);

    if let Some(value) = &parameters.request
        && status
            .manual_run
            .as_ref()
            .is_none_or(|run| run.requested_at != *value)
    {
        status.manual_run = Some(ManualRun {
            requested_at: value.clone(),
            mode: parameters.effort.as_str().to_owned(),
            succeeded: matches!(run_result, RunResult::Succeeded { .. }),
            message: describe_manual_run(run_result),
        });
    }

    match run_result {
        RunResult::Succeeded { freed, marked, owner } => {
            let run = run_mut(status, parameters.effort);
            run.last_run_at = Some(now);
            run.last_content_reclaimed_bytes = Some(i64::try_from(*freed).unwrap_or(i64::MAX));
            run.pending_reclaim_bytes = Some(i64::try_from(*marked).unwrap_or(i64::MAX));

            let since = status
                .ownership
                .as_ref()
                .filter(|o| Some(&o.owner) == owner.as_ref())
                .and_then(|o| o.claimed_at);
            status.ownership = owner.clone().map(|owner| OwnershipStatus {
                owner,
                claimed_at: since.or(Some(now)),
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
        RunResult::Failed(_, cause) => {
            let run = run_mut(status, parameters.effort);
            run.consecutive_failures = run.consecutive_failures.saturating_add(1);
            run.last_error = Some(cause.clone());
            run.last_handled_at = Some(now);
        }
    }
}

fn describe_manual_run(run_result: &RunResult) -> String {
    match run_result {
        RunResult::Succeeded { freed, marked, .. } => format!(
            "Freed {} and marked {} for later removal.",
            units::bytes(*freed),
            units::bytes(*marked)
        ),
        RunResult::NotOwner(owner) => {
            format!("Maintenance was skipped: {owner} is the repository's maintenance owner.")
        }
        RunResult::Failed(_, cause) => cause.clone(),
    }
}

/// Records a run that needs no retry. A full run includes a quick run.
fn mark_handled(status: &mut MaintenanceStatus, effort: Effort, now: Timestamp) {
    let included: &[Effort] = match effort {
        Effort::Quick => &[Effort::Quick],
        Effort::Full => &[Effort::Quick, Effort::Full],
    };

    for effort in included {
        let run = run_mut(status, *effort);
        run.consecutive_failures = 0;
        run.last_error = None;
        run.last_handled_at = Some(now);
    }
}

/// Records a finished Job in the Maintenance and in its repository.
pub async fn record(
    ctx: &Context,
    maintenance: &Maintenance,
    repository: Option<&RepositoryView>,
    job: &MoverJob,
) -> Result<(), Error> {
    let now = ctx.clock.now();
    let parameters = RunParameters::of(job);
    let run_result = parse_result(job);
    let (reason, message) = match &run_result {
        RunResult::Succeeded { freed, marked, .. } => {
            let message = format!(
                "The last {} run freed {} and marked {} for later removal.",
                parameters.effort.as_str(),
                units::bytes(*freed),
                units::bytes(*marked)
            );
            (Reason::Scheduled, message)
        }
        RunResult::NotOwner(owner) => (
            report::not_owner_reason(maintenance),
            report::not_owner_message(maintenance, owner),
        ),
        RunResult::Failed(reason, cause) => (*reason, format!("The last run failed: {cause}")),
    };

    let mut status = maintenance.status.clone().unwrap_or_default();
    let failed_before = run_mut(&mut status, parameters.effort).consecutive_failures > 0;
    let takeover_was_reported = conditions::get(&status.conditions, conditions::LEASE_OWNED)
        .is_some_and(|c| c.reason == Reason::TakeoverRequired);
    apply(&mut status, &parameters, &run_result, now);
    status.last_recorded_job_uid = Some(job.job.uid().to_owned());

    let mut list = ConditionSet::new(&mut status.conditions, &maintenance.metadata, now);
    set_lease_owned(&mut list, &run_result, reason, &message);

    record_in_repository(ctx, repository, job).await?;
    report::write(ctx, maintenance, status, reason, &message).await?;
    if let Some(repository) = repository {
        record_metrics(ctx, repository, &parameters, &run_result);
    }

    let event_action = match &run_result {
        RunResult::Failed(..) if !failed_before => Some("ReadCondition"),
        RunResult::NotOwner(_) if reason == Reason::TakeoverRequired && !takeover_was_reported => {
            Some("TakeOver")
        }
        RunResult::Succeeded { .. } | RunResult::NotOwner(_) | RunResult::Failed(..) => None,
    };
    if let Some(action) = event_action {
        ctx.events.warn(maintenance, reason, &message, action).await;
    }
    Ok(())
}

/// Reports whether this Maintenance is the maintenance owner, if the run found that out.
fn set_lease_owned(list: &mut ConditionSet<'_>, run_result: &RunResult, reason: Reason, message: &str) {
    match run_result {
        RunResult::Succeeded { owner: Some(_), .. } => {
            let text = "This Maintenance is the repository's maintenance owner.";
            list.set(
                conditions::LEASE_OWNED,
                ConditionStatus::True,
                Reason::AsExpected,
                text,
            );
        }
        RunResult::NotOwner(_) => list.set(conditions::LEASE_OWNED, ConditionStatus::False, reason, message),
        RunResult::Succeeded { owner: None, .. } | RunResult::Failed(..) => {}
    }
}

/// Sets the repository's `status.storedSize` and `status.maintenanceOwner` to what the Job found.
async fn record_in_repository(
    ctx: &Context,
    repository: Option<&RepositoryView>,
    job: &MoverJob,
) -> Result<(), Error> {
    let Some(repository) = repository else {
        return Ok(());
    };
    let Ok(outcome) = job.output.outcome() else {
        return Ok(());
    };

    let now = ctx.clock.now();
    let (stored_bytes, owner_name, last_run_at) = if let OperationResult::NotOwner {
        stored_bytes,
        owner,
        last_run,
    } = &outcome.result
    {
        (stored_bytes, Some(owner), *last_run)
    } else if let OperationResult::Maintained {
        stored_bytes, owner, ..
    } = &outcome.result
    {
        let last_run = match RunParameters::of(job).effort {
            Effort::Full => Some(now),
            Effort::Quick => repository
                .status
                .maintenance_owner
                .as_ref()
                .and_then(|known| known.last_run_at),
        };
        (stored_bytes, owner.as_ref(), last_run)
    } else {
        return Ok(());
    };

    let size = stored_bytes
        .and_then(|bytes| i64::try_from(bytes).ok())
        .map(|bytes| StoredSize {
            bytes,
            measured_at: Some(now),
        });
    update_latest(ctx, repository, |status| {
        status.stored_size = size.or(status.stored_size);
        status.maintenance_owner = owner_name.map(|name| MaintenanceOwner {
            name: name.clone(),
            last_run_at,
            observed_at: now,
        });
    })
    .await
}

fn record_metrics(
    ctx: &Context,
    repository: &RepositoryView,
    parameters: &RunParameters,
    run_result: &RunResult,
) {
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
