//! Adds the backup that is running to the message about a PVC's overdue backups.

use crate::cache::views::SnapshotView;
use holdfast_api::health::PvcHealth;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_core::reasons::Reason;
use holdfast_core::units;
use std::sync::Arc;

/// Names the first of the PVC's `attempts` that is running, with its progress.
pub fn describe(entry: &mut PvcHealth, attempts: &[Arc<SnapshotView>]) {
    let is_running = |view: &&Arc<SnapshotView>| view.phase() == Some(SnapshotPhase::Running);
    let mut problems = entry.problems.iter_mut();

    if let Some(overdue) = problems.find(|problem| problem.reason == Reason::BackupsOverdue)
        && let Some(view) = attempts.iter().find(is_running)
    {
        let progress = progress(view).unwrap_or_default();
        overdue.message += &format!(" Snapshot {} is running{progress}.", view.key().name);
        overdue.snapshot.clone_from(&view.metadata.name);
    }
}

/// Uses a whole percentage, because each change of the message updates the policy.
fn progress(view: &SnapshotView) -> Option<String> {
    let progress = view.status.as_ref()?.progress.as_ref()?;
    let total = progress.bytes_total?.max(progress.bytes_processed);
    let percent = progress.bytes_processed.saturating_mul(100).checked_div(total)?;
    Some(format!(", at {percent}% of {}", units::bytes(total)))
}
