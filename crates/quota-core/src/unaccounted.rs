//! Sums, across all BackupStores, the stored bytes that belong to no known backup
//! (`docs/design/quota.md#inventory`).
//!
//! A store's status lists only the namespaces with the most such bytes. For a namespace omitted from a
//! truncated list, the total is unknown rather than zero.

use std::collections::{BTreeMap, BTreeSet};

/// The unaccounted bytes reported by one store.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StoreReport {
    /// Bytes by namespace. Keys that do not match the layout are under the empty string.
    pub by_namespace: BTreeMap<String, i64>,
    /// Whether `by_namespace` is complete rather than truncated.
    pub is_complete: bool,
}

/// Unaccounted bytes by namespace, summed over all stores.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Unaccounted {
    sums: BTreeMap<String, i64>,
    /// Whether any store has been listed.
    measured: bool,
    /// The namespaces present in every truncated report; `None` if no report is truncated.
    named: Option<BTreeSet<String>>,
}

impl Unaccounted {
    /// Sums the reports of several stores.
    pub fn of<'a>(stores: impl IntoIterator<Item = &'a StoreReport>) -> Self {
        let mut all = Self::default();
        for report in stores {
            all.measured = true;

            // Keys that do not match the layout belong to no namespace.
            let parts = report
                .by_namespace
                .iter()
                .filter(|(namespace, _)| !namespace.is_empty());
            for (namespace, bytes) in parts {
                let sum = all.sums.entry(namespace.clone()).or_default();
                *sum = sum.saturating_add((*bytes).max(0));
            }

            if !report.is_complete {
                let is_named = |namespace: &String| report.by_namespace.contains_key(namespace);
                all.named = Some(match all.named.take() {
                    None => report.by_namespace.keys().cloned().collect(),
                    Some(named) => named.into_iter().filter(is_named).collect(),
                });
            }
        }

        all
    }

    /// The namespace's unaccounted bytes, or `None` if unknown.
    #[must_use]
    pub fn of_namespace(&self, namespace: &str) -> Option<i64> {
        let omitted = self
            .named
            .as_ref()
            .is_some_and(|named| !named.contains(namespace));
        if !self.measured || omitted {
            return None;
        }

        Some(self.sums.get(namespace).copied().unwrap_or_default())
    }

    /// The namespaces that appear in any report.
    pub fn namespaces(&self) -> impl Iterator<Item = &str> {
        self.sums.keys().map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(parts: &[(&str, i64)], is_complete: bool) -> StoreReport {
        StoreReport {
            by_namespace: parts
                .iter()
                .map(|(name, bytes)| ((*name).to_owned(), *bytes))
                .collect(),
            is_complete,
        }
    }

    #[test]
    fn reports_are_summed_and_truncated_namespaces_are_unknown() {
        let whole = report(&[("a", 1), ("", 9)], true);
        let part = report(&[("a", 10), ("b", 20)], false);
        let other = report(&[("b", 200), ("c", 300)], false);
        let of = |stores: &[&StoreReport], namespace: &str| {
            Unaccounted::of(stores.iter().copied()).of_namespace(namespace)
        };
        assert_eq!(of(&[], "a"), None, "no store was listed");
        assert_eq!(of(&[&whole], "a"), Some(1));
        assert_eq!(
            of(&[&whole], "b"),
            Some(0),
            "a complete report would list the namespace"
        );
        assert_eq!(of(&[&whole, &part], "a"), Some(11));
        assert_eq!(of(&[&whole, &part], "c"), None);
        assert_eq!(of(&[&part, &other], "b"), Some(220));
        assert_eq!(
            of(&[&part, &other], "a"),
            None,
            "a truncated report omits the namespace"
        );
    }
}
