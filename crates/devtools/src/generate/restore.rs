//! Generates the reference page of condition reasons for Restore objects.

use std::path::PathBuf;

use holdfast_core::restore::{Reason, ReasonClass};

use super::{Generated, MARKDOWN_HEAD};

/// `docs/reference/restore-reasons.md`.
pub fn page() -> Generated {
    let mut text = format!(
        "{MARKDOWN_HEAD}# Restore reasons

Reasons of the final event and of the `Ready`, `Reconciling` and `Stalled` conditions. See [Restore](../restore.md) for
the settings.
"
    );
    for (class, title, intro) in [
        (
            ReasonClass::Waiting,
            "Waiting",
            "Phase Pending or Restoring. The restore resumes automatically.",
        ),
        (
            ReasonClass::Running,
            "In progress",
            "Phase Resolving or Restoring.",
        ),
        (ReasonClass::Done, "Finished", "Phase Completed."),
        (
            ReasonClass::Failed,
            "Failed",
            "Phase Failed, with a Warning event. To retry, create a new Restore or, for a volume \
             populator, a new PVC.",
        ),
    ] {
        text.push_str(&format!("\n## {title}\n\n{intro}\n"));
        for reason in Reason::ALL.into_iter().filter(|r| r.class() == class) {
            text.push_str(&format!("\n### {}\n\n{}\n", reason.as_str(), reason.meaning()));
        }
    }
    Generated {
        path: PathBuf::from("docs/reference/restore-reasons.md"),
        content: text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_has_one_heading() {
        let page = page().content;
        for reason in Reason::ALL {
            let heading = format!("### {}", reason.as_str());
            assert_eq!(
                page.lines().filter(|line| *line == heading).count(),
                1,
                "{reason:?}"
            );
        }
    }
}
