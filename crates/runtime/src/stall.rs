//! Detects a leader whose reconcilers have stalled (`docs/design/runtime.md#stalled-leaders`).

use super::leader::Leadership;
use super::metrics::Metrics;
use super::queue::Backlog;
use std::collections::VecDeque;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(10);
/// How long work must have been due, and the period in which finished reconciles are counted.
const WINDOW: Duration = Duration::from_secs(300);
/// A leader that finishes this many reconciles in [`WINDOW`] is only busy.
const MIN_FINISHED: u64 = 150;

/// Samples the work queues forever, and reports a stall in `metrics`. Must not run on the reconcilers' threads.
pub async fn watch(leadership: &Leadership, metrics: &Metrics, sample: impl Fn() -> Vec<Backlog>) {
    let mut counts = VecDeque::new();
    let mut was_stalled = false;
    loop {
        let backlogs = sample();
        let finished: u64 = backlogs.iter().map(|backlog| backlog.finished).sum();

        // A standby queues keys too, so a new leader gets a whole window.
        if !leadership.is_leader() {
            counts.clear();
        }
        let is_full = counts.len() as u64 >= WINDOW.as_secs() / INTERVAL.as_secs();
        let is_slow = is_full
            && counts
                .pop_front()
                .is_some_and(|old| finished - old < MIN_FINISHED);
        counts.push_back(finished);

        // The end of one slow reconcile must not reset the alert while others still wait.
        let max_age = if was_stalled { INTERVAL } else { WINDOW };
        let is_stalled = is_slow && backlogs.iter().any(|backlog| backlog.age >= max_age);
        if is_stalled && !was_stalled {
            tracing::error!("the reconcilers are stalled; see the runbook of HoldfastNoLeader");
        }
        metrics.set_stalled(is_stalled);
        was_stalled = is_stalled;

        tokio::time::sleep(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Kind;
    use crate::queue::{Next, Queue};
    use crate::worker::work;
    use tokio::time::sleep;
    use tokio_util::sync::CancellationToken;

    /// The value of `holdfast_leader` after each of ten minutes, with one worker that needs `seconds` for each key.
    async fn gauge_by_minute(leadership: Leadership, keys: u32, seconds: u64) -> String {
        let metrics = Metrics::new();
        let end = CancellationToken::new();
        let queue = Queue::new();
        (0..keys).for_each(|key| queue.add(key));
        let reconcile = |_| async move {
            sleep(Duration::from_secs(seconds)).await;
            Ok(Next::After(Duration::from_secs(3600)))
        };

        let scrape = async {
            let mut values = String::new();
            for _ in 0..10 {
                sleep(Duration::from_millis(60_001)).await;
                metrics.set_leader(true);
                let is_set = metrics.text().contains("\nholdfast_leader 1\n");
                values.push(if is_set { '1' } else { '0' });
            }
            values
        };
        tokio::select! {
            values = scrape => values,
            () = watch(&leadership, &metrics, || vec![queue.backlog()]) => unreachable!(),
            () = work(&leadership, &metrics, Kind::Snapshot, &queue, reconcile, &end) => unreachable!(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_is_stalled_from_five_minutes_until_its_work_is_done() {
        assert_eq!(gauge_by_minute(Leadership::always(), 22, 20).await, "1111000111");
        assert_eq!(gauge_by_minute(Leadership::always(), 1, 9999).await, "1111000000");
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_or_busy_leader_is_not_stalled() {
        for keys in [0, 3, 100_000] {
            assert_eq!(gauge_by_minute(Leadership::always(), keys, 1).await, "1111111111");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_backlog_of_a_standby_is_no_stall() {
        assert_eq!(gauge_by_minute(Leadership::standby(), 3, 1).await, "1111111111");
    }
}
