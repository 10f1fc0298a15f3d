//! Async helpers for reconcilers: sending many API requests with bounded concurrency, and waiting briefly for the
//! cache to show a write.

use futures::{StreamExt, stream};
use std::time::Duration;

/// Maximum number of concurrent API requests of one reconcile.
pub const CONCURRENCY: usize = 8;

/// Runs the futures, [`CONCURRENCY`] at a time, and returns their outputs in any order.
pub async fn run_all<F: Future>(futures: Vec<F>) -> Vec<F::Output> {
    stream::iter(futures)
        .buffer_unordered(CONCURRENCY)
        .collect()
        .await
}

/// Polls `condition` every 100 ms. Returns false if it is still false after `seconds`.
pub async fn wait_until(seconds: u32, mut condition: impl FnMut() -> bool) -> bool {
    for _ in 0..seconds * 10 {
        if condition() {
            return true;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    false
}
