//! Collects a SnapshotSchedule's policies and Snapshots from the cache, as input for deciding whether a
//! backup is due.

use super::defaults::{self, Effective};
use crate::cache::Term;
use crate::cache::keys::ObjectKey;
use crate::cache::views::SnapshotView;
use crate::context::Context;
use crate::targets::scheduled_name;
use crate::targets::{self, Target};
use holdfast_api::health::PvcHealth;
use holdfast_api::schedule::{ConcurrencyPolicy, ScheduleTimes, Slot, SnapshotScheduleSpec};
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{SnapshotPolicy, SnapshotSchedule};
use holdfast_core::schedule::{Concurrency, Runs, ScheduleFacts, Timetable};
use jiff::{SignedDuration, Timestamp};
use std::sync::Arc;

/// A SnapshotSchedule with its policies and Snapshots, and the decision inputs derived from them.
pub struct ObservedSchedule {
    pub schedule: Arc<SnapshotSchedule>,
    /// The targets of the ready policies, in the same order as `facts.policies`.
    pub ready: Vec<ScheduledPolicy>,
    /// Whether the schedule has policies, and each is suspended or has only suspended repositories.
    pub policies_suspended: bool,
    /// Whether a policy is valid and not suspended. It may have no targets.
    pub has_ready_policy: bool,
    /// The Snapshots that the schedule owns.
    pub children: Vec<Arc<SnapshotView>>,
    /// The health that the schedule's policies have published for their targets.
    pub health: Vec<PvcHealth>,
    /// The effective time zone and jitter.
    pub effective: Effective,
    /// The run times, or a validation message.
    pub timetable: Result<Timetable, String>,
    /// The input of the decision.
    pub facts: ScheduleFacts,
}

/// One source and repository of a scheduled policy.
pub struct ScheduledPolicy {
    /// The policy, source and repository.
    pub target: Target,
    /// The schedule's Snapshots for this target.
    pub children: Vec<Arc<SnapshotView>>,
}

/// Reads the cache.
pub fn observe(ctx: &Context, key: &ObjectKey, schedule: Arc<SnapshotSchedule>) -> ObservedSchedule {
    let uid = schedule.metadata.uid.clone().unwrap_or_default();
    let policies = policies(ctx, key, &schedule);
    let children = ctx.cache.snapshots_with([Term::Schedule(&uid)]);

    let policies_suspended = !policies.is_empty() && policies.iter().all(|policy| is_suspended(ctx, policy));
    let effective = defaults::effective(ctx, &schedule, &policies);
    let health = policies.iter().flat_map(|p| published_health(ctx, p)).collect();

    let ready_policies: Vec<_> = policies.iter().filter(|policy| is_ready(policy)).collect();
    let ready: Vec<ScheduledPolicy> = ready_policies
        .iter()
        .flat_map(|policy| targets::active(&ctx.cache, policy))
        .map(|target| ScheduledPolicy {
            children: children_of(&schedule, &target, &children),
            target,
        })
        .collect();

    let facts = schedule_facts(&schedule, &ready, &effective);

    let timetable = timetable(&schedule, &effective);
    ObservedSchedule {
        schedule,
        ready,
        policies_suspended,
        has_ready_policy: !ready_policies.is_empty(),
        children,
        health,
        effective,
        timetable,
        facts,
    }
}

fn schedule_facts(
    schedule: &SnapshotSchedule,
    ready: &[ScheduledPolicy],
    effective: &Effective,
) -> ScheduleFacts {
    let created_at = schedule
        .metadata
        .creation_timestamp
        .as_ref()
        .map_or(Timestamp::UNIX_EPOCH, |t| t.0);
    let times @ ScheduleTimes {
        suspend,
        run_on_create,
        starting_deadline_seconds,
        concurrency_policy,
        // These form the timetable.
        cron: _,
        jitter: _,
        timezone: _,
    } = &schedule.spec.schedule;

    let status = schedule.status.clone().unwrap_or_default();
    let next = status.next_schedule.as_ref();
    let slot = next.map_or(created_at, |s| s.at);
    // This run does not come from the timetable, which changes when a late policy brings its repository's defaults.
    let awaits_run_on_create = *run_on_create && status.last_schedule.is_none() && slot == created_at;

    ScheduleFacts {
        created_at,
        suspend: *suspend,
        run_on_create: *run_on_create,
        starting_deadline: starting_deadline_seconds.map(SignedDuration::from_secs),
        concurrency: match concurrency_policy {
            ConcurrencyPolicy::Forbid => Concurrency::Forbid,
            ConcurrencyPolicy::Allow => Concurrency::Allow,
            ConcurrencyPolicy::Replace => Concurrency::Replace,
            ConcurrencyPolicy::Unknown => Concurrency::Unknown,
        },
        policies: ready
            .iter()
            .map(|member| count_unfinished(&member.children, &scheduled_name(schedule, &member.target, slot)))
            .collect(),
        recorded_slot: next.map(|s| s.at),
        last: status.last_schedule.as_ref().map(|s| s.at),
        timetable_changed: !awaits_run_on_create
            && next.is_some_and(|s| !same_timetable(s, times, effective)),
    }
}

