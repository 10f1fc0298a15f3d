//! Writes the status and conditions of a Maintenance.

use super::observe::{Observed, run_status};
use crate::context::{Context, Error};
use holdfast_api::diff;
use holdfast_api::maintenance::{MaintenanceStatus, TakeoverPolicy};
use holdfast_api::{conditions, names};
use holdfast_core::periodic::maintenance::{Effort, MaintenanceReason, ReasonClass};
use holdfast_runtime::condition_set::{ConditionSet, State};
use jiff::Timestamp;

/// Patches the status if it changes and returns whether it did. Returns a conflict if the object is stale.
pub async fn write(
    ctx: &Context,
    observed: &Observed,
    reason: MaintenanceReason,
    message: &str,
    now: Timestamp,
    change: impl FnOnce(&mut MaintenanceStatus),
) -> Result<bool, Error> {
    let view = &*observed.view;
    let before = view.status.clone().unwrap_or_default();
    let mut status = before.clone();
    change(&mut status);
    status.observed_generation = view.metadata.generation;
    let state = match reason.class() {
        ReasonClass::Ready => State::Ready,
        ReasonClass::Reconciling => State::Reconciling,
        ReasonClass::Stalled => State::Stalled,
    };
    ConditionSet::new(&mut status.conditions, &view.metadata, now).set_state(state, reason.reason(), message);
    let Some(patch) = diff::merge_patch(&before, &status) else {
        return Ok(false);
    };
    ctx.writer.update_status(view, patch).await?;
    Ok(true)
}

/// The reason and message while no Job runs. `wait` is the reason why a due run is delayed.
pub fn idle(observed: &Observed, wait: Option<MaintenanceReason>) -> (MaintenanceReason, String) {
    let status = observed.view.status.clone().unwrap_or_default();
    let owned = conditions::get(&status.conditions, conditions::LEASE_OWNED);
    let not_owner = owned
        .is_some_and(|c| c.status == "False")
        .then(|| not_owner_reason(observed));
    let reason = wait.or(not_owner).unwrap_or(MaintenanceReason::Scheduled);
    let failure = [Effort::Full, Effort::Quick].into_iter().find_map(|effort| {
        let run = run_status(&observed.view, effort);
        let next = run.next_attempt_at.map(|at| at.to_string()).unwrap_or_default();
        Some(format!(
            "The last run failed: {} Retrying at {next}.",
            run.last_error?
        ))
    });
    let message = match (reason, failure, status.ownership) {
        (MaintenanceReason::MaintenanceFailed, Some(failure), _) => failure,
        (MaintenanceReason::MaintainedElsewhere | MaintenanceReason::TakeoverRequired, _, Some(o)) => {
            not_owner_message(observed, &o.owner)
        }
        _ => reason.message(),
    };
    (reason, observed.message.clone().unwrap_or(message))
}

pub fn not_owner_reason(observed: &Observed) -> MaintenanceReason {
    let ownership = observed.view.spec.ownership.as_ref();
    match ownership.map(|o| o.takeover_policy).unwrap_or_default() {
        TakeoverPolicy::PromptCondition => MaintenanceReason::TakeoverRequired,
        TakeoverPolicy::Never | TakeoverPolicy::Force | TakeoverPolicy::Unknown => {
            MaintenanceReason::MaintainedElsewhere
        }
    }
}

pub fn not_owner_message(observed: &Observed, owner: &str) -> String {
    let message = format!("Maintenance is skipped because {owner} is the repository's maintenance owner.");
    if not_owner_reason(observed) != MaintenanceReason::TakeoverRequired {
        return message;
    }
    let group = names::GROUP;
    let namespace = &observed.key.namespace;
    let name = &observed.key.name;
    let patch = r#"{"spec":{"ownership":{"takeoverPolicy":"Force"}}}"#;
    format!(
        "{message} If that client no longer exists, take over with: kubectl patch maintenances.{group} \
     -n {namespace} {name} --type merge -p '{patch}'. Otherwise delete this Maintenance."
    )
}
