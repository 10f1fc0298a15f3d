//! Describes the progress of a backup or restore.

use std::fmt;

use holdfast_core::units;
use serde::Serialize;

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

#[cfg(test)]
mod tests {
    use super::*;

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
