//! Estimates the space that a repository occupies now: its last measured size, plus what later backups added
//! (`docs/design/plugin.md#repository-size`).

use std::collections::BTreeMap;

use holdfast_api::repository::StoredSize;
use holdfast_api::snapshot::{Stats, Timing};
use holdfast_api::{DeletedSnapshot, Snapshot};
use jiff::{SignedDuration, Timestamp};

/// How long a measurement is usable. The estimate drifts, because it omits purged backups whose data is still stored.
const MAX_AGE: SignedDuration = SignedDuration::from_hours(7 * 24);

/// The end time and the new stored bytes of each backup, by the repository's unique ID and then by snapshot ID.
#[derive(Default)]
pub struct Growth(BTreeMap<String, BTreeMap<String, (Timestamp, i64)>>);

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

    fn add(&mut self, unique_id: &str, snapshot_id: &str, timing: &Timing, stats: Option<&Stats>) {
        if let Some(added) = timing.end_time.zip(stats.and_then(|stats| stats.bytes_new)) {
            let backups = self.0.entry(unique_id.to_owned()).or_default();
            backups.insert(snapshot_id.to_owned(), added);
        }
    }

    /// The estimated bytes in the repository that has this unique ID. `None` if its measurement is over a week old.
    pub fn estimate(&self, unique_id: &str, measured: StoredSize, now: Timestamp) -> Option<i64> {
        let since = measured
            .measured_at
            .filter(|at| now.duration_since(*at) <= MAX_AGE)?;
        let backups = self.0.get(unique_id).into_iter().flat_map(BTreeMap::values);
        let added = backups
            .filter(|(ended, _)| *ended >= since)
            .map(|(_, bytes)| *bytes);
        Some(added.fold(measured.bytes, i64::saturating_add))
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
        assert_eq!(growth.estimate("id-main", measured, now()), Some(54_320));
        assert_eq!(growth.estimate("id-other", measured, now()), Some(50_000));
        assert_eq!(growth.estimate("id-main", measured, now() + MAX_AGE), None);
    }
}
