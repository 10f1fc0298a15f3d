//! Finds the snapshots of one source in a repository listing, by username, hostname and path, and selects one of
//! them for a Restore (`docs/design/history.md#choosing-a-backup`).

use crate::history::{Backup, History, Provenance};
use crate::ids::SnapshotId;
use jiff::Timestamp;
use std::collections::BTreeSet;

/// A snapshot in a repository listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    pub id: SnapshotId,
    pub username: String,
    pub hostname: String,
    pub path: String,
    /// Name of the source PVC, if recorded.
    pub pvc: Option<String>,
    /// Name of the policy that took it, if recorded.
    pub policy: Option<String>,
    pub start: Timestamp,
    /// Logical size in bytes, if recorded.
    pub size_bytes: Option<u64>,
    /// UID of the cluster that took it, if recorded.
    pub cluster: Option<String>,
    /// The origin of its data, if recorded.
    pub provenance: Option<Provenance>,
}

/// Selection criteria.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wanted {
    pub username: String,
    pub hostname: String,
    /// Source path; optional if the identity has only one.
    pub path: Option<String>,
    /// Number of snapshots to skip, counting from the newest.
    pub offset: u32,
    /// Consider only snapshots started at or before this time.
    pub as_of: Option<Timestamp>,
    /// UID of this cluster.
    pub cluster: String,
}

/// Result of the selection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Choice<'a> {
    Found {
        /// The matching snapshot.
        snapshot: &'a Candidate,
        /// The start of the last snapshot before an open loss, whose data this one lacks.
        earlier: Option<Timestamp>,
    },
    /// No snapshot matches.
    Nothing {
        /// Number of snapshots of the identity, ignoring time and offset.
        of_identity: usize,
        /// Start of the oldest snapshot that another time or offset would select.
        oldest: Option<Timestamp>,
    },
    /// No path was given, and the identity has snapshots of these paths.
    Ambiguous(Vec<String>),
}

/// Selects the matching snapshot `offset` positions before the newest. On equal start times the greater ID is
/// newer. After a data loss, the plugin lets the user choose between two backups, but a Restore takes the newer one.
#[must_use]
pub fn search<'a>(candidates: &'a [Candidate], wanted: &Wanted) -> Choice<'a> {
    let of_identity: Vec<&Candidate> = candidates
        .iter()
        .filter(|c| c.username == wanted.username && c.hostname == wanted.hostname)
        .filter(|c| wanted.path.as_ref().is_none_or(|path| *path == c.path))
        .collect();
    let history = history_of(&of_identity, &wanted.cluster);

    let paths: BTreeSet<&str> = history
        .backups()
        .iter()
        .map(|backup| backup.series.as_str())
        .collect();
    if paths.len() > 1 {
        return Choice::Ambiguous(paths.into_iter().map(str::to_owned).collect());
    }

    let newest_first = history.backups().iter().rev();
    let selected = newest_first
        .filter(|backup| wanted.as_of.is_none_or(|time| backup.started_at <= time))
        .nth(usize::try_from(wanted.offset).unwrap_or(usize::MAX));
    let found = selected.and_then(|backup| of_identity.get(backup.name.parse::<usize>().ok()?).copied());
    let Some(snapshot) = found else {
        return Choice::Nothing {
            of_identity: of_identity.len(),
            oldest: history.backups().first().map(|backup| backup.started_at),
        };
    };
    let lost = history.losses().first().map(|loss| loss.backup.started_at);
    let earlier = lost.filter(|time| *time < snapshot.start);
    Choice::Found { snapshot, earlier }
}

/// A listing has no Snapshot names, so each backup is named after its position in `candidates`.
fn history_of(candidates: &[&Candidate], cluster: &str) -> History {
    let backups = candidates.iter().enumerate().map(|(position, candidate)| Backup {
        name: position.to_string(),
        id: candidate.id.clone(),
        series: candidate.path.clone(),
        started_at: candidate.start,
        ended_at: candidate.start,
        bytes: candidate.size_bytes,
        is_foreign: candidate.cluster.as_deref() != Some(cluster),
        provenance: candidate.provenance.clone(),
    });
    History::of_listing(backups.collect())
}
