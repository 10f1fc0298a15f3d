//! A deduplicating work queue with delays and backoff, like client-go's `workqueue`.
//!
//! Only one worker holds a key at a time. A key added while it is being processed is processed again
//! afterwards. A queue can limit how many workers the keys of one namespace occupy.

use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The shortest delay of a retry, which prevents a busy loop.
pub(crate) const MIN_DELAY: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(60);

struct Inner<K> {
    due: HashMap<K, Instant>,
    order: BTreeSet<(Instant, K)>,
    /// The keys that workers hold, and when each was due.
    running: HashMap<K, Instant>,
    /// Due keys that were moved out of `order` until a worker of their namespace is free, so that no search repeats them.
    deferred: HashMap<String, VecDeque<(Instant, K)>>,
    /// See [`Queue::set_background`].
    background: Vec<Arc<K>>,
    failures: HashMap<K, u32>,
    finished: u64,
}

/// A queue of keys to reconcile.
pub struct Queue<K> {
    inner: Mutex<Inner<K>>,
    notify: Notify,
    namespace_of: fn(&K) -> &str,
    workers_per_namespace: usize,
}

/// How far the workers of a queue have got.
#[derive(Debug, Clone, Copy)]
pub struct Backlog {
    /// The number of reconciles that have ended, with or without an error.
    pub finished: u64,
    /// For how long the oldest unfinished key has been due. Zero if none is.
    pub age: Duration,
}

/// When to requeue a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// Only on the next event.
    AwaitChange,
    /// After this delay.
    After(Duration),
    /// With exponential backoff, from 1 s to 60 s.
    Failed,
}

impl Next {
    /// Combines the results of two reconcilers that share a key.
    #[must_use]
    pub fn sooner(self, other: Self) -> Self {
        match (self, other) {
            (Self::After(a), Self::After(b)) => Self::After(a.min(b)),
            (Self::AwaitChange, next) | (next, _) => next,
        }
    }
}

impl From<jiff::SignedDuration> for Next {
    /// Requeues after the delay, but after at least 200 ms, so that a time in the past cannot cause a busy loop.
    fn from(delay: jiff::SignedDuration) -> Self {
        let delay = Duration::try_from(delay).unwrap_or_default();
        Self::After(delay.max(MIN_DELAY))
    }
}

impl<K> Default for Queue<K> {
    fn default() -> Self {
        Self::with_limit(usize::MAX, |_| "")
    }
}

impl<K> Queue<K> {
    /// A queue that gives the keys of one namespace to at most this many workers at a time, which must be at least 1.
    #[must_use]
    pub fn with_limit(workers_per_namespace: usize, namespace_of: fn(&K) -> &str) -> Self {
        let inner = Inner {
            due: HashMap::new(),
            order: BTreeSet::new(),
            running: HashMap::new(),
            deferred: HashMap::new(),
            background: Vec::new(),
            failures: HashMap::new(),
            finished: 0,
        };
        Self {
            inner: Mutex::new(inner),
            notify: Notify::new(),
            namespace_of,
            workers_per_namespace,
        }
    }
}

impl<K: Clone + Eq + Hash + Ord> Queue<K> {
    #[must_use]
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Adds a key, due now.
    pub fn add(&self, key: K) {
        self.add_after(key, Duration::ZERO);
    }

    /// Adds a key, due after `delay`; an earlier due time stays.
    pub fn add_after(&self, key: K, delay: Duration) {
        // Reading the clock under the lock ensures that a deferred key never gets an earlier time.
        let mut inner = self.inner.lock();
        Self::insert(&mut inner, key, Instant::now() + delay);
        drop(inner);
        self.notify.notify_one();
    }

    /// Replaces the keys that are added one at a time, whenever a worker finds no due key. Until then, a key that the
    /// caller also holds costs only a pointer.
    pub fn set_background(&self, keys: Vec<Arc<K>>) {
        self.inner.lock().background = keys;
        self.notify.notify_one();
    }

    fn insert(inner: &mut Inner<K>, key: K, at: Instant) {
        if let Some(known) = inner.due.get(&key).copied() {
            if known <= at {
                return;
            }
            inner.order.remove(&(known, key.clone()));
        }

        inner.due.insert(key.clone(), at);
        inner.order.insert((at, key));
    }

    /// Waits for a key that is due and that no worker holds.
    pub async fn take(&self) -> K {
        loop {
            let wait = {
                let mut inner = self.inner.lock();
                if let Some(key) = self.take_due(&mut inner) {
                    // Wake another worker for the remaining keys.
                    if !inner.order.is_empty() || !inner.background.is_empty() {
                        self.notify.notify_one();
                    }
                    return key;
                }

                inner
                    .order
                    .iter()
                    .find(|(_, k)| !inner.running.contains_key(k))
                    .map(|(at, _)| *at)
            };

            match wait {
                Some(at) => {
                    tokio::select! {
                        () = tokio::time::sleep_until(at) => {}
                        () = self.notify.notified() => {}
                    }
                }
                None => self.notify.notified().await,
            }
        }
    }

