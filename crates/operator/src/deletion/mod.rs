//! The deletion controller decides whether the data of each terminating Snapshot is deleted, moved to the recycle
//! bin, retained or held for approval, and removes the finalizers (`docs/design/deletion.md`).
//! [`crate::recycle_bin`] manages the bin, and [`crate::purge`] runs the delete Jobs.
//!
//! One reconcile covers all terminating Snapshots of one repository (its deletion queue), so that a mass deletion is seen
//! as a whole. The decision is the pure function [`wave`]; it runs on the cache, and again on uncached reads before a
//! Job is created. All state is in the repository's Lease, statuses, ConfigMaps and the Job, so a reconcile may be
//! interrupted at any point. The order of writes matters for safety and is mirrored by the model check in
//! `holdfast-core`.

pub(crate) mod facts;
pub(crate) mod finalizers;
pub(crate) mod member;
pub(crate) mod member_status;
mod observe;
pub(crate) mod preflight;
pub(crate) mod queue;
mod repository_status;
mod retained;
pub(crate) mod trail;
mod waiting;

use crate::cache::keys::{QueueKey, RepositoryKey};
use crate::context::{Context, Error};
use crate::recycle_bin::Findings;
use crate::repository_state::backups::Backups;
use crate::repository_state::lease::DeletionLease;
use holdfast_api::names;
use holdfast_core::deletion::{DeletionPlan, QueueLatchChange, Settings, messages, wave};
use holdfast_runtime::queue::Next;
use jiff::{SignedDuration, Timestamp};
use member_status::StatusUpdate;
use queue::{ObservedQueue, QueueInputs, Uncached, queue};
use std::collections::BTreeMap;
use std::time::Duration;

/// Requeue delay for the cache to show a write.
pub(crate) const CACHE_DELAY: Duration = Duration::from_millis(500);
/// Requeue delay when a delete Job could not be created.
pub(crate) const BLOCKED_DELAY: Duration = Duration::from_secs(5);
/// Requeue delay while waiting for a watch event, in case it never arrives.
pub(crate) const POLL_DELAY: Duration = Duration::from_secs(15);
/// Requeue delay after the API server rejected a write.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(30);
/// Requeue delay while waiting for something that causes no event.
pub(crate) const MAX_DELAY: Duration = Duration::from_secs(60);
/// Added to the delay until a deadline, so that the deadline has passed at the next reconcile.
pub(crate) const DEADLINE_MARGIN: Duration = Duration::from_millis(50);
/// The longest delay until a plan's next deadline.
const MAX_WAKE_DELAY: Duration = Duration::from_secs(24 * 3_600);
/// Status updates sent before submitting, so that a large held deletion does not delay prunes. The recorded hold
/// already covers the remaining Snapshots.
const UPDATES_BEFORE_SUBMIT: usize = 100;
/// Further status updates per reconcile while a Job is running, so that its result is collected promptly.
const UPDATES_DURING_JOB: usize = 200;

/// The state of one reconcile.
pub(crate) struct Reconciler<'a> {
    pub ctx: &'a Context,
    pub key: &'a QueueKey,
    pub now: Timestamp,
    /// `None` if the queue is idle or the repository's unique ID is unknown.
    pub lease: Option<DeletionLease>,
    inputs: QueueInputs,
    /// Status updates replace the repository objects here, so that later updates have the current resourceVersion.
    pub observed: ObservedQueue,
    /// The review of the recycle bin. Its expired entries are part of `observed`.
    pub bin: Findings,
    requeue: Option<Duration>,
}

/// Reconciles one repository's deletion queue. Must not run concurrently for the same key.
///
/// 1. Takes over the repository's Lease, finds its delete Jobs and reviews its recycle bin.
/// 2. If a Job has finished, records its results and returns, because they make the observed state stale.
/// 3. Plans the whole queue.
/// 4. Records holds, removes the finalizers of Snapshots that keep their data, and moves Snapshots to or from the bin.
/// 5. Creates or cancels a delete Job.
/// 6. Clears finished holds and reports on the repository objects.
///
/// A finalizer is removed only after a decision to keep the data, or after a Job has confirmed that the data is gone.
/// A write that the API server rejects for one Snapshot does not stop the others.
///
/// # Errors
///
/// [`Error::NotLeader`] if this replica no longer leads, [`Error::Conflict`] if an object changed after it was read,
/// or the error of a failed API request. Calling again is always safe.
pub async fn reconcile(ctx: &Context, key: &QueueKey) -> Result<Next, Error> {
    ctx.leadership.guard()?;
    if !ctx.cache.is_synced() {
        return Ok(Next::After(POLL_DELAY));
    }
    if let Some(evidence) = ctx.foreign.alive() {
        return pause_for_other_operator(ctx, key, &evidence).await;
    }

    let Some(mut reconciler) = Reconciler::observe(ctx, key).await? else {
        return Ok(Next::After(RETRY_DELAY));
    };
    if reconciler.collect_results().await? {
        return Ok(Next::After(CACHE_DELAY));
    }

    let plan = reconciler.plan();
    let remaining = reconciler.apply(&plan).await?;

    // Boxed because the future is large enough to overflow the stack in debug builds.
    let submitted = Box::pin(reconciler.purge(&plan)).await;
    // Update statuses even if Job creation failed.
    reconciler.write_statuses(remaining).await?;
    submitted?;

    reconciler.report(&plan).await?;
    Box::pin(reconciler.report_bin()).await?;
    reconciler.export_metrics(&plan);
    Ok(reconciler.requeue.map_or(Next::AwaitChange, Next::After))
}

