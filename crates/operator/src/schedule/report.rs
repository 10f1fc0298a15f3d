//! Updates a SnapshotSchedule's status: next and last run, consecutive failures and conditions.

use super::observe::ObservedSchedule;
use crate::cache::keys::ObjectKey;
use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::repository_state::usage;
use crate::targets::child_name;
use holdfast_api::conditions::{ConditionStatus, FANOUT_CAPPED, TIMEZONE_DEFAULT_AMBIGUOUS};
use holdfast_api::diff;
use holdfast_api::schedule::{Slot, SnapshotScheduleStatus};
use holdfast_api::shared::LocalRef;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_core::reasons::Reason;
use holdfast_core::schedule::status::{Readiness, ready_condition};
use holdfast_core::schedule::{SchedulePlan, ScheduleWait};
use holdfast_runtime::condition_set::{ConditionSet, State};
use holdfast_runtime::queue::Next;
use jiff::Timestamp;

/// Marks the schedule as stalled, because its spec is invalid or the API server rejects its writes.
pub async fn stalled(
    ctx: &Context,
    observed: &ObservedSchedule,
    reason: Reason,
    why: &str,
    now: Timestamp,
) -> Result<Next, Error> {
    ctx.metrics
        .schedule_stalled(&ObjectKey::of(&*observed.schedule), Some(true));

    let generation = observed.schedule.metadata.generation;
    write_status(ctx, observed, |status| {
        status.observed_generation = generation;
        if reason == Reason::InvalidSchedule {
            status.active_since = None;
        } else if !observed.facts.suspend && !observed.policies_suspended {
            // The runs that the API server rejects must become overdue, also after the schedule was invalid.
            status.active_since.get_or_insert(now);
        }
        let mut list = ConditionSet::new(&mut status.conditions, &observed.schedule.metadata, now);
        list.set_state(State::Stalled, reason, why);
    })
    .await?;
    Ok(Next::AwaitChange)
}

/// The status entry for a run. It names no Snapshot if the run can have several.
pub fn slot_of(observed: &ObservedSchedule, at: Timestamp) -> Slot {
    let schedule = &observed.schedule;
    let several = schedule.spec.policy_selector.is_some()
        || observed
            .ready
            .iter()
            .any(|member| !member.target.is_whole_policy());
    Slot {
        at,
        cron: Some(schedule.spec.schedule.cron.clone()),
        timezone: observed.effective.timezone.clone(),
        jitter: observed.effective.jitter.clone(),
        snapshot_ref: (!several).then(|| LocalRef {
            name: child_name(schedule, "", at),
        }),
    }
}

/// Patches the status if `change` modifies it.
pub async fn write_status(
    ctx: &Context,
    observed: &ObservedSchedule,
    change: impl FnOnce(&mut SnapshotScheduleStatus),
) -> Result<(), Error> {
    let before = observed.schedule.status.clone().unwrap_or_default();
    let mut status = before.clone();
    change(&mut status);
    let Some(patch) = diff::merge_patch(&before, &status) else {
        return Ok(());
    };
    ctx.writer.update_status(&*observed.schedule, patch).await?;
    Ok(())
}

/// Records the plan in the status.
pub async fn report(
    ctx: &Context,
    observed: &ObservedSchedule,
    plan: &SchedulePlan,
    now: Timestamp,
) -> Result<(), Error> {
    let generation = observed.schedule.metadata.generation;
    let next_slot = slot_of(observed, plan.next_slot);
    let RunHistory { failures, succeeded } = history(&observed.children);

    let planned = ready_condition(plan.wait, plan.missed);
    let problem = problem(observed);
    let is_retired = !observed.health.is_empty() && observed.health.iter().all(|pvc| pvc.retired);
    let is_stalled = (!planned.ready || problem.is_some()) && !is_retired;
    ctx.metrics
        .schedule_stalled(&ObjectKey::of(&*observed.schedule), Some(is_stalled));
    let Readiness {
        ready,
        reason,
        message,
    } = readiness(observed, planned, problem);

    write_status(ctx, observed, |status| {
        if let Some(slot) = plan.run {
            status.last_schedule = Some(slot_of(observed, slot));
        }
        status.next_schedule = Some(next_slot.clone());
        if observed.facts.suspend || observed.policies_suspended {
            status.active_since = None;
        } else if observed.facts.timetable_changed || status.active_since.is_none() {
            status.active_since = Some(now);
        }

        status.consecutive_failures = failures;
        if let Some(snapshot) = succeeded {
            record_success(status, observed, snapshot, now);
        }
        status.observed_generation = generation;

        let mut list = ConditionSet::new(&mut status.conditions, &observed.schedule.metadata, now);
        set_problem_conditions(&mut list, observed, plan.wait);
        let state = if ready { State::Ready } else { State::Reconciling };
        list.set_state(state, reason, &message);
    })
    .await
}

