//! Shortens what a status reports about many PVCs.

use crate::repository_state::status::size_of_json;
use holdfast_api::health::{MissingNamespace, ProblemSeverity, PvcHealth};
use holdfast_core::health::Kind;
use holdfast_core::reasons::Reason;
use std::cmp::Reverse;
use std::collections::HashMap;

/// The most PVCs without a policy that one status lists.
pub const MAX_PVCS: usize = 100;

/// The most bytes of one list whose names tenants choose (`docs/design/health.md#where-health-is-published`).
const MAX_BYTES: usize = 96 << 10;

/// How many of the first `limit` items fit in [`MAX_BYTES`].
pub fn count_fitting(items: &[impl serde::Serialize], limit: usize) -> usize {
    let mut bytes = 0;
    let fitting = items.iter().take(limit).take_while(|item| {
        bytes += size_of_json(item);
        bytes <= MAX_BYTES
    });
    fitting.count()
}

/// Keeps at most [`MAX_PVCS`] entries, errors first, and returns them with the number of the others.
pub fn most_urgent<'a>(all: impl Iterator<Item = &'a PvcHealth>) -> (Vec<PvcHealth>, Option<u32>) {
    let mut all = interleave_namespaces(all, |entry| &entry.namespace);
    all.sort_by_key(|entry| Reverse(entry.problems.iter().map(|problem| problem.severity).max()));

    let limit = count_fitting(&all, MAX_PVCS);
    let omitted = truncate(&mut all, limit);
    (all.into_iter().cloned().collect(), omitted)
}

/// Orders the items so that namespaces take turns. One tenant then cannot push the others out of a bounded list.
pub fn interleave_namespaces<T>(items: impl Iterator<Item = T>, namespace: impl Fn(&T) -> &str) -> Vec<T> {
    let mut counts = HashMap::<String, usize>::new();
    let ranked = items.map(|item| {
        let count = counts.entry(namespace(&item).to_owned()).or_default();
        *count += 1;
        (*count, item)
    });

    let mut ranked: Vec<_> = ranked.collect();
    ranked.sort_by_key(|(turn, _)| *turn);
    ranked.into_iter().map(|(_, item)| item).collect()
}

/// Returns the number of removed items, unless it is zero.
pub fn truncate<T>(items: &mut Vec<T>, limit: usize) -> Option<u32> {
    let omitted = items.len().saturating_sub(limit);
    items.truncate(limit);
    omitted.try_into().ok().filter(|count| *count > 0)
}

/// The most urgent reason and the number of other problems, such as `PvcMissing+2`.
pub fn summary<'a>(
    pvcs: impl Iterator<Item = &'a PvcHealth>,
    namespaces: &[MissingNamespace],
) -> Option<String> {
    let of_pvcs = pvcs
        .flat_map(|entry| &entry.problems)
        .map(|problem| (problem.severity, problem.reason.as_str()));
    let of_namespaces = namespaces
        .iter()
        .map(|namespace| (namespace.severity, Reason::NamespaceMissing.as_str()));
    let all: Vec<(ProblemSeverity, &str)> = of_pvcs.chain(of_namespaces).collect();

    let (_, reason) = all
        .iter()
        .min_by_key(|(severity, reason)| (Reverse(*severity), rank(reason)))?;
    Some(match all.len() - 1 {
        0 => (*reason).to_owned(),
        others => format!("{reason}+{others}"),
    })
}

/// The position of a reason in the order of urgency. That of a missing namespace is `None`, which sorts first.
fn rank(reason: &str) -> Option<usize> {
    Kind::ALL.iter().position(|kind| kind.reason().as_str() == reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_namespace_cannot_fill_the_list() {
        let entry = |namespace: &str| PvcHealth {
            namespace: namespace.to_owned(),
            ..PvcHealth::default()
        };
        let all = [vec![entry("large"); 999], vec![entry("small")]].concat();
        let (listed, omitted) = most_urgent(all.iter());
        assert!(listed.contains(&entry("small")));
        assert_eq!((listed.len(), omitted), (100, Some(900)));

        let all = [vec![entry(&"long".repeat(999)); 99], vec![entry("small")]].concat();
        let (listed, _) = most_urgent(all.iter());
        assert!(listed.contains(&entry("small")) && size_of_json(&listed) <= MAX_BYTES + MAX_PVCS);
    }
}
