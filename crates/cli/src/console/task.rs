//! Runs work that outlasts a request, such as a restore, and keeps its messages and result for later requests.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use tokio::sync::watch;

use crate::terminal::transcript::{SharedTranscript, Transcript, recording};

/// The error of failed work, which every request for the result gets. It is displayed with its causes.
#[derive(Debug, Clone)]
pub struct TaskError(pub Arc<anyhow::Error>);

impl TaskError {
    fn new(error: anyhow::Error) -> Self {
        Self(Arc::new(error))
    }
}

impl fmt::Display for TaskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#}", self.0)
    }
}

impl std::error::Error for TaskError {}

/// A handle to running or finished work. Dropping it does not cancel the work.
#[derive(Clone)]
pub struct Task<T> {
    transcript: SharedTranscript,
    result: watch::Receiver<Option<Result<T, TaskError>>>,
}

impl<T: Clone + 'static> Task<T> {
    /// Starts the work on the current thread.
    pub fn start(work: impl Future<Output = Result<T>> + 'static) -> Self {
        let transcript = SharedTranscript::default();
        let (sender, result) = watch::channel(None);
        let work = recording(transcript.clone(), Box::pin(work));

        tokio::task::spawn_local(async move {
            sender.send_replace(Some(work.await.map_err(TaskError::new)));
        });
        Self { transcript, result }
    }

    /// What the work has reported so far.
    pub fn transcript(&self) -> Transcript {
        self.transcript.borrow().clone()
    }

    /// `None` while the work runs.
    pub fn result(&self) -> Option<Result<T, TaskError>> {
        let result = self.result.borrow().clone();
        let has_panicked = self.result.has_changed().is_err();
        if result.is_none() && has_panicked {
            let error = anyhow!("internal error: see the plugin's terminal");
            return Some(Err(TaskError::new(error)));
        }

        result
    }

    /// Waits up to `limit` for the result.
    pub async fn wait(&self, limit: Duration) -> Option<Result<T, TaskError>> {
        let mut result = self.result.clone();
        // `Self::result` distinguishes a timeout, a panic and a result.
        let _ = tokio::time::timeout(limit, result.wait_for(Option::is_some)).await;
        self.result()
    }
}
