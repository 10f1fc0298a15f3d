//! Finds the snapshots of one source in a repository listing, by username, hostname and path, and selects one of
//! them for a Restore (`docs/design/history.md#choosing-a-backup`).

use crate::history::{Backup, History, Origin, Provenance, is_future};
use crate::ids::SnapshotId;
use holdfast_protocol::restore::{EXAMPLE_LENGTH, OtherSnapshot, SnapshotQuery};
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
    pub start: Timestamp,
    /// See [`Backup::data_time`](Backup#structfield.data_time).
    pub data_time: Option<Timestamp>,
    /// Logical size in bytes, if recorded.
    pub size_bytes: Option<u64>,
    /// UID of the cluster that took it, if recorded.
    pub cluster: Option<String>,
    /// The origin of its data, if recorded.
    pub provenance: Option<Provenance>,
}

impl Candidate {
    /// Who took the snapshot, as seen from `cluster`.
    pub(super) fn origin(&self, wanted: &SnapshotQuery, cluster: &str) -> Origin {
        let replaced = wanted
            .others
            .as_ref()
            .map(|scope| scope.replaced_clusters.as_slice());
        Origin::of_tag(self.cluster.as_deref(), cluster, replaced.unwrap_or_default())
    }

    pub(super) fn describe(&self, wanted: &SnapshotQuery, cluster: &str) -> Box<OtherSnapshot> {
        let other_cluster = self
            .cluster
            .as_deref()
            .filter(|_| !self.origin(wanted, cluster).is_own());
        Box::new(OtherSnapshot {
            identity: shorten(&format!("{}@{}", self.username, self.hostname)),
            other_cluster: other_cluster.map(shorten),
            start_time: self.start,
        })
    }
}

/// Cuts a name from the repository, so that it fits a Job's result and can be printed.
pub(super) fn shorten(name: &str) -> String {
    let printable = name.replace(|c: char| c != ' ' && !c.is_ascii_graphic(), "?");
    printable.chars().take(EXAMPLE_LENGTH).collect()
}

/// Result of the selection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Choice<'a> {
    Found {
        /// The matching snapshot.
        snapshot: &'a Candidate,
        /// The data time of the last snapshot before an open loss, whose data this one lacks.
        earlier: Option<Timestamp>,
        /// The newest snapshot that was passed over because another cluster took it.
        later: Option<Box<OtherSnapshot>>,
    },
    /// No snapshot matches.
    Nothing {
        /// Number of snapshots of the identity, ignoring time and offset.
        of_identity: usize,
        /// Data time of the oldest snapshot that another time or offset would select.
        oldest: Option<Timestamp>,
    },
    /// No path was given, and the identity has snapshots of these paths.
    Ambiguous(Vec<String>),
}

/// Selects the matching snapshot `offset` positions before the newest. On equal start times the greater ID is
/// newer. `cluster` is the UID of this cluster.
#[must_use]
pub fn search<'a>(candidates: &'a [Candidate], wanted: &SnapshotQuery, cluster: &str) -> Choice<'a> {
    let mut of_identity: Vec<&Candidate> = candidates
        .iter()
        .filter(|c| c.username == wanted.username && c.hostname == wanted.hostname)
        .filter(|c| wanted.path.as_ref().is_none_or(|path| *path == c.path))
        .collect();
    let count = of_identity.len();
    of_identity.retain(|c| wanted.now.is_none_or(|now| !is_future(c.start, now)));
    let history = history_of(&of_identity, wanted, cluster);

    let paths: BTreeSet<&str> = history
        .backups()
        .iter()
        .map(|backup| backup.series.as_str())
        .collect();
    if paths.len() > 1 {
        return Choice::Ambiguous(paths.into_iter().map(str::to_owned).collect());
    }

    let mut oldest_first: Vec<_> = history.backups().iter().collect();
    oldest_first.sort_by_key(|backup| backup.data_time());

    let newest_first = oldest_first.iter().rev();
    let selected = newest_first
        .filter(|backup| wanted.as_of.is_none_or(|time| backup.data_time() <= time))
        .nth(usize::try_from(wanted.offset).unwrap_or(usize::MAX));
    let found = selected.and_then(|backup| of_identity.get(backup.name.parse::<usize>().ok()?).copied());
    let Some(snapshot) = found else {
        return Choice::Nothing {
            of_identity: count,
            oldest: oldest_first.first().map(|backup| backup.data_time()),
        };
    };
    let lost = history
        .losses()
        .first()
        .filter(|loss| loss.backup.started_at < snapshot.start);
    let earlier = lost.map(|loss| loss.backup.data_time());

    let later = of_identity
        .into_iter()
        .filter(|other| other.cluster.is_some() && other.start > snapshot.start)
        .filter(|other| {
            wanted
                .as_of
                .is_none_or(|time| other.data_time.unwrap_or(other.start) <= time)
        })
        .filter(|other| history.backups().iter().all(|backup| backup.id != other.id))
        .max_by_key(|other| other.start)
        .map(|other| other.describe(wanted, cluster));
    Choice::Found {
        snapshot,
        earlier,
        later,
    }
}

/// A listing has no Snapshot names, so each backup is named after its position in `candidates`.
fn history_of(candidates: &[&Candidate], wanted: &SnapshotQuery, cluster: &str) -> History {
    let backups = candidates.iter().enumerate().map(|(position, candidate)| Backup {
        name: position.to_string(),
        id: candidate.id.clone(),
        series: candidate.path.clone(),
        started_at: candidate.start,
        ended_at: candidate.start,
        data_time: candidate.data_time,
        bytes: candidate.size_bytes,
        origin: candidate.origin(wanted, cluster),
        provenance: candidate.provenance.clone(),
        ..Backup::default()
    });
    History::of_listing(backups.collect())
}
