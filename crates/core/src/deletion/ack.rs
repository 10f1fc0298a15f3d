//! Parses the `allow-mass-deletion` annotation, with which a user approves held snapshot deletions up to a
//! timestamp (`docs/design.md` 3.4).
//!
//! - An acknowledgement takes effect only once it is recorded in the repository's status.
//! - A timestamp slightly in the future is clamped, so it covers only deletions that were pending when first
//!   seen.
//! - An invalid timestamp, or one beyond clock skew, is reported and ignored until the annotation changes. In
//!   a GitOps manifest it would otherwise approve all future deletions.
//!
//! The caller re-reads the annotation from the API server before it creates a delete Job.

use super::facts::{RecordedAcknowledgement, RepositoryFacts};
use super::plan::AcknowledgementChange;
use jiff::{SignedDuration, Timestamp};

/// Maximum tolerated clock skew of an acknowledgement.
pub const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(5);

/// The effect of an acknowledgement annotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acknowledgement {
    /// Deletions up to and including this time are approved.
    pub in_force: Option<Timestamp>,
    /// The required status update.
    pub change: AcknowledgementChange,
    /// The annotation is malformed or too far in the future.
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
    let without = |invalid| Acknowledgement {
        in_force: None,
        change: if recorded.is_some() {
            AcknowledgementChange::Forget
        } else {
            AcknowledgementChange::Keep
        },
        invalid,
    };
    let Some(value) = repository.acknowledgement.as_deref() else {
        return without(false);
    };
    // Parse recorded values too: the operator never records a malformed value, so such a record is not
    // trusted.
    let Some(parsed) = parse(value) else {
        return without(true);
    };
    match recorded {
        Some(record) if record.value == value => Acknowledgement {
            in_force: Some(record.effective.min(parsed)),
            change: AcknowledgementChange::Keep,
            invalid: false,
        },
        Some(_) | None
            if is_ahead(parsed, newest_pending, now)
                || repository.rejected_acknowledgement.as_deref() == Some(value) =>
        {
            without(true)
        }
        Some(_) | None => Acknowledgement {
            in_force: None,
            change: AcknowledgementChange::Record(RecordedAcknowledgement {
                value: value.to_owned(),
                effective: clamp(parsed, newest_pending, now),
                seen_at: now,
            }),
            invalid: false,
        },
    }
}

/// Returns `min(value, max(now, newest_pending))`. Whichever clock is ahead, this can cover currently pending
/// deletions but not later ones.
#[must_use]
pub fn clamp(value: Timestamp, newest_pending: Option<Timestamp>, now: Timestamp) -> Timestamp {
    value.min(newest_pending.map_or(now, |newest| newest.max(now)))
}

/// Whether `value` is further in the future than clock skew explains.
#[must_use]
pub fn is_ahead(value: Timestamp, newest_pending: Option<Timestamp>, now: Timestamp) -> bool {
    value.duration_since(clamp(value, newest_pending, now)) > MAX_CLOCK_SKEW
}

/// Parses exactly `YYYY-MM-DDTHH:MM:SS[.fraction](Z|±HH:MM)` (RFC 3339). A missing offset, a space or a
/// bracketed zone is rejected, because a guess could approve too much.
#[must_use]
pub fn parse(value: &str) -> Option<Timestamp> {
    let bytes = value.as_bytes();
    let (head, rest) = (bytes.get(..19)?, bytes.get(19..)?);
    let pattern = b"dddd-dd-ddTdd:dd:dd";
    let matches = |text: &[u8], pattern: &[u8]| {
        text.len() == pattern.len()
            && text.iter().zip(pattern).all(|(byte, want)| match want {
                b'd' => byte.is_ascii_digit(),
                b'T' => matches!(byte, b'T' | b't'),
                other => byte == other,
            })
    };
    if !matches(head, pattern) {
        return None;
    }
    let offset = match rest.strip_prefix(b".") {
        None => rest,
        Some(fraction) => {
            let digits = fraction.iter().take_while(|byte| byte.is_ascii_digit()).count();
            if digits == 0 || digits > 9 {
                return None;
            }
            fraction.get(digits..)?
        }
    };
    let zulu = matches!(offset, b"Z" | b"z");
    let signed = matches!(offset.first(), Some(b'+' | b'-')) && matches(offset.get(1..)?, b"dd:dd");
    if zulu || signed { value.parse().ok() } else { None }
}

/// Formats a timestamp for the annotation: UTC, whole seconds, `Z` suffix.
#[must_use]
pub fn render(time: Timestamp) -> String {
    time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}
