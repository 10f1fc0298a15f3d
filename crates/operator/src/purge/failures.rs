//! Records failed delete Jobs, and the backoff that follows, on the Repository or ClusterRepository
//! (`docs/design/deletion.md#failures`).

use crate::cache::views::RepositoryView;
use crate::context::Error;
use crate::deletion::{BLOCKED_DELAY, Reconciler};
use crate::repository_state::scan;
use holdfast_api::conditions::{ConditionStatus, DELETION_JOBS_FAILING};
use holdfast_api::repository::DeletionJobsStatus;
use holdfast_core::backoff;
use holdfast_core::purge::split::{self, PreviousJob, SplitState, SplitStep};
use holdfast_core::reasons::Reason;
use holdfast_runtime::condition_set::ConditionSet;

/// Without a Job, retrying is cheap and should notice a user's fix quickly.
const MAX_BACKOFF_STEP_WITHOUT_JOB: u32 = 2;

/// The delete Job that a failure is counted for.
#[derive(Clone, Copy)]
pub(super) struct FailedJob<'a> {
    pub uid: &'a str,
    /// The new batch size, if the Job crashed without a result.
    pub after_crash: Option<SplitStep>,
}

impl Reconciler<'_> {
    /// Reports that no delete Job can be created.
    pub(super) async fn report_blocked(
        &mut self,
        view: &RepositoryView,
        reason: Reason,
        message: &str,
    ) -> Result<(), Error> {
        self.requeue_after(BLOCKED_DELAY);
        self.record_failure(view, None, reason, message).await
    }

    /// Counts a failure against the repository, once per Job, and starts the backoff. `job` is `None` if no Job
    /// could be created.
    pub(super) async fn record_failure(
        &mut self,
        view: &RepositoryView,
        job: Option<FailedJob<'_>>,
        reason: Reason,
        message: &str,
    ) -> Result<(), Error> {
        let job_uid = job.map(|job| job.uid);
        let before = view.protection().jobs.unwrap_or_default();
        if job_uid.is_some() && before.last_counted_job_uid.as_deref() == job_uid {
            return Ok(());
        }

        // A smaller batch size resets the backoff.
        let after_crash = job.and_then(|job| job.after_crash);
        let halved = matches!(after_crash, Some(SplitStep::Halved(_)));
        let failures = if halved {
            1
        } else {
            before.failures.saturating_add(1)
        };
        let backoff_step = if job_uid.is_some() {
            failures
        } else {
            failures.min(MAX_BACKOFF_STEP_WITHOUT_JOB)
        };
        let crashes = after_crash.map_or_else(|| crash_history(&before), SplitStep::record);

        let now = self.now;
        self.update_repository(view, |status| {
            status.deletion_protection.get_or_insert_default().jobs = Some(DeletionJobsStatus {
                failures,
                next_attempt_at: Some(backoff::REPOSITORY.next(backoff_step, now)),
                last_counted_job_uid: job_uid.map(str::to_owned).or(before.last_counted_job_uid),
                jobs_without_result: (crashes.times > 0).then_some(crashes.times),
                max_batch_size: crashes.max_batch_size,
            });

            let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, now);
            list.set(DELETION_JOBS_FAILING, ConditionStatus::True, reason, message);
        })
        .await?;

        if before.failures == 0 {
            self.warn(&view.key, Reason::DeletionJobsFailing, message, "CheckRepository")
                .await;
        }
        Ok(())
    }

    /// Ends the backoff after a Job reported results, and requests a scan if it `deleted` any snapshots.
    pub(super) async fn record_success(
        &mut self,
        view: &RepositoryView,
        job_uid: &str,
        deleted: usize,
    ) -> Result<(), Error> {
        let ctx = self.ctx;
        let now = self.now;

        self.update_repository(view, |status| {
            if deleted > 0 {
                scan::schedule_later(ctx, status, now);
            }

            // Once per Job, because two consecutive results restore the full batch size.
            if let Some(protection) = &mut status.deletion_protection
                && let Some(jobs) = &protection.jobs
                && jobs.last_counted_job_uid.as_deref() != Some(job_uid)
            {
                protection.jobs = status_after_result(jobs, job_uid);
            }

            let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, now);
            list.resolve(
                DELETION_JOBS_FAILING,
                "The last delete Job reached the repository.",
            );
        })
        .await
    }
}

/// What remains of the failures after a Job reported results. `None` once the batch size is no longer limited.
fn status_after_result(jobs: &DeletionJobsStatus, job_uid: &str) -> Option<DeletionJobsStatus> {
    let previous = if jobs.failures > 0 {
        PreviousJob::Failed
    } else {
        PreviousJob::ReportedResult
    };
    let crashes = split::after_result(crash_history(jobs), previous);

    crashes.max_batch_size.map(|limit| DeletionJobsStatus {
        last_counted_job_uid: Some(job_uid.to_owned()),
        max_batch_size: Some(limit),
        ..DeletionJobsStatus::default()
    })
}

/// The number of Jobs that crashed without a result, and the resulting batch size limit.
pub fn crash_history(jobs: &DeletionJobsStatus) -> SplitState {
    SplitState {
        times: jobs.jobs_without_result.unwrap_or_default(),
        max_batch_size: jobs.max_batch_size,
    }
}
