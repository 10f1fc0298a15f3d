//! Detects Snapshot objects that a GitOps controller recreates after retention pruned them.
//!
//! Running such a backup would make retention prune another Snapshot, which would be recreated too, in an
//! endless loop. Names are recorded before pruning and kept for [`RECORD_TTL`], up to [`MAX_RECORDS`].
//! Callers omit scheduled Snapshots, which are not in Git.

use jiff::{SignedDuration, Timestamp};

/// How long a name is recorded. GitOps controllers recreate within minutes; a user reusing a name takes
/// longer.
pub const RECORD_TTL: SignedDuration = SignedDuration::from_hours(24);

/// Maximum number of recorded names.
pub const MAX_RECORDS: usize = 200;

/// How long before its prune a recreated object can seem to have been created. `creationTimestamp` is truncated and
/// comes from another clock.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(10);

/// A name that retention pruned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pruned {
    /// Name of the Snapshot.
    pub name: String,
    /// When the Snapshot was pruned.
    pub at: Timestamp,
}

/// Returns when `name` was pruned, if an object created at `created_at` counts as its recreation.
#[must_use]
pub fn pruned_at(records: &[Pruned], name: &str, created_at: Timestamp) -> Option<Timestamp> {
    let matching = records.iter().filter(|record| record.name == name);
    let at = matching.map(|record| record.at).max()?;

    let age = created_at.duration_since(at);
    (age < RECORD_TTL && age > -MAX_CLOCK_SKEW).then_some(at)
}

/// Returns the unexpired records plus the names in `pruning`, newest last.
#[must_use]
pub fn record_prunes(known: &[Pruned], pruning: &[String], now: Timestamp) -> Vec<Pruned> {
    let mut all: Vec<Pruned> = known
        .iter()
        .filter(|record| is_fresh(record, now))
        .cloned()
        .collect();

    let skip = pruning.len().saturating_sub(MAX_RECORDS);
    let new: Vec<&String> = pruning
        .iter()
        .skip(skip)
        .filter(|name| all.iter().all(|record| record.name != **name))
        .collect();
    all.extend(new.into_iter().map(|name| Pruned {
        name: name.clone(),
        at: now,
    }));

    // Evict the oldest records, but never a name that is being pruned.
    let mut surplus = all.len().saturating_sub(MAX_RECORDS);
    all.retain(|record| {
        let evict = surplus > 0 && !pruning.contains(&record.name);
        if evict {
            surplus -= 1;
        }
        !evict
    });

    all
}

fn is_fresh(record: &Pruned, now: Timestamp) -> bool {
    now.duration_since(record.at) < RECORD_TTL
}
