//! Records the results of finished delete Jobs on the Snapshots, removes their finalizers and deletes the Jobs. Also
//! cancels Jobs that have not started.
//!
//! A finalizer is removed only if the Job confirmed that the data is gone. The Job holds the only copy of the result, so
//! it is deleted last. Every step is idempotent: a Snapshot's failure is counted by the write that clears its
//! assignment, and a repository's failure once per Job UID.

use super::failures::{FailedJob, crash_history};
use super::outcome::{JobOutcome, MemberResult, interpret};
use super::{BatchJob, prunes};
use crate::cache::keys::QueueKey;
use crate::context::{Context, Error};
use crate::deletion::member::{Member, NO_RESULT};
use crate::deletion::member_status::{StatusUpdate, Written};
use crate::deletion::trail::{self, Action};
use crate::deletion::{BLOCKED_DELAY, RETRY_DELAY, Reconciler, finalizers};
use crate::jobs::{self, NoResult, Output};
use crate::metrics::{BatchOutcome, DeletionOutcome, MemberOutcome};
use crate::repository_state::backups::Backups;
use crate::repository_state::lease::DeletionLease;
use crate::repository_state::{batch_log, lock, usage};
use holdfast_core::deletion::{Withdraw, messages};
use holdfast_core::purge::split::{self, CrashedJob, SplitState, SplitStep};
use holdfast_core::reasons::Reason;
use holdfast_protocol::result_codes::ResultCode;
use holdfast_runtime::tasks::run_all;
use jiff::Timestamp;
use kube::api::PropagationPolicy;

/// The failed attempt that triggers a Warning event.
const WARN_AT_ATTEMPT: u32 = 3;

/// A failure of a whole delete Job.
struct JobFailure {
    reason: Reason,
    message: String,
    /// The mover ran and ended without a result, which one of the Snapshots may have caused.
    crashed: bool,
}

