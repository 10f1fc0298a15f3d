//! Reports the progress of a blocking backup or restore from a second thread.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(5);

/// Runs `work`, and calls `report` every five seconds until `work` returns.
pub(crate) fn run<T>(mut report: impl FnMut() + Send, work: impl FnOnce() -> T) -> T {
    std::thread::scope(|scope| {
        let (_running, finished) = channel::<()>();
        scope.spawn(move || {
            while finished.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                report();
            }
        });
        work()
    })
}
