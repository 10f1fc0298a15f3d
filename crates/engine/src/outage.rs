//! Waits for storage that is temporarily unavailable (`docs/design/writer.md#failed-reads`).
//!
//! A process runs one operation, so it has one set of [`Timeouts`].

use crate::{EngineError, Location, activity};
use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

const MIN_PAUSE: Duration = Duration::from_millis(500);
/// The longest time for which storage stays unused after it has recovered.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// How often the storage is probed while a user waits for a kopia process.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

static TIMEOUTS: OnceLock<Timeouts> = OnceLock::new();

/// How long this process waits for the storage.
#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    /// For how long after its first failure a read is repeated. Zero reports every outage at once.
    pub outage: Duration,
    /// How long an S3 response may deliver no byte before its request is sent again. Does not apply to uploads or to kopia.
    pub read: Duration,
    /// How long S3 may take to answer a [`probe`]. `None` sends no probes.
    pub probe: Option<Duration>,
}

impl Timeouts {
    /// Outlasts an outage of two minutes, such as the restart of a storage server.
    pub const DEFAULT: Self = Self {
        outage: Duration::from_secs(150),
        read: Duration::from_secs(60),
        probe: None,
    };

    /// The same timeouts for an operation that must report an outage at once.
    #[must_use]
    pub fn without_waiting(self) -> Self {
        Self {
            outage: Duration::ZERO,
            ..self
        }
    }

    /// The same timeouts for an operation whose answer a user is waiting for.
    #[must_use]
    pub fn interactive(self) -> Self {
        Self {
            // By default, this leaves a server enough time to start its disks.
            probe: Some(self.read / 3),
            ..self.without_waiting()
        }
    }

    /// Sets the timeouts of this process. Only the first call has an effect, and no read waits for an outage before it.
    pub fn install(self) {
        let _ = TIMEOUTS.set(self);
    }

    pub(crate) fn current() -> Self {
        TIMEOUTS.get().copied().unwrap_or(Self::DEFAULT.without_waiting())
    }
}

/// Calls `read` until the storage answers. `read` must be safe to repeat, and must not wait for outages itself, as
/// [`crate::Repository::plan_restore`] and its plan do.
///
/// # Errors
/// The first error that is not an outage, or the last one after [`Timeouts::outage`].
pub fn retry<T>(mut read: impl FnMut() -> Result<T, EngineError>) -> Result<T, EngineError> {
    let mut backoff = Backoff::default();
    loop {
        match read() {
            Err(error) if backoff.wait(&error) => {}
            result => return result,
        }
    }
}

/// Sends one cheap request to S3 if a user is waiting. The timeouts of other requests must suit large listings and slow
/// links, so they take minutes to notice a silent server.
///
/// # Errors
/// [`crate::ErrorClass::Unreachable`] if the server is silent, refuses connections or reports a temporary error.
pub fn probe(context: &str, at: &Location) -> Result<(), EngineError> {
    match Timeouts::current().probe {
        Some(timeout) => at.check_available(context, timeout),
        None => Ok(()),
    }
}

/// Repeats [`probe`] while kopia runs, because kopia retries for minutes without reporting an outage.
pub(crate) struct Monitor<'a> {
    at: &'a Location,
    last_probe: Instant,
}

impl<'a> Monitor<'a> {
    pub(crate) fn new(at: &'a Location) -> Self {
        Self {
            at,
            last_probe: Instant::now(),
        }
    }

    /// Sends a probe if one is due.
    pub(crate) fn check(&mut self, context: &str) -> Result<(), EngineError> {
        if self.last_probe.elapsed() >= PROBE_INTERVAL {
            probe(context, self.at)?;
            self.last_probe = Instant::now();
        }
        Ok(())
    }
}

/// The pauses between the attempts of one read.
#[derive(Default)]
pub(crate) struct Backoff {
    first_failure: Option<Instant>,
    /// From the first failure to the start of the last attempt. A slow attempt can fail long after the storage has recovered.
    waited: Duration,
}

impl Backoff {
    /// Pauses and returns true if a read that has failed with `error` should be repeated.
    pub(crate) fn wait(&mut self, error: &EngineError) -> bool {
        if !error.is_outage() || self.waited >= Timeouts::current().outage {
            return false;
        }

        let first_failure = self.first_failure.get_or_insert_with(|| {
            eprintln!("waiting for the storage: {}", error.why());
            Instant::now()
        });
        // The wait has its own limit, so it must not count as a stall.
        activity::record();
        thread::sleep((self.waited / 4).clamp(MIN_PAUSE, MAX_PAUSE));

        self.waited = first_failure.elapsed();
        true
    }
}