impl Reconciler<'_> {
    /// Processes finished Jobs. Returns true if there were any, which makes the observed state stale.
    pub(crate) async fn collect_results(&mut self) -> Result<bool, Error> {
        let ctx = self.ctx;
        let mut finished = self.observed.jobs.clone();
        // If the Job's Repository object is gone, another queue has its Snapshots and collects the result.
        finished
            .retain(|batch| batch.job.is_terminal() && ctx.cache.queue_of(&batch.repository) == *self.key);
        for batch in &finished {
            self.collect(batch).await?;
        }
        if !finished.is_empty() {
            return Ok(true);
        }

        // Retry the finalizers of Snapshots whose data an earlier Job deleted.
        let done = &self.observed.done;
        let removals = done
            .iter()
            .map(|member| finalizers::remove(ctx, member))
            .collect();
        for written in run_all(removals).await {
            match written? {
                Written::Rejected => self.requeue_after(RETRY_DELAY),
                written @ (Written::Yes | Written::Conflict) => written.or_retry()?,
            }
        }

        Ok(false)
    }

    async fn collect(&mut self, batch: &BatchJob) -> Result<(), Error> {
        let ctx = self.ctx;
        let key = batch.job.key();

        // The cache may still show a Job that was already collected; its missing pods are not a failure.
        let latest = lock::get_job(ctx, &key).await?;
        if latest.is_none_or(|job| job.uid() != batch.job.uid()) {
            return Ok(());
        }

        let output = jobs::observe(ctx, batch.job.clone()).await?.output;
        let mut outcome = BatchOutcome::Failed;
        match interpret(batch.members.len(), &batch.unique_id, &output) {
            JobOutcome::Repository { reason, message } => {
                let crashed =
                    matches!(output, Output::Missing(NoResult::Crashed(_))) || batch.job.exceeded_deadline();
                let failure = JobFailure {
                    reason,
                    message,
                    crashed,
                };
                self.record_job_failure(batch, &failure).await?;
            }
            JobOutcome::Members { results, missing } => {
                self.log_deleted(batch, &results).await?;
                self.record_results(batch, &results, &missing).await?;
                if results.iter().all(|result| result.code.confirms()) {
                    outcome = BatchOutcome::Succeeded;
                }
            }
        }

        jobs::delete(ctx, &batch.job, PropagationPolicy::Background).await?;
        ctx.metrics.batch_job(outcome);
        tracing::info!(job = %key, members = batch.members.len(), outcome = outcome.as_str(), "delete Job finished");

        let lease = self
            .lease
            .as_mut()
            .filter(|lease| lease.job().as_ref() == Some(&key));
        release_repository(ctx, self.key, lease, self.now).await
    }

    /// Logs the deleted snapshots and requests a scan. Must precede the removal of finalizers.
    async fn log_deleted(&mut self, batch: &BatchJob, results: &[MemberResult]) -> Result<(), Error> {
        let deleted: Vec<&str> = std::iter::zip(&batch.members, results)
            .filter_map(|(uid, result)| result.code.confirms().then_some(uid.as_str()))
            .collect();
        batch_log::confirm(self.ctx, &batch.unique_id, &batch.job.key(), &deleted, self.now).await?;

        if let Some(repository) = self.repository(&batch.repository) {
            self.record_success(&repository, batch.job.uid(), deleted.len())
                .await?;
        }
        Ok(())
    }

    /// Records each Snapshot's result. After a conflict the Job is kept for the next reconcile.
    async fn record_results(
        &self,
        batch: &BatchJob,
        results: &[MemberResult],
        missing: &[String],
    ) -> Result<(), Error> {
        let pending: Vec<_> = std::iter::zip(&batch.members, results)
            .filter_map(|(uid, result)| Some((self.observed.members.get(uid)?, result)))
            .collect();
        let with_code = |matches: fn(ResultCode) -> bool| -> Vec<_> {
            let matching = pending.iter().filter(|(_, result)| matches(result.code));
            matching.map(|(member, _)| *member).collect()
        };

        for member in with_code(ResultCode::confirms) {
            if let Some(id) = member.snapshot_id() {
                usage::deleted(self.ctx, &batch.unique_id, member.tenant(), id);
            }
        }

        // First, so that vanished snapshots no longer count when the prunes are re-evaluated.
        let skipped = with_code(|code| code == ResultCode::KeptSnapshotMissing);
        let cancelled = prunes::mark_missing(self.ctx, &batch.unique_id, skipped, missing).await?;

        let job = batch.job.key().name;
        let writes = pending
            .iter()
            .map(|(member, result)| self.record_result(member, &job, result, cancelled.get(member.uid())))
            .collect();
        let errors = run_all(writes).await.into_iter().filter_map(Result::err);
        // Prefer an error that causes a backoff to a conflict.
        if let Some(error) = errors.min_by_key(|error| matches!(error, Error::Conflict)) {
            return Err(error);
        }

        finalizers::wait_until_removed(self.ctx, &with_code(ResultCode::confirms)).await;
        Ok(())
    }

    /// Records one member's result. `cancelled` is the message for a prune whose kept snapshots have vanished.
    async fn record_result(
        &self,
        member: &Member,
        job: &str,
        result: &MemberResult,
        cancelled: Option<&String>,
    ) -> Result<(), Error> {
        if result.code.confirms() {
            return self.record_deleted(member, result.code).await;
        }
        // Already recorded by an interrupted reconcile.
        if member.assigned_job() != Some(job) {
            return Ok(());
        }

        let code = result.code;
        let error = &result.explanation;
        let is_mismatch = matches!(code, ResultCode::Mismatch | ResultCode::OtherCluster);
        // Users cannot skip the cleanup of a bin entry, so it must not retry what can never succeed.
        let is_refused = code == ResultCode::Pinned || (is_mismatch && member.entry().is_some());

        let update = StatusUpdate::new(member, self.now);
        let update = if is_refused {
            update.prune_cancelled(error)
        } else if let Some(message) = cancelled {
            update.prune_cancelled(message)
        } else if code == ResultCode::NotInRepository {
            update.not_deleted(code.outcome(), error)
        } else if is_mismatch {
            let advice = "To remove only the object, add the skip-snapshot-cleanup annotation.";
            update.failed(code.outcome(), &format!("{error} {advice}"))
        } else {
            update.failed(code.outcome(), error)
        };
        update.write(self.ctx).await?.or_retry()?;

        self.ctx.metrics.batch_members(MemberOutcome::Failed, 1);
        if update.schedules_retry() {
            self.report_failed_attempt(member, error).await;
        }
        Ok(())
    }

    /// Removes a member whose data is confirmed to be gone.
    async fn record_deleted(&self, member: &Member, code: ResultCode) -> Result<(), Error> {
        let ctx = self.ctx;
        if member.entry().is_some()
            && let Some(latest) = ctx.cache.bin_entry(&member.key())
            && latest.is_undelete_requested()
        {
            let note = "Cannot undelete the backup: it had expired, and a delete Job had already started.";
            ctx.events
                .warn(member, Reason::OperationFailed, note, "Undelete")
                .await;
        }

        remove_deleted(ctx, StatusUpdate::new(member, self.now).deleted(code.outcome())).await?;

        trail::log(Action::Deletion, member);
        ctx.metrics.deletion(member.tenant(), DeletionOutcome::Deleted);
        ctx.metrics.batch_members(MemberOutcome::Deleted, 1);
        Ok(())
    }

    async fn report_failed_attempt(&self, member: &Member, error: &str) {
        self.ctx.metrics.deletion_failed(member.tenant());

        let earlier_attempts = member.deletion().map_or(0, |deletion| deletion.attempts);
        if earlier_attempts == WARN_AT_ATTEMPT - 1 {
            let note = format!("The backup could not be deleted in {WARN_AT_ATTEMPT} attempts. {error}");
            self.ctx
                .events
                .warn(member, Reason::OperationFailed, &note, "CheckRepository")
                .await;
        }
    }

    /// Counts a failure of the whole Job against the repository. Repeated crashes halve the batch size until the
    /// Snapshot that causes them is isolated; the failure then counts against that Snapshot too.
    async fn record_job_failure(&mut self, batch: &BatchJob, failure: &JobFailure) -> Result<(), Error> {
        let mut members: Vec<_> = batch
            .members
            .iter()
            .filter_map(|uid| self.observed.members.get(uid).cloned())
            .collect();

        let mut isolated = false;
        if let Some(repository) = self.repository(&batch.repository) {
            let jobs = repository.protection().jobs.unwrap_or_default();
            let history = crash_history(&jobs);
            let uid = batch.job.uid();
            let job = CrashedJob {
                members: batch.members.len(),
                isolated: members.iter().any(Member::is_isolated),
            };
            let next = failure.crashed.then(|| split::after_no_result(history, job));

            isolated = if jobs.last_counted_job_uid.as_deref() == Some(uid) {
                // An interrupted reconcile already counted this Job; isolating a Snapshot resets the history.
                failure.crashed && job.members == 1 && history == SplitState::default()
            } else {
                matches!(next, Some(SplitStep::Alone(_)))
            };

            let mut message = failure.message.clone();
            if let Some(SplitStep::Halved(history)) = next
                && let Some(limit) = history.max_batch_size
            {
                message +=
                    &format!(" The next Jobs delete at most {limit} backups each, to isolate the cause.");
            }

            let failed = FailedJob {
                uid,
                after_crash: next,
            };
            self.record_failure(&repository, Some(failed), failure.reason, &message)
                .await?;
        }

        members.retain(|member| member.assigned_job() == Some(&batch.job.key().name));
        let mut updates = Vec::new();
        for member in &members {
            let update = StatusUpdate::new(member, self.now);
            updates.push(if isolated {
                update.failed(NO_RESULT, &failure.message)
            } else {
                update.unassigned()
            });
        }

        let results = run_all(updates.iter().map(|update| update.write(self.ctx)).collect()).await;

        results.into_iter().try_for_each(|written| written?.or_retry())
    }

    /// Deletes the Jobs that have not started and whose settings have changed. No failure is counted, so the next Job
    /// follows without a backoff.
    pub(super) async fn cancel_outdated_jobs(&self) -> Result<(), Error> {
        for batch in &self.observed.jobs {
            if !batch.may_have_started()
                && let Some(repository) = self.repository(&batch.repository)
                && jobs::is_outdated(self.ctx, &batch.job, &repository, None)
            {
                tracing::info!(
                    job = %batch.job.key(),
                    "replacing a delete Job that has not started because its settings changed"
                );
                jobs::delete(self.ctx, &batch.job, PropagationPolicy::Foreground).await?;
            }
        }

        Ok(())
    }

    /// Deletes the Jobs that have not started. Foreground deletion keeps a Job, and so the lock, until its pods are gone.
    pub(super) async fn cancel_jobs(&mut self, cause: Withdraw) -> Result<(), Error> {
        self.requeue_after(BLOCKED_DELAY);

        for batch in self.observed.jobs.clone() {
            let Some(obstacle) = &batch.not_started else {
                continue;
            };
            if batch.job.metadata.deletion_timestamp.is_some() {
                continue;
            }

            if cause == Withdraw::NotStarted
                && let Some(repository) = self.repository(&batch.repository)
            {
                let message = format!("{}: {}.", messages::withdrawn(cause), obstacle);
                let failed = FailedJob {
                    uid: batch.job.uid(),
                    after_crash: None,
                };
                self.record_failure(&repository, Some(failed), cause.reason(), &message)
                    .await?;
            }

            tracing::info!(job = %batch.job.key(), ?cause, "cancelling a delete Job");
            jobs::delete(self.ctx, &batch.job, PropagationPolicy::Foreground).await?;
        }

        Ok(())
    }
}

