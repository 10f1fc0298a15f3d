//! Parses five-field cron expressions, with Jenkins-style `H` to spread schedules over time.
//!
//! `H`, `H/15`, `H(0-29)` and `H(0-29)/10` resolve to stable values derived from the schedule's seed. For the
//! day of the month, `H` picks 1 to 28 so that it occurs in every month.

use crate::hash::fnv1a;
use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use std::fmt;
use std::ops::RangeInclusive;

/// Why a schedule cannot be used. The message starts with the field's name within the schedule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleError {
    /// Not five fields.
    #[error(
        "cron needs five fields (minute, hour, day of month, month, day of week) or a macro such as @daily or @every 6h, found {0}"
    )]
    Fields(usize),
    /// An `H` token is invalid.
    #[error(
        "cron: in the field {field}, {token:?} is not of the form H, H/n, H(a-b) or H(a-b)/n within {min} to {max}"
    )]
    Hash {
        /// The field that contains the token.
        field: Field,
        token: String,
        /// Smallest value of the field.
        min: u32,
        /// Largest value that `H` can resolve to.
        max: u32,
    },
    /// The expression is not valid cron syntax.
    #[error("cron {pattern:?} is invalid: {reason}")]
    Cron {
        /// The original expression.
        pattern: String,
        /// The parser's error.
        reason: String,
    },
    /// The pattern never matches.
    #[error("cron {0:?} never matches any date")]
    Never(String),
    /// The time zone is not known.
    #[error("timezone {0:?} is not a known IANA time zone")]
    TimeZone(String),
    /// The jitter is malformed or out of range.
    #[error("jitter must be a duration of at most 24h, such as 90s or 1h30m")]
    Jitter,
}

impl ScheduleError {
    /// The message with the full path of the field, for the schedule at `path`, such as `spec.schedule`.
    #[must_use]
    pub fn at(&self, path: &str) -> String {
        format!("{path}.{self}")
    }
}

/// The five fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Field {
    /// 0 to 59.
    Minute,
    /// 0 to 23.
    Hour,
    /// 1 to 31; `H` draws 1 to 28.
    DayOfMonth,
    /// 1 to 12.
    Month,
    /// 0 to 6, Sunday is 0.
    DayOfWeek,
}

impl Field {
    const ALL: [Self; 5] = [
        Self::Minute,
        Self::Hour,
        Self::DayOfMonth,
        Self::Month,
        Self::DayOfWeek,
    ];

    /// The values that `H` can resolve to.
    fn range(self) -> RangeInclusive<u32> {
        match self {
            Self::Minute => 0..=59,
            Self::Hour => 0..=23,
            Self::DayOfMonth => 1..=28,
            Self::Month => 1..=12,
            Self::DayOfWeek => 0..=6,
        }
    }

    /// Each field uses different hash bits, so that minute and hour are uncorrelated.
    fn rotation(self) -> u32 {
        match self {
            Self::Minute => 0,
            Self::Hour => 13,
            Self::DayOfMonth => 26,
            Self::Month => 39,
            Self::DayOfWeek => 52,
        }
    }
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Minute => "minute",
            Self::Hour => "hour",
            Self::DayOfMonth => "day of month",
            Self::Month => "month",
            Self::DayOfWeek => "day of week",
        })
    }
}

/// The seconds between the runs of a schedule such as `@every 6h`, and at least 60. `None` for any other pattern.
#[must_use]
pub fn interval(pattern: &str) -> Option<i64> {
    let interval: jiff::SignedDuration = pattern.trim().strip_prefix("@every ")?.parse().ok()?;
    Some(interval.as_secs().max(60))
}

