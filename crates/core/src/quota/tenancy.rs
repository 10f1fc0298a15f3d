//! Charges the backup storage of a deleted tenant namespace to its nearest existing ancestor
//! (`docs/design.md` 4.1).
//!
//! Cozystack encodes the hierarchy in names: `tenant-a-b` is a child of `tenant-a`, which is a child of
//! `tenant-root`. Usage without an existing ancestor is reported as stranded.

use super::ledger::Ledger;
use super::usage::Usage;
use std::collections::{BTreeMap, BTreeSet};

const PREFIX: &str = "tenant-";
const ROOT: &str = "tenant-root";

/// The nearest ancestor of a tenant namespace that is in `live`.
#[must_use]
pub fn nearest_existing_ancestor<'a>(namespace: &'a str, live: &BTreeSet<String>) -> Option<&'a str> {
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
