//! Groups a namespace's stored backups by the action that would free their quota.
//!
//! Deleting data frees quota only if Holdfast can observe the deletion. Otherwise the advice includes a write-off.

use holdfast_api::names::STRATEGY_GROUP;
use holdfast_quota_core::inventory::Scope;
use holdfast_quota_core::{Reason, Record, SizeSource, State};
use serde::Serialize;

/// Maximum number of artifact names per suggestion. Two fit on one line with the command.
const MAX_NAMES: usize = 2;

/// An action that frees quota. Variant names appear in the JSON output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub enum Remedy {
    /// The driver has not confirmed a requested deletion yet.
    WaitForDriver,
    /// The driver's deletion failed or timed out.
    CheckDriver,
    /// No Backup references the data, and the driver will not delete it.
    DeleteBytes,
    /// The driver deletes the data when the Backup is deleted.
    DeleteBackups,
    /// The Backups and then the data must be deleted separately.
    DeleteBackupsAndBytes,
    /// No Backup references the data, and listings may not notice its deletion.
    DeleteBytesAndWriteOff,
    /// Backups reference the data, and its deletion may go unconfirmed.
    DeleteBackupsAndWriteOff,
    /// A directory whose contents current backups may need.
    ShortenRetention,
    /// Holdfast deletes the data when the Snapshot is deleted.
    DeleteSnapshots,
    /// The data is in a Holdfast repository, and no Snapshot manages it.
    DeleteFromRepository,
    /// Retention pruned the snapshot, and it expires from the recycle bin within a day.
    WaitForExpiry,
}

impl Remedy {
    const ALL: [Self; 11] = [
        Self::WaitForExpiry,
        Self::ShortenRetention,
        Self::WaitForDriver,
        Self::CheckDriver,
        Self::DeleteBytes,
        Self::DeleteBytesAndWriteOff,
        Self::DeleteBackups,
        Self::DeleteBackupsAndBytes,
        Self::DeleteBackupsAndWriteOff,
        Self::DeleteFromRepository,
        Self::DeleteSnapshots,
    ];

