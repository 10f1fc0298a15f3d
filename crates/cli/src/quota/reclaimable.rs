//! Groups a namespace's stored backups by the action that would free their quota.
//!
//! Deleting a Backup is suggested as sufficient only if its driver also deletes the data.

use holdfast_core::quota::{Deletion, Reason, Record, State};
use serde::Serialize;

/// Maximum number of artifact names per suggestion.
const MAX_NAMES: usize = 3;

/// An action that frees quota. Variant names appear in the JSON output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub enum Remedy {
    /// The driver has not confirmed a requested deletion yet.
    WaitForDriver,
    /// The driver's deletion failed or timed out.
    LookAtDriver,
    /// No Backup references the data, and the driver will not delete it.
    DeleteBytes,
    /// The driver deletes the data when the Backup is deleted.
    DeleteBackups,
    /// The Backups and then the data must be deleted separately.
    DeleteBackupsAndBytes,
}

impl Remedy {
    const ALL: [Self; 5] = [
        Self::WaitForDriver,
        Self::LookAtDriver,
        Self::DeleteBytes,
        Self::DeleteBackups,
        Self::DeleteBackupsAndBytes,
    ];

    fn message(self) -> &'static str {
        match self {
            Self::WaitForDriver => {
                "the backup driver is deleting the data; quota is freed when the driver confirms the \
                 deletion"
            }
            Self::LookAtDriver => {
                "the backup driver failed to delete the data or did not confirm the deletion: check \
                 the driver, delete the data, then write the artifacts off"
            }
            Self::DeleteBytes => {
                "the Backups are deleted but the driver keeps their data: delete the data from the \
                 bucket (quota is freed after two complete listings), or write the artifacts off"
            }
            Self::DeleteBackups => "delete the Backups; the backup driver then deletes their data",
            Self::DeleteBackupsAndBytes => {
                "delete the Backups, then their data in the bucket; with this driver, deleting \
                 Backups alone frees no quota"
            }
        }
    }

    /// The action that frees this record's quota; `None` if it is uncharged or cannot be freed.
    pub fn of(record: &Record) -> Option<Self> {
        match record.state {
            State::PendingPurge => Some(Self::WaitForDriver),
            State::Retained => Some(match record.reason {
                Reason::PurgeFailed | Reason::PurgeUnproven => Self::LookAtDriver,
                Reason::Admitted
                | Reason::JobDeleted
                | Reason::BackupSeen
                | Reason::DeletionRequested
                | Reason::AwaitingReadBack
                | Reason::NotPurged
                | Reason::RecordOnlyDeleted
                | Reason::CapabilityUnknown
                | Reason::KeptOnPurpose
                | Reason::BackupMoved
                | Reason::NoBackupRecorded
                | Reason::Reappeared
                | Reason::PurgeProven
                | Reason::ReadBack
                | Reason::NoLongerListed
                | Reason::WrittenOff
                | Reason::NewerVersion => Self::DeleteBytes,
            }),
            State::Attributed => Some(match record.effective.capabilities.deletion {
                Deletion::Requested | Deletion::Confirmed => Self::DeleteBackups,
                Deletion::None | Deletion::RecordOnly | Deletion::Unknown => Self::DeleteBackupsAndBytes,
            }),
            State::InFlight | State::Released | State::WrittenOff | State::Unknown => None,
        }
    }
}

/// The quota that one action would free.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Suggestion {
    /// The action.
    pub way: Remedy,
    /// Number of artifacts.
    pub artifacts: u64,
    /// Sum of the known sizes in bytes.
    pub bytes: i64,
    /// Number of artifacts of unknown size.
    pub unreported: u64,
    /// Instructions for the user.
    pub how: &'static str,
    /// Names of the largest artifacts.
    pub names: Vec<String>,
}

/// Groups records by the action that frees them, least disruptive first.
pub fn suggestions<'a>(records: impl Iterator<Item = &'a Record> + Clone) -> Vec<Suggestion> {
    let mut suggestions = Vec::new();
    for way in Remedy::ALL {
        let mut matching: Vec<&Record> = records
            .clone()
            .filter(|record| Remedy::of(record) == Some(way))
            .collect();
        if matching.is_empty() {
            continue;
        }
        super::report::largest_first(&mut matching);
        let known = matching.iter().filter_map(|record| record.size.bytes);
        suggestions.push(Suggestion {
            way,
            artifacts: count(matching.len()),
            bytes: known.fold(0_i64, i64::saturating_add),
            unreported: count(
                matching
                    .iter()
                    .filter(|record| record.size.bytes.is_none())
                    .count(),
            ),
            how: way.message(),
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
