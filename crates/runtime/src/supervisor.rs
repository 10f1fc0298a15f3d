//! Supervises the operator's long-lived tasks and shuts the process down in order.
//!
//! A leader with a dead watch or server would keep its Lease and do only part of its work. If any task ends, the
//! process therefore shuts down as it does on SIGTERM and exits with an error
//! (`docs/design/runtime.md#task-supervision`).

use crate::leader::Candidate;
use crate::lease_store::LeaseStore;
use crate::worker::{Panicked, catch_panic};
use futures::stream::{self, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use std::fmt::Display;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// How long shutdown waits for the workers, and then for the release of the Lease.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Which task ended, and why.
#[derive(Debug, thiserror::Error)]
#[error("the task \"{task}\" {cause}")]
pub struct Exit {
    /// The name of the task.
    pub task: String,
    /// How the task ended.
    pub cause: Cause,
}

/// How a task ended.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    /// The task returned without an error, which is expected only after it was told to stop.
    #[error("ended unexpectedly")]
    Returned,
    /// The task returned an error with this message.
    #[error("failed: {0}")]
    Failed(String),
    #[error(transparent)]
    Panicked(Panicked),
}

/// The return type of a task: `()` or `Result<(), E>`.
pub trait Outcome {
    /// Converts the return value.
    fn into_cause(self) -> Cause;
}

impl Outcome for () {
    fn into_cause(self) -> Cause {
        Cause::Returned
    }
}

impl<E: Display> Outcome for Result<(), E> {
    fn into_cause(self) -> Cause {
        self.map_or_else(|error| Cause::Failed(error.to_string()), |()| Cause::Returned)
    }
}

/// A named, running task. Resolves when the task ends. Dropping the handle aborts the task.
#[must_use = "dropping the handle aborts the task"]
pub struct Task {
    name: String,
    handle: JoinHandle<Cause>,
}

impl Task {
    /// Starts a task.
    pub fn spawn(name: impl Into<String>, task: impl Future<Output: Outcome> + Send + 'static) -> Self {
        let task = catch_panic(task).map(|result| result.map_or_else(Cause::Panicked, Outcome::into_cause));
        Self {
            name: name.into(),
            handle: tokio::spawn(task),
        }
    }

    /// Aborts the task and waits until it no longer runs.
    pub async fn abort(self) {
        self.handle.abort();
        self.await;
    }
}

impl Future for Task {
    type Output = Exit;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Exit> {
        self.handle.poll_unpin(context).map(|result| Exit {
            task: self.name.clone(),
            cause: result.unwrap_or_else(|error| Cause::Failed(error.to_string())),
        })
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

/// A set of long-lived tasks. Dropping the set aborts them.
#[derive(Default)]
#[must_use = "dropping the set aborts its tasks"]
pub struct Tasks {
    workers: FuturesUnordered<Task>,
    services: FuturesUnordered<Task>,
}

impl Tasks {
    /// Starts a task that shutdown waits for before it releases the Lease. The task must return soon after the token
    /// passed to [`supervise`] as `end` is cancelled.
    pub fn worker(&mut self, name: impl Into<String>, task: impl Future<Output: Outcome> + Send + 'static) {
        self.workers.push(Task::spawn(name, task));
    }

    /// Starts a task that shutdown does not wait for, such as a watch or a server. The task can keep running while the
    /// workers finish.
    pub fn service(&mut self, name: impl Into<String>, task: impl Future<Output: Outcome> + Send + 'static) {
        self.services.push(Task::spawn(name, task));
    }

    /// Takes over the tasks of another set.
    pub fn append(&mut self, other: Self) {
        self.workers.extend(other.workers);
        self.services.extend(other.services);
    }

    /// Waits for the next task to end. Returns `None` if the set is empty.
    pub async fn next_exit(&mut self) -> Option<Exit> {
        stream::select(&mut self.workers, &mut self.services).next().await
    }

    /// Waits until all workers have ended, and logs each one that failed or panicked.
    ///
    /// # Errors
    /// The first worker that failed or panicked.
    pub async fn join_workers(&mut self) -> Result<(), Exit> {
        let mut result = Ok(());
        while let Some(exit) = self.workers.next().await {
            if exit.cause != Cause::Returned {
                tracing::error!(task = exit.task, "{exit}");
                result = result.and(Err(exit));
            }
        }
        result
    }

    /// Aborts all tasks and waits until they no longer run.
    pub async fn abort(self) {
        let tasks: Vec<Task> = self.workers.into_iter().chain(self.services).collect();
        tasks.iter().for_each(|task| task.handle.abort());
        futures::future::join_all(tasks).await;
    }
}

/// Runs the leader election next to `tasks` until `signalled` is cancelled or any task ends. Then shuts down in order:
///
/// 1. Awaits `drain` while the workers still run. If `drain` returns false, the Lease is left to expire, which tells
///    the next leader that work was unfinished.
/// 2. Cancels `end` and waits up to ten seconds for the workers.
/// 3. Releases the Lease. This comes last, so that no write of a worker arrives under the next leader.
///
/// # Errors
/// Returns the task that ended before the signal, or else a worker that failed or panicked during shutdown.
pub async fn supervise<S: LeaseStore + 'static>(
    mut tasks: Tasks,
    candidate: Candidate<S>,
    signalled: CancellationToken,
    drain: impl Future<Output = bool>,
    end: CancellationToken,
) -> Result<(), Exit> {
    let leadership = candidate.leadership().clone();
    // The candidate outlives its task, so that the Lease is also released if the election itself panics.
    let candidate = Arc::new(Mutex::new(candidate));
    let resign = CancellationToken::new();
    tasks.service("leader election", {
        let candidate = Arc::clone(&candidate);
        let resign = resign.clone();
        async move { candidate.lock().await.campaign(&resign).await }
    });

    let result = tokio::select! {
        biased;
        Some(exit) = tasks.next_exit() => {
            tracing::error!(task = exit.task, "{exit}; shutting down so that Kubernetes restarts the operator");
            Err(exit)
        }
        () = signalled.cancelled() => Ok(()),
    };

    if !drain.await {
        leadership.keep_lease();
    }

    end.cancel();
    let joined = timeout(STEP_TIMEOUT, tasks.join_workers()).await;
    if joined.is_err() {
        let running: Vec<&str> = tasks.workers.iter().map(|task| task.name.as_str()).collect();
        tracing::warn!(
            ?running,
            "workers are still running after {STEP_TIMEOUT:?}; shutting down anyway"
        );
    }

    resign.cancel();
    // A Lease that is not released in time expires by itself.
    _ = timeout(STEP_TIMEOUT, async { candidate.lock().await.release().await }).await;
    result.and(joined.unwrap_or(Ok(())))
}

#[cfg(test)]
#[path = "supervisor_tests.rs"]
mod tests;
