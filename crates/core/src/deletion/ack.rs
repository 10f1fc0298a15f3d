//! Parses the `allow-mass-deletion` annotation, with which a user approves held snapshot deletions up to a
//! timestamp (`docs/design/deletion.md#approval`).
//!
//! - An acknowledgement takes effect only once it is recorded in the repository's status.
//! - A future timestamp is clamped, so it covers only the deletions that were pending when it was first seen.
//! - A malformed or rejected value is reported and ignored. The caller rejects a future value that was clamped before
//!   or that the repository was created with; in a GitOps manifest it would approve every later deletion.
//!
//! The caller re-reads the annotation from the API server before it creates a delete Job.

use super::facts::{RecordedAcknowledgement, RepositoryFacts};
use super::plan::AcknowledgementChange;
use jiff::Timestamp;

/// The effect of an acknowledgement annotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acknowledgement {
    /// Deletions up to and including this time are approved.
    pub in_force: Option<Timestamp>,
    /// The required status update.
    pub change: AcknowledgementChange,
    /// The annotation is malformed or rejected.
    pub invalid: bool,
}

/// Compares the annotation with the recorded acknowledgement. `newest_pending` is the latest
/// `deletionTimestamp` among this repository object's Snapshots that count toward the threshold.
#[must_use]
pub fn read(
    repository: &RepositoryFacts,
    newest_pending: Option<Timestamp>,
    now: Timestamp,
) -> Acknowledgement {
    let recorded = repository.recorded_acknowledgement.as_ref();
    let absent = Acknowledgement {
        in_force: None,
        change: if recorded.is_some() {
            AcknowledgementChange::Forget
        } else {
            AcknowledgementChange::Keep
        },
        invalid: false,
    };
    let invalid = Acknowledgement {
        invalid: true,
        ..absent.clone()
    };

    let Some(value) = repository.acknowledgement.as_deref() else {
        return absent;
    };
    // Parse recorded values too: the operator never records a malformed value, so such a record is not
    // trusted.
    let Some(parsed) = parse(value) else {
        return invalid;
    };

    if let Some(record) = recorded
        && record.value == value
    {
        return Acknowledgement {
            in_force: Some(record.effective.min(parsed)),
            change: AcknowledgementChange::Keep,
            invalid: false,
        };
    }
    if repository.rejected_acknowledgement.as_deref() == Some(value) {
        return invalid;
    }

    // Whether a future value was used before is known only once the physical repository is.
    let effective = clamp(parsed, newest_pending, now);
    if !repository.connected && effective < parsed {
        return absent;
    }

    Acknowledgement {
        in_force: None,
        change: AcknowledgementChange::Record(RecordedAcknowledgement {
            value: value.to_owned(),
            effective,
            seen_at: now,
        }),
        invalid: false,
    }
}

/// Returns `min(value, max(now, newest_pending))`. Whichever clock is ahead, this can cover currently pending
/// deletions but not later ones.
#[must_use]
pub fn clamp(value: Timestamp, newest_pending: Option<Timestamp>, now: Timestamp) -> Timestamp {
    value.min(newest_pending.map_or(now, |newest| newest.max(now)))
}

/// The values in the status that must never be clamped again: a clamped one and a rejected one.
pub fn used_values(repository: &RepositoryFacts) -> impl Iterator<Item = Timestamp> {
    let recorded = repository.recorded_acknowledgement.as_ref();
    let clamped = recorded.and_then(|record| parse(&record.value).filter(|at| *at > record.effective));
    let rejected = repository.rejected_acknowledgement.as_deref().and_then(parse);
    clamped.into_iter().chain(rejected)
}

/// Parses exactly `YYYY-MM-DDTHH:MM:SS[.fraction](Z|±HH:MM)` (RFC 3339). A missing offset, a space or a
/// bracketed zone is rejected, because a guess could approve too much.
///
/// # Examples
///
/// ```
/// use holdfast_core::deletion::ack::parse;
///
/// assert!(parse("2026-01-02T03:04:05Z").is_some());
/// assert!(parse("2026-01-02T03:04:05").is_none());
/// assert!(parse("true").is_none());
/// ```
#[must_use]
pub fn parse(value: &str) -> Option<Timestamp> {
    const DATE_AND_TIME: &[u8] = b"dddd-dd-ddTdd:dd:dd";
    const NANOSECOND_DIGITS: usize = 9;

    let (head, rest) = value.as_bytes().split_at_checked(DATE_AND_TIME.len())?;
    if !has_shape(head, DATE_AND_TIME) {
        return None;
    }

    let offset = match rest.strip_prefix(b".") {
        None => rest,
        Some(fraction) => {
            let digits = fraction.iter().take_while(|byte| byte.is_ascii_digit()).count();
            if digits == 0 || digits > NANOSECOND_DIGITS {
                return None;
            }
            fraction.get(digits..)?
        }
    };
    let zulu = matches!(offset, b"Z" | b"z");
    let signed = matches!(offset.first(), Some(b'+' | b'-')) && has_shape(offset.get(1..)?, b"dd:dd");
    if !zulu && !signed {
        return None;
    }

    // The conventional "end of time" is one day beyond the range of `Timestamp`.
    value.replacen("9999-12-31", "9999-12-28", 1).parse().ok()
}

/// Whether `text` matches `pattern`, in which `d` stands for a digit and `T` matches either case.
fn has_shape(text: &[u8], pattern: &[u8]) -> bool {
    text.len() == pattern.len()
        && text.iter().zip(pattern).all(|(byte, expected)| match expected {
            b'd' => byte.is_ascii_digit(),
            b'T' => matches!(byte, b'T' | b't'),
            other => byte == other,
        })
}

/// Formats a timestamp for the annotation: UTC, whole seconds, `Z` suffix.
#[must_use]
pub fn render(time: Timestamp) -> String {
    time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}