    fn message(self) -> &'static str {
        match self {
            Self::DeleteSnapshots => {
                "shorten the SnapshotPolicy's retention, or delete Snapshots that have deletionPolicy: Delete; \
                 quota is freed when the snapshots leave the recycle bin"
            }
            Self::WaitForExpiry => {
                "retention pruned these snapshots; their size counts until they leave the recycle bin, \
                 usually within a day, or until an approver runs `kubectl holdfast purge`"
            }
            Self::DeleteFromRepository => {
                "snapshots that are retained or in the recycle bin (see `kubectl holdfast deletions`): an \
                 approver can delete them now with `kubectl holdfast purge`; if their repository no \
                 longer exists, an administrator can run `kubectl holdfast quota write-off`"
            }
            Self::ShortenRetention => {
                "bucket directories with backup data and WAL that restores may need: shorten the driver's \
                 retention or prune with its tools; later listings free the quota"
            }
            Self::DeleteBytesAndWriteOff => {
                "no Backup references the data, and Holdfast may not detect its deletion: delete it with \
                 the driver's tools if it still exists, then exclude the data from the quota with \
                 `kubectl holdfast quota write-off`"
            }
            Self::DeleteBackupsAndWriteOff => {
                "Holdfast may not detect the deletion of this data: delete the Backups, delete any \
                 remaining data with the driver's tools, then exclude the data from the quota with \
                 `kubectl holdfast quota write-off`"
            }
            Self::WaitForDriver => {
                "the backup driver is deleting the data; quota is freed once the deletion is confirmed"
            }
            Self::CheckDriver => {
                "the backup driver failed to delete the data or did not confirm the deletion: check the \
                 driver, delete the data, then exclude the data from the quota with `kubectl holdfast \
                 quota write-off`"
            }
            Self::DeleteBytes => {
                "the Backups are deleted but the driver keeps their data: delete the data from the bucket \
                 (quota is freed after two complete listings; freeing a large amount needs approval), or \
                 exclude the data from the quota with `kubectl holdfast quota write-off`"
            }
            Self::DeleteBackups => "delete the Backups; the backup driver then deletes their data",
            Self::DeleteBackupsAndBytes => {
                "delete the Backups, then their data in the bucket; with this driver, deleting \
                 Backups alone frees no quota"
            }
        }
    }

    /// The action that frees this record's quota; `None` if it is uncharged or cannot be freed.
    /// `stores` are the BackupStores that the user can read.
    pub fn of(record: &Record, stores: &[Scope]) -> Option<Self> {
        let covered = record.listing.is_some() || stores.iter().any(|store| store.covers(record));
        // A backup that is matched by time still counts while WAL or other backups from that time remain.
        let listed = record.size.source != SizeSource::Prefix && covered;
        let driver_deletes = record.capabilities.unwrap_or_default().deletes_data;
        // Velero is the only driver whose deletion results the operator watches.
        let is_velero = record
            .subject
            .strategy()
            .is_some_and(|strategy| strategy.group == STRATEGY_GROUP && strategy.kind == "Velero");
        let observable = listed || (is_velero && driver_deletes);
        let purge_failed = matches!(record.reason, Reason::PurgeFailed | Reason::PurgeUnconfirmed);
        match record.state {
            State::Attributed if record.is_snapshot() => Some(Self::DeleteSnapshots),
            State::Retained if record.reason == Reason::SnapshotPruned => Some(Self::WaitForExpiry),
            State::Retained if record.is_snapshot() => Some(Self::DeleteFromRepository),
            State::Retained if record.is_prefix() => Some(Self::ShortenRetention),
            State::PendingPurge if observable => Some(Self::WaitForDriver),
            State::Retained if purge_failed => Some(Self::CheckDriver),
            State::Retained if listed => Some(Self::DeleteBytes),
            State::PendingPurge | State::Retained => Some(Self::DeleteBytesAndWriteOff),
            State::Attributed if driver_deletes && observable => Some(Self::DeleteBackups),
            State::Attributed if listed => Some(Self::DeleteBackupsAndBytes),
            State::Attributed => Some(Self::DeleteBackupsAndWriteOff),
            State::InFlight | State::Released | State::WrittenOff | State::Unknown => None,
        }
    }
}

/// The quota that one action would free.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Suggestion {
    /// The action.
    pub remedy: Remedy,
    /// Number of artifacts.
    pub artifacts: u64,
    /// Sum of the known sizes in bytes.
    pub bytes: i64,
    /// Number of artifacts of unknown size.
    pub unreported: u64,
    /// Instructions for the user.
    pub instructions: &'static str,
    /// Names of the largest artifacts.
    pub names: Vec<String>,
}

/// Groups records by the action that frees them, least disruptive first.
pub fn suggestions<'a>(
    records: impl Iterator<Item = &'a Record> + Clone,
    stores: &[Scope],
) -> Vec<Suggestion> {
    let mut suggestions = Vec::new();
    for remedy in Remedy::ALL {
        let mut matching: Vec<&Record> = records
            .clone()
            .filter(|record| Remedy::of(record, stores) == Some(remedy))
            .collect();
        if matching.is_empty() {
            continue;
        }
        super::report::largest_first(&mut matching);
        let known = matching.iter().filter_map(|record| record.size.bytes);
        suggestions.push(Suggestion {
            remedy,
            artifacts: count(matching.len()),
            bytes: known.fold(0_i64, i64::saturating_add),
            unreported: count(
                matching
                    .iter()
                    .filter(|record| record.size.bytes.is_none())
                    .count(),
            ),
            instructions: remedy.message(),
            names: matching
                .iter()
                .take(MAX_NAMES)
                .map(|record| record.name.clone())
                .collect(),
        });
    }
    suggestions
}

/// Converts a length to the output's integer type.
pub fn count(number: usize) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}
