//! Drains the quota webhook on shutdown, so that the next leader knows about every admitted BackupJob.
//!
//! The leader stops admitting and waits until each admitted job has an Artifact object before it releases its
//! Lease. If draining times out, the Lease is left to expire, which makes the next leader delay admissions.

use super::Gate;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

impl Gate {
    /// Stops admitting and waits up to `timeout`. Returns whether all admitted jobs were recorded.
    pub async fn close(&self, patience: Duration) -> bool {
        self.closed.store(true, Ordering::Release);
        let began = Instant::now();
        loop {
            let left = self.settle_recorded();
            if left == 0 {
                return true;
            }
            if began.elapsed() >= patience {
                tracing::warn!(
                    left,
                    "shutting down before all admitted BackupJobs were recorded; the next leader will \
                     delay admissions"
                );
                return false;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Drops the reservations of recorded jobs and returns the number remaining.
    pub fn settle_recorded(&self) -> usize {
        let mut desk = self.desk();
        let all = desk.all().map(|one| one.uid.clone()).collect();
        self.settle(&mut desk, all);
        self.count.reserved(desk.len());
        desk.len()
    }
}
