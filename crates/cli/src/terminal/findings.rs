//! Formats the findings that `status` and `doctor` print.

use std::collections::BTreeSet;

use holdfast_core::units;

use crate::client::text::printable;
use crate::diagnosis::{Finding, Severity};
use crate::terminal::style::Style;

/// Maximum objects that a line names.
const NAMED: usize = 5;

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

/// The line that names the other objects which the finding's cause affects, if there are any.
pub fn affected(finding: &Finding, is_complete: bool) -> Option<String> {
    let limit = if is_complete { usize::MAX } else { NAMED };
    let names = other_objects(finding, &finding.affected, limit)?;
    Some(format!("  Also affects: {names}"))
}

/// Groups findings by their reason, in the order of each reason's first finding.
pub fn by_reason<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> Vec<Vec<&'a Finding>> {
    let mut groups = Vec::<Vec<&Finding>>::new();
    for finding in findings {
        match groups.iter_mut().find(|group| group[0].reason == finding.reason) {
            Some(group) => group.push(finding),
            None => groups.push(vec![finding]),
        }
    }
    groups
}

/// The headline and the first sentence of the first finding, and the objects of the others.
pub fn summary(group: &[&Finding], style: Style) -> Vec<String> {
    let Some((first, others)) = group.split_first() else {
        return Vec::new();
    };
    let mut lines = vec![headline(first, style)];
    if !first.summary().is_empty() {
        lines.push(format!("  {}", printable(first.summary())));
    }
    lines.extend(affected(first, false));
    lines.extend(
        other_objects(first, others.iter().copied(), NAMED).map(|names| format!("  Also for: {names}")),
    );
    lines
}

/// Names up to `limit` objects of `others`, except that of `first`. Namespaces are shown if they differ.
fn other_objects<'a>(
    first: &Finding,
    others: impl IntoIterator<Item = &'a Finding>,
    limit: usize,
) -> Option<String> {
    let mut seen = BTreeSet::from([&first.object]);
    let others: Vec<_> = others
        .into_iter()
        .filter(|one| seen.insert(&one.object))
        .collect();
    let names = others.iter().take(limit).map(|one| match one.namespace() {
        Some(namespace) if first.namespace() != Some(namespace) => {
            format!("{} -n {namespace}", one.short_name())
        }
        Some(_) | None => one.short_name(),
    });
    let names = printable(&names.collect::<Vec<_>>().join(", "));
    match others.len() {
        0 => None,
        total if total > limit => Some(format!("{names} and {} more", total - limit)),
        _ => Some(names),
    }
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
