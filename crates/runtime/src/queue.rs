//! A deduplicating work queue with delays and backoff, like client-go's `workqueue`.
//!
//! Only one worker holds a key at a time. A key added while it is being processed is processed again
//! afterwards.

use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap, HashSet};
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
    running: HashSet<K>,
    failures: HashMap<K, u32>,
}

/// A queue of keys to reconcile.
pub struct Queue<K> {
    inner: Mutex<Inner<K>>,
    notify: Notify,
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
        let inner = Inner {
            due: HashMap::new(),
            order: BTreeSet::new(),
            running: HashSet::new(),
            failures: HashMap::new(),
        };
        Self {
            inner: Mutex::new(inner),
            notify: Notify::new(),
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
        let at = Instant::now() + delay;
        let mut inner = self.inner.lock();
        Self::insert(&mut inner, key, at);
        drop(inner);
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
                let now = Instant::now();
                let ready = inner
                    .order
                    .iter()
                    .take_while(|(at, _)| *at <= now)
                    .find(|(_, k)| !inner.running.contains(k));
                if let Some((at, key)) = ready.cloned() {
                    inner.order.remove(&(at, key.clone()));
                    inner.due.remove(&key);
                    inner.running.insert(key.clone());
                    // Wake another worker for the remaining keys.
                    if !inner.order.is_empty() {
                        self.notify.notify_one();
                    }
                    return key;
                }

                inner
                    .order
                    .iter()
                    .find(|(_, k)| !inner.running.contains(k))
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

    /// Releases a key returned by [`Queue::take`].
    pub fn done(&self, key: K, next: Next) {
        let mut inner = self.inner.lock();
        inner.running.remove(&key);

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

    /// The number of queued keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.inner.lock().due.len()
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
