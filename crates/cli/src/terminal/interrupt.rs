//! Ends a command on SIGINT or SIGTERM, cleans up after it, and tells the user what it leaves behind.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures::future::{LocalBoxFuture, join_all};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::terminal::output::note;

/// How long an interrupted command waits for its cleanup, which needs the API server.
const CLEANUP_LIMIT: Duration = Duration::from_secs(5);

thread_local! {
    /// The notices of the running commands. The web console and `restore --all` can run several commands at once.
    static NOTICES: RefCell<Vec<Weak<Notice>>> = const { RefCell::new(Vec::new()) };
    /// Notified by a signal.
    pub static INTERRUPTED: Arc<Notify> = Arc::default();
}

/// While this value exists, an interruption runs its cleanup and prints its message, which may be empty.
pub struct Notice {
    message: String,
    cleanup: Cell<Option<LocalBoxFuture<'static, ()>>>,
}

impl Notice {
    /// Installs the signal handlers. Call it after the last prompt, which the signals could no longer interrupt.
    pub fn new(message: &str) -> Result<Rc<Self>> {
        // The handlers would keep Ctrl-C from ending the tests.
        if !cfg!(test) {
            let mut interrupt = signal(SignalKind::interrupt()).context("cannot handle SIGINT")?;
            let mut terminate = signal(SignalKind::terminate()).context("cannot handle SIGTERM")?;
            let interrupted = INTERRUPTED.with(Arc::clone);
            // The default action of a signal cannot be restored, so the task outlives the notice.
            tokio::spawn(async move {
                tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                }
                interrupted.notify_one();
            });
        }

        let notice = Rc::new(Self {
            message: message.to_owned(),
            cleanup: Cell::default(),
        });
        NOTICES.with_borrow_mut(|all| all.push(Rc::downgrade(&notice)));
        Ok(notice)
    }

    pub fn clean_up_with(&self, cleanup: impl Future<Output = ()> + 'static) {
        self.cleanup.set(Some(Box::pin(cleanup)));
    }
}

/// Runs `command`. On SIGINT or SIGTERM, stops it, runs the cleanup of each [`Notice`], and returns their messages as an error.
pub async fn during<T>(command: impl Future<Output = Result<T>>) -> Result<T> {
    let interrupted = INTERRUPTED.with(Arc::clone);
    // The command owns its notices, so it must outlive the `select!`.
    let mut command = pin!(command);
    tokio::select! {
        biased;
        () = interrupted.notified() => note!(""),
        result = &mut command => return result,
    }

    let notices: Vec<_> = NOTICES.take().iter().filter_map(Weak::upgrade).collect();
    let cleanups = notices.iter().filter_map(|notice| notice.cleanup.take());
    let _ = timeout(CLEANUP_LIMIT, join_all(cleanups)).await;
    let mut messages: Vec<_> = notices.iter().map(|notice| notice.message.as_str()).collect();
    messages.retain(|message| !message.is_empty());
    bail!("interrupted. {}", messages.join("\n"))
}
