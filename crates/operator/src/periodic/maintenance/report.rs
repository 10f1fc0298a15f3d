//! Writes the status and conditions of a Maintenance.

use crate::context::{Context, Error};
use holdfast_api::maintenance::{MaintenanceStatus, ManualRun, TakeoverPolicy};
use holdfast_api::{Maintenance, conditions, diff};
use holdfast_core::reasons::Reason;
use holdfast_runtime::condition_set::{ConditionSet, State};

/// Reasons of normal operation, which includes limited waits for other Jobs.
const READY: &[Reason] = &[
    Reason::Scheduled,
    Reason::Running,
    Reason::RepositoryBusy,
    Reason::MaintainedElsewhere,
    Reason::Suspended,
];
/// Reasons that only a user can resolve.
const STALLED: &[Reason] = &[
    Reason::InvalidSpec,
    Reason::InvalidSchedule,
    Reason::NamespaceNotAllowed,
    Reason::DuplicateMaintenance,
    Reason::TakeoverRequired,
    Reason::RepositoryReplaced,
];

/// Sets the conditions in `status`, and writes it if it changed. Returns a conflict if the object is stale.
pub async fn write(
    ctx: &Context,
    maintenance: &Maintenance,
    mut status: MaintenanceStatus,
    reason: Reason,
    message: &str,
) -> Result<(), Error> {
    let state = if READY.contains(&reason) {
        State::Ready
    } else if STALLED.contains(&reason) {
        State::Stalled
    } else {
        State::Reconciling
    };

    status.observed_generation = maintenance.metadata.generation;
    ConditionSet::new(&mut status.conditions, &maintenance.metadata, ctx.clock.now())
        .set_state(state, reason, message);
    update(ctx, maintenance, &status).await
}

async fn update(ctx: &Context, maintenance: &Maintenance, status: &MaintenanceStatus) -> Result<(), Error> {
    if let Some(patch) = diff::merge_patch(&maintenance.status.clone().unwrap_or_default(), status) {
        ctx.writer.update_status(maintenance, patch).await?;
    }
    Ok(())
}

/// Records that the due quick run was skipped.
pub async fn skip_quick_run(ctx: &Context, maintenance: &Maintenance) -> Result<(), Error> {
    tracing::info!("skipping quick maintenance, because nothing was written since the last run");
    let mut status = maintenance.status.clone().unwrap_or_default();
    status.quick.get_or_insert_default().last_handled_at = Some(ctx.clock.now());
    update(ctx, maintenance, &status).await
}

/// Marks a request with an invalid mode as handled, so that it is reported only once.
pub async fn reject_request(ctx: &Context, maintenance: &Maintenance, request: &str) -> Result<(), Error> {
    let note = "The run-requested annotation is ignored, because the run-mode annotation is neither quick nor full. \
        Correct the mode, and request another run.";

    let mut status = maintenance.status.clone().unwrap_or_default();
    status.manual_run = Some(ManualRun {
        requested_at: request.to_owned(),
        mode: String::new(),
        succeeded: false,
        message: note.to_owned(),
    });
    update(ctx, maintenance, &status).await?;

    ctx.events
        .warn(maintenance, Reason::InvalidRunRequest, note, "CorrectAnnotation")
        .await;
    Ok(())
}

/// The reason and message while no run is due.
pub fn idle(maintenance: &Maintenance, status: &MaintenanceStatus) -> (Reason, String) {
    for run in status.full.iter().chain(&status.quick) {
        if let (Some(error), Some(next)) = (&run.last_error, run.next_scheduled_at) {
            let message = format!("The last run failed: {error} Retrying at {next}.");
            return (Reason::OperationFailed, message);
        }
    }

    let owned = conditions::get(&status.conditions, conditions::LEASE_OWNED);
    if let Some(ownership) = &status.ownership
        && owned.is_some_and(|c| c.status == "False")
    {
        return (
            not_owner_reason(maintenance),
            not_owner_message(maintenance, &ownership.owner),
        );
    }

    let message = "The next runs are in status.quick.nextScheduledAt and status.full.nextScheduledAt.";
    (Reason::Scheduled, message.to_owned())
}

/// The reason while another client is the maintenance owner.
pub fn not_owner_reason(maintenance: &Maintenance) -> Reason {
    let ownership = maintenance.spec.ownership.as_ref();
    match ownership.map(|o| o.takeover_policy).unwrap_or_default() {
        TakeoverPolicy::PromptCondition => Reason::TakeoverRequired,
        TakeoverPolicy::Never | TakeoverPolicy::Force | TakeoverPolicy::Unknown => {
            Reason::MaintainedElsewhere
        }
    }
}

/// The message that goes with [`not_owner_reason`].
pub fn not_owner_message(maintenance: &Maintenance, owner: &str) -> String {
    let message = format!("Maintenance is skipped because {owner} is the repository's maintenance owner.");
    if not_owner_reason(maintenance) != Reason::TakeoverRequired {
        return message;
    }

    // The operator reverts a change to the Maintenance that it created for a repository.
    let (force, skip) = if maintenance.is_managed() {
        (
            "spec.maintenance.takeoverPolicy of the repository",
            "set it to Never",
        )
    } else {
        ("spec.ownership.takeoverPolicy", "delete this Maintenance")
    };
    format!("{message} If that client no longer exists, set {force} to Force. Otherwise {skip}.")
}
