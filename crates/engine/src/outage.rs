//! Waits for storage that is temporarily unavailable (`docs/design/writer.md#failed-reads`).
//!
//! A process runs one operation, so it has one set of [`Timeouts`].

use crate::diagnosis::{self, Response};
use crate::{EngineError, ErrorClass, Location, activity};
use holdfast_s3::listing::ENDLESS;
use parking_lot::Mutex;
use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

const MIN_PAUSE: Duration = Duration::from_millis(500);
/// The longest time for which storage stays unused after it has recovered.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// How often the storage is probed while a user waits for a kopia process.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// How long kopia runs before the engine tests whether the server's listings end.
const LISTING_CHECK_DELAY: Duration = Duration::from_secs(30);

/// The errors of a file system or a listing that only a user can fix, in lowercase.
const LASTING: [&str; 4] = [
    ENDLESS,
    diagnosis::PERMISSION_DENIED,
    "read-only file system",
    "is a directory",
];

static TIMEOUTS: OnceLock<Timeouts> = OnceLock::new();

/// When [`retry`] last returned the error of an outage.
static GAVE_UP_AT: Mutex<Option<Instant>> = Mutex::new(None);

/// How clearly an error shows that the storage is temporarily unavailable.
///
/// An operation waits unless an outage is ruled out. Code that can fall back to kopia needs more evidence, because kopia
/// accepts some certificates and servers that the engine's client does not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outage {
    /// Waiting does not help.
    RuledOut,
    /// The server gave an unexpected response. A restarting server or its proxy can give almost any.
    Possible,
    /// The request got no usable response.
    Likely,
    /// The server refuses connections, or reports that it is overloaded or failing.
    Certain,
}

impl Outage {
    /// Classifies an error by its class and the complete text of its cause.
    pub(crate) fn of(class: ErrorClass, why: &str) -> Self {
        let text = why.to_lowercase();
        let is_lasting =
            LASTING.iter().any(|cause| text.contains(cause)) || diagnosis::is_lasting_refusal(why);
        if class != ErrorClass::Unreachable || is_lasting {
            return Self::RuledOut;
        }

        match Response::find(why).map(|response| response.status) {
            // The upload is too large for the server.
            Some(413) => Self::RuledOut,
            Some(408 | 429 | 500 | 502..) => Self::Certain,
            Some(_) => Self::Possible,
            None if text.contains(diagnosis::CONNECTION_REFUSED) => Self::Certain,
            None => Self::Likely,
        }
    }
}

/// How long this process waits for the storage.
#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    /// For how long after its first failure a request is repeated. Zero reports every outage at once.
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

    /// Sets the timeouts of this process. Only the first call has an effect, and no request waits for an outage before it.
    pub fn install(self) {
        let _ = TIMEOUTS.set(self);
    }

    pub(crate) fn current() -> Self {
        TIMEOUTS.get().copied().unwrap_or(Self::DEFAULT.without_waiting())
    }
}

/// Calls `request` until the storage answers. `request` must be safe to repeat. It may call this function, but must not
/// wait in another way, as [`crate::Repository::plan_restore`] and its plan do.
///
/// # Errors
/// The first error that is not an outage, or the last one after [`Timeouts::outage`]. For that period after a call has given
/// up, no call waits, so that the remaining requests and the clean-up do not each wait for the same outage.
pub fn retry<T>(request: impl FnMut() -> Result<T, EngineError>) -> Result<T, EngineError> {
    retry_with(request, EngineError::clone)
}

/// Like [`retry`], for another type of error.
pub(crate) fn retry_with<T, E>(
    mut request: impl FnMut() -> Result<T, E>,
    classify: impl Fn(&E) -> EngineError,
) -> Result<T, E> {
    let mut backoff = Backoff::default();
    loop {
        let result = request();
        let error = result.as_ref().err().map(&classify);
        let Some(outage) = error.filter(EngineError::is_outage) else {
            return result;
        };

        let gave_up_at = *GAVE_UP_AT.lock();
        let has_given_up = gave_up_at.is_some_and(|time| time.elapsed() < Timeouts::current().outage);
        if has_given_up || !backoff.wait(&outage) {
            *GAVE_UP_AT.lock() = Some(Instant::now());
            return result;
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

/// Repeats [`probe`] while kopia runs, because kopia retries for minutes without reporting an outage. kopia also
/// follows a listing that repeats its pages for ever, and the watchdog would take those requests for progress.
pub(crate) struct Monitor<'a> {
    at: &'a Location,
    /// `None` once a check has passed.
    check_listing_at: Option<Instant>,
    last_probe: Instant,
}

impl<'a> Monitor<'a> {
    pub(crate) fn new(at: &'a Location) -> Self {
        Self {
            at,
            check_listing_at: Some(Instant::now() + LISTING_CHECK_DELAY),
            last_probe: Instant::now(),
        }
    }

    /// Sends a probe if one is due.
    pub(crate) fn check(&mut self, context: &str) -> Result<(), EngineError> {
        if self.check_listing_at.is_some_and(|due| due <= Instant::now()) {
            self.check_listing_at = match self.at.list_first_pages().map_err(|cause| cause.to_string()) {
                Ok(()) => None,
                Err(why) if why.contains(ENDLESS) => return Err(EngineError::storage(context, why)),
                Err(_) => Some(Instant::now() + LISTING_CHECK_DELAY),
            };
        }
        if self.last_probe.elapsed() >= PROBE_INTERVAL {
            probe(context, self.at)?;
            self.last_probe = Instant::now();
        }
        Ok(())
    }
}

/// The pauses between the attempts of one request.
#[derive(Default)]
pub(crate) struct Backoff {
    first_failure: Option<Instant>,
    /// From the first failure to the start of the last attempt. A slow attempt can fail long after the storage has recovered.
    waited: Duration,
}

impl Backoff {
    /// Pauses and returns true if a request that has failed with `error` should be repeated.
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
