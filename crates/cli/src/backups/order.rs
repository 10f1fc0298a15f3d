//! Finds the backups of databases that are later than those of their files (`docs/design/backups.md#order`).

use holdfast_api::Snapshot;

use super::snapshots;

/// Whether a run captures the PVC of `database` before that of `other`.
pub fn comes_first(database: &Snapshot, other: &Snapshot) -> bool {
    let kind = |backup| snapshots::stats(backup)?.database;
    kind(database).is_some_and(|own| kind(other).is_none_or(|other| own < other))
}

/// Whether `database` should have been captured before `other`, but is later.
pub fn is_late(database: &Snapshot, other: &Snapshot) -> bool {
    comes_first(database, other) && snapshots::data_time(other) < snapshots::data_time(database)
}

/// The warning about the PVCs of such backups.
pub fn warning(database: &str, files: &str) -> String {
    format!(
        "the database in PVC {database} is from a later time than PVC {files}, so its rows may name files that the backup lacks."
    )
}
