//! The reconcile loop: takes keys from a work queue, calls a reconciler and requeues the keys.
//!
//! Only the leader takes keys; on a standby they stay queued. Errors and panics are logged and retried with backoff.
//! A panic does not end the process, because one tenant's object could then stop the work for all namespaces.

use super::Error;
use super::leader::Leadership;
use super::metrics::{ErrorClass, Kind, Metrics};
use super::queue::{MIN_DELAY, Next, Queue};
use futures::{FutureExt, TryFutureExt};
use std::any::Any;
use std::fmt::Display;
use std::hash::Hash;
use std::panic::AssertUnwindSafe;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, Span};

const LEADERSHIP_POLL_INTERVAL: Duration = Duration::from_secs(1);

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
                wait_until_leader(leadership).await;
                queue.take().await
            } => key,
        };
        // Leadership can have ended during the wait for a key.
        if !leadership.is_leader() {
            queue.done(key.clone(), Next::AwaitChange);
            queue.add(key);
            continue;
        }

        let begin = Instant::now();
        let span = span(kind.as_str(), &key);
        // The async block also catches a panic in the call that creates the future.
        let result = catch_panic(async { reconcile(key.clone()).await })
            .instrument(span.clone())
            .await;

        let Outcome { next, failure } = span.in_scope(|| classify(result));
        span.in_scope(|| tracing::debug!(?next, took = ?begin.elapsed(), "reconciled"));
        metrics.reconciled(kind, begin.elapsed(), failure);
        queue.done(key, next);

        // Most reconciles of a resync never wait, and would otherwise starve the other controllers. Tokio's own budget
        // allows 128 in a row, which can take seconds.
        tokio::task::yield_now().await;
    }
}

/// The span of one reconcile. Its level is the highest, so that every logged line has `kind` and `key` at any log level.
#[must_use]
pub fn span(kind: &str, key: &impl Display) -> Span {
    tracing::error_span!("reconcile", kind, %key)
}

/// A caught panic, with its message. The panic hook has already printed the source location.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("panicked: {0}")]
pub struct Panicked(String);

impl From<Box<dyn Any + Send>> for Panicked {
    fn from(payload: Box<dyn Any + Send>) -> Self {
        let formatted = payload.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or_else(|| payload.downcast_ref::<&str>().copied());
        Self(message.unwrap_or("no message").to_owned())
    }
}

/// Turns a panic of `future` into an error. Unwinding drops the future's lock guards.
pub fn catch_panic<F: Future>(future: F) -> impl Future<Output = Result<F::Output, Panicked>> {
    AssertUnwindSafe(future).catch_unwind().err_into()
}

/// When to requeue a key, and which error to count.
struct Outcome {
    next: Next,
    failure: Option<ErrorClass>,
}

impl Outcome {
    fn requeue(next: Next) -> Self {
        Self { next, failure: None }
    }

    fn failed(class: ErrorClass) -> Self {
        Self {
            next: Next::Failed,
            failure: Some(class),
        }
    }
}

fn classify(result: Result<Result<Next, Error>, Panicked>) -> Outcome {
    match result {
        Ok(Ok(next)) => Outcome::requeue(next),
        // Expected with concurrent writes and leader changes.
        Ok(Err(error @ (Error::Conflict | Error::NotLeader))) => {
            tracing::debug!(%error, "reconcile interrupted; retrying");
            Outcome::requeue(Next::After(MIN_DELAY))
        }
        Ok(Err(error @ (Error::Api(_) | Error::Corrupt { .. } | Error::Build(_) | Error::Internal(_)))) => {
            tracing::warn!(%error, "reconcile failed; retrying");
            Outcome::failed(error.class())
        }
        Err(error) => {
            tracing::error!(%error, "reconcile panicked; retrying. Please report this bug");
            Outcome::failed(ErrorClass::Terminal)
        }
    }
}

/// Returns once this process is the leader.
pub async fn wait_until_leader(leadership: &Leadership) {
    let mut changed = leadership.changed();
    while !leadership.is_leader() {
        // Both a change and a timeout lead to the next check.
        let _ = tokio::time::timeout(LEADERSHIP_POLL_INTERVAL, changed.changed()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    #[tokio::test]
    async fn other_tasks_run_between_reconciles_that_never_wait() {
        let queue = Queue::new();
        queue.add("a");
        queue.add("b");
        let end = CancellationToken::new();
        let calls = AtomicU32::new(0);
        let reconcile = |_| {
            calls.fetch_add(1, Ordering::Relaxed);
            let end = end.clone();
            tokio::spawn(async move { end.cancel() });
            std::future::ready(Ok(Next::AwaitChange))
        };
        let (leadership, metrics) = (Leadership::always(), Metrics::new());
        work(&leadership, &metrics, Kind::Snapshot, &queue, reconcile, &end).await;
        assert_eq!(calls.into_inner(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn panicking_reconcile_is_logged_in_its_span_and_retried_after_other_keys() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN);
        let subscriber = subscriber.with_ansi(false).without_time().with_target(false);
        let subscriber = subscriber.with_writer(Arc::new(log.reopen().unwrap()));
        let _default = tracing::subscriber::set_default(subscriber.finish());
        let queue = Queue::new();
        let end = CancellationToken::new();
        let calls = AtomicU32::new(0);
        queue.add("a");
        queue.add("b");
        let reconcile = |_| {
            let call = calls.fetch_add(1, Ordering::Relaxed);
            let end = &end;
            assert!(call != 0, "before the future");
            async move {
                tokio::task::yield_now().await;
                assert!(call != 2, "in call {call}");
                tracing::warn!("done");
                if call == 3 {
                    end.cancel();
                }
                Ok(Next::AwaitChange)
            }
        };
        let leadership = Leadership::always();
        let metrics = Metrics::new();
        work(&leadership, &metrics, Kind::Snapshot, &queue, reconcile, &end).await;

        let a = r#"reconcile{kind="Snapshot" key=a}:"#;
        let b = r#"reconcile{kind="Snapshot" key=b}:"#;
        let panicked = "reconcile panicked; retrying. Please report this bug error=panicked:";
        let log = std::fs::read_to_string(log.path()).unwrap();
        let expected = [
            format!("ERROR {a} {panicked} before the future"),
            format!(" WARN {b} done"),
            format!("ERROR {a} {panicked} in call 2"),
            format!(" WARN {a} done"),
        ];
        assert_eq!(log.lines().collect::<Vec<_>>(), expected);
        assert!(metrics.text().contains(r#"{kind="Snapshot",class="terminal"} 2"#));
    }
}
