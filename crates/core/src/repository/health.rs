//! Schedules repository health probes and decides when failures make a repository Degraded.
//!
//! A threshold of consecutive failures degrades the repository; one success recovers it. Failed probes are
//! retried with backoff, capped at the probe interval. The connection deadline doubles after each timeout so
//! that a slow repository eventually connects.
//!
//! A wrong password or a missing or replaced repository is not a probe failure: it needs user action.

use crate::backoff;
use jiff::{SignedDuration, Timestamp};

/// Deadline of the first connection attempt, in seconds.
pub const FIRST_DEADLINE: i64 = 120;
/// Maximum deadline of a connection attempt, in seconds.
pub const LONGEST_DEADLINE: i64 = 3_600;
/// Minimum time between a probe and the next requested probe.
pub const MIN_PROBE_INTERVAL: SignedDuration = SignedDuration::from_secs(30);

/// `spec.health.probe`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Probe {
    /// Whether periodic probes run.
    pub enabled: bool,
    /// Time between periodic probes.
    pub interval: SignedDuration,
    /// Consecutive failures that degrade the repository.
    pub threshold: u32,
    /// If false, failures are reported but never degrade the repository.
    pub degrades: bool,
}

impl Default for Probe {
    fn default() -> Self {
        Self {
            enabled: true,
            interval: SignedDuration::from_mins(30),
            threshold: 3,
            degrades: true,
        }
    }
}

/// When the next probe runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Due {
    /// Immediately.
    Now,
    /// At this time.
    At(Timestamp),
    /// Only on request.
    Never,
}

/// What starts the next probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trigger {
    /// Only the probe interval.
    Interval,
    /// An outstanding request, unless the interval ends first.
    Request,
}

/// Schedules the next probe. `last` is the time of the last result.
#[must_use]
pub fn due(probe: Probe, last: Option<Timestamp>, trigger: Trigger, now: Timestamp) -> Due {
    // A future timestamp means that the clock was set back.
    let last = last.filter(|last| *last <= now);
    let after = |pause: SignedDuration| last.and_then(|last| last.checked_add(pause).ok()).unwrap_or(now);
    let periodic = probe.enabled.then(|| after(probe.interval));
    let on_request = (trigger == Trigger::Request).then(|| after(MIN_PROBE_INTERVAL));

    match periodic.into_iter().chain(on_request).min() {
        Some(at) if at <= now => Due::Now,
        Some(at) => Due::At(at),
        None => Due::Never,
    }
}

/// Whether the repository is usable after `failures` consecutive failed probes.
#[must_use]
pub fn is_usable(probe: Probe, failures: u32) -> bool {
    !probe.degrades || failures < probe.threshold.max(1)
}

/// Returns the retry time after `failures` consecutive failed probes.
#[must_use]
pub fn next_attempt(probe: Probe, failures: u32, now: Timestamp) -> Timestamp {
    let at = backoff::REPOSITORY.next(failures, now);
    if !probe.enabled {
        return at;
    }

    let latest = now.checked_add(probe.interval).unwrap_or(at);
    at.min(Timestamp::from_second(latest.as_second()).unwrap_or(latest))
}

/// Returns the next deadline, in seconds, after an attempt timed out at `seconds`.
#[must_use]
pub fn extended_deadline(seconds: i64) -> i64 {
    seconds.saturating_mul(2).clamp(FIRST_DEADLINE, LONGEST_DEADLINE)
}
