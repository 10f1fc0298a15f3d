//! Derives a SnapshotPolicy's gauges from its Snapshots, so that they survive a restart of the operator.

use super::decide::PolicyFacts;
use crate::cache::views::SnapshotView;
use crate::metrics::{LastBackup, PolicySummary};
use holdfast_api::snapshot::SnapshotPhase;
use jiff::Timestamp;

/// With several targets, sizes add up, and the worst target determines the other values.
pub(super) fn summarize(facts: &PolicyFacts) -> PolicySummary {
    let all = facts.snapshots.iter().map(|view| &**view);
    let (failed, others): (Vec<_>, Vec<_>) = all
        .filter(|view| view.metadata.deletion_timestamp.is_none())
        .partition(|view| view.is_failing());
    let in_phase = |phase| {
        others
            .iter()
            .copied()
            .filter(move |view| view.phase() == Some(phase))
    };
    let succeeded: Vec<_> = in_phase(SnapshotPhase::Succeeded).collect();
    let mut summary = PolicySummary {
        pending: in_phase(SnapshotPhase::Pending).count(),
        ..PolicySummary::default()
    };
    for target in facts.targets.iter().map(|facts| &facts.target) {
        let own = succeeded.iter().copied().filter(|view| target.covers(view));
        let newest = own
            .filter(|view| !view.is_safety_backup())
            .max_by_key(|view| started(view));
        let since = newest.and_then(started);
        let failures = failed
            .iter()
            .filter(|view| target.covers(view) && started(view) > since);
        summary.consecutive_failures = summary.consecutive_failures.max(failures.count());
        let last = newest.and_then(measure);
        // A selector that matches nothing has a target without a PVC.
        if !target.pvc_name().is_empty() {
            let ended_at = last.map_or(0, |last| last.ended_at);
            let oldest = summary
                .pvcs
                .entry(target.pvc_name().to_owned())
                .or_insert(ended_at);
            *oldest = ended_at.min(*oldest);
        }
        if let Some(own) = last {
            summary.last = Some(summary.last.map_or(own, |other| LastBackup {
                ended_at: own.ended_at.min(other.ended_at),
                seconds: own.seconds.max(other.seconds),
                bytes: own.bytes.saturating_add(other.bytes),
                files: own.files.saturating_add(other.files),
            }));
        }
    }
    summary
}

/// A backup that failed early has no start time.
fn started(view: &SnapshotView) -> Option<Timestamp> {
    let recorded = view
        .status
        .as_ref()
        .and_then(|status| status.timing.as_ref()?.start_time);
    recorded.or(view.metadata.creation_timestamp.as_ref().map(|time| time.0))
}

fn measure(view: &SnapshotView) -> Option<LastBackup> {
    let status = view.status.as_ref()?;
    let timing = status.timing.as_ref()?;
    let stats = status.stats.clone().unwrap_or_default();
    Some(LastBackup {
        ended_at: timing.end_time?.as_second(),
        seconds: timing.duration_seconds.unwrap_or_default(),
        bytes: stats.size_bytes,
        files: stats
            .files_new
            .saturating_add(stats.files_modified)
            .saturating_add(stats.files_unchanged),
    })
}
