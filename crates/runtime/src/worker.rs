//! The reconcile loop: takes keys from a work queue, calls a reconciler and requeues the keys.
//!
//! Only the leader takes keys; on a standby they stay queued. Errors and panics are logged and retried with backoff.

use super::Error;
use super::leader::Leadership;
use super::metrics::{ErrorClass, Kind, Metrics};
use super::queue::{Next, Queue};
use futures::FutureExt;
use std::fmt::Display;
use std::hash::Hash;
use std::panic::AssertUnwindSafe;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// Reconciles keys until `end`. A reconcile in progress is allowed to finish.
pub async fn work<K, F, Fut>(
    leadership: &Leadership,
    metrics: &Metrics,
    kind: Kind,
    queue: &Queue<K>,
    reconcile: F,
    end: &CancellationToken,
) where
    K: Clone + Eq + Hash + Ord + Display,
    F: Fn(K) -> Fut,
    Fut: Future<Output = Result<Next, Error>>,
{
    loop {
        let key = tokio::select! {
            biased;
            () = end.cancelled() => return,
            key = async {
                wait_for(leadership).await;
                queue.take().await
            } => key,
        };
        if !leadership.is_leader() {
            queue.done(key.clone(), Next::Settled);
            queue.add(key);
            continue;
        }
        let begin = Instant::now();
        let (next, failure) = classify(kind, &key, catch_panic(reconcile(key.clone())).await);
        metrics.reconciled(kind, begin.elapsed(), failure);
        queue.done(key, next);
        // Most reconciles of a resync never wait, and would otherwise starve the renewal of the leader Lease.
        tokio::task::coop::consume_budget().await;
    }
}

/// The panic hook has already logged the message.
#[derive(Debug, PartialEq, Eq)]
struct Panicked;

async fn catch_panic<T>(reconcile: impl Future<Output = T>) -> Result<T, Panicked> {
    AssertUnwindSafe(reconcile)
        .catch_unwind()
        .await
        .map_err(|_| Panicked)
}

fn classify<K: Display>(
    kind: Kind,
    key: &K,
    result: Result<Result<Next, Error>, Panicked>,
) -> (Next, Option<ErrorClass>) {
    match result {
        Ok(Ok(next)) => (next, None),
        // Expected with concurrent writes and leader changes.
        Ok(Err(Error::Conflict | Error::NotLeader)) => (Next::After(Duration::from_millis(200)), None),
        Ok(Err(error @ (Error::Api(_) | Error::Build(_)))) => {
            tracing::warn!(kind = kind.as_str(), %key, %error, "reconcile failed; retrying");
            (Next::Failed, Some(error.class()))
        }
        Err(Panicked) => {
            tracing::error!(kind = kind.as_str(), %key, "reconcile panicked; retrying. Please report this bug");
            (Next::Failed, Some(ErrorClass::Terminal))
        }
    }
}

/// Returns once this process is the leader.
pub(super) async fn wait_for(leadership: &Leadership) {
    let mut changed = leadership.changed();
    while !leadership.is_leader() {
        let _ = tokio::time::timeout(Duration::from_secs(1), changed.changed()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn panicking_reconcile_is_requeued() {
        let queue = Queue::new();
        queue.add("key");
        let key = queue.take().await;
        let result = catch_panic(async { panic!("a bug") }).await;
        let (next, failure) = classify(Kind::DeletionQueue, &key, result);
        assert_eq!((next, failure), (Next::Failed, Some(ErrorClass::Terminal)));
        queue.done(key, next);
        assert_eq!(queue.len(), 1, "requeued");
    }
}
