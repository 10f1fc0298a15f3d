//! Reports the results of repository health probes in the status, metrics and events.
//!
//! `BackendReachable` turns False on the first failed probe, even before the repository counts as degraded.

use super::reason::RepositoryReason;
use crate::cache::views::RepositoryView;
use crate::context::Context;
use crate::metrics::ProbeOutcome;
use holdfast_api::conditions::ConditionStatus;
use holdfast_api::repository::{HealthStatus, RepositoryPhase, RepositoryStatus};
use holdfast_api::{conditions, names};
use holdfast_core::reasons::Reason;
use holdfast_runtime::condition_set::ConditionSet;
use jiff::Timestamp;
use kube::runtime::events::EventType;

pub fn whole_seconds(now: Timestamp) -> Timestamp {
    Timestamp::from_second(now.as_second()).unwrap_or(now)
}

/// Records the time of a probe and the request that it satisfies. Returns `status.health`.
fn record_attempt<'a>(
    status: &'a mut RepositoryStatus,
    view: &RepositoryView,
    now: Timestamp,
) -> &'a mut HealthStatus {
    let health = status.health.get_or_insert_default();
    health.last_probe_at = Some(whole_seconds(now));
    health.reverify_honored = view.annotation(names::REVERIFY_REQUESTED_AT).map(str::to_owned);
    health
}

/// Records a successful connection.
pub fn record_success(status: &mut RepositoryStatus, view: &RepositoryView, now: Timestamp) {
    let health = record_attempt(status, view, now);
    health.consecutive_probe_failures = 0;
    health.first_failure_at = None;

    let message = "The last probe reached the repository.";
    let kind = conditions::BACKEND_REACHABLE;
    let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, now);
    list.set(kind, ConditionStatus::True, Reason::Reachable, message);
}

/// Records a failed connection.
pub fn record_failure(
    status: &mut RepositoryStatus,
    view: &RepositoryView,
    reason: RepositoryReason,
    message: &str,
    now: Timestamp,
) {
    let health = record_attempt(status, view, now);

    // With rejected credentials the server responded, but the repository is still inaccessible.
    if reason.is_unreachable() || reason == RepositoryReason::CredentialsRefused {
        health.consecutive_probe_failures = health.consecutive_probe_failures.saturating_add(1);
        health.first_failure_at = health.first_failure_at.or(Some(whole_seconds(now)));
        let kind = conditions::BACKEND_REACHABLE;
        let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, now);
        list.set(kind, ConditionStatus::False, reason.reason(), message);
    }
}

/// Updates the metrics for a probe that failed with `reason`. `reported` is the reason in the `Ready` condition.
pub fn report_failure(
    ctx: &Context,
    view: &RepositoryView,
    reason: RepositoryReason,
    failures: u32,
    reported: RepositoryReason,
) {
    let outcome = match reason {
        RepositoryReason::BackendUnreachable | RepositoryReason::RepositoryFull => ProbeOutcome::Unreachable,
        RepositoryReason::BootstrapDeadlineExceeded | RepositoryReason::ProbeDeadlineExceeded => {
            ProbeOutcome::Slow
        }
        RepositoryReason::InvalidPassword | RepositoryReason::CredentialsRefused => ProbeOutcome::Credentials,
        RepositoryReason::RepositoryNotInitialized | RepositoryReason::RepositoryReplaced => {
            ProbeOutcome::Vanished
        }
        RepositoryReason::BootstrapJobFailed
        | RepositoryReason::SnapshotsDamaged
        | RepositoryReason::Connected
        | RepositoryReason::InvalidSpec
        | RepositoryReason::Suspended
        | RepositoryReason::Blocked(_)
        | RepositoryReason::Connecting => ProbeOutcome::Failed,
    };

    let unusable = view.unique_id().is_some() && reported != RepositoryReason::Connected;
    ctx.metrics.probe_failed(&view.key, outcome, failures, unusable);
}

/// Updates the metrics for a successful probe and emits an event on recovery.
pub async fn report_success(ctx: &Context, view: &RepositoryView) {
    ctx.metrics.probe_succeeded(&view.key);
    if view.status.phase == Some(RepositoryPhase::Degraded) {
        let note = "The repository is reachable again. Pending operations will resume.";
        ctx.events
            .publish(view, EventType::Normal, Reason::Reachable, note, "Probe")
            .await;
    }
}
