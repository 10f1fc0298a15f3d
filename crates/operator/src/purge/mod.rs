//! Deletes snapshot data in batches: creates delete Jobs, cancels them and records their results
//! (`docs/design/deletion.md#batches`).
//!
//! [`crate::deletion::reconcile`] runs these steps for the members of its queue whose data may be deleted.

mod failures;
pub mod gc;
mod kopiur_jobs;
mod observe;
mod outcome;
mod prunes;
mod results;
mod submit;

pub use observe::BatchJob;
pub(crate) use observe::delete_jobs;
pub(crate) use results::release_repository;

use crate::context::Error;
use crate::deletion::{RETRY_DELAY, Reconciler};
use crate::repository_state::backups::{Backups, Resume};
use holdfast_core::deletion::DeletionPlan;

impl Reconciler<'_> {
    /// Cancels or creates a delete Job. If there is none, resumes backups.
    pub(crate) async fn purge(&mut self, plan: &DeletionPlan) -> Result<(), Error> {
        if let Some(reason) = plan.withdraw {
            self.cancel_jobs(reason).await?;
        } else if let Some(batch) = &plan.submit {
            self.submit_batch(batch).await?;
        } else if self.job_is_slow() {
            self.cancel_outdated_jobs().await?;
        }

        let idle = self.observed.jobs.is_empty() && plan.submit.is_none();
        if let Some(backups) = Backups::of(self.ctx, self.key) {
            let waiting = self
                .lease
                .as_ref()
                .is_some_and(|lease| lease.waiting_since().is_some());
            let which = if waiting { Resume::OnlyStopped } else { Resume::All };

            let cleared = backups.clear_stale_suspensions().await?;
            let resumed = !idle || backups.resume(which).await?;
            if !cleared || !resumed {
                self.requeue_after(RETRY_DELAY);
            }
        }

        Ok(())
    }

    /// Records since when the next delete Job has been waiting, so that a restart does not reset the timeout.
    pub(crate) async fn record_wait(&mut self, plan: &DeletionPlan) -> Result<(), Error> {
        if plan.waits_for_writers() {
            self.start_waiting().await?;
        } else if plan.submit.is_none() {
            self.stop_waiting().await?;
        }
        Ok(())
    }

    async fn start_waiting(&mut self) -> Result<(), Error> {
        match &mut self.lease {
            Some(lease) => lease.set_waiting(self.ctx, Some(self.now)).await,
            None => Ok(()),
        }
    }

    async fn stop_waiting(&mut self) -> Result<(), Error> {
        match &mut self.lease {
            Some(lease) => lease.set_waiting(self.ctx, None).await,
            None => Ok(()),
        }
    }
}
