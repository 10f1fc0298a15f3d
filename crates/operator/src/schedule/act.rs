//! Carries out a SnapshotSchedule's plan: creates the Snapshots that are due, and cleans up replaced and
//! failed ones.

use super::observe::ObservedSchedule;
use super::report::{report, slot_of, write_status};
use super::{cleanup, create, history, replace, retries};
use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use crate::targets::scheduled_name;
use holdfast_api::SnapshotSchedule;
use holdfast_api::shared::CascadePolicy;
use holdfast_core::reasons::Reason;
use holdfast_core::schedule::{SchedulePlan, Turn};
use holdfast_runtime::queue::Next;
use holdfast_runtime::read;
use jiff::Timestamp;
use kube::runtime::events::EventType;
use std::collections::BTreeMap;
use std::time::Duration;

/// Keeps a wake-up time in the past from causing a busy loop.
const MIN_REQUEUE_DELAY: Duration = Duration::from_millis(100);

/// Carries out a plan.
pub async fn apply(
    ctx: &Context,
    key: &ObjectKey,
    observed: &ObservedSchedule,
    plan: SchedulePlan,
    now: Timestamp,
) -> Result<Next, Error> {
    propagate_cascade(ctx, observed).await?;
    let limit = observed.schedule.spec.failed_jobs_history_limit;
    history::prune(ctx, &history::excess_failures(&observed.children, limit)).await?;
    for member in &observed.ready {
        Box::pin(retries::end_overtaken(ctx, member, now)).await?;
    }

    let Some(slot) = plan.run else {
        report(ctx, observed, &plan, now).await?;
        return Ok(requeue(plan.wake_at, now));
    };

    if observed.facts.recorded_slot != Some(slot) {
        // `runOnCreate`: record the time first, since it determines the name. The write triggers another
        // reconcile.
        let recorded = slot_of(observed, slot);
        write_status(ctx, observed, |status| {
            status.next_schedule = Some(recorded);
            status.active_since.get_or_insert(now);
        })
        .await?;
        return Ok(Next::AwaitChange);
    }

    // With a stale cache, this run may already have happened and its Snapshots been deleted deliberately.
    let live = read::find::<SnapshotSchedule>(&ctx.api(&key.namespace), &key.name).await?;
    if live.and_then(|s| s.metadata.resource_version) != observed.schedule.metadata.resource_version {
        return Err(Error::Conflict);
    }

    for (member, turn) in observed.ready.iter().zip(&plan.turns) {
        let name = scheduled_name(&observed.schedule, &member.target, slot);
        let replaces = match turn {
            Turn::Wait(_) => continue,
            Turn::Run => false,
            Turn::Replace => true,
        };

        Box::pin(retries::end(ctx, member, &name, now)).await?;
        create::snapshot(ctx, key, observed, &member.target, &name, slot).await?;
        if replaces {
            replace::apply(ctx, observed, &member.children, &name).await?;
        }
        ctx.metrics.scheduled();
    }

    report(ctx, observed, &plan, now).await?;
    report_skipped(ctx, observed, &plan, slot).await;
    Ok(requeue(plan.wake_at, now))
}

/// Publishes an event for the policies that this run skipped.
async fn report_skipped(ctx: &Context, observed: &ObservedSchedule, plan: &SchedulePlan, slot: Timestamp) {
    let mut skipped = BTreeMap::<Reason, Vec<String>>::new();
    for (member, turn) in observed.ready.iter().zip(&plan.turns) {
        match turn {
            Turn::Run | Turn::Replace => {}
            Turn::Wait(wait) => skipped
                .entry(wait.reason())
                .or_default()
                .push(member.target.to_string()),
        }
    }

    for (reason, policies) in skipped {
        let note = format!(
            "The run at {slot} was skipped for {} whose previous backup has not finished: {}",
            match policies.len() {
                1 => "one policy".to_owned(),
                count => format!("{count} policies"),
            },
            policies.join(", ")
        );
        ctx.events
            .publish(&observed.schedule, EventType::Normal, reason, &note, "Schedule")
            .await;
    }
}

fn requeue(wake_at: Option<Timestamp>, now: Timestamp) -> Next {
    match wake_at {
        Some(at) => {
            let wait = Duration::try_from(at.duration_since(now)).unwrap_or_default();
            Next::After(wait.max(MIN_REQUEUE_DELAY))
        }
        None => Next::AwaitChange,
    }
}

/// `spec.deletion.onScheduleDelete`, or its default.
pub(super) fn cascade(schedule: &SnapshotSchedule) -> CascadePolicy {
    schedule
        .spec
        .deletion
        .as_ref()
        .map(|d| d.on_schedule_delete)
        .unwrap_or_default()
}

/// Copies an edited `onScheduleDelete` to existing Snapshots.
async fn propagate_cascade(ctx: &Context, observed: &ObservedSchedule) -> Result<(), Error> {
    let wanted = cascade(&observed.schedule);
    if wanted == CascadePolicy::Unknown {
        return Ok(());
    }
    for child in &observed.children {
        if child.metadata.deletion_timestamp.is_none() {
            // A failed update must not block backups. The next reconcile retries it.
            cleanup::set_cascade(ctx, child, wanted).await?;
        }
    }
    Ok(())
}
