//! Runs blocking requests on several threads.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

/// Calls `work` for each item on up to `threads` threads, one of which is the caller's. Items start in order.
///
/// # Errors
/// The first error of `work`, after which no further item starts.
pub fn try_in_parallel<T: Sync, E: Send + Sync>(
    items: &[T],
    threads: usize,
    work: impl Fn(&T) -> Result<(), E> + Sync,
) -> Result<(), E> {
    let next = AtomicUsize::new(0);
    let failure = OnceLock::new();
    let run = || {
        while failure.get().is_none()
            && let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed))
        {
            if let Err(error) = work(item) {
                let _ = failure.set(error);
            }
        }
    };

    thread::scope(|scope| {
        for _ in 1..threads.min(items.len()) {
            // The container may limit the number of threads. The others then do the work.
            let _ = thread::Builder::new().spawn_scoped(scope, run);
        }
        run();
    });
    failure.into_inner().map_or(Ok(()), Err)
}