/// Removes the finalizer of a Snapshot whose data is deleted. Writes the `outcome` only if the object outlives the Job,
/// because it has other finalizers or the removal is rejected.
async fn remove_deleted(ctx: &Context, outcome: StatusUpdate) -> Result<(), Error> {
    let member = &outcome.member;
    let has_other_finalizers = member
        .snapshot()
        .is_some_and(|snapshot| snapshot.metadata.finalizers.iter().flatten().count() > 1);
    if has_other_finalizers {
        outcome.write(ctx).await?.or_retry()?;
        return finalizers::remove(ctx, member).await?.or_retry();
    }

    match finalizers::remove(ctx, member).await? {
        Written::Rejected => outcome.write(ctx).await?.or_retry(),
        written @ (Written::Yes | Written::Conflict) => written.or_retry(),
    }
}

/// Clears the delete Job from the Lease and requeues the backups that were waiting for it.
pub async fn release_repository(
    ctx: &Context,
    key: &QueueKey,
    lease: Option<&mut DeletionLease>,
    now: Timestamp,
) -> Result<(), Error> {
    let backups = Backups::of(ctx, key);
    if let Some(lease) = lease {
        lease.clear_job(ctx, backups.map(|_| now)).await?;
    }

    for snapshot in backups.into_iter().flat_map(Backups::deferred) {
        ctx.queues.snapshots.add(snapshot);
    }
    Ok(())
}