/// Parses the cron expression of a schedule. `seed` determines the values of `H`.
///
/// # Errors
/// As for [`substitute`], or [`ScheduleError::Cron`] for other syntax errors.
pub fn parse(pattern: &str, seed: &str) -> Result<Cron, ScheduleError> {
    let plain = substitute(pattern, seed)?;
    CronParser::builder()
        .seconds(Seconds::Disallowed)
        .year(Year::Disallowed)
        // Kopiur and Kubernetes accept a step after a single value, as in `0/2`.
        .sloppy_ranges(true)
        .build()
        .parse(&plain)
        .map_err(|error| ScheduleError::Cron {
            pattern: pattern.to_owned(),
            reason: error.to_string(),
        })
}

/// Expands a macro such as `@daily` as a Kubernetes CronJob does, and replaces every `H` with the value derived from `seed`.
///
/// # Errors
/// If there are not exactly five fields or an `H` token is invalid.
pub fn substitute(pattern: &str, seed: &str) -> Result<String, ScheduleError> {
    let pattern = match pattern.trim() {
        "@hourly" => "0 * * * *",
        "@daily" | "@midnight" => "0 0 * * *",
        "@weekly" => "0 0 * * 0",
        "@monthly" => "0 0 1 * *",
        "@yearly" | "@annually" => "0 0 1 1 *",
        fields => fields,
    };

    let fields: Vec<&str> = pattern.split_whitespace().collect();
    if fields.len() != Field::ALL.len() {
        return Err(ScheduleError::Fields(fields.len()));
    }

    let hash = fnv1a(seed.bytes());
    let mut plain = Vec::with_capacity(fields.len());
    for (field, text) in Field::ALL.into_iter().zip(fields) {
        // The library accepts a wildcard only outside a list.
        let text = text
            .split(',')
            .find(|token| ["*", "?"].contains(token))
            .unwrap_or(text);
        let tokens: Result<Vec<String>, ScheduleError> = text
            .split(',')
            .map(|token| substitute_token(token, field, hash))
            .collect();
        plain.push(tokens?.join(","));
    }
    Ok(plain.join(" "))
}

fn substitute_token(token: &str, field: Field, hash: u64) -> Result<String, ScheduleError> {
    let Some(rest) = token.strip_prefix('H') else {
        return Ok(token.replace('?', "*"));
    };

    let hashed = HashToken::parse(rest, field).ok_or_else(|| ScheduleError::Hash {
        field,
        token: token.to_owned(),
        min: *field.range().start(),
        max: *field.range().end(),
    })?;
    Ok(hashed.resolve(hash.rotate_right(field.rotation())))
}

/// A token of the form `H(from-to)/step`.
struct HashToken {
    from: u32,
    to: u32,
    step: Option<u32>,
}

impl HashToken {
    /// Parses the text after the `H`. `None` if it is malformed or outside the field's range.
    fn parse(mut text: &str, field: Field) -> Option<Self> {
        let allowed = field.range();
        let mut token = Self {
            from: *allowed.start(),
            to: *allowed.end(),
            step: None,
        };

        if let Some((range, step)) = text.split_once('/') {
            token.step = Some(step.parse().ok()?);
            text = range;
        }
        if !text.is_empty() {
            let (from, to) = text.strip_prefix('(')?.strip_suffix(')')?.split_once('-')?;
            token.from = from.parse().ok()?;
            token.to = to.parse().ok()?;
        }

        let is_valid = allowed.contains(&token.from)
            && allowed.contains(&token.to)
            && token.from <= token.to
            && token.step != Some(0);
        is_valid.then_some(token)
    }

    /// The token in standard cron syntax.
    fn resolve(&self, hash: u64) -> String {
        let size = self.to - self.from + 1;
        match self.step {
            Some(step) if step < size => format!("{}-{}/{step}", self.pick(hash, step), self.to),
            // A step that spans the range leaves one value.
            Some(_) | None => self.pick(hash, size).to_string(),
        }
    }

    /// One of the first `count` values of the range.
    fn pick(&self, hash: u64, count: u32) -> u32 {
        self.from + u32::try_from(hash % u64::from(count)).unwrap_or(0)
    }
}