/// The policies that a schedule names or selects and that are not being deleted.
fn policies(ctx: &Context, key: &ObjectKey, schedule: &SnapshotSchedule) -> Vec<Arc<SnapshotPolicy>> {
    let SnapshotScheduleSpec {
        policy_ref,
        policy_selector,
        schedule: _,                  // Read by `schedule_facts`.
        failed_jobs_history_limit: _, // Read by `act`.
        deletion: _,                  // Read by `act`.
    } = &schedule.spec;
    let mut policies = match (policy_ref, policy_selector) {
        // Invalid: cross-namespace reference.
        (Some(named), None) if named.namespace.as_ref().is_some_and(|n| *n != key.namespace) => Vec::new(),
        (Some(named), None) => {
            let named = ctx.cache.policy(&ObjectKey::new(&key.namespace, &named.name));
            named.into_iter().collect()
        }
        (None, Some(selector)) => ctx.cache.policies_selected(&key.namespace, selector),
        // Invalid: exactly one must be set.
        (Some(_), Some(_)) | (None, None) => Vec::new(),
    };
    policies.retain(|p| p.metadata.deletion_timestamp.is_none());
    policies
}

/// Leaves out the PVCs that have left the policy.
fn published_health(ctx: &Context, policy: &Arc<SnapshotPolicy>) -> Vec<PvcHealth> {
    let all = targets::of(&ctx.cache, policy);
    let is_target = |entry: &&PvcHealth| all.iter().any(|target| target.pvc_name() == entry.pvc);

    let health = policy.status.iter().flat_map(|status| &status.health);
    let entries = health.flat_map(|health| &health.pvcs);
    entries.filter(is_target).cloned().collect()
}

fn is_suspended(ctx: &Context, policy: &Arc<SnapshotPolicy>) -> bool {
    let all = targets::of(&ctx.cache, policy);
    policy.spec.suspend || (!all.is_empty() && all.iter().all(|target| is_paused(ctx, target)))
}

fn is_paused(ctx: &Context, target: &Target) -> bool {
    let repository = target.repository_key().and_then(|key| ctx.cache.repository(&key));
    repository.is_some_and(|view| view.spec.suspend) || target.is_retired(&ctx.cache)
}

fn is_ready(policy: &SnapshotPolicy) -> bool {
    !policy.spec.suspend && holdfast_api::validate::policy(&policy.spec).is_empty()
}

/// With `policyRef`, all Snapshots count, including those of a previously referenced policy.
fn children_of(
    schedule: &SnapshotSchedule,
    target: &Target,
    children: &[Arc<SnapshotView>],
) -> Vec<Arc<SnapshotView>> {
    let selects = schedule.spec.policy_selector.is_some();
    children
        .iter()
        .filter(|child| {
            let named = child.spec.policy_ref.as_ref().map(|p| &p.name);
            (!selects || named == target.policy.metadata.name.as_ref()) && target.covers(child)
        })
        .cloned()
        .collect()
}

fn timetable(schedule: &SnapshotSchedule, effective: &Effective) -> Result<Timetable, String> {
    let errors = holdfast_api::validate::schedule(&schedule.spec, schedule.metadata.namespace.as_deref());
    if !errors.is_empty() {
        return Err(errors
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join("; "));
    }

    let times = &schedule.spec.schedule;
    let timezone = effective.timezone.as_deref();
    let jitter = effective.jitter.as_deref();
    let seed = holdfast_api::shared::schedule_seed(schedule);
    holdfast_api::shared::timetable(&times.cron, timezone, jitter, &seed).map_err(|error| {
        let message = error.at("spec.schedule");
        if effective.inherited {
            format!("{message}. Unset fields are inherited from the repository's spec.scheduleDefaults")
        } else {
            message
        }
    })
}

fn same_timetable(slot: &Slot, times: &ScheduleTimes, effective: &Effective) -> bool {
    slot.cron.as_deref() == Some(times.cron.as_str())
        && slot.timezone == effective.timezone
        && slot.jitter == effective.jitter
}

/// Counts unfinished Snapshots other than `slot_name`. A Snapshot that lost its status never runs and does not
/// count. Neither does one that waits for a retry, because the next run ends its retries.
fn count_unfinished(children: &[Arc<SnapshotView>], slot_name: &str) -> Runs {
    let mut runs = Runs::default();
    let others = children
        .iter()
        .filter(|c| c.metadata.deletion_timestamp.is_none() && c.metadata.name.as_deref() != Some(slot_name));
    for child in others {
        match child.phase() {
            Some(SnapshotPhase::Running) => runs.started += 1,
            Some(SnapshotPhase::Pending) if child.awaits_retry_until().is_some() => {}
            Some(SnapshotPhase::Pending) => runs.pending += 1,
            None => {
                let lost = child.status.as_ref().is_some_and(|s| {
                    holdfast_api::conditions::is_true(&s.conditions, holdfast_api::conditions::STATUS_LOST)
                });
                runs.pending += u32::from(!lost);
            }
            Some(SnapshotPhase::Unknown) => runs.unreadable += 1,
            Some(
                SnapshotPhase::Succeeded
                | SnapshotPhase::Failed
                | SnapshotPhase::Deleting
                | SnapshotPhase::Discovered
                | SnapshotPhase::Unchanged,
            ) => {}
        }
    }
    runs
}
