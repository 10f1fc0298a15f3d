//! Charges the backup storage of a deleted tenant namespace to its nearest existing ancestor
//! (`docs/design.md` 4.1).
//!
//! Cozystack encodes the hierarchy in names: `tenant-a-b` is a child of `tenant-a`, which is a child of
//! `tenant-root`. Usage without an existing ancestor is reported as stranded.

use super::figures::Figures;
use super::ledger::Ledger;
use std::collections::{BTreeMap, BTreeSet};

const PREFIX: &str = "tenant-";
const ROOT: &str = "tenant-root";

/// The nearest ancestor of a tenant namespace that is in `live`.
#[must_use]
pub fn nearest_living_ancestor<'a>(namespace: &'a str, live: &BTreeSet<String>) -> Option<&'a str> {
    let mut rest = namespace.strip_prefix(PREFIX)?;
    if rest.is_empty() || namespace == ROOT {
        return None;
    }
    while let Some((parent, _)) = rest.rsplit_once('-') {
        let name = &namespace[..PREFIX.len() + parent.len()];
        if live.contains(name) {
            return Some(name);
        }
        rest = parent;
    }
    live.contains(ROOT).then_some(ROOT)
}

/// The usage of deleted namespaces.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Stranded {
    /// Inherited usage, by the ancestor that is charged.
    pub by_heir: BTreeMap<String, Figures>,
    /// Usage that no namespace inherits, by deleted namespace.
    pub without_heir: BTreeMap<String, Figures>,
}

/// Assigns the usage of namespaces that are not in `live` to their ancestors.
#[must_use]
pub fn stranded(ledger: &Ledger, live: &BTreeSet<String>) -> Stranded {
    let mut all = Stranded::default();
    for namespace in ledger.namespaces().filter(|namespace| !live.contains(*namespace)) {
        let figures = ledger.figures(namespace);
        match nearest_living_ancestor(namespace, live) {
            Some(heir) => {
                let sum = all.by_heir.entry(heir.to_owned()).or_default();
                *sum = sum.plus(figures);
            }
            None => {
                all.without_heir.insert(namespace.to_owned(), figures);
            }
        }
    }
    all
}
