//! Converts the health of PVCs to gauges.

use super::Evaluated;
use crate::cache::Dirty;
use crate::cache::keys::{ObjectKey, RepositoryKey};
use crate::cache::views::SnapshotView;
use crate::context::Context;
use crate::metrics::{LastBackup, PolicySummary, PvcProblem};
use holdfast_api::health::{MissingNamespace, ProblemSeverity, PvcHealth};
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_core::history::Place;
use holdfast_core::reasons::Reason;
use std::collections::HashSet;

/// Replaces the problems that a policy reports.
pub fn export_policy<'a>(ctx: &Context, key: &ObjectKey, pvcs: impl Iterator<Item = &'a PvcHealth>) {
    let series = pvcs.flat_map(|entry| series(entry, &key.name));
    ctx.metrics
        .pvc_problems(Dirty::Policy(key.clone()), series.collect());
}

/// Replaces the problems that a PVC without a policy reports. `None` removes them.
pub fn export_pvc(ctx: &Context, key: &ObjectKey, entry: Option<&PvcHealth>) {
    let series = entry.into_iter().flat_map(|entry| series(entry, ""));
    ctx.metrics
        .pvc_problems(Dirty::Pvc(key.clone()), series.collect());
}

/// Reports an unprotected PVC that a workload uses instead of a protected one.
pub fn export_move(ctx: &Context, key: &ObjectKey) {
    let problem = PvcProblem {
        namespace: key.namespace.clone(),
        pvc: key.name.clone(),
        reason: Reason::PvcNotProtected.to_string(),
        level: level(ProblemSeverity::Error),
        ..PvcProblem::default()
    };
    ctx.metrics
        .pvc_problems(Dirty::Pvc(key.clone()), [problem].into());
}

/// Replaces the problems that a repository reports.
pub fn export_repository(
    ctx: &Context,
    key: &RepositoryKey,
    pvcs: &[&PvcHealth],
    namespaces: &[MissingNamespace],
) {
    let of_namespaces = namespaces.iter().map(|namespace| PvcProblem {
        namespace: namespace.name.clone(),
        repository: key.name().to_owned(),
        reason: Reason::NamespaceMissing.to_string(),
        level: level(namespace.severity),
        ..PvcProblem::default()
    });

    let series = pvcs
        .iter()
        .flat_map(|entry| series(entry, ""))
        .chain(of_namespaces);
    ctx.metrics
        .pvc_problems(Dirty::Health(key.clone()), series.collect());
}

fn series(entry: &PvcHealth, policy: &str) -> impl Iterator<Item = PvcProblem> {
    entry.problems.iter().map(move |problem| PvcProblem {
        namespace: entry.namespace.clone(),
        pvc: entry.pvc.clone(),
        policy: policy.to_owned(),
        repository: entry.repository.clone(),
        reason: problem.reason.clone(),
        level: level(problem.severity),
    })
}

fn level(severity: ProblemSeverity) -> &'static str {
    match severity {
        ProblemSeverity::Error => "error",
        ProblemSeverity::Warning => "warning",
    }
}

/// The values of Kopiur's gauges. With several targets, sizes add up, and the worst target determines the rest.
pub fn summarize(targets: &[Evaluated]) -> PolicySummary {
    let mut summary = PolicySummary::default();
    let mut pending = HashSet::new();

    for target in targets.iter().filter(|target| !target.health.is_retired) {
        summary.consecutive_failures = summary
            .consecutive_failures
            .max(target.health.consecutive_failures);
        // A Snapshot that has not been split yet belongs to several targets.
        pending.extend(
            in_phase(target, SnapshotPhase::Pending)
                .filter(|view| !view.is_failing())
                .map(|view| view.uid()),
        );

        let last = in_phase(target, SnapshotPhase::Succeeded)
            .filter(|view| view.place() == Place::Available)
            .max_by_key(|view| view.started_at())
            .and_then(measure);
        let good = target.health.last_good.as_ref();
        let ended_at = good.map_or(0, |good| good.ended_at.as_second());
        let oldest = summary.pvcs.entry(target.entry.pvc.clone()).or_insert(ended_at);
        *oldest = ended_at.min(*oldest);

        if let Some(backup) = last {
            summary.last = Some(summary.last.map_or(backup, |other| LastBackup {
                ended_at: backup.ended_at.min(other.ended_at),
                seconds: backup.seconds.max(other.seconds),
                bytes: backup.bytes.saturating_add(other.bytes),
                files: backup.files.saturating_add(other.files),
            }));
        }
    }

    summary.pending = pending.len();
    summary
}

/// The target's Snapshots that have this phase and are not being deleted.
fn in_phase(target: &Evaluated, phase: SnapshotPhase) -> impl Iterator<Item = &SnapshotView> {
    let all = target.attempts.iter().map(|view| &**view);
    all.filter(move |view| view.phase() == Some(phase) && view.metadata.deletion_timestamp.is_none())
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
