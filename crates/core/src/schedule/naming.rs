//! Generates the names of scheduled Snapshots.
//!
//! Names are deterministic, which makes creation idempotent, and at most 63 characters, because the backup
//! Job uses them too.

use crate::hash::fnv1a;
use crate::jobs::MAX_NAME;
use jiff::{Timestamp, tz::TimeZone};

/// `<schedule>-<YYYYmmddHHMMSS>` in UTC. A long schedule name is truncated and given a hash suffix to stay
/// unique.
#[must_use]
pub fn snapshot_name(schedule: &str, slot: Timestamp) -> String {
    let time = time_of(slot);
    let max_len = MAX_NAME - 1 - time.len();
    if schedule.len() <= max_len {
        return format!("{schedule}-{time}");
    }
    with_hash(schedule, schedule, &time)
}

/// `<schedule>-<policy>-<hash>-<YYYYmmddHHMMSS>` for a policy matched by a selector, truncated before the
/// hash.
#[must_use]
pub fn selected_name(schedule: &str, policy: &str, slot: Timestamp) -> String {
    // Names cannot contain a slash, so the hash input is unambiguous.
    let full_name = format!("{schedule}/{policy}");
    with_hash(&format!("{schedule}-{policy}"), &full_name, &time_of(slot))
}

/// `<prefix>-<hash>-<YYYYmmddHHMMSS>` for one of several Snapshots of a run. `id` must be unique within the run.
#[must_use]
pub fn target_name(prefix: &str, id: &str, slot: Timestamp) -> String {
    with_hash(prefix, id, &time_of(slot))
}

fn time_of(slot: Timestamp) -> String {
    let time = TimeZone::UTC.to_datetime(slot);
    time.strftime("%Y%m%d%H%M%S").to_string()
}

/// Truncates `prefix` and appends a hash of `full_name` and the time.
fn with_hash(prefix: &str, full_name: &str, time: &str) -> String {
    let tag = format!("{:08x}", fnv1a(full_name.bytes()) & 0xffff_ffff);
    // Object names are ASCII; filtering keeps the length limit valid for any input.
    let truncated: String = prefix
        .chars()
        .filter(char::is_ascii)
        .take(MAX_NAME - 2 - time.len() - tag.len())
        .collect();
    format!("{}-{tag}-{time}", truncated.trim_end_matches(['-', '.']))
}
