//! Charges the backup storage of a deleted tenant namespace to its nearest existing ancestor
//! (`docs/quota-accounting.md#what-is-counted`).
//!
//! Cozystack encodes the hierarchy in names: `tenant-a-b` is a child of `tenant-a`, which is a child of
//! `tenant-root`. Usage without an existing ancestor is reported as stranded.

use super::ledger::Ledger;
use super::usage::Usage;
use std::collections::{BTreeMap, BTreeSet};

const PREFIX: &str = "tenant-";
const ROOT: &str = "tenant-root";

/// The ResourceQuota that Cozystack renders from a Tenant's `spec.resourceQuotas`.
pub const TENANT_QUOTA: &str = "tenant-quota";

/// The ancestors of a tenant namespace, nearest first.
pub fn ancestors(namespace: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(parent(namespace), |namespace| parent(namespace))
}

fn parent(namespace: &str) -> Option<&str> {
    let path = namespace.strip_prefix(PREFIX)?;
    if path.is_empty() || namespace == ROOT {
        return None;
    }
    Some(
        path.rfind('-')
            .map_or(ROOT, |dash| &namespace[..PREFIX.len() + dash]),
    )
}

/// The prefix that the names of all descendants of a tenant namespace share.
fn descendant_prefix(namespace: &str) -> String {
    if namespace == ROOT {
        PREFIX.to_owned()
    } else {
        format!("{namespace}-")
    }
}

/// The namespaces in `live` below a tenant namespace.
pub fn descendants<'a>(namespace: &'a str, live: &'a BTreeSet<String>) -> impl Iterator<Item = &'a String> {
    let prefix = descendant_prefix(namespace);
    live.range(prefix.clone()..)
        .take_while(move |name| name.starts_with(&prefix))
        .filter(move |name| *name != namespace)
}

/// The nearest ancestor of a tenant namespace that is in `live`.
#[must_use]
pub fn nearest_existing_ancestor<'a>(namespace: &'a str, live: &BTreeSet<String>) -> Option<&'a str> {
    ancestors(namespace).find(|ancestor| live.contains(*ancestor))
}

/// The usage that `ancestor` inherits from its descendants that are not in `live`.
///
/// The quota webhook calls this function for every request, so the function scans only the namespaces of the Cozystack
/// Tenants nested under `ancestor`. Every Tenant is nested under `tenant-root`.
#[must_use]
pub fn inherited(ledger: &Ledger, live: &BTreeSet<String>, ancestor: &str) -> Usage {
    ledger
        .namespaces_with_prefix(descendant_prefix(ancestor))
        .filter(|namespace| !live.contains(*namespace))
        .filter(|namespace| nearest_existing_ancestor(namespace, live) == Some(ancestor))
        .fold(Usage::default(), |sum, namespace| {
            sum.plus(ledger.usage(namespace))
        })
}

/// The usage that counts against a namespace's quota: the namespace's own backup usage plus the usage of each
/// deleted Cozystack Tenant whose nearest existing ancestor is this namespace.
#[must_use]
pub fn charged(ledger: &Ledger, live: &BTreeSet<String>, namespace: &str) -> Usage {
    ledger.usage(namespace).plus(inherited(ledger, live, namespace))
}

/// The usage of deleted namespaces.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Stranded {
    /// Inherited usage, by the ancestor that is charged.
    pub inherited: BTreeMap<String, Usage>,
    /// Usage that no namespace inherits, by deleted namespace.
    pub uninherited: BTreeMap<String, Usage>,
}

/// Assigns the usage of namespaces that are not in `live` to their ancestors.
#[must_use]
pub fn stranded(ledger: &Ledger, live: &BTreeSet<String>) -> Stranded {
    let mut all = Stranded::default();
    for namespace in ledger.namespaces().filter(|namespace| !live.contains(*namespace)) {
        let usage = ledger.usage(namespace);
        match nearest_existing_ancestor(namespace, live) {
            Some(ancestor) => {
                let sum = all.inherited.entry(ancestor.to_owned()).or_default();
                *sum = sum.plus(usage);
            }
            None => {
                all.uninherited.insert(namespace.to_owned(), usage);
            }
        }
    }
    all
}
