//! Decides whose limits apply to the backups of a child tenant or of a deleted tenant namespace
//! (`docs/design/quota.md#tenant-hierarchy`).
//!
//! Cozystack encodes the hierarchy in names: `tenant-a-b` is a child of `tenant-a`, which is a child of
//! `tenant-root`. Usage without an existing ancestor is reported as stranded.

use super::Dimension;
use super::ledger::Ledger;
use super::usage::Usage;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const PREFIX: &str = "tenant-";
const ROOT: &str = "tenant-root";

/// The ancestors of a tenant namespace, nearest first.
///
/// # Examples
///
/// ```
/// use holdfast_quota_core::tenancy::ancestors;
///
/// assert!(ancestors("tenant-a-b").eq(["tenant-a", "tenant-root"]));
/// assert_eq!(ancestors("kube-system").next(), None);
/// ```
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

/// The namespaces of a cluster and their backup limits. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Tenants {
    /// The existing namespaces.
    pub live: Arc<BTreeSet<String>>,
    /// The dimensions that each namespace's own ResourceQuotas limit. Has no empty entries.
    pub limits: Arc<BTreeMap<String, BTreeSet<Dimension>>>,
}

impl Tenants {
    /// The ancestors whose limits also apply to a namespace, nearest first: those that limit a dimension which neither
    /// the namespace nor a nearer ancestor limits. A child therefore cannot escape a size limit with a count limit.
    #[must_use]
    pub fn shared_limits<'a>(&self, namespace: &'a str) -> Vec<&'a str> {
        let mut limited = self.limits.get(namespace).cloned().unwrap_or_default();

        let mut shared = Vec::new();
        for ancestor in ancestors(namespace) {
            if let Some(dimensions) = self.limits.get(ancestor)
                && !dimensions.is_subset(&limited)
            {
                limited.extend(dimensions);
                shared.push(ancestor);
            }
        }

        shared
    }

    /// The existing descendants that share the limits of `ancestor`.
    pub fn members<'a>(&'a self, ancestor: &'a str) -> impl Iterator<Item = &'a str> {
        let all = self
            .limits
            .contains_key(ancestor)
            .then(|| descendants(ancestor, &self.live));
        all.into_iter()
            .flatten()
            .map(String::as_str)
            .filter(move |namespace| self.shared_limits(namespace).contains(&ancestor))
    }

    /// Whether a backup limit applies to the namespace: its own or an ancestor's.
    #[must_use]
    pub fn is_limited(&self, namespace: &str) -> bool {
        self.limits.contains_key(namespace)
            || ancestors(namespace).any(|ancestor| self.limits.contains_key(ancestor))
    }

    /// The usage of the [members](Self::members) of `ancestor`, including what they inherit.
    #[must_use]
    pub fn usage_of_members(&self, ledger: &Ledger, ancestor: &str) -> Usage {
        self.members(ancestor).fold(Usage::default(), |sum, member| {
            sum.plus(ledger.usage(member))
                .plus(inherited(ledger, &self.live, member))
        })
    }

    /// The usage that counts against a namespace's own limits.
    #[must_use]
    pub fn charged(&self, ledger: &Ledger, namespace: &str) -> Usage {
        let namespace_usage = ledger
            .usage(namespace)
            .plus(inherited(ledger, &self.live, namespace));
        namespace_usage.plus(self.usage_of_members(ledger, namespace))
    }
}
