//! Copies the progress that a backup's mover reports to the Snapshot's status (`docs/design/movers.md#mover-protocol`).

use crate::cache::views::{SnapshotStatusView, SnapshotView};
use crate::context::Context;
use crate::jobs::MoverJob;
use holdfast_api::snapshot::BackupProgress;
use holdfast_protocol::progress::REPORT_INTERVAL;
use jiff::Timestamp;
use std::time::Duration;

/// The longest time between two checks of a running backup Job.
const MAX_INTERVAL: Duration = Duration::from_secs(20);

/// Accepts reports from the Job's namespace from now on, and sets `status.progress` to the latest report.
pub fn record(ctx: &Context, view: &SnapshotView, job: &MoverJob, status: &mut SnapshotStatusView) {
    let tracker = ctx.results.progress();
    tracker.expect(view.uid(), &job.job.key().namespace);
    if let Some(report) = tracker.of(view.uid()) {
        status.progress = Some(Box::new(BackupProgress {
            bytes_processed: report.done(),
            bytes_total: report.total(),
        }));
    }
}

/// The time until the next check of a running backup Job. It grows with the Job's age, because each status update also
/// reconciles the policy and the schedule.
pub fn interval(job: &MoverJob, now: Timestamp) -> Duration {
    let created = job
        .job
        .metadata
        .creation_timestamp
        .as_ref()
        .map_or(now, |time| time.0);
    (now.duration_since(created).unsigned_abs() / 10).clamp(REPORT_INTERVAL, MAX_INTERVAL)
}
