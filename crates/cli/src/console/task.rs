//! Runs work that outlasts a request, such as a restore, and keeps its messages and result for later requests.

use std::time::Duration;

use anyhow::Result;
use tokio::sync::watch;

use crate::terminal::transcript::{SharedTranscript, Transcript, recording};

/// A handle to running or finished work. Dropping it does not cancel the work.
#[derive(Clone)]
pub struct Task<T> {
    transcript: SharedTranscript,
    result: watch::Receiver<Option<Result<T, String>>>,
}

impl<T: Clone + 'static> Task<T> {
    /// Starts the work on the current thread.
    pub fn start(work: impl Future<Output = Result<T>> + 'static) -> Self {
        let transcript = SharedTranscript::default();
        let (sender, result) = watch::channel(None);
        let work = recording(transcript.clone(), Box::pin(work));
        tokio::task::spawn_local(async move {
            sender.send_replace(Some(work.await.map_err(|error| format!("{error:#}"))));
        });
        Self { transcript, result }
    }

    /// What the work has reported so far.
    pub fn transcript(&self) -> Transcript {
        self.transcript.borrow().clone()
    }

    /// `None` while the work runs.
    pub fn result(&self) -> Option<Result<T, String>> {
        let result = self.result.borrow().clone();
        let has_panicked = self.result.has_changed().is_err();
        result.or_else(|| has_panicked.then(|| Err("internal error: see the plugin's terminal".to_owned())))
    }

    /// Waits up to `limit` for the result.
    pub async fn wait(&self, limit: Duration) -> Option<Result<T, String>> {
        let mut result = self.result.clone();
        let _ = tokio::time::timeout(limit, result.wait_for(Option::is_some))
            .await
            .is_ok();
        self.result()
    }
}
