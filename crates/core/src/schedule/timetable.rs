//! Computes a schedule's run times from its cron expression, time zone and jitter.
//!
//! Jitter is derived from the schedule's seed and the cron time, so all replicas agree. A fixed time of day
//! runs exactly once on daylight saving transitions. The time zone database is compiled in.

use super::cron::{self, ScheduleError};
use crate::hash::fnv1a;
use croner::Cron;
use jiff::{SignedDuration, Timestamp, tz::TimeZone, tz::TimeZoneDatabase};

/// The longest `jitter` that a schedule may have.
pub const MAX_JITTER: SignedDuration = SignedDuration::from_hours(24);

/// A parsed schedule.
///
/// # Examples
///
/// ```
/// use holdfast_core::schedule::Timetable;
/// use jiff::SignedDuration;
///
/// let nightly = Timetable::new("0 3 * * *", Some("Europe/Berlin"), SignedDuration::ZERO, "seed")?;
///
/// let next = nightly.next_after("2026-01-01T12:00:00Z".parse()?)?;
/// assert_eq!(next.to_string(), "2026-01-02T02:00:00Z");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone)]
pub struct Timetable {
    cron: Cron,
    pattern: String,
    timezone: TimeZone,
    jitter_seconds: u64,
    seed: String,
}

impl Timetable {
    /// Parses a schedule. The time zone defaults to UTC. `seed` determines `H` and the jitter.
    ///
    /// # Errors
    /// If the cron expression or time zone is invalid, or `jitter` is outside 0 to [`MAX_JITTER`].
    pub fn new(
        pattern: &str,
        timezone: Option<&str>,
        jitter: SignedDuration,
        seed: &str,
    ) -> Result<Self, ScheduleError> {
        if jitter.is_negative() || jitter > MAX_JITTER {
            return Err(ScheduleError::Jitter);
        }

        let timezone = match timezone {
            None => TimeZone::UTC,
            Some(name) => TimeZoneDatabase::bundled()
                .get(name)
                .map_err(|_| ScheduleError::TimeZone(name.to_owned()))?,
        };

        Ok(Self {
            cron: cron::parse(pattern, seed)?,
            pattern: pattern.to_owned(),
            timezone,
            jitter_seconds: u64::try_from(jitter.as_secs()).unwrap_or(0),
            seed: seed.to_owned(),
        })
    }

    /// The first slot after `after`.
    ///
    /// # Errors
    /// [`ScheduleError::Never`] when there is none.
    pub fn next_after(&self, after: Timestamp) -> Result<Timestamp, ScheduleError> {
        self.find_next(after)
            .ok_or_else(|| ScheduleError::Never(self.pattern.clone()))
    }

    fn find_next(&self, after: Timestamp) -> Option<Timestamp> {
        // Jitter can move an earlier cron time past `after`, so start the search that much earlier.
        let max_jitter = SignedDuration::from_secs(i64::try_from(self.jitter_seconds).unwrap_or(0));
        let mut moment = after
            .checked_sub(max_jitter)
            .ok()?
            .to_zoned(self.timezone.clone());

        let mut earliest: Option<Timestamp> = None;
        loop {
            let inclusive = false;
            moment = match self.cron.find_next_occurrence(&moment, inclusive) {
                Ok(moment) => moment,
                // The pattern has no later match.
                Err(_) => return earliest,
            };
            let at = moment.timestamp();
            if earliest.is_some_and(|earliest| at >= earliest) {
                return earliest;
            }

            let slot = at.checked_add(self.offset(at)).ok()?;
            if slot > after {
                earliest = Some(earliest.map_or(slot, |earliest| earliest.min(slot)));
            }
            if self.jitter_seconds == 0 {
                return earliest;
            }
        }
    }

    /// Whole seconds in `[0, jitter)`.
    fn offset(&self, at: Timestamp) -> SignedDuration {
        if self.jitter_seconds == 0 {
            return SignedDuration::ZERO;
        }
        let drawn = fnv1a(self.seed.bytes().chain(at.as_second().to_le_bytes())) % self.jitter_seconds;
        SignedDuration::from_secs(i64::try_from(drawn).unwrap_or(0))
    }
}
