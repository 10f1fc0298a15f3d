//! Tracks observed changes that are not yet written to the quota ledger (the Artifact objects), per
//! namespace.
//!
//! A namespace's usage is usable once the new leader's initial resync has finished and everything it found
//! there is written. An item pending for longer than [`STALE_AFTER`] makes the namespace's usage stale.

use super::Item;
use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::{Duration, Instant};

/// How long an item may be pending before usage counts as stale.
pub const STALE_AFTER: Duration = Duration::from_secs(60);

/// Stands for the namespace of an item that has none, and therefore affects all of them.
const ALL_NAMESPACES: &str = "";

#[derive(Debug, Clone)]
struct Pending {
    namespace: String,
    /// When the oldest unwritten change was observed.
    since: Instant,
    /// When the newest change was observed.
    last: Instant,
}

#[derive(Default)]
struct Inner {
    resynced: bool,
    /// Wall-clock time at which the initial resync started.
    resync_started_at: Option<Timestamp>,
    pending: HashMap<Item, Pending>,
    /// The pending items of each namespace, oldest first.
    oldest: HashMap<String, BTreeSet<(Instant, Item)>>,
    /// Pending items from the initial resync, by namespace.
    initial: HashMap<String, HashSet<Item>>,
}

/// The items that await a ledger write.
#[derive(Default)]
pub struct Backlog {
    inner: Mutex<Inner>,
}

impl Backlog {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Clears all state; a new resync is required afterwards.
    pub fn reset(&self) {
        *self.lock() = Inner::default();
    }

    /// Marks the start of the initial resync.
    pub fn start_resync(&self, now: Timestamp) {
        *self.lock() = Inner {
            resync_started_at: Some(now),
            ..Inner::default()
        };
    }

    /// Whether the initial resync has started.
    #[must_use]
    pub fn has_started(&self) -> bool {
        self.lock().resync_started_at.is_some()
    }

    /// Whether an object was created after the initial resync started.
    #[must_use]
    pub fn is_new(&self, created_at: Option<Timestamp>) -> bool {
        let Some(started_at) = self.lock().resync_started_at else {
            return false;
        };
        created_at.is_some_and(|created_at| created_at >= started_at)
    }

    /// Marks the initial resync as finished.
    pub fn resynced(&self) {
        self.lock().resynced = true;
    }

    /// Whether the initial resync has finished.
    #[must_use]
    pub fn has_resynced(&self) -> bool {
        self.lock().resynced
    }

    /// Adds a pending item. An item without a namespace affects all namespaces.
    pub fn track(&self, item: &Item, namespace: Option<String>) {
        self.lock()
            .track(item, namespace.unwrap_or_else(|| ALL_NAMESPACES.to_owned()));
    }

    /// Adds a pending item found by the initial resync.
    pub fn track_initial(&self, item: &Item, namespace: Option<String>) {
        let namespace = namespace.unwrap_or_else(|| ALL_NAMESPACES.to_owned());
        let mut inner = self.lock();
        inner.track(item, namespace.clone());
        inner.initial.entry(namespace).or_default().insert(item.clone());
    }

    /// Completes an item unless it changed after its reconcile `started`. Returns the namespace if this was
    /// its last item from the initial resync.
    pub fn complete(&self, item: &Item, started: Instant) -> Option<String> {
        let mut inner = self.lock();
        let entry = inner.pending.get(item)?.clone();
        let of_namespace = inner.oldest.entry(entry.namespace.clone()).or_default();
        of_namespace.remove(&(entry.since, item.clone()));

        if entry.last > started {
            of_namespace.insert((entry.last, item.clone()));
            let since = entry.last;
            inner.pending.insert(item.clone(), Pending { since, ..entry });
            return None;
        }

        if of_namespace.is_empty() {
            inner.oldest.remove(&entry.namespace);
        }
        inner.pending.remove(item);

        let initial = inner.initial.get_mut(&entry.namespace)?;
        initial.remove(item);
        if !initial.is_empty() {
            return None;
        }
        inner.initial.remove(&entry.namespace);
        Some(entry.namespace)
    }

    /// Whether all of the namespace's items from the initial resync are written.
    #[must_use]
    pub fn is_synced(&self, namespace: &str) -> bool {
        let inner = self.lock();
        inner.resynced
            && !inner.initial.contains_key(namespace)
            && !inner.initial.contains_key(ALL_NAMESPACES)
    }

    /// Whether an item of the namespace has been pending for too long.
    #[must_use]
    pub fn is_stale(&self, namespace: &str) -> bool {
        let inner = self.lock();
        inner.has_stale_item(namespace) || inner.has_stale_item(ALL_NAMESPACES)
    }

    /// Whether the item is pending.
    #[must_use]
    pub fn contains(&self, item: &Item) -> bool {
        self.lock().pending.contains_key(item)
    }

    /// Number of pending items.
    #[must_use]
    pub fn len(&self) -> usize {
        self.lock().pending.len()
    }

    /// Whether no item is pending.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl Inner {
    fn has_stale_item(&self, namespace: &str) -> bool {
        let oldest = self.oldest.get(namespace).and_then(BTreeSet::first);
        oldest.is_some_and(|(since, _)| since.elapsed() >= STALE_AFTER)
    }

    fn track(&mut self, item: &Item, namespace: String) {
        let now = Instant::now();
        if let Some(entry) = self.pending.get_mut(item) {
            entry.last = now;
            return;
        }

        self.oldest
            .entry(namespace.clone())
            .or_default()
            .insert((now, item.clone()));
        self.pending.insert(
            item.clone(),
            Pending {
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
        let backlog = Backlog::default();
        assert!(!backlog.is_synced("a"), "no resync has run");
        backlog.track_initial(&item("1"), Some("a".to_owned()));
        backlog.track_initial(&item("2"), Some("a".to_owned()));
        backlog.resynced();
        backlog.track(&item("3"), Some("a".to_owned()));
        assert!(!backlog.is_synced("a"));
        assert!(backlog.is_synced("b"));
        let now = Instant::now();
        assert_eq!(backlog.complete(&item("1"), now), None);
        assert_eq!(backlog.complete(&item("2"), now), Some("a".to_owned()));
        assert!(backlog.is_synced("a"), "later items do not block the sync");
        assert_eq!(backlog.len(), 1);
    }

    #[test]
    fn only_objects_created_after_resync_start_are_new() {
        let backlog = Backlog::default();
        let at = |second| Some(Timestamp::from_second(second).unwrap());
        assert!(!backlog.is_new(at(5)), "no resync has run");
        backlog.start_resync(Timestamp::from_second(5).unwrap());
        assert!(backlog.is_new(at(5)) && !backlog.is_new(at(4)) && !backlog.is_new(None));
        backlog.reset();
        assert!(!backlog.is_new(at(5)), "the backlog was reset");
    }

    #[test]
    fn item_changed_during_reconcile_stays_pending() {
        let backlog = Backlog::default();
        backlog.track(&item("1"), None);
        let started = Instant::now();
        std::thread::sleep(Duration::from_millis(2));
        backlog.track(&item("1"), None);
        backlog.complete(&item("1"), started);
        assert_eq!(backlog.len(), 1);
        backlog.complete(&item("1"), Instant::now());
        assert!(backlog.is_empty());
    }
}
