//! Groups a PVC's backups by lineage, and applies the size rule within each (`docs/design/history.md#losses`).

use super::{Backup, Lineage, Provenance, Restored, Sizes, Volume};
use crate::retention::shrink::{self, SizeHistory, has_recovered};
use jiff::Timestamp;
use std::collections::BTreeMap;

/// The data that was given up, according to any backup, the volume or a user. Data is given up when a user accepts its
/// loss or replaces it with a restore (`docs/design/history.md#giving-up-data`).
#[derive(Debug, Clone)]
pub(super) struct GivenUp {
    /// See [`Provenance::given_up`].
    pub by_lineage: BTreeMap<String, Timestamp>,
    /// See [`Provenance::accepted_before`].
    pub accepted_before: Option<Timestamp>,
}

impl GivenUp {
    pub fn collect(backups: &[Backup], volume: Option<&Volume>, accepted_before: Option<Timestamp>) -> Self {
        let by_lineage = volume
            .map(|volume| volume.provenance.given_up.clone())
            .unwrap_or_default();
        let mut all = Self {
            by_lineage,
            accepted_before,
        };

        for backup in backups {
            let Some(record) = &backup.provenance else {
                continue;
            };

            // A backup can give up only earlier ones, so a forged time hides no later loss.
            let accepted = record.accepted_before.map(|time| time.min(backup.started_at));
            all.accepted_before = all.accepted_before.max(accepted);
            for (id, &before) in &record.given_up {
                all.add(id, before.min(backup.started_at));
            }
        }

        all
    }

    pub fn add(&mut self, lineage_id: &str, before: Timestamp) {
        let time = self.by_lineage.entry(lineage_id.to_owned()).or_insert(before);
        *time = before.max(*time);
    }
}

/// The backups of one lineage.
#[derive(Debug, Clone)]
pub(super) struct LineageBackups {
    pub lineage: Lineage,
    /// Oldest first, and never empty.
    pub backups: Vec<Backup>,
    /// What retention has stored.
    pub sizes: SizeHistory,
    /// The last restore of a backup of this lineage.
    restored: Option<Restored>,
    /// The backups that started before this time were given up, unless they were restored since.
    pub given_up_before: Option<Timestamp>,
}

/// The result of [`group`].
pub(super) struct Grouped {
    /// In the order of their newest backups.
    pub lineages: Vec<LineageBackups>,
    /// The lineage of the volume or, without one, of the newest backup.
    pub current: Lineage,
}

/// What a backup or the volume records.
struct Record<'a> {
    /// The start of the backup. The volume is later than every backup.
    time: Timestamp,
    provenance: Option<&'a Provenance>,
}

/// Groups the backups, which must be oldest first. Adds a lineage that a rebound volume replaced to `given_up`.
pub(super) fn group(
    backups: Vec<Backup>,
    volume: Option<&Volume>,
    given_up: &mut GivenUp,
    mut sizes: Sizes,
) -> Grouped {
    let of_backups = backups.iter().map(|backup| Record {
        time: backup.started_at,
        provenance: backup.provenance.as_ref(),
    });
    let of_volume = volume.map(|volume| Record {
        time: Timestamp::MAX,
        provenance: Some(&volume.provenance),
    });
    let records: Vec<_> = of_backups.chain(of_volume).collect();
    let assigned = assign(&records);
    let current = assigned.last().cloned().unwrap_or_else(Lineage::unrecorded);

    // If a backup already records what the rebinding gave up, that record counts: retention may have pruned the lineage.
    if let Some(volume) = volume
        && given_up
            .by_lineage
            .values()
            .all(|time| *time != volume.created_at)
        && let Some(lineage) = replaced_by_rebinding(&backups, &assigned, volume)
    {
        given_up.add(&lineage.id, volume.created_at);
    }

    let mut restores = BTreeMap::new();
    for (record, lineage) in records.iter().zip(&assigned) {
        if let Some(restored) = record.provenance.and_then(|provenance| provenance.restored) {
            restores.insert(&lineage.id, restored);
        }
    }

    let mut groups = BTreeMap::new();
    for (backup, lineage) in backups.into_iter().zip(&assigned) {
        let id = &lineage.id;
        let group = groups.entry(id).or_insert_with(|| LineageBackups {
            lineage: lineage.clone(),
            backups: Vec::new(),
            sizes: sizes.remove(id).unwrap_or_default(),
            restored: restores.get(id).copied(),
            given_up_before: given_up.accepted_before.max(given_up.by_lineage.get(id).copied()),
        });
        group.backups.push(backup);
    }

    let mut lineages: Vec<_> = groups.into_values().collect();
    lineages.sort_by_key(|group| group.backups.last().map(|backup| backup.started_at));
    Grouped { lineages, current }
}

/// The last lineage that the PVC had before its present volume was bound to it again, which counts as a restore.
/// `assigned` has the lineage of each backup, and then that of the volume.
fn replaced_by_rebinding<'a>(
    backups: &[Backup],
    assigned: &'a [Lineage],
    volume: &Volume,
) -> Option<&'a Lineage> {
    if volume
        .provenance
        .restored
        .is_some_and(|restored| restored.at >= volume.created_at)
    {
        return None;
    }

    let current = &assigned[backups.len()];
    let earlier = &assigned[..backups.partition_point(|backup| backup.started_at < volume.created_at)];
    let last_held = earlier.iter().rposition(|lineage| lineage.id == current.id)?;
    earlier[last_held + 1..].last()
}