impl Reconciler<'_> {
    fn plan(&mut self) -> DeletionPlan {
        let plan = wave(&self.observed.queue, &settings(self.ctx), self.now);
        tracing::debug!(
            reasons = ?count_by_reason(&plan),
            batch = plan.submit.as_ref().map(|batch| batch.members.len()),
            withdraw = ?plan.withdraw,
            "planned the deletions"
        );

        if let Some(at) = plan.wake_at {
            self.requeue_after(self.time_until(at).min(MAX_WAKE_DELAY) + DEADLINE_MARGIN);
        }
        if !self.observed.jobs.is_empty() {
            self.requeue_after(POLL_DELAY);
        }

        plan
    }

    /// Applies the part of the plan that deletes no data. Returns the status updates left for after submitting.
    async fn apply(&mut self, plan: &DeletionPlan) -> Result<Vec<StatusUpdate>, Error> {
        if let QueueLatchChange::Write(latch) = &plan.latch
            && let Some(lease) = &mut self.lease
        {
            lease.set_latch(self.ctx, Some(latch)).await?;
        }
        self.record_holds(plan).await?;
        self.record_wait(plan).await?;

        let updated = self.finish_backups(plan).await?;
        let mut updates = self.status_updates(plan, &updated);
        let mut remaining = updates.split_off(updates.len().min(UPDATES_BEFORE_SUBMIT));
        let has_job = !self.observed.jobs.is_empty() || plan.submit.is_some();
        if has_job && remaining.len() > UPDATES_DURING_JOB {
            remaining.truncate(UPDATES_DURING_JOB);
            self.requeue_after(CACHE_DELAY);
        }
        self.write_statuses(updates).await?;

        self.request_scans(plan).await?;
        let unrecorded = self.record_retained(plan).await?;
        self.remove_finalizers(plan, &unrecorded).await?;

        Box::pin(self.move_to_bin(plan)).await?;
        Box::pin(self.update_entries()).await?;
        Ok(remaining)
    }

    /// Requests another reconcile. The shortest requested delay applies.
    pub(crate) fn requeue_after(&mut self, delay: Duration) {
        self.requeue = Some(self.requeue.map_or(delay, |earlier| earlier.min(delay)));
    }

    pub(crate) fn time_until(&self, at: Timestamp) -> Duration {
        Duration::try_from(at.duration_since(self.now)).unwrap_or_default()
    }

    fn export_metrics(&self, plan: &DeletionPlan) {
        let export = |key: Option<&RepositoryKey>| {
            let pending = plan
                .decisions
                .iter()
                .filter(|decision| decision.repository.as_ref() == key);
            let held = pending
                .clone()
                .filter(|decision| decision.verdict.is_held())
                .count();
            self.ctx.metrics.wave(key, pending.count(), held);
        };

        for repository in &plan.repositories {
            export(Some(&repository.key));
            self.ctx.metrics.declare_reappeared(&repository.key);
        }
        if *self.key == QueueKey::Unresolved {
            export(None);
        }
    }
}

/// How many members have each reason for their verdict. A line for each member would flood the log during a wave.
fn count_by_reason(plan: &DeletionPlan) -> BTreeMap<&'static str, usize> {
    let mut counts = BTreeMap::new();
    for decision in &plan.decisions {
        *counts.entry(decision.verdict.reason().as_str()).or_default() += 1;
    }
    counts
}

/// While another operator manages the same API group, only resumes backups that Holdfast suspended and reports the pause
/// once on each terminating Snapshot (`docs/design/runtime.md#other-operators`).
async fn pause_for_other_operator(ctx: &Context, key: &QueueKey, evidence: &str) -> Result<Next, Error> {
    let mut observed = queue(ctx, key, &[], &QueueInputs::default(), &Uncached::default());
    let mut done = observed.members.is_empty();
    if let Some(backups) = Backups::of(ctx, key) {
        done &= backups.try_resume().await?;
        done &= backups.clear_stale_suspensions().await?;
    }

    observed.queue.foreign_manager = true;
    let now = ctx.clock.now();
    for decision in wave(&observed.queue, &settings(ctx), now).decisions {
        if let Some(view) = observed.members.get(&decision.uid)
            && let Some(wait) = decision.waits_for()
            && ctx.foreign.should_notify(&decision.uid)
        {
            let message = format!("{} ({evidence})", messages::waiting(wait));
            let update = StatusUpdate::new(view, now).blocked(wait.reason(), &message);
            update.write(ctx).await?;
        }
    }

    Ok(if done {
        Next::AwaitChange
    } else {
        Next::After(MAX_DELAY)
    })
}

/// The operator's settings as the deletion rules take them.
pub(crate) fn settings(ctx: &Context) -> Settings {
    Settings {
        max_jobs: ctx.settings.max_concurrent_delete_jobs,
        paused: ctx.settings.deletions_paused,
        quiet_window: SignedDuration::from_secs(ctx.settings.batch_window_seconds.into()),
        start_within: SignedDuration::from_secs(ctx.settings.delete_start_timeout_seconds.into()),
        default_recovery_window: ctx.settings.recovery_window,
        default_threshold: names::DEFAULT_THRESHOLD,
        ..Settings::default()
    }
}
