//! Formats the findings that `status` and `doctor` print.

use holdfast_core::units;

use crate::client::diagnosis::{Finding, Severity};
use crate::client::text::printable;
use crate::terminal::style::Style;

/// The severity, object and reason on one line.
pub fn headline(finding: &Finding, style: Style) -> String {
    let label = match finding.severity {
        Severity::Error => style.bad("ERROR"),
        Severity::Warning => style.waits("WARNING"),
    };
    let more = if finding.similar == 0 {
        String::new()
    } else {
        format!(" (and {} more)", finding.similar)
    };
    // Only commands need the API group.
    let object = finding
        .object
        .replacen(&format!(".{}/", holdfast_api::names::GROUP), "/", 1);
    format!(
        "{label} {}{more}: {}",
        printable(&object),
        printable(&finding.reason)
    )
}

/// For example, `1 error, 2 warnings`.
pub fn count(findings: &[Finding]) -> String {
    let parts = [(Severity::Error, "error"), (Severity::Warning, "warning")].map(|(severity, noun)| {
        let number = findings
            .iter()
            .filter(|finding| finding.severity == severity)
            .count();
        units::count(number, noun)
    });
    parts.join(", ")
}
