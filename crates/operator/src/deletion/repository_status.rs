//! Records deletion state in the status of Repository and ClusterRepository objects: mass deletions held for approval,
//! approvals, and the backoff after failed delete Jobs.
//!
//! A hold is recorded before any Snapshot is updated and is cleared last, so a crash never lifts it.

use super::{BLOCKED_DELAY, Reconciler, preflight};
use crate::cache::facts::{self, ANNOTATION_KEYS};
use crate::cache::keys::RepositoryKey;
use crate::cache::views::RepositoryView;
use crate::context::Error;
use crate::repository_state::{scan, status};
use holdfast_api::conditions::{self, DELETION_JOBS_FAILING};
use holdfast_api::repository::{DeletionJobsStatus, DeletionProtectionStatus, RepositoryStatus};
use holdfast_core::backoff;
use holdfast_core::deletion::split::{self, SplitState, SplitStep};
use holdfast_core::deletion::{LatchChange, Plan, QueueLatchChange, messages};
use holdfast_core::reasons::Reason;
use std::sync::Arc;

impl Reconciler<'_> {
    pub(super) fn repository(&self, key: &RepositoryKey) -> Option<Arc<RepositoryView>> {
        self.observed.repositories.get(key).cloned()
    }

    pub(super) fn repositories(&self) -> Vec<Arc<RepositoryView>> {
        self.observed.repositories.values().cloned().collect()
    }

    pub(super) async fn update_repository(
        &mut self,
        view: &RepositoryView,
        change: impl FnOnce(&mut RepositoryStatus),
    ) -> Result<(), Error> {
        let updated = status::update(self.ctx, view, change).await?;
        self.observed.repositories.insert(view.key.clone(), updated);
        Ok(())
    }

    pub(super) async fn warn(&self, key: &RepositoryKey, reason: Reason, note: &str, action: &str) {
        if let Some(view) = self.repository(key) {
            self.ctx.events.warn(&view, reason, note, action).await;
        }
    }

    /// Records approvals and new or extended holds. An invalid approval is reported once per value.
    pub(super) async fn record_holds(&mut self, plan: &Plan) -> Result<(), Error> {
        for planned in &plan.repositories {
            let Some(view) = self.repository(&planned.key) else {
                continue;
            };
            let before = view.protection();
            let after = facts::recorded(view.protection(), planned);
            if after != before {
                self.update_repository(&view, |s| s.deletion_protection = Some(after.clone()))
                    .await?;
            }
            if after.invalid_acknowledgement != before.invalid_acknowledgement
                && let Some(value) = after.invalid_acknowledgement
            {
                let note = messages::invalid_acknowledgement(ANNOTATION_KEYS, &value);
                self.warn(
                    &view.key,
                    Reason::InvalidMassDeletionAck,
                    &note,
                    "CorrectAnnotation",
                )
                .await;
            }
        }
        Ok(())
    }

    /// Clears finished holds and sets the MassDeletionHeld condition.
    pub(super) async fn report(&mut self, plan: &Plan) -> Result<(), Error> {
        let clear_lease = plan.latch == QueueLatchChange::Forget;
        let clear_status = plan
            .repositories
            .iter()
            .any(|r| r.latest_held_deletion_at == LatchChange::Clear);
        // With a stalled Snapshot watch, a hold would wrongly seem to have nothing left in it.
        if (clear_lease || clear_status) && !preflight::cache_has_all_deletions(self.ctx, self.key).await? {
            // A conflict is retried almost immediately, which would repeat the list of all Snapshots.
            self.requeue_after(BLOCKED_DELAY);
            return Ok(());
        }
        if let (true, None, Some(lease)) = (clear_lease, &plan.submit, &mut self.lease) {
            lease.set_latch(self.ctx, None).await?;
        }
        let kind = conditions::MASS_DELETION_HELD;
        let now = self.now;
        for planned in &plan.repositories {
            let Some(view) = self.repository(&planned.key) else {
                continue;
            };
            self.update_repository(&view, |status| {
                if planned.latest_held_deletion_at == LatchChange::Clear {
                    let protection = &mut status.deletion_protection;
                    protection.get_or_insert_default().latest_held_deletion_at = None;
                    protection.take_if(|p| *p == DeletionProtectionStatus::default());
                }
                let message = messages::mass_deletion(ANNOTATION_KEYS, planned);
                if let (Some((held, reason)), Some(message)) = (planned.condition(), message) {
                    let list = &mut status.conditions;
                    let generation = view.metadata.generation;
                    conditions::set(list, kind, held, reason, &message, generation, now);
                }
            })
            .await?;
        }
        Ok(())
    }

    /// Reports that no delete Job can be created.
    pub(super) async fn report_blocked(
        &mut self,
        view: &RepositoryView,
        reason: Reason,
        message: &str,
    ) -> Result<(), Error> {
        self.requeue_after(BLOCKED_DELAY);
        self.record_failure(view, None, None, reason, message).await
    }

    /// Counts a failure against the repository, once per Job, and starts the backoff. `after_crash` is the new batch size
    /// if the Job crashed without a result.
    pub(super) async fn record_failure(
        &mut self,
        view: &RepositoryView,
        job_uid: Option<&str>,
        after_crash: Option<SplitStep>,
        reason: Reason,
        message: &str,
    ) -> Result<(), Error> {
        let before = view.protection().jobs.unwrap_or_default();
        if job_uid.is_some() && before.last_counted_job_uid.as_deref() == job_uid {
            return Ok(());
        }
        // A smaller batch size resets the backoff.
        let halved = matches!(after_crash, Some(SplitStep::Halved(_)));
        let failures = if halved {
            1
        } else {
            before.failures.saturating_add(1)
        };
        // Without a Job, retrying is cheap and should notice a user's fix quickly.
        let backoff_step = job_uid.map_or(failures.min(2), |_| failures);
        let crashes = after_crash.map_or_else(|| crash_history(&before), SplitStep::record);
        let kind = DELETION_JOBS_FAILING;
        let now = self.now;
        self.update_repository(view, |status| {
            status.deletion_protection.get_or_insert_default().jobs = Some(DeletionJobsStatus {
                failures,
                next_attempt_at: Some(backoff::REPOSITORY.next(backoff_step, now)),
                last_counted_job_uid: job_uid.map(str::to_owned).or(before.last_counted_job_uid),
                jobs_without_result: Some(crashes.times).filter(|times| *times > 0),
                max_batch_size: crashes.max_batch_size,
            });
            let list = &mut status.conditions;
            let generation = view.metadata.generation;
            conditions::set(list, kind, true, reason, message, generation, now);
        })
        .await?;
        if before.failures == 0 {
            self.warn(&view.key, Reason::DeletionJobsFailing, message, "CheckRepository")
                .await;
        }
        Ok(())
    }

    /// Ends the backoff after a Job reported results, and requests a scan if it deleted anything.
    pub(super) async fn record_success(
        &mut self,
        view: &RepositoryView,
        job_uid: &str,
        deleted_any: bool,
    ) -> Result<(), Error> {
        let ctx = self.ctx;
        let kind = DELETION_JOBS_FAILING;
        let now = self.now;
        let generation = view.metadata.generation;
        self.update_repository(view, |status| {
            if deleted_any {
                scan::schedule_later(ctx, status, now);
            }
            // Once per Job, because two consecutive results restore the full batch size.
            if let Some(protection) = &mut status.deletion_protection
                && let Some(jobs) = &protection.jobs
                && jobs.last_counted_job_uid.as_deref() != Some(job_uid)
            {
                let crashes = split::after_result(crash_history(jobs), jobs.failures > 0);
                protection.jobs = crashes.max_batch_size.map(|limit| DeletionJobsStatus {
                    last_counted_job_uid: Some(job_uid.to_owned()),
                    max_batch_size: Some(limit),
                    ..DeletionJobsStatus::default()
                });
            }
            let list = &mut status.conditions;
            if conditions::is_true(list, kind) {
                let message = "The last delete Job reached the repository.";
                conditions::set(list, kind, false, Reason::AsExpected, message, generation, now);
            }
        })
        .await
    }
}

/// The number of Jobs that crashed without a result, and the resulting batch size limit.
pub fn crash_history(jobs: &DeletionJobsStatus) -> SplitState {
    SplitState {
        times: jobs.jobs_without_result.unwrap_or_default(),
        max_batch_size: jobs.max_batch_size,
    }
}
