//! Tracks observed changes that are not yet written to the quota ledger (the Artifact objects), per
//! namespace.
//!
//! A namespace's usage is usable once the new leader's initial resync has finished and everything it found
//! there is written. An item pending for longer than [`PATIENCE`] makes the namespace's usage stale.

use super::Item;
use jiff::Timestamp;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long an item may be pending before usage counts as stale.
pub const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
struct Debt {
    namespace: String,
    since: Instant,
    last: Instant,
}

#[derive(Default)]
struct Inner {
    looked: bool,
    /// Wall-clock time at which the initial resync started.
    since: Option<Timestamp>,
    debts: HashMap<Item, Debt>,
    oldest: HashMap<String, BTreeSet<(Instant, Item)>>,
    /// Pending items from the initial resync, by namespace.
    first: HashMap<String, HashSet<Item>>,
}

/// The items that await a ledger write.
#[derive(Default)]
pub struct Arrears {
    inner: Mutex<Inner>,
}

impl Arrears {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Clears all state; a new resync is required afterwards.
    pub fn begin(&self) {
        *self.lock() = Inner::default();
    }

    /// Marks the start of the initial resync.
    pub fn looks(&self, now: Timestamp) {
        *self.lock() = Inner {
            since: Some(now),
            ..Inner::default()
        };
    }

    /// Whether an object was created after the initial resync started.
    #[must_use]
    pub fn is_new(&self, created_at: Option<Timestamp>) -> bool {
        let since = self.lock().since;
        matches!((since, created_at), (Some(since), Some(created)) if created >= since)
    }

    /// Marks the initial resync as finished.
    pub fn looked(&self) {
        self.lock().looked = true;
    }

    /// Whether the initial resync has finished.
    #[must_use]
    pub fn has_looked(&self) -> bool {
        self.lock().looked
    }

    /// Adds a pending item. An item without a namespace affects all namespaces.
    pub fn owe(&self, item: &Item, namespace: Option<String>) {
        self.lock().owe(item, namespace.unwrap_or_default());
    }

    /// Adds a pending item found by the initial resync.
    pub fn owe_first(&self, item: &Item, namespace: Option<String>) {
        let namespace = namespace.unwrap_or_default();
        let mut inner = self.lock();
        inner.owe(item, namespace.clone());
        inner.first.entry(namespace).or_default().insert(item.clone());
    }

    /// Completes an item unless it changed after its reconcile `started`. Returns the namespace if this was
    /// its last item from the initial resync.
    pub fn settle(&self, item: &Item, began: Instant) -> Option<String> {
        let mut inner = self.lock();
        let debt = inner.debts.get(item)?.clone();
        let of_namespace = inner.oldest.entry(debt.namespace.clone()).or_default();
        of_namespace.remove(&(debt.since, item.clone()));
        if debt.last > began {
            of_namespace.insert((debt.last, item.clone()));
            let since = debt.last;
            inner.debts.insert(item.clone(), Debt { since, ..debt });
            return None;
        }
        if of_namespace.is_empty() {
            inner.oldest.remove(&debt.namespace);
        }
        inner.debts.remove(item);
        let first = inner.first.get_mut(&debt.namespace)?;
        first.remove(item);
        if !first.is_empty() {
            return None;
        }
        inner.first.remove(&debt.namespace);
        Some(debt.namespace)
    }

    /// Whether all of the namespace's items from the initial resync are written.
    #[must_use]
    pub fn is_added_up(&self, namespace: &str) -> bool {
        let inner = self.lock();
        inner.looked && !inner.first.contains_key(namespace) && !inner.first.contains_key("")
    }

    /// Whether an item of the namespace has been pending for too long.
    #[must_use]
    pub fn is_stale(&self, namespace: &str) -> bool {
        let inner = self.lock();
        let old = |namespace: &str| {
            let oldest = inner.oldest.get(namespace).and_then(BTreeSet::first);
            oldest.is_some_and(|(since, _)| since.elapsed() >= PATIENCE)
        };
        old(namespace) || old("")
    }

    /// Whether the item is pending.
    #[must_use]
    pub fn owes(&self, item: &Item) -> bool {
        self.lock().debts.contains_key(item)
    }

    /// Number of pending items.
    #[must_use]
    pub fn len(&self) -> usize {
        self.lock().debts.len()
    }

    /// Whether no item is pending.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl Inner {
    fn owe(&mut self, item: &Item, namespace: String) {
        let now = Instant::now();
        if let Some(debt) = self.debts.get_mut(item) {
            debt.last = now;
            return;
        }
        self.oldest
            .entry(namespace.clone())
            .or_default()
            .insert((now, item.clone()));
        self.debts.insert(
            item.clone(),
            Debt {
                namespace,
                since: now,
                last: now,
            },
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(uid: &str) -> Item {
        Item::Backup(uid.into())
    }

    #[test]
    fn namespace_is_synced_once_initial_items_are_written() {
        let arrears = Arrears::default();
        assert!(!arrears.is_added_up("a"), "no resync has run");
        arrears.owe_first(&item("1"), Some("a".to_owned()));
        arrears.owe_first(&item("2"), Some("a".to_owned()));
        arrears.looked();
        arrears.owe(&item("3"), Some("a".to_owned()));
        assert!(!arrears.is_added_up("a"));
        assert!(arrears.is_added_up("b"));
        let now = Instant::now();
        assert_eq!(arrears.settle(&item("1"), now), None);
        assert_eq!(arrears.settle(&item("2"), now), Some("a".to_owned()));
        assert!(arrears.is_added_up("a"), "later items do not block the sync");
        assert_eq!(arrears.len(), 1);
    }

    #[test]
    fn only_objects_created_after_resync_start_are_new() {
        let arrears = Arrears::default();
        let at = |second| Some(Timestamp::from_second(second).unwrap());
        assert!(!arrears.is_new(at(5)), "no resync has run");
        arrears.looks(Timestamp::from_second(5).unwrap());
        assert!(arrears.is_new(at(5)) && !arrears.is_new(at(4)) && !arrears.is_new(None));
        arrears.begin();
        assert!(!arrears.is_new(at(5)), "the backlog was reset");
    }

    #[test]
    fn item_changed_during_reconcile_stays_pending() {
        let arrears = Arrears::default();
        arrears.owe(&item("1"), None);
        let began = Instant::now();
        std::thread::sleep(Duration::from_millis(2));
        arrears.owe(&item("1"), None);
        arrears.settle(&item("1"), began);
        assert_eq!(arrears.len(), 1);
        arrears.settle(&item("1"), Instant::now());
        assert!(arrears.is_empty());
    }
}
