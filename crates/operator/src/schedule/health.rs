//! Detects a SnapshotSchedule that no longer produces successful backups.

use super::observe::{ObservedSchedule, ScheduledPolicy};
use crate::repository_state::usage;
use holdfast_api::schedule::OverduePvc;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_core::reasons::Reason;
use holdfast_core::schedule::status::overdue_at;
use jiff::Timestamp;
use kube::ResourceExt;

/// Maximum length of `status.overdue`.
const MAX_OVERDUE: usize = 100;

/// The time of the policy's last success, or else the time at which the schedule began to cover it.
fn baseline(observed: &ObservedSchedule, member: &ScheduledPolicy) -> Timestamp {
    let succeeded = member
        .children
        .iter()
        .filter(|c| c.phase() == Some(SnapshotPhase::Succeeded));
    succeeded
        .filter_map(|child| child.status.as_ref()?.timing.as_ref()?.end_time)
        .chain(member.last_success)
        .chain(
            member
                .target
                .policy
                .metadata
                .creation_timestamp
                .as_ref()
                .map(|t| t.0),
        )
        .fold(observed.facts.created_at, Timestamp::max)
}

fn deadline(observed: &ObservedSchedule, member: &ScheduledPolicy) -> Option<Timestamp> {
    let timetable = observed.timetable.as_ref().ok()?;
    let mut since = baseline(observed, member);
    let may_be_new = !member.target.is_whole_policy() && member.last_success.is_none();
    let keeps_failures = observed.schedule.spec.failed_jobs_history_limit != Some(0);
    if keeps_failures && (may_be_new || member.target.is_selected()) {
        // No backup of a PVC was due before the first run that included it.
        let created = member
            .children
            .iter()
            .filter_map(|c| c.metadata.creation_timestamp.as_ref());
        since = since.max(created.map(|time| time.0).min()?);
    }
    // An unfinished run blocks later runs, even if it was due before the last success, such as a manual backup.
    let unfinished = member
        .children
        .iter()
        .any(|c| matches!(c.phase(), Some(SnapshotPhase::Pending | SnapshotPhase::Running)));
    overdue_at(
        timetable,
        since,
        unfinished.then_some(since).or(observed.facts.last),
    )
}

/// The next time at which a policy can become overdue without a watch event.
pub fn next_check(observed: &ObservedSchedule, now: Timestamp) -> Option<Timestamp> {
    let deadlines = observed
        .ready
        .iter()
        .filter_map(|member| deadline(observed, member));
    deadlines.filter(|at| *at > now).min()
}

/// The value of `status.overdue`, which is empty while backups are suspended.
pub fn overdue(observed: &ObservedSchedule, now: Timestamp) -> Vec<OverduePvc> {
    if observed.facts.suspend || observed.policies_suspended {
        return Vec::new();
    }
    let pvcs = observed.ready.iter().filter_map(|member| {
        deadline(observed, member).filter(|at| *at <= now)?;
        Some(OverduePvc {
            policy: member.target.policy.name_any(),
            pvc: member.target.pvc_name().to_owned(),
            repository: member.target.repository_key()?.name().to_owned(),
        })
    });
    pvcs.take(MAX_OVERDUE).collect()
}

/// The reason and message for the first policy whose backups wait for quota, fail or are overdue.
pub fn problem(observed: &ObservedSchedule, now: Timestamp) -> Option<(Reason, String)> {
    for child in &observed.children {
        if let Some(message) = usage::exceeded_message(child) {
            return Some((
                Reason::QuotaExceeded,
                format!("Snapshot {}: {message}", child.name_any()),
            ));
        }
    }
    observed.ready.iter().find_map(|member| {
        let policy = &member.target;
        let since = baseline(observed, member);
        let failed = member.children.iter().filter(|c| c.is_failing());
        let latest = failed
            .filter_map(|c| Some((c.metadata.creation_timestamp.as_ref()?.0, c.name_any())))
            .max();
        if let Some((_, name)) = latest.filter(|(created, _)| *created >= since) {
            let message = format!("The last backup of SnapshotPolicy {policy} failed. See Snapshot {name}.");
            return Some((Reason::BackupFailed, message));
        }
        deadline(observed, member).filter(|at| *at <= now)?;
        let message = format!(
            "SnapshotPolicy {policy} has had no successful backup since {since}, although at least \
             two were due. Check the conditions of its latest Snapshot."
        );
        Some((Reason::BackupsOverdue, message))
    })
}
