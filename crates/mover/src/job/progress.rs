//! Reports the progress of a blocking backup or restore from a second thread (`docs/design/movers.md#mover-protocol`).

use crate::job::post::ResultsClient;
use crate::log::log;
use holdfast_core::units;
use holdfast_engine::ProgressCounter;
use holdfast_engine::activity::Idle;
use holdfast_protocol::outcome::Failure;
use holdfast_protocol::progress::{Progress, REPORT_INTERVAL};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};

/// The number of progress reports for each log line. One line per minute keeps the log readable.
const REPORTS_PER_LOG_LINE: u64 = 12;

/// Runs `work`, and meanwhile logs `counter` and posts it to the operator, if there is a `client`. A failed post is
/// logged once and does not affect `work`.
pub(crate) fn with_progress<T>(
    counter: &ProgressCounter,
    client: Option<Result<ResultsClient, Failure>>,
    work: impl FnOnce() -> T,
) -> T {
    let counter = counter.clone();
    let (_running, finished) = channel::<()>();

    // The thread is not joined, because a post that a NetworkPolicy drops would delay the Job's result.
    std::thread::spawn(move || report_until(&finished, &counter, client));
    work()
}

/// Reports until the sender of `finished` is dropped.
fn report_until(
    finished: &Receiver<()>,
    counter: &ProgressCounter,
    client: Option<Result<ResultsClient, Failure>>,
) {
    let _idle = Idle::current_thread();
    let mut reports = 0_u64;
    let mut has_logged_error = false;

    while finished.recv_timeout(REPORT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let progress = Progress {
            bytes_done: counter.done(),
            bytes_total: counter.total(),
        };
        if reports.is_multiple_of(REPORTS_PER_LOG_LINE) {
            log_progress(progress);
        }
        reports += 1;

        let posted = match &client {
            Some(Ok(client)) => client.post_progress(&progress),
            Some(Err(failure)) => Err(failure.clone()),
            None => Ok(()),
        };
        if let Err(Failure { message, .. }) = posted
            && !has_logged_error
        {
            log(&format!(
                "cannot post progress to the operator ({message}); the Job continues"
            ));
            has_logged_error = true;
        }
    }
}

fn log_progress(progress: Progress) {
    let done = units::bytes(progress.done());
    match progress.total() {
        Some(total) => log(&format!("processed {done} of {}", units::bytes(total))),
        None => log(&format!("processed {done}")),
    }
}
