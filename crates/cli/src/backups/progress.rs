//! Describes the progress of a backup or restore.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use holdfast_core::units;
use serde::Serialize;
use tokio::time::Instant;

/// The time over which a rate is measured. An incremental backup passes its unchanged files at once, so the average
/// since its start would be far too high.
const RATE_WINDOW: Duration = Duration::from_mins(1);

/// How much data a backup or restore has processed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    pub bytes_done: u64,
    /// The bytes to process, if known. The total is positive, and at least `bytes_done`.
    pub bytes_total: Option<u64>,
}

impl Progress {
    /// Converts the byte counts of a status. Returns `None` if nothing is processed yet and the total is unknown.
    pub fn new(done: i64, total: Option<i64>) -> Option<Self> {
        // Files can grow during a backup, and kopia rounds its counts.
        let total = total.filter(|total| *total > 0).map(|total| total.max(done));
        (done > 0 || total.is_some()).then_some(Self {
            bytes_done: done.try_into().ok()?,
            bytes_total: total.map(i64::unsigned_abs),
        })
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let done = units::bytes(self.bytes_done);
        let Some(total) = self.bytes_total else {
            return f.write_str(&done);
        };

        let percent = u128::from(self.bytes_done) * 100 / u128::from(total);
        write!(f, "{done} of {} ({percent}%)", units::bytes(total))
    }
}

/// Estimates the rate and the remaining time of one backup or restore.
#[derive(Debug, Default)]
pub struct RateMeter {
    /// When the number of processed bytes changed, and to what, oldest first.
    samples: VecDeque<(Instant, u64)>,
}

impl RateMeter {
    /// Records the current progress, and returns a suffix for it, such as `, 2.5 MiB/s, 3h10m left`. `None` until the
    /// progress has changed, and while it stands still.
    pub fn measure(&mut self, progress: Progress) -> Option<String> {
        let done = progress.bytes_done;
        let samples = &mut self.samples;
        // A retry counts from zero again.
        samples.retain(|(_, bytes)| (1..=done).contains(bytes));
        if samples.back().is_none_or(|(_, bytes)| *bytes != done) {
            samples.push_back((Instant::now(), done));
        }
        while samples.get(1).is_some_and(|(at, _)| at.elapsed() >= RATE_WINDOW) {
            samples.pop_front();
        }

        // A status changes only every few seconds, so the time since its last change does not count.
        let (start, done_at_start) = *samples.front()?;
        let (end, _) = *samples.back()?;
        let millis = i128::try_from((end - start).as_millis()).ok()?;
        let rate = (i128::from(done - done_at_start) * 1000).checked_div(millis)?;

        let mut text = format!(", {}/s", units::bytes(rate));
        if let Some(total) = progress.bytes_total {
            let seconds = i128::from(total - done).checked_div(rate)?;
            text += &format!(", {} left", units::duration(seconds.try_into().ok()?));
        }
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn estimate_uses_the_recent_rate_and_ends_with_a_stall_or_a_retry() {
        let mut meter = RateMeter::default();
        let mut report = async |mebibytes: &[i64]| {
            let mut estimate = None;
            for done in mebibytes {
                tokio::time::advance(Duration::from_secs(20)).await;
                estimate = meter.measure(Progress::new(done << 20, Some(10_000 << 20)).unwrap());
            }
            estimate
        };

        assert_eq!(report(&[0, 10]).await, None);
        let after_jump = report(&[9100, 9120, 9140, 9160]).await;
        assert_eq!(after_jump.unwrap(), ", 1.0 MiB/s, 14m0s left");
        assert_eq!(report(&[9160; 3]).await, None);
        assert_eq!(report(&[40]).await, None);
        assert_eq!(report(&[80]).await.unwrap(), ", 2.0 MiB/s, 1h22m left");
    }

    #[test]
    fn progress_has_a_total_if_known_and_never_exceeds_it() {
        for (done, total, expected) in [
            (1024, Some(4096), Some("1.0 KiB of 4.0 KiB (25%)")),
            (2048, Some(1024), Some("2.0 KiB of 2.0 KiB (100%)")),
            (1024, Some(0), Some("1.0 KiB")),
            (0, None, None),
            (-1, Some(1), None),
        ] {
            let text = Progress::new(done, total).map(|progress| progress.to_string());
            assert_eq!(text.as_deref(), expected);
        }
    }
}
