//! Tells the user what an interrupted command leaves behind.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use anyhow::{Context as _, Result};
use tokio::signal::unix::{SignalKind, signal};

use crate::terminal::output::note;

/// The messages of all notices. There can be several, because the console runs commands concurrently.
static NOTICES: Mutex<Vec<Weak<str>>> = Mutex::new(Vec::new());

fn notices() -> MutexGuard<'static, Vec<Weak<str>>> {
    NOTICES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// While this value exists, its message is printed if SIGINT or SIGTERM ends the plugin.
pub struct Notice {
    _message: Arc<str>,
}

impl Notice {
    /// Installs the signal handlers. Call it after the last prompt, which the signals could no longer interrupt.
    pub fn new(message: &str) -> Result<Self> {
        let mut interrupt = signal(SignalKind::interrupt()).context("cannot handle SIGINT")?;
        let mut terminate = signal(SignalKind::terminate()).context("cannot handle SIGTERM")?;

        let message = Arc::from(message);
        notices().push(Arc::downgrade(&message));

        // The default action of a signal cannot be restored, so the task outlives the notice.
        tokio::spawn(async move {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
            for message in notices().iter().filter_map(Weak::upgrade) {
                note!("\nerror: interrupted. {message}");
            }
            std::process::exit(1);
        });

        Ok(Self { _message: message })
    }
}