/// Returns the lineage of each record. The records are in the order of their times.
fn assign(records: &[Record<'_>]) -> Vec<Lineage> {
    // Only a restore changes the lineage of a volume, even under another PVC.
    let mut by_uid = BTreeMap::new();
    let mut lineages: Vec<Option<&Lineage>> = Vec::new();
    for record in records {
        let Some(provenance) = record.provenance else {
            lineages.push(None);
            continue;
        };

        let lineage = match provenance.uids().find_map(|uid| by_uid.get(uid).copied()) {
            Some(earlier) if provenance.starts_lineage() => earlier,
            Some(_) | None => provenance.lineage.as_ref(),
        };
        by_uid.extend(provenance.uids().map(|uid| (uid, lineage)));
        lineages.push(lineage);
    }

    // A record without lineage belongs to the next one if that had begun, and otherwise to the previous one.
    let mut next: Option<&Lineage> = None;
    for (lineage, record) in lineages.iter_mut().zip(records).rev() {
        next = lineage.or(next.filter(|next| next.began_at <= record.time));
        *lineage = next;
    }

    let unrecorded = Lineage::unrecorded();
    let mut previous = &unrecorded;
    let mut assigned = Vec::new();
    for lineage in lineages {
        previous = lineage.unwrap_or(previous);
        assigned.push(previous.clone());
    }

    assigned
}

impl LineageBackups {
    /// Whether the backup's data was given up. Data that was restored afterwards can be lost again.
    pub fn is_given_up(&self, backup: &Backup) -> bool {
        self.given_up_before
            .is_some_and(|time| self.last_seen(backup) < time)
    }

    /// When the PVC last had the backup's data for certain: at its start, or at a later restore.
    pub fn last_seen(&self, backup: &Backup) -> Timestamp {
        match self.restored {
            Some(restored) if restored.backup_started_at <= backup.started_at => {
                restored.at.max(backup.started_at)
            }
            Some(_) | None => backup.started_at,
        }
    }

    /// The newest backup that is not empty.
    pub fn last_with_data(&self) -> Option<&Backup> {
        self.backups.iter().rfind(|backup| backup.bytes != Some(0))
    }

    /// The last backup before each drop in size that was neither regained nor given up, oldest first.
    pub fn before_drops(&self, now: Timestamp) -> Vec<&Backup> {
        let Some(newest) = self.backups.last() else {
            return Vec::new();
        };

        // A backup that was given up must not take the exemption of a later one that is a little smaller.
        let is_counted = |backup: &Backup| is_comparable(backup, newest) && !self.is_given_up(backup);
        let series = self.backups.iter().filter(|backup| is_counted(backup));

        // Retention may not have seen the newest backups yet, and never sees those without a policy.
        let mut sizes = self.sizes.clone();
        if series.clone().any(|backup| backup.series != newest.series) {
            // The stored sizes begin at the rename, so the rule starts again from the oldest backup.
            sizes.recent.clear();
        }
        sizes.update(series.clone().filter_map(sized).collect(), now);

        // A pruned backup counts too, so that adopting it again changes no loss.
        let larger = sizes
            .drops()
            .filter(|exemption| exemption.recovered_at.is_none())
            .map(|exemption| self.listed_or_pruned(&exemption.backup, &newest.series))
            .filter(|old| {
                is_counted(old) && !is_as_large(newest.bytes, old.bytes) && !self.was_rolled_back(old, newest)
            });

        // The size rule exempts the largest backup. A later one of a similar size has newer data.
        let mut lost: Vec<_> = larger
            .filter_map(|old| {
                let mut later = series
                    .clone()
                    .filter(|backup| backup.started_at >= old.started_at);
                later.rfind(|backup| is_as_large(backup.bytes, old.bytes))
            })
            .collect();
        lost.sort_by_key(|backup| backup.started_at);
        lost
    }

    /// The backup whose size was stored. If it no longer exists, the result has only its size, its time and `series`.
    pub fn listed_or_pruned(&self, stored: &shrink::Backup, series: &str) -> Backup {
        let listed = self.backups.iter().find(|backup| backup.id == stored.id);
        listed.cloned().unwrap_or_else(|| Backup {
            series: series.to_owned(),
            started_at: stored.ended_at,
            bytes: Some(stored.bytes),
            ..Backup::default()
        })
    }

    /// Whether `newest` is smaller than `old` because a user restored an earlier, smaller backup.
    fn was_rolled_back(&self, old: &Backup, newest: &Backup) -> bool {
        self.restored.is_some_and(|restored| {
            (old.started_at..=newest.started_at).contains(&restored.at)
                && restored.backup_started_at <= old.started_at
                && is_as_large(newest.bytes, restored.bytes)
        })
    }
}

/// Whether the sizes of two backups can be compared: they are of one series, or their policies excluded the same files.
pub(super) fn is_comparable(a: &Backup, b: &Backup) -> bool {
    let [of_a, of_b] = [a, b].map(|backup| backup.provenance.as_ref()?.files_digest.as_ref());
    a.series == b.series || (of_a.is_some() && of_a == of_b)
}

/// Converts a backup of known size for the size rule.
pub(super) fn sized(backup: &Backup) -> Option<shrink::Backup> {
    Some(shrink::Backup {
        id: backup.id.clone(),
        ended_at: backup.ended_at,
        bytes: backup.bytes?,
    })
}

/// Whether both sizes are known, and `new` is at least half of `old`.
pub(super) fn is_as_large(new: Option<u64>, old: Option<u64>) -> bool {
    old.zip(new).is_some_and(|(old, new)| has_recovered(old, new))
}
