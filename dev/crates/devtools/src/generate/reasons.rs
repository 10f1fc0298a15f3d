//! Generates the reference page of conditions and reasons from their tables. Each reason gets a heading, so that it can
//! be linked.

use holdfast_api::conditions::TYPES;
use holdfast_core::reasons::{Reason, Severity};

use super::{Generated, MARKDOWN_HEAD, cell};

/// `docs/reference/conditions-and-reasons.md`.
pub fn page() -> Generated {
    let mut text = format!(
        "{MARKDOWN_HEAD}# Conditions and reasons

Conditions, events and metric labels of all kinds share these reasons. Causes with the same remedy share a reason, and
the message has the details. `kubectl holdfast doctor` lists the current errors and warnings with a command for each.

The conditions and reasons on this page are [stable](../compatibility.md#what-is-stable). A later version may add more, so never treat an
unknown reason as healthy.

## Stable status fields

| Kind | Fields below `status` |
|---|---|
| Each that has them | `phase`, `conditions`, `observedGeneration`, `progress` |
| Snapshot | `snapshot`, `stats`, `timing`, `deletion.lastError`, `deletion.nextAttemptAt`, `resolved.repository.name` |
| SnapshotPolicy | `resolved.identity`, `retention.activeSnapshotCount` |
| Repository, ClusterRepository | `uniqueId`, `catalog.otherClusters`, `deletionProtection.latestHeldDeletionAt`, `blobRetention.protectedUntil` |
| Restore | `approvalToken` |
| Maintenance | `quick`, `full` |
| RepositoryReplication | `lastReplicated` |
| Artifact | `state`, `reason` |
| BackupStore | `lastCompleteListing.objects`, `lastError`, `unaccounted` |
| ResourceQuota | The backup keys in `used` |

## Conditions

| Condition | Kinds | Meaning when `True` |
|---|---|---|
"
    );
    for kind in TYPES {
        text.push_str(&format!(
            "| `{kind}` | {} | {} |\n",
            kind.kinds,
            cell(kind.meaning)
        ));
    }
    for (title, reasons) in Reason::SECTIONS {
        text.push_str(&format!("\n## {title}\n"));
        for reason in *reasons {
            let severity = match reason.severity() {
                Severity::Normal => "",
                Severity::Transient => "**Error if it lasts.** ",
                Severity::Warning => "**Warning.** ",
                Severity::Error => "**Error.** ",
            };
            text.push_str(&format!("\n### {reason}\n\n{severity}{}\n", reason.meaning()));
        }
    }
    text.push_str(
        "
## Artifact states

An Artifact's `status.reason` says why its data does or does not count against the [quota](../quota.md).

| Reason | Message |
|---|---|
",
    );
    for reason in holdfast_quota_core::Reason::ALL {
        text.push_str(&format!(
            "| `{}` | {} |\n",
            reason.as_str(),
            cell(reason.message())
        ));
    }
    Generated {
        path: "docs/reference/conditions-and-reasons.md".into(),
        content: text,
    }
}
