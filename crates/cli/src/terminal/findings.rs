//! Formats the findings that `status` and `doctor` print.

use std::collections::BTreeSet;

use holdfast_core::command::Operand as _;
use holdfast_core::units;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;

use crate::client::text::{printable, some_of};
use crate::diagnosis::{Finding, Severity};
use crate::terminal::style::Style;

/// Maximum objects that a line names.
pub const MAX_NAMES: usize = 5;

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

    // The reason of a PVC's problem does not say why its backups fail or wait.
    let cause = match finding.cause {
        Some(cause) if finding.object.is::<PersistentVolumeClaim>() && !finding.reason.is(cause) => {
            format!(" ({cause})")
        }
        Some(_) | None => String::new(),
    };

    format!(
        "{label} {}{more}: {}{cause}",
        printable(&finding.object.arguments()),
        printable(&finding.reason.to_string())
    )
}

/// The line that names up to `limit` other objects which the finding's cause affects, if there are any.
pub fn affected(finding: &Finding, limit: usize) -> Option<String> {
    let names = other_objects(finding, &finding.affected, limit)?;
    Some(format!("  Also affects: {names}"))
}

/// Groups findings by their reason, cause and severity, in the order of each group's first finding.
pub fn by_reason<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> Vec<Vec<&'a Finding>> {
    let mut groups = Vec::<Vec<&Finding>>::new();
    for finding in findings {
        match groups.iter_mut().find(|group| has_same_reason(group[0], finding)) {
            Some(group) => group.push(finding),
            None => groups.push(vec![finding]),
        }
    }
    groups
}

fn has_same_reason(a: &Finding, b: &Finding) -> bool {
    a.reason == b.reason && a.cause == b.cause && a.severity == b.severity
}

/// The headline and the summary of the first finding, and the objects of the others.
pub fn summary(group: &[&Finding], style: Style) -> Vec<String> {
    let Some((first, others)) = group.split_first() else {
        return Vec::new();
    };

    let mut lines = vec![headline(first, style)];
    if !first.message.summary.is_empty() {
        lines.push(format!("  {}", printable(&first.message.summary)));
    }

    lines.extend(affected(first, MAX_NAMES));
    lines.extend(
        other_objects(first, others.iter().copied(), MAX_NAMES).map(|names| format!("  Also for: {names}")),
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
    let names: Vec<_> = others
        .into_iter()
        .filter(|other| seen.insert(&other.object))
        .map(|other| {
            if other.namespace() == first.namespace() {
                other.object.kind_and_name()
            } else {
                other.object.arguments()
            }
        })
        .collect();

    (!names.is_empty()).then(|| printable(&some_of(&names, limit)))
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
