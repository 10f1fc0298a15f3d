//! Generates the reference pages of condition reasons for repositories, SnapshotPolicies, SnapshotSchedules
//! and backups. Each reason gets a heading, so that it can be linked.

use holdfast_core::reasons::{BackupReason, PolicyReason, RepositoryReason, ScheduleState};
use holdfast_core::schedule::ScheduleWait;

use super::{Generated, MARKDOWN_HEAD};

type Entry = (&'static str, &'static str);

/// `docs/reference/{repository,policy,schedule,backup}-reasons.md`.
pub fn pages() -> [Generated; 4] {
    let repositories = RepositoryReason::ALL.iter().map(|r| (r.as_str(), r.meaning()));
    let policies = PolicyReason::ALL.iter().map(|r| (r.as_str(), r.meaning()));
    let states = ScheduleState::ALL.iter().map(|r| (r.as_str(), r.meaning()));
    let waits = ScheduleWait::ALL.iter().map(|r| (r.as_str(), r.meaning()));
    let backups = BackupReason::ALL.iter().map(|r| (r.as_str(), r.meaning()));
    [
        page(
            "repository",
            "Repository and ClusterRepository",
            "See [Backends](../backends.md) for storage settings and health checks.",
            repositories,
        ),
        page(
            "policy",
            "SnapshotPolicy",
            "See [Sources](../sources.md), [Identity](../identity.md) and \
             [Retention](../retention.md) for the settings.",
            policies,
        ),
        page(
            "schedule",
            "SnapshotSchedule",
            "See [Schedules](../schedules.md) for the settings.",
            states.chain(waits),
        ),
        page(
            "backup",
            "Backup",
            "These reasons appear on scheduled and manual Snapshots. A waiting backup resumes \
             automatically.",
            backups,
        ),
    ]
}

fn page(name: &str, subject: &str, see_also: &str, reasons: impl Iterator<Item = Entry>) -> Generated {
    let mut text = format!(
        "{MARKDOWN_HEAD}# {subject} reasons

Reasons of the `Ready`, `Reconciling` and `Stalled` conditions. The condition's message has the details.
{see_also}
"
    );
    for (reason, meaning) in reasons {
        text.push_str(&format!("\n## {reason}\n\n{meaning}\n"));
    }
    Generated {
        path: format!("docs/reference/{name}-reasons.md").into(),
        content: text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_reason_has_one_heading() {
        for page in pages() {
            let headings: Vec<&str> = page
                .content
                .lines()
                .filter_map(|l| l.strip_prefix("## "))
                .collect();
            let distinct: BTreeSet<&str> = headings.iter().copied().collect();
            assert_eq!(headings.len(), distinct.len(), "duplicate reason: {headings:?}");
        }
    }
}
