//! Computes a schedule's run times from its cron expression, time zone and jitter.
//!
//! Jitter is derived from the schedule's seed and the cron time, so all replicas agree. A fixed time of day
//! runs exactly once on daylight saving transitions. The time zone database is compiled in.

use super::cron::{self, ScheduleError};
use crate::hash::fnv1a;
use croner::{Cron, CronComponent};
use jiff::{SignedDuration, Timestamp};
use jiff1::tz::{TimeZone, TimeZoneDatabase};
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

/// The longest `jitter` that a schedule may have.
pub const MAX_JITTER: SignedDuration = SignedDuration::from_hours(24);

/// The most cron times that the jitter may span, because a search visits each (`docs/design/backups.md#schedules`).
const MAX_JITTERED_TIMES: u64 = 100;
/// How far ahead a search looks. February 29 can be eight years away.
const SEARCH_YEARS: u16 = 8;
const SECONDS_PER_HOUR: u64 = 3600;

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
    /// `None` if the pattern is an [interval](cron::interval).
    cron: Option<Cron>,
    pattern: String,
    timezone: TimeZone,
    jitter_seconds: u64,
    seed: String,
    /// The start and the result of each earlier search. Clones share them, because a policy's targets ask for the same slots.
    searches: Arc<Mutex<Vec<Range<Timestamp>>>>,
}

impl Timetable {
    /// Parses a schedule. The time zone defaults to UTC. `seed` determines `H` and the jitter. A jitter that spans
    /// more than about 100 cron times is shortened.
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

        let is_cron = cron::interval(pattern).is_none();
        let cron = is_cron.then(|| cron::parse(pattern, seed)).transpose()?;
        Ok(Self {
            jitter_seconds: cron.as_ref().map_or(0, |cron| bounded_jitter(cron, jitter)),
            cron,
            pattern: pattern.to_owned(),
            timezone,
            seed: seed.to_owned(),
            searches: Arc::default(),
        })
    }

    /// The first slot after `after`.
    ///
    /// # Errors
    /// [`ScheduleError::Never`] when there is none in the next eight years.
    pub fn next_after(&self, after: Timestamp) -> Result<Timestamp, ScheduleError> {
        let mut searches = self.searches.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(search) = searches.iter().find(|search| search.contains(&after)) {
            return Ok(search.end);
        }

        let never = || ScheduleError::Never(self.pattern.clone());
        let slot = self.find_next(after).ok_or_else(never)?;
        searches.push(after..slot);
        Ok(slot)
    }

    fn find_next(&self, after: Timestamp) -> Option<Timestamp> {
        if let Some(interval) = cron::interval(&self.pattern) {
            // Like `H`, the seed spreads the runs of different schedules, so they need no jitter.
            let since_run = after.as_second() - i64::from(fnv1a(self.seed.bytes()) as u32);
            let wait = interval - since_run.rem_euclid(interval);
            return Timestamp::from_second(after.as_second().checked_add(wait)?).ok();
        }

        // Jitter can move an earlier cron time past `after`, so start the search that much earlier.
        let max_jitter = SignedDuration::from_secs(i64::try_from(self.jitter_seconds).unwrap_or(0));
        let start = after.checked_sub(max_jitter).ok()?.as_second();
        let mut moment = jiff1::Timestamp::from_second(start)
            .ok()?
            .to_zoned_datetime(self.timezone.clone());

        let cron = self.cron_from(moment.year())?;
        let mut earliest: Option<Timestamp> = None;
        loop {
            let inclusive = false;
            moment = match cron.find_next_occurrence(&moment, inclusive) {
                Ok(moment) => moment,
                // The pattern has no later match.
                Err(_) => return earliest,
            };
            let at = Timestamp::from_second(moment.timestamp().as_second()).ok()?;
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

    /// The cron expression, limited to the years of one search. The library would otherwise search until the year 5000.
    fn cron_from(&self, year: i16) -> Option<Cron> {
        let first = u16::try_from(year).ok()?;
        let mut years = CronComponent::new(first, first + SEARCH_YEARS, 0, 0);
        years.parse("*").ok()?;

        let mut cron = self.cron.clone()?;
        cron.pattern.years = years;
        Some(cron)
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

/// The name of a time zone in the upper and lower case that the API server requires. `None` if the zone is unknown.
#[must_use]
pub fn zone_name(name: &str) -> Option<String> {
    Some(
        TimeZoneDatabase::bundled()
            .get(name)
            .ok()?
            .iana_name()?
            .to_owned(),
    )
}

/// The jitter in seconds, shortened to the time in which `cron` matches [`MAX_JITTERED_TIMES`] times.
fn bounded_jitter(cron: &Cron, jitter: SignedDuration) -> u64 {
    let seconds = jitter.as_secs().unsigned_abs();
    let per_hour = cron.pattern.minutes.values().len() as u64;
    let per_day = per_hour * cron.pattern.hours.values().len() as u64;
    if per_day <= MAX_JITTERED_TIMES {
        return seconds;
    }

    seconds.min(MAX_JITTERED_TIMES * SECONDS_PER_HOUR / per_hour)
}