/// The `Ready` condition. Deployment tools wait for it, so it is true whenever the schedule's configuration can work. Its
/// reason still shows why there are no backups (`docs/design/backups.md#schedules`).
fn readiness(
    observed: &ObservedSchedule,
    planned: Readiness,
    problem: Option<(Reason, String)>,
) -> Readiness {
    let (reason, message) = if observed.policies_suspended && (!planned.ready || problem.is_some()) {
        let message = "No backups run, because the schedule's policies or their repositories are suspended, or their PVCs \
                       are retired.";
        (Reason::Suspended, message.to_owned())
    } else if planned.reason == Reason::PolicyNotReady && observed.has_ready_policy {
        let message = "The schedule's policies have no PVC to back up. Check their SourcesReady conditions.";
        (Reason::SourcePvcMissing, message.to_owned())
    } else if planned.ready
        && let Some(problem) = problem
    {
        problem
    } else {
        return planned;
    };

    Readiness {
        ready: true,
        reason,
        message,
    }
}

/// Sets `status.lastSuccessfulSchedule`, unless it already names the Snapshot.
fn record_success(
    status: &mut SnapshotScheduleStatus,
    observed: &ObservedSchedule,
    snapshot: &SnapshotView,
    now: Timestamp,
) {
    let at = snapshot.metadata.creation_timestamp.as_ref().map_or(now, |t| t.0);
    let known = status
        .last_successful_schedule
        .as_ref()
        .and_then(|s| s.snapshot_ref.as_ref());
    let name = snapshot.metadata.name.clone().unwrap_or_default();

    if known.is_none_or(|k| k.name != name) {
        status.last_successful_schedule = Some(Slot {
            snapshot_ref: Some(LocalRef { name }),
            ..slot_of(observed, at)
        });
    }
}

/// The reason and message of the first problem that shows that the schedule produces no backups.
fn problem(observed: &ObservedSchedule) -> Option<(Reason, String)> {
    if observed.facts.suspend {
        return None;
    }

    let mut problems = observed.health.iter().flat_map(|target| &target.problems);
    problems.find_map(|problem| {
        // Other obstacles are common during a rollout, and count only once they make a backup late.
        let reason = [
            Reason::QuotaExceeded,
            Reason::BackupFailed,
            Reason::BackupsOverdue,
        ]
        .into_iter()
        .find(|reason| problem.reason == *reason || problem.cause.as_deref() == Some(reason.as_str()))?;

        let details = snapshot_details(observed, problem.snapshot.as_deref());
        Some((reason, format!("{} {details}", problem.message)))
    })
}

/// Points the user to the Snapshot that shows a problem.
fn snapshot_details(observed: &ObservedSchedule, snapshot: Option<&str>) -> String {
    let Some(name) = snapshot else {
        return "Check the conditions of its latest Snapshot.".to_owned();
    };

    let child = observed
        .children
        .iter()
        .find(|child| child.metadata.name.as_deref() == Some(name));
    // The rejection names the quota, its usage and its limit.
    match child.and_then(|child| usage::exceeded_message(child)) {
        Some(rejection) => format!("Snapshot {name}: {rejection}"),
        None => format!("See Snapshot {name}."),
    }
}

/// Sets the conditions that appear only once their problem has occurred.
fn set_problem_conditions(
    list: &mut ConditionSet<'_>,
    observed: &ObservedSchedule,
    wait: Option<ScheduleWait>,
) {
    const RESOLVED: &str = "The problem that this condition reported is resolved.";

    if observed.effective.conflicting.is_empty() {
        list.resolve(TIMEZONE_DEFAULT_AMBIGUOUS, RESOLVED);
    } else {
        let conflicting = observed.effective.conflicting.join(" and ");
        let message = format!(
            "The repositories of the selected policies have different values for \
             scheduleDefaults.{conflicting}, so the built-in default applies (UTC, no jitter). Set the \
             value in spec.schedule."
        );
        list.set(
            TIMEZONE_DEFAULT_AMBIGUOUS,
            ConditionStatus::True,
            Reason::RepositoryDefaultsDisagree,
            &message,
        );
    }

    if wait == Some(ScheduleWait::FanoutTooLarge) {
        list.set(
            FANOUT_CAPPED,
            ConditionStatus::True,
            Reason::FanoutTooLarge,
            "spec.policySelector matches too many policies for one schedule.",
        );
    } else {
        list.resolve(FANOUT_CAPPED, RESOLVED);
    }
}

struct RunHistory<'a> {
    /// The number of failures since the last success.
    failures: u32,
    /// The last successful Snapshot.
    succeeded: Option<&'a SnapshotView>,
}

fn history(children: &[std::sync::Arc<SnapshotView>]) -> RunHistory<'_> {
    let mut ended: Vec<&SnapshotView> = children
        .iter()
        .map(AsRef::as_ref)
        .filter(|c| c.phase() == Some(SnapshotPhase::Succeeded) || c.is_failing())
        .collect();
    ended.sort_by(|a, b| b.metadata.creation_timestamp.cmp(&a.metadata.creation_timestamp));

    let failures = ended.iter().take_while(|c| c.is_failing()).count();
    let succeeded = ended
        .into_iter()
        .find(|c| c.phase() == Some(SnapshotPhase::Succeeded));
    RunHistory {
        failures: u32::try_from(failures).unwrap_or(u32::MAX),
        succeeded,
    }
}
