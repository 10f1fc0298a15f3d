//! Removes the finalizer from terminating Snapshots whose data is retained or needs no deletion. The event that explains
//! why is emitted first, so a crash can duplicate the event but not lose it.

use super::member::Member;
use super::member_status::Written;
use super::{RETRY_DELAY, Reconciler, trail};
use crate::context::{Context, Error};
use crate::metrics::DeletionOutcome;
use crate::recycle_bin;
use crate::repository_state::binned;
use holdfast_api::names;
use holdfast_core::deletion::{Decision, DeletionPlan, DeletionVerdict, RetainReason};
use holdfast_core::reasons::Reason;
use holdfast_runtime::events::Published;
use holdfast_runtime::tasks::{run_all, wait_until};
use kube::runtime::events::EventType;
use std::collections::{BTreeMap, BTreeSet};

/// How long to wait for the cache to drop a removed member.
const CACHE_WAIT_SECONDS: u32 = 3;

/// The result of removing one finalizer.
struct Removal<'a> {
    decision: &'a Decision,
    written: Written,
    /// The reason of the event, if the Snapshot's namespace accepts no events.
    dropped_event: Option<Reason>,
}

/// An event that explains why data was kept.
struct Event {
    kind: EventType,
    reason: Reason,
    note: String,
}

impl Event {
    fn warning(reason: Reason, note: String) -> Self {
        Self {
            kind: EventType::Warning,
            reason,
            note,
        }
    }
}

impl Reconciler<'_> {
    /// Removes the finalizers that the plan allows, except for the UIDs in `keep`. A conflict is returned only after all
    /// Snapshots were tried.
    pub(crate) async fn remove_finalizers(
        &mut self,
        plan: &DeletionPlan,
        keep: &BTreeSet<String>,
    ) -> Result<(), Error> {
        let mut members = Vec::new();
        let mut removals = Vec::new();
        for decision in &plan.decisions {
            if decision.finalizes()
                && !recycle_bin::enters_bin(decision)
                && !keep.contains(&decision.uid)
                && let Some(member) = self.observed.members.get(&decision.uid)
            {
                members.push(member);
                removals.push(self.remove_with_event(plan, decision, member));
            }
        }

        let mut results = Vec::new();
        let mut without_event = BTreeMap::new();
        for result in run_all(removals).await {
            let Removal {
                decision,
                written,
                dropped_event,
            } = result?;
            if written == Written::Yes
                && let Some(key) = &decision.repository
                && let Some(reason) = dropped_event
            {
                *without_event.entry((key, reason)).or_insert(0_usize) += 1;
            }
            results.push(written);
        }

        for ((repository, reason), count) in without_event {
            let note =
                format!("{count} Snapshots in terminating namespaces were removed. Their data was kept.");
            self.warn(repository, reason, &note, "KeepSnapshot").await;
        }

        if results.contains(&Written::Rejected) {
            self.requeue_after(RETRY_DELAY);
            return Ok(());
        }
        wait_until_removed(self.ctx, &members).await;
        results.into_iter().try_for_each(Written::or_retry)
    }

    async fn remove_with_event<'d>(
        &self,
        plan: &DeletionPlan,
        decision: &'d Decision,
        member: &Member,
    ) -> Result<Removal<'d>, Error> {
        let ctx = self.ctx;
        ctx.leadership.guard()?;

        let mut dropped_event = None;
        if let Some(Event { kind, reason, note }) =
            event(member, decision.verdict, self.explain(plan, decision))
        {
            let by = trail::deleted_by(ctx, &self.observed, member.uid());
            let note = trail::with_user(by.as_ref(), note);
            let published = ctx
                .events
                .publish(member, kind, reason, &note, "KeepSnapshot")
                .await;
            dropped_event = (published == Published::NamespaceTerminating).then_some(reason);
        }

        let written = remove(ctx, member).await?;
        if written == Written::Yes {
            tracing::info!(
                object = %member.key(),
                reason = %decision.verdict.reason(),
                "removed the object without deleting data"
            );
            if let Some(outcome) = metric(decision.verdict) {
                ctx.metrics.deletion(member.tenant(), outcome);
            }
        }

        Ok(Removal {
            decision,
            written,
            dropped_event,
        })
    }
}

