//! Finds the snapshots of one source in a repository listing, by username, hostname and path, and has [`choose`] select
//! one of them.

use super::choose::{Backup, choose};
use jiff::Timestamp;
use std::collections::BTreeSet;

/// A snapshot in a repository listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    pub id: String,
    pub username: String,
    pub hostname: String,
    pub path: String,
    /// Name of the source PVC, if recorded.
    pub pvc: Option<String>,
    pub start: Timestamp,
    /// Logical size in bytes, if recorded.
    pub size_bytes: Option<u64>,
    /// UID of the cluster that took it, if recorded.
    pub cluster: Option<String>,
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
        /// The start of an earlier snapshot that is more than ten times as large.
        larger: Option<Timestamp>,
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
/// newer. If this cluster has snapshots of the identity, other snapshots count only if they precede all of them.
/// Earlier ones are the history before a rebuild or migration; later ones come from a different volume.
#[must_use]
pub fn search<'a>(candidates: &'a [Candidate], wanted: &Wanted) -> Choice<'a> {
    let of_identity: Vec<&Candidate> = candidates
        .iter()
        .filter(|c| c.username == wanted.username && c.hostname == wanted.hostname)
        .filter(|c| wanted.path.as_ref().is_none_or(|path| *path == c.path))
        .collect();
    let is_local = |c: &&Candidate| c.cluster.as_deref() == Some(wanted.cluster.as_str());
    let first_local = of_identity
        .iter()
        .copied()
        .filter(is_local)
        .map(|c| c.start)
        .min();
    let matching: Vec<&Candidate> = of_identity
        .iter()
        .copied()
        .filter(|c| is_local(c) || first_local.is_none_or(|first| c.start < first))
        .collect();
    let paths: BTreeSet<&str> = matching.iter().map(|c| c.path.as_str()).collect();
    if paths.len() > 1 {
        return Choice::Ambiguous(paths.into_iter().map(str::to_owned).collect());
    }
    let oldest = matching.iter().map(|c| c.start).min();
    let backups: Vec<_> = matching
        .into_iter()
        .map(|candidate| Backup {
            item: candidate,
            id: &candidate.id,
            volume: &candidate.path,
            repository: None,
            run: None,
            start: candidate.start,
            size_bytes: candidate.size_bytes,
        })
        .collect();
    let paths: Vec<&str> = paths.into_iter().collect();
    let offset = usize::try_from(wanted.offset).unwrap_or(usize::MAX);
    match choose(&backups, &paths, wanted.as_of, offset).and_then(|mut chosen| chosen.pop()) {
        Some(chosen) => Choice::Found {
            snapshot: chosen.backup.item,
            larger: chosen.larger.map(|larger| larger.start),
        },
        None => Choice::Nothing {
            of_identity: of_identity.len(),
            oldest,
        },
    }
}
