//! Drains the quota webhook on shutdown, so that the next leader knows about every admitted BackupJob.
//!
//! The leader stops admitting and waits until each admitted job has an Artifact object before it releases its
//! Lease. If draining times out, the Lease is left to expire, which makes the next leader delay admissions.

use super::AdmissionWebhook;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How often draining checks the remaining reservations.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl AdmissionWebhook {
    /// Stops admitting and waits up to `timeout`. Returns whether all admitted jobs were recorded.
    pub async fn close(&self, timeout: Duration) -> bool {
        self.closed.store(true, Ordering::Release);

        let started = Instant::now();
        loop {
            let remaining = self.release_recorded();
            if remaining == 0 {
                return true;
            }
            if started.elapsed() >= timeout {
                tracing::warn!(
                    remaining,
                    "shutting down before all admitted BackupJobs were recorded; the next leader will \
                     delay admissions"
                );
                return false;
            }

            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Drops the reservations of recorded jobs and returns the number remaining.
    pub fn release_recorded(&self) -> usize {
        let mut reservations = self.reservations();
        let all = reservations
            .all()
            .map(|reservation| reservation.uid.clone())
            .collect();
        self.release_if_recorded(&mut reservations, all);

        self.metrics.reserved(reservations.len());
        reservations.len()
    }
}
