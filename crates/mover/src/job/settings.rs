//! File paths and timeouts of the mover process. Environment variables override the defaults.

use holdfast_engine::outage::Timeouts;
use std::path::PathBuf;
use std::time::Duration;

const DEFAULT_POST_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub(crate) struct Settings {
    /// The job spec.
    pub(crate) work: PathBuf,
    /// Directory with the password file.
    pub(crate) secrets: PathBuf,
    /// Directory with the object store's credentials.
    pub(crate) backend: PathBuf,
    /// kopia's cache directory, used if the job spec sets cache sizes.
    pub(crate) cache: PathBuf,
    /// Token for posting listings.
    pub(crate) token: PathBuf,
    /// The termination message.
    pub(crate) termination: PathBuf,
    /// How long to retry posting one chunk.
    pub(crate) post_timeout: Duration,
    /// The file that the watchdog rewrites for as long as it runs.
    pub(crate) heartbeat: PathBuf,
    /// How long the operation may make no progress, if the user has set it.
    pub(crate) progress_deadline: Option<Duration>,
    /// How long to wait for the repository's storage.
    pub(crate) storage_timeouts: Timeouts,
    /// Delay before connecting, to simulate a slow repository in tests.
    pub(crate) connect_delay: Duration,
}

impl Settings {
    pub(crate) fn from_environment() -> Self {
        Self {
            work: path("HOLDFAST_WORK_PATH", holdfast_protocol::WORK_PATH),
            secrets: path("HOLDFAST_SECRET_DIR", holdfast_protocol::SECRET_DIR),
            backend: path("HOLDFAST_BACKEND_DIR", holdfast_protocol::BACKEND_DIR),
            cache: path("HOLDFAST_CACHE_DIR", holdfast_protocol::CACHE_DIR),
            token: path("HOLDFAST_TOKEN_PATH", holdfast_protocol::TOKEN_PATH),
            termination: path("HOLDFAST_TERMINATION_PATH", "/dev/termination-log"),
            post_timeout: seconds("HOLDFAST_RESULTS_PATIENCE_SECONDS").unwrap_or(DEFAULT_POST_TIMEOUT),
            heartbeat: path("HOLDFAST_HEARTBEAT_PATH", "/tmp/holdfast-heartbeat"),
            progress_deadline: seconds(holdfast_protocol::PROGRESS_DEADLINE),
            storage_timeouts: Timeouts {
                outage: seconds("HOLDFAST_OUTAGE_TIMEOUT_SECONDS").unwrap_or(Timeouts::DEFAULT.outage),
                read: seconds("HOLDFAST_READ_TIMEOUT_SECONDS").unwrap_or(Timeouts::DEFAULT.read),
                ..Timeouts::DEFAULT
            },
            connect_delay: seconds(holdfast_protocol::TEST_CONNECT_DELAY).unwrap_or_default(),
        }
    }
}

fn path(variable: &str, default: &str) -> PathBuf {
    std::env::var_os(variable).map_or_else(|| default.into(), PathBuf::from)
}

/// `None` if the variable is unset or not a whole number.
fn seconds(variable: &str) -> Option<Duration> {
    let value = std::env::var(variable).ok()?;
    value.parse().ok().map(Duration::from_secs)
}
