//! Generates the reference page of condition reasons for Maintenance objects.

use std::path::PathBuf;

use holdfast_core::maintenance::{Reason, ReasonClass, managed};

use super::{Generated, MARKDOWN_HEAD};

/// `docs/reference/maintenance-reasons.md`.
pub fn page() -> Generated {
    let mut text = format!(
        "{MARKDOWN_HEAD}# Maintenance reasons

Reasons of events and of the `Ready`, `Reconciling` and `Stalled` conditions. See [Maintenance](../maintenance.md) for
the settings.
"
    );
    for (class, title, intro) in [
        (
            ReasonClass::Ready,
            "Ready",
            "Maintenance is running or scheduled.",
        ),
        (
            ReasonClass::Reconciling,
            "Waiting",
            "A prerequisite is missing or a run is postponed. Maintenance resumes automatically.",
        ),
        (ReasonClass::Stalled, "Stalled", "User action is required."),
    ] {
        text.push_str(&format!("\n## {title}\n\n{intro}\n"));
        for reason in Reason::ALL.into_iter().filter(|r| r.class() == class) {
            text.push_str(&format!("\n### {}\n\n{}\n", reason.as_str(), reason.meaning()));
        }
    }
    text.push_str(
        "\n## On the repository\n\nReasons of a Repository's or ClusterRepository's \
         `MaintenanceConfigured` condition.\n",
    );
    for reason in managed::Reason::ALL {
        text.push_str(&format!("\n### {}\n\n{}\n", reason.as_str(), reason.meaning()));
    }
    Generated {
        path: PathBuf::from("docs/reference/maintenance-reasons.md"),
        content: text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_has_one_heading() {
        let page = page().content;
        let repository_reasons = managed::Reason::ALL.map(managed::Reason::as_str);
        for reason in Reason::ALL
            .map(Reason::as_str)
            .into_iter()
            .chain(repository_reasons)
        {
            let heading = format!("### {reason}");
            assert_eq!(
                page.lines().filter(|line| *line == heading).count(),
                1,
                "{reason}"
            );
        }
    }
}
