//! Finds the snapshots of one source in a repository listing, by username, hostname and path, and selects one of
//! them for a Restore (`docs/design/history.md#choosing-a-backup`).

use crate::history::{self, Backup, Facts, History, Provenance};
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
    /// The origin of its data, if recorded.
    pub provenance: Option<Provenance>,
}

impl Candidate {
    /// Set for the safety backup of a rollback. [`search`] reads such a backup's record, and never selects it.
    #[must_use]
    pub fn after_rollback(&self) -> Option<&Provenance> {
        self.provenance.as_ref()?.after_rollback.as_deref()
    }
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
    /// What the cluster knows as [`Facts::last_restore`].
    pub last_restore: Option<Provenance>,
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
/// newer. A Restore cannot ask, so it takes the newer of two candidates. Without a time or an offset, it skips the
/// data that a user has replaced by lost data.
#[must_use]
pub fn search<'a>(candidates: &'a [Candidate], wanted: &Wanted) -> Choice<'a> {
    let (rollbacks, of_identity): (Vec<&Candidate>, Vec<&Candidate>) = candidates
        .iter()
        .filter(|c| c.username == wanted.username && c.hostname == wanted.hostname)
        .filter(|c| wanted.path.as_ref().is_none_or(|path| *path == c.path))
        .partition(|candidate| candidate.after_rollback().is_some());
    let is_foreign = |candidate: &Candidate| candidate.cluster.as_ref() != Some(&wanted.cluster);
    let are_all_foreign = of_identity.iter().copied().all(is_foreign);
    let restores = rollbacks
        .into_iter()
        .filter(|&rollback| are_all_foreign || !is_foreign(rollback))
        .filter_map(Candidate::after_rollback);
    let backups = of_identity
        .iter()
        .enumerate()
        .map(|(position, candidate)| Backup {
            // A listing has no Snapshots.
            name: position.to_string(),
            id: candidate.id.clone(),
            series: candidate.path.clone(),
            started_at: candidate.start,
            ended_at: candidate.start,
            bytes: candidate.size_bytes,
            is_foreign: is_foreign(candidate),
            provenance: candidate.provenance.clone(),
        });
    let facts = Facts {
        backups: backups.collect(),
        last_restore: Provenance::last_restored(restores.chain(&wanted.last_restore).cloned()),
        ..Facts::default()
    };
    let newest_start = of_identity.iter().map(|candidate| candidate.start).max();
    let history = History::new(facts, newest_start.unwrap_or_default());
    let paths: BTreeSet<&str> = history
        .backups()
        .iter()
        .map(|backup| backup.series.as_str())
        .collect();
    if paths.len() > 1 {
        return Choice::Ambiguous(paths.into_iter().map(str::to_owned).collect());
    }
    let selectable = if wanted.as_of.is_none() && wanted.offset == 0 {
        history.candidates()
    } else {
        history.backups()
    };
    let selected = selectable
        .iter()
        .rev()
        .filter(|backup| wanted.as_of.is_none_or(|time| backup.started_at <= time))
        .nth(usize::try_from(wanted.offset).unwrap_or(usize::MAX));
    let found = selected.and_then(|backup| of_identity.get(backup.name.parse::<usize>().ok()?).copied());
    let Some(snapshot) = found else {
        return Choice::Nothing {
            of_identity: of_identity.len(),
            oldest: history.backups().first().map(|backup| backup.started_at),
        };
    };
    let earlier = match history.choose(Some(snapshot.start), true) {
        history::Choice::Two { earlier, .. } => Some(earlier.backup.started_at),
        history::Choice::One(_) | history::Choice::None | history::Choice::ListIncomplete(_) => None,
    };
    Choice::Found { snapshot, earlier }
}
