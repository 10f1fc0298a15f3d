//! Compares the errors of a check with those that were already reported.

use std::collections::{BTreeMap, BTreeSet};

use super::check::{Check, ErrorKey};

/// Maximum errors to record, so that the state fits in a ConfigMap.
pub const MAX_RECORDED: usize = 1000;

/// The errors that have appeared and disappeared since the last message.
#[derive(Debug)]
pub struct Changes {
    pub new: BTreeSet<ErrorKey>,
    pub resolved: BTreeSet<ErrorKey>,
}

impl Changes {
    /// Compares the `reported` errors with those of `check`. An error in a namespace that was not checked stays open.
    pub fn between(reported: &BTreeSet<ErrorKey>, check: &Check) -> Self {
        let resolved: BTreeSet<_> = reported
            .iter()
            .filter(|key| check.is_resolved(key))
            .cloned()
            .collect();

        // An error that `apply` would not record must not be new, or every run would send it again.
        let open: BTreeSet<_> = reported
            .difference(&resolved)
            .chain(check.errors.keys())
            .collect();
        let recorded = round_robin(open).take(MAX_RECORDED);
        let new = recorded.filter(|key| !reported.contains(key)).cloned().collect();
        Self { new, resolved }
    }

    pub fn is_empty(&self) -> bool {
        self.new.is_empty() && self.resolved.is_empty()
    }

    /// Drops the changes that a later check did not find too.
    pub fn confirm(&mut self, later: &Self) {
        self.new.retain(|key| later.new.contains(key));
        self.resolved.retain(|key| later.resolved.contains(key));
    }

    /// Adds the new errors to `reported`, and removes the resolved ones.
    pub fn apply(&self, reported: &mut BTreeSet<ErrorKey>) {
        let open: BTreeSet<_> = reported.difference(&self.resolved).chain(&self.new).collect();
        *reported = round_robin(open).take(MAX_RECORDED).cloned().collect();
    }
}

/// Orders errors so that each namespace has its first error listed before any has its second.
pub fn round_robin<'a>(keys: impl IntoIterator<Item = &'a ErrorKey>) -> impl Iterator<Item = &'a ErrorKey> {
    let mut counts = BTreeMap::<_, usize>::new();
    let mut ranked = BTreeSet::new();
    for key in keys {
        let rank = counts.entry(&key.namespace).or_default();
        ranked.insert((*rank, key));
        *rank += 1;
    }
    ranked.into_iter().map(|(_, key)| key)
}
