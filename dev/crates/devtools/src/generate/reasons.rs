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

## What is stable

From the first release on, scripts and alerts can rely on the following. A release may add values, so never treat an unknown reason as healthy.

- The condition types and reasons on this page, and the names and labels of [metrics](metrics.md).
- `status.phase`, `status.conditions` and `status.observedGeneration`, in each kind that has them.
- A Snapshot's `status.snapshot`, `status.stats` and `status.timing`, a repository's `status.uniqueId`, and `status.progress`.
- The backup keys in a ResourceQuota's `status.used`, and the plugin's exit codes.

Messages, the plugin's tables and all other status fields can change in any release.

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
