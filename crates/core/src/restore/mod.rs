//! Restore decisions: which snapshot to restore, how to handle a missing one, and which namespaces have
//! access.
//!
//! Selection depends only on the repository listing and the request. The caller records the choice before
//! acting and never selects again. Restores are not blocked by held or paused deletions, or by quota.

mod missing;
mod other_identities;
mod reason;
mod search;
mod user;

pub use missing::{Missing, MissingFacts, missing};
pub use other_identities::{before_move, other_names};
pub use reason::{ReasonClass, RestoreReason};
pub use search::{Candidate, Choice, search};
pub use user::{FileAccess, Users};

/// Whether a repository object is a Repository or a ClusterRepository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepositoryScope {
    Namespaced,
    Cluster,
}

/// Whether `namespace` may restore snapshots with this hostname. A Repository's namespace owns all its
/// snapshots; in a ClusterRepository the hostname identifies the owner
/// (`docs/design/restores.md#access-to-backups`).
#[must_use]
pub fn may_restore(scope: RepositoryScope, hostname: &str, namespace: &str) -> bool {
    scope == RepositoryScope::Namespaced || hostname == namespace
}

/// Whether the time `at` names the backup that has this `data_time`. Listed times are in whole seconds.
#[must_use]
pub fn is_exact_time(at: jiff::Timestamp, data_time: jiff::Timestamp) -> bool {
    at.as_second() == data_time.as_second()
}

/// Directories that filesystems and file servers create in a volume's root. Backups ignore them by default, a rollback
/// leaves them alone, and a volume that has only these counts as empty.
pub const SYSTEM_DIRECTORIES: [&str; 6] = [
    "lost+found",
    "System Volume Information",
    "$RECYCLE.BIN",
    "@eaDir",
    ".snapshot",
    ".zfs",
];

/// The ignore rules that match the [`SYSTEM_DIRECTORIES`]. Deeper paths with these names may be application data.
#[must_use]
pub fn system_directory_rules() -> Vec<String> {
    SYSTEM_DIRECTORIES.map(|name| format!("/{name}")).into()
}

/// The advice for a rollback whose safety backup cannot be taken.
pub const SKIP_SAFETY_BACKUP: &str = "To roll back without a safety backup, add --no-safety-backup. The current data, \
    including any files that backups exclude, is then lost for good.";

/// Minimum size of an automatically sized PVC.
pub const MIN_PVC_BYTES: u64 = 1 << 30;

/// PVC size in bytes for a snapshot of this logical size, with 25% added for filesystem overhead.
#[must_use]
pub fn pvc_size_for(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / 4).max(MIN_PVC_BYTES)
}