fn event(member: &Member, verdict: DeletionVerdict, message: String) -> Option<Event> {
    let error = member
        .deletion()
        .and_then(|deletion| deletion.last_error.as_deref())
        .unwrap_or_default();

    Some(match verdict {
        DeletionVerdict::Orphan(_) if member.is_never_seen() => {
            Event::warning(Reason::SnapshotOrphaned, format!("{error} {message}"))
        }
        DeletionVerdict::Orphan(_) => Event {
            kind: EventType::Normal,
            reason: Reason::SnapshotOrphaned,
            note: message,
        },
        DeletionVerdict::Retain(reason) => match reason {
            RetainReason::ScheduleDelete | RetainReason::PolicyDelete => {
                Event::warning(reason.reason(), message)
            }
            RetainReason::PruneCancelled => Event::warning(reason.reason(), format!("{message} {error}")),
            RetainReason::Policy
            | RetainReason::ReplacedRun
            | RetainReason::SharedSnapshot
            | RetainReason::MovedToBin => return None,
        },
        DeletionVerdict::NoData(_)
        | DeletionVerdict::InFlight
        | DeletionVerdict::Wait(_)
        | DeletionVerdict::Held(_)
        | DeletionVerdict::Delete(_) => {
            return None;
        }
    })
}

fn metric(verdict: DeletionVerdict) -> Option<DeletionOutcome> {
    match verdict {
        DeletionVerdict::Orphan(_) => Some(DeletionOutcome::Orphaned),
        DeletionVerdict::Retain(RetainReason::ScheduleDelete) => Some(DeletionOutcome::CascadeRetained),
        DeletionVerdict::Retain(RetainReason::PolicyDelete) => Some(DeletionOutcome::PolicyCascadeRetained),
        DeletionVerdict::Retain(_) => Some(DeletionOutcome::Retained),
        DeletionVerdict::NoData(_)
        | DeletionVerdict::InFlight
        | DeletionVerdict::Wait(_)
        | DeletionVerdict::Held(_)
        | DeletionVerdict::Delete(_) => None,
    }
}

/// Removes the finalizer of a Snapshot that does not enter the bin, or deletes an expired entry.
pub async fn remove(ctx: &Context, member: &Member) -> Result<Written, Error> {
    let key = member.key();
    let view = match member {
        Member::Snapshot(view) => &**view,
        Member::Entry { entry, .. } => {
            return Written::classify(&key, recycle_bin::delete_entry(ctx, entry).await);
        }
    };

    // An interrupted move to the bin may have left an entry, which would later delete data that must stay.
    if let Some(entry) = binned::entry_of(&ctx.cache, &ctx.settings.namespace, view) {
        match Written::classify(&key, recycle_bin::delete_entry(ctx, &entry).await)? {
            Written::Yes => {}
            failed @ (Written::Conflict | Written::Rejected) => return Ok(failed),
        }
    }

    Written::classify(&key, ctx.writer.remove_finalizer(view, names::FINALIZER).await)
}

/// Waits briefly for the cache to drop the members, so that the next reconcile does not repeat events and metrics.
pub async fn wait_until_removed(ctx: &Context, members: &[&Member]) {
    wait_until(CACHE_WAIT_SECONDS, || {
        !members.iter().any(|member| is_cached(ctx, member))
    })
    .await;
}

fn is_cached(ctx: &Context, member: &Member) -> bool {
    match member {
        Member::Snapshot(_) => ctx.cache.has_pending_deletion(&member.key(), member.uid()),
        Member::Entry { .. } => ctx.cache.bin_entry(&member.key()).is_some(),
    }
}
