//! Reports the progress of a blocking backup or restore from a second thread (`docs/design/backups.md#progress`).

use crate::log::log;
use crate::post::ResultsClient;
use holdfast_core::units;
use holdfast_engine::ProgressCounter;
use holdfast_engine::activity::Idle;
use holdfast_protocol::progress::{Progress, REPORT_INTERVAL};
use std::sync::mpsc::{RecvTimeoutError, channel};

/// The number of progress reports for each log line. One line per minute keeps the log readable.
const REPORTS_PER_LOG_LINE: u64 = 12;

/// Runs `work`, and meanwhile logs `counter` and posts it to the operator, if there is a `client`. A failed post is
/// logged once and does not affect `work`.
pub(crate) fn with_progress<T>(
    counter: &ProgressCounter,
    client: Option<Result<ResultsClient, String>>,
    work: impl FnOnce() -> T,
) -> T {
    let counter = counter.clone();
    let (_running, finished) = channel::<()>();
    // The thread is not joined, because a post that a NetworkPolicy drops would delay the Job's result.
    std::thread::spawn(move || {
        let _idle = Idle::current_thread();
        let mut reports = 0_u64;
        let mut is_first_error = true;
        while finished.recv_timeout(REPORT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            let progress = Progress {
                bytes_done: counter.done(),
                bytes_total: counter.total(),
            };
            if reports.is_multiple_of(REPORTS_PER_LOG_LINE) {
                let total = progress
                    .total()
                    .map(|total| format!(" of {}", units::bytes(total)));
                log(&format!(
                    "processed {}{}",
                    units::bytes(progress.done()),
                    total.unwrap_or_default()
                ));
            }
            reports += 1;
            let posted = match &client {
                Some(Ok(client)) => client.post_progress(&progress),
                Some(Err(why)) => Err(why.clone()),
                None => Ok(()),
            };
            if let Err(why) = posted
                && std::mem::take(&mut is_first_error)
            {
                log(&format!(
                    "cannot post progress to the operator ({why}); the Job continues"
                ));
            }
        }
    });
    work()
}
