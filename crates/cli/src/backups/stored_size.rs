//! Estimates the space that a repository occupies now: its last measured size, plus what later backups added.

use std::collections::BTreeMap;

use holdfast_api::repository::StoredSize;
use holdfast_api::snapshot::{Stats, Timing};
use holdfast_api::{DeletedSnapshot, Snapshot};
use holdfast_protocol::ids::{RepositoryId, SnapshotId};
use jiff::{SignedDuration, Timestamp};

/// How long a measurement is usable. The estimate drifts, because it omits purged backups whose data is still stored.
const MAX_AGE: SignedDuration = SignedDuration::from_hours(7 * 24);

/// What each backup added, by the repository's unique ID and then by snapshot ID.
#[derive(Default)]
pub struct Growth(BTreeMap<RepositoryId, BTreeMap<SnapshotId, Addition>>);

/// The data that one backup added to its repository.
struct Addition {
    ended_at: Timestamp,
    /// The new stored bytes, if known.
    bytes: Option<i64>,
}

impl Growth {
    /// Collects the backups whose data exists, including those in the recycle bin.
    pub fn new(snapshots: &[Snapshot], binned: &[DeletedSnapshot]) -> Self {
        let mut this = Self::default();

        for status in snapshots.iter().flat_map(|snapshot| &snapshot.status) {
            if let Some(unique_id) = status.resolved.as_ref().and_then(|r| r.unique_id.as_ref())
                && let Some(stored) = &status.snapshot
                && let Some(timing) = &status.timing
            {
                this.add(
                    unique_id,
                    &stored.kopia_snapshot_id,
                    timing,
                    status.stats.as_ref(),
                );
            }
        }

        for stored in binned.iter().map(|entry| &entry.spec.snapshot) {
            this.add(
                &stored.unique_id,
                &stored.id,
                &stored.timing,
                stored.stats.as_ref(),
            );
        }

        this
    }

    fn add(
        &mut self,
        unique_id: &RepositoryId,
        snapshot_id: &SnapshotId,
        timing: &Timing,
        stats: Option<&Stats>,
    ) {
        let Some(ended_at) = timing.end_time else {
            return;
        };

        let backups = self.0.entry(unique_id.to_owned()).or_default();
        let addition = backups.entry(snapshot_id.to_owned()).or_insert(Addition {
            ended_at,
            bytes: None,
        });
        addition.bytes = addition.bytes.or(stats.and_then(|stats| stats.bytes_new));
    }

    /// The estimated bytes in the repository that has this unique ID. `None` if its measurement is over a week old, or if
    /// it was empty then and the size of a later backup is unknown, as that of a discovered one is.
    pub fn estimate(&self, unique_id: &RepositoryId, measured: StoredSize, now: Timestamp) -> Option<i64> {
        let since = measured
            .measured_at
            .filter(|at| now.duration_since(*at) <= MAX_AGE)?;

        let backups = self.0.get(unique_id).into_iter().flat_map(BTreeMap::values);
        let mut total = measured.bytes;
        for addition in backups.filter(|addition| addition.ended_at >= since) {
            if addition.bytes.is_none() && measured.bytes == 0 {
                return None;
            }
            total = total.saturating_add(addition.bytes.unwrap_or(0));
        }
        Some(total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{entry, now, snapshot};
    use serde_json::{Value, json};

    #[test]
    fn backups_after_the_measurement_count_once_also_in_the_recycle_bin() {
        let set = |fields: &mut Value, day: u8, bytes: i64| {
            fields["timing"]["endTime"] = json!(format!("2026-01-0{day}T00:00:00Z"));
            fields["stats"]["bytesNew"] = json!(bytes);
        };
        let live = [("measured", 1, 1), ("later", 3, 20), ("both", 3, 300)]
            .map(|(name, day, bytes)| snapshot(name, |s| set(&mut s["status"], day, bytes)));
        let binned = [("both", 300), ("pruned", 4_000)]
            .map(|(name, bytes)| entry(name, 1, |e| set(&mut e["spec"]["snapshot"], 3, bytes)));
        let measured = StoredSize {
            bytes: 50_000,
            measured_at: "2026-01-02T00:00:00Z".parse().ok(),
        };
        let growth = Growth::new(&live, &binned);
        assert_eq!(growth.estimate(&"id-main".into(), measured, now()), Some(54_320));
        assert_eq!(growth.estimate(&"id-other".into(), measured, now()), Some(50_000));
        assert_eq!(
            growth.estimate(&"id-main".into(), measured, now() + MAX_AGE),
            None
        );

        let discovered = snapshot("found", |s| s["status"]["timing"]["endTime"] = json!(now()));
        let empty = StoredSize { bytes: 0, ..measured };
        assert_eq!(
            Growth::new(&[discovered], &[]).estimate(&"id-main".into(), empty, now()),
            None
        );
    }
}
