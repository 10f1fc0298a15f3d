//! The progress that the mover of a backup or restore posts to the operator (`docs/design/movers.md#mover-protocol`).

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Time before a mover's first progress report, and between its reports.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The progress of a backup or restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    /// Bytes that were copied or found unchanged.
    pub bytes_done: u64,
    /// Total bytes to process; 0 while unknown.
    pub bytes_total: u64,
}

impl Progress {
    /// The bytes done, in the integer type of Kubernetes APIs.
    #[must_use]
    pub fn done(self) -> i64 {
        i64::try_from(self.bytes_done).unwrap_or(i64::MAX)
    }

    /// The total bytes if known, in the integer type of Kubernetes APIs.
    #[must_use]
    pub fn total(self) -> Option<i64> {
        i64::try_from(self.bytes_total).ok().filter(|total| *total > 0)
    }
}

/// URL path for posting progress to the operator.
#[must_use]
pub fn progress_path(run: &str) -> String {
    format!("/v1/results/{run}/progress")
}
