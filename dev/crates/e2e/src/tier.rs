//! Scenario sizes and operator timers, which differ between `cargo xtask test` and `cargo xtask test --full`.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;

/// The environment variable that selects full-size scenarios when set.
pub const FULL: &str = "HOLDFAST_E2E_FULL";

const BATCH_WINDOW: &str = "HOLDFAST_BATCH_WINDOW_SECONDS";
const DELETE_START_TIMEOUT: &str = "HOLDFAST_DELETE_START_TIMEOUT_SECONDS";
const SCAN_DELAY: &str = "HOLDFAST_SCAN_DELAY_SECONDS";

/// The operator's environment variables that the default tier sets to shorten its timers.
pub const TIMER_VARIABLES: [&str; 3] = [BATCH_WINDOW, DELETE_START_TIMEOUT, SCAN_DELAY];

/// Whether the full tier is running.
pub fn is_full() -> bool {
    std::env::var_os(FULL).is_some()
}

/// Returns `full` in the full tier and `default` otherwise.
pub fn size(default: usize, full: usize) -> usize {
    if is_full() { full } else { default }
}

/// The operator timers that scenarios wait for or assert on.
#[derive(Debug, Clone, Copy)]
pub struct Timers {
    /// How long a deletion waits for others to share its Job.
    pub batch_window: Duration,
    /// How long a delete Job may take to start before it is replaced.
    pub delete_start_timeout: Duration,
    /// Minimum time between retaining a snapshot and rescanning its repository.
    pub scan_delay: Duration,
}

impl Timers {
    /// The documented defaults.
    pub const DEFAULT: Self = Self {
        batch_window: Duration::from_secs(10),
        delete_start_timeout: Duration::from_secs(300),
        scan_delay: Duration::from_secs(30),
    };

    /// Reads the timers from the operator container's environment.
    pub(crate) fn from_env(env: &BTreeMap<String, String>) -> Result<Self> {
        let read = |name: &str, default| {
            env.get(name)
                .map_or(Ok(default), |value| value.parse().map(Duration::from_secs))
        };
        Ok(Self {
            batch_window: read(BATCH_WINDOW, Self::DEFAULT.batch_window)?,
            delete_start_timeout: read(DELETE_START_TIMEOUT, Self::DEFAULT.delete_start_timeout)?,
            scan_delay: read(SCAN_DELAY, Self::DEFAULT.scan_delay)?,
        })
    }
}