    fn take_due(&self, inner: &mut Inner<K>) -> Option<K> {
        let now = Instant::now();
        loop {
            let mut due = inner.order.iter().take_while(|(at, _)| *at <= now);
            let Some((at, key)) = due.find(|(_, k)| !inner.running.contains_key(k)).cloned() else {
                let key = Arc::unwrap_or_clone(inner.background.pop()?);
                Self::insert(inner, key, now);
                continue;
            };
            inner.order.remove(&(at, key.clone()));

            let namespace = (self.namespace_of)(&key);
            let busy = inner.running.keys().map(self.namespace_of);
            if busy.filter(|other| *other == namespace).count() < self.workers_per_namespace {
                inner.due.remove(&key);
                inner.running.insert(key.clone(), at);
                return Some(key);
            }

            let deferred = inner.deferred.entry(namespace.to_owned()).or_default();
            deferred.push_back((at, key));
        }
    }

    /// Releases a key returned by [`Queue::take`].
    pub fn done(&self, key: K, next: Next) {
        let mut inner = self.inner.lock();
        inner.running.remove(&key);
        inner.finished += 1;

        let deferred = inner.deferred.get_mut((self.namespace_of)(&key));
        let resumed = deferred.and_then(VecDeque::pop_front);
        inner.order.extend(resumed);
        inner.deferred.retain(|_, keys| !keys.is_empty());

        match next {
            Next::AwaitChange => {
                inner.failures.remove(&key);
            }
            Next::After(delay) => {
                inner.failures.remove(&key);
                Self::insert(&mut inner, key, Instant::now() + delay);
            }
            Next::Failed => {
                let failures = inner.failures.entry(key.clone()).or_insert(0);
                *failures += 1;
                let delay = Duration::from_secs(2_u64.saturating_pow(*failures - 1)).min(MAX_BACKOFF);
                Self::insert(&mut inner, key, Instant::now() + delay);
            }
        }

        drop(inner);
        self.notify.notify_one();
    }

    /// The current backlog. A deferred key is never older than the running keys of its namespace.
    #[must_use]
    pub fn backlog(&self) -> Backlog {
        let inner = self.inner.lock();
        let first = inner.order.first().map(|(at, _)| at);
        let oldest = inner.running.values().chain(first).min();
        Backlog {
            finished: inner.finished,
            age: oldest.map(Instant::elapsed).unwrap_or_default(),
        }
    }

    /// The number of queued keys.
    #[must_use]
    pub fn len(&self) -> usize {
        let inner = self.inner.lock();
        inner.due.len() + inner.background.len()
    }

    /// Whether no key is queued.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[tokio::test(start_paused = true)]
    async fn a_busy_namespace_leaves_workers_for_the_others_and_loses_no_key() {
        let queue = Queue::<&str>::with_limit(2, |key| &key[..1]);
        let take_all = || std::iter::from_fn(|| queue.take().now_or_never()).collect::<Vec<_>>();
        for key in ["a1", "a2", "a3", "a4", "a5", "b1"] {
            queue.add(key);
        }
        assert_eq!(take_all(), ["a1", "a2", "b1"]);

        queue.add("a3");
        queue.done("b1", Next::AwaitChange);
        assert!(take_all().is_empty());

        queue.done("a1", Next::AwaitChange);
        queue.done("a2", Next::AwaitChange);
        assert_eq!(take_all(), ["a3", "a4"]);

        queue.done("a3", Next::AwaitChange);
        assert_eq!(take_all(), ["a5"]);
        assert!(queue.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_key_added_while_it_runs_is_taken_again() {
        let queue = Queue::new();
        queue.add("a");
        assert_eq!(queue.take().await, "a");
        queue.add("a");
        queue.add("a");
        let second = tokio::time::timeout(Duration::from_secs(1), queue.take()).await;
        assert!(second.is_err(), "never two workers on one key");
        queue.done("a", Next::AwaitChange);
        assert_eq!(queue.take().await, "a");
        queue.done("a", Next::AwaitChange);
        assert!(queue.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_later_request_never_delays_an_earlier_one() {
        let queue = Queue::new();
        queue.add_after("a", Duration::from_secs(5));
        queue.add_after("a", Duration::from_secs(50));
        let begin = Instant::now();
        assert_eq!(queue.take().await, "a");
        assert_eq!(begin.elapsed().as_secs(), 5);
        queue.done("a", Next::Failed);
        assert_eq!(queue.take().await, "a");
        assert_eq!(begin.elapsed().as_secs(), 6, "first failure waits a second");
    }

    #[tokio::test(start_paused = true)]
    async fn a_sleeping_worker_wakes_for_an_earlier_key() {
        let queue = Queue::new();
        queue.add_after("late", Duration::from_secs(60));
        let other = Arc::clone(&queue);
        let worker = tokio::spawn(async move { other.take().await });
        tokio::time::sleep(Duration::from_secs(1)).await;
        queue.add("now");
        assert_eq!(worker.await.ok(), Some("now"));
    }
}
