//! Decides what a backup and a restore record (`docs/design/history.md#giving-up-data`).
//!
//! Neither needs a complete list of backups. A backup that is not listed is not given up by a restore, so it can only
//! show as a loss later.

use super::lineages::{GivenUp, is_comparable};
use super::provenance::MAX_GIVEN_UP;
use super::{AcceptedDatabases, History, Lineage, Provenance, Restored};
use crate::retention::shrink::shrank;
use jiff::Timestamp;
use std::cmp::Reverse;
use std::collections::BTreeMap;

impl History {
    /// The record for a new backup of the volume. It repeats what earlier backups gave up, because retention prunes
    /// those. `None` without a volume.
    #[must_use]
    pub fn record_backup(&self) -> Option<Provenance> {
        let volume = self.volume.as_ref()?;
        let mut given_up = self.given_up.clone();
        let size_varies_on = self.size_varies().cloned();
        if size_varies_on.is_some() {
            given_up.add(&self.current.id, Timestamp::MAX);
        } else if let Some(time) = self.end_of_harmless_drop() {
            given_up.add(&self.current.id, time);
        }

        let is_unknown = volume.provenance.lineage.is_none() && self.current == Lineage::unrecorded();
        Some(Provenance {
            lineage: (!is_unknown).then(|| self.current.clone()),
            accepted_before: given_up.accepted_before,
            size_varies_on,
            inconsistency_accepted_on: self
                .labelled(
                    |volume| volume.accepts_inconsistency,
                    |record| &record.inconsistency_accepted_on,
                )
                .cloned(),
            accepted_databases: self.accepted_databases(),
            given_up: latest(given_up),
            ..volume.provenance.clone()
        })
    }

    /// The UID of the PVC that names accepted databases, and their names. A later PVC inherits them as it does a label.
    #[must_use]
    pub fn accepted_databases(&self) -> Option<(String, AcceptedDatabases)> {
        let volume = self.volume.as_ref()?;
        let own = &volume.provenance.pvc_uid;
        if let Some(names) = &volume.accepted_databases {
            return Some((own.clone(), names.clone()));
        }
        let recorded = self.newest()?.provenance.as_ref()?.accepted_databases.clone();
        recorded.filter(|(uid, _)| uid != own)
    }

    /// The record for the volume after a whole restore of a backup, whose own record is `source`. `overwrites` is false
    /// if the restore created the volume. `None` without a volume.
    #[must_use]
    pub fn record_restore(
        &self,
        restored: Restored,
        source: Option<&Provenance>,
        overwrites: bool,
    ) -> Option<Provenance> {
        let volume = self.volume.as_ref()?;
        let lineage = self.lineage_of_backup(restored.backup_started_at, source);
        let id = &lineage.as_ref().unwrap_or(&self.current).id;
        let returns_lost_data = self.losses.iter().any(|loss| loss.lineage_id == *id);
        // A restore of data that was itself replaced is an undo, which opens the loss again.
        let discards_files = overwrites && self.replaced_at(id).is_none();

        let mut given_up = self.given_up.clone();
        if *id != self.current.id && (returns_lost_data || discards_files) {
            given_up.add(&self.current.id, restored.at);
        }

        Some(Provenance {
            lineage,
            restored: Some(restored),
            given_up: latest(given_up),
            ..volume.provenance.clone()
        })
    }

    /// When a restore gave up all backups of a lineage that is not the current one.
    pub(super) fn replaced_at(&self, lineage_id: &str) -> Option<Timestamp> {
        let time = *self.given_up.by_lineage.get(lineage_id)?;
        let newest = self
            .lineage(lineage_id)
            .and_then(|lineage| lineage.backups.last());

        let is_replaced =
            lineage_id != self.current.id && newest.is_none_or(|backup| backup.started_at < time);
        is_replaced.then_some(time)
    }

    /// The lineage of a backup that may be unlisted, a safety backup, or of another PVC.
    fn lineage_of_backup(&self, started_at: Timestamp, source: Option<&Provenance>) -> Option<Lineage> {
        let pvc_uid = source.map(|record| &record.pvc_uid);
        let listed = self.lineages.iter().find(|lineage| {
            lineage.backups.iter().any(|backup| {
                backup.started_at == started_at
                    && backup.provenance.as_ref().map(|record| &record.pvc_uid) == pvc_uid
            })
        });

        match (listed, source) {
            (Some(listed), _) => Some(listed.lineage.clone()),
            (None, Some(record)) => record.lineage.clone(),
            (None, None) => Some(Lineage::unrecorded()),
        }
    }

    /// The start of the newest good backup, if an earlier one is ten times as large and yet no loss. For example, a volume
    /// that shrank slowly would seem to have dropped once retention has pruned the backups in between.
    fn end_of_harmless_drop(&self) -> Option<Timestamp> {
        let lineage = self.lineage(&self.current.id)?;
        let good = self.newest_wanted()?;
        let bytes = good.bytes?;

        let has_larger = lineage.backups.iter().any(|old| {
            is_comparable(old, good)
                && !lineage.is_given_up(old)
                && old.bytes.is_some_and(|old| shrank(old, bytes))
        });
        let has_loss = self.losses.iter().any(|loss| loss.lineage_id == self.current.id);
        (has_larger && !has_loss).then_some(good.started_at)
    }
}

/// The entries that fit in a record.
fn latest(given_up: GivenUp) -> BTreeMap<String, Timestamp> {
    let mut entries: Vec<_> = given_up.by_lineage.into_iter().collect();
    entries.sort_by_key(|(_, time)| Reverse(*time));
    entries.into_iter().take(MAX_GIVEN_UP).collect()
}
