//! Finds snapshots of a restore's source stored under a different username, hostname or path, so that an
//! identity change does not silently produce an empty volume.

use super::Candidate;
use super::search::shorten;
use crate::identity::{namespace_of, pvc_of_path, recorded_namespace};
use holdfast_protocol::restore::{IdentityScope, OtherSnapshot, SnapshotQuery};
use std::collections::{BTreeMap, BTreeSet};

/// The hostname of VolSync's restic snapshots. VolSync uses one repository per PVC and records no other identity.
const VOLSYNC_HOST: &str = "volsync";

/// The `username@hostname:path` of a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Source<'a> {
    username: &'a str,
    hostname: &'a str,
    path: &'a str,
}

impl<'a> Source<'a> {
    fn of(candidate: &'a Candidate) -> Self {
        Self {
            username: &candidate.username,
            hostname: &candidate.hostname,
            path: &candidate.path,
        }
    }

    /// Whether the names alone suggest that this source is the `requested` one, whose PVC has one of these names.
    fn resembles(self, requested: Source<'_>, pvcs: &BTreeSet<&str>) -> bool {
        let directory = self.path.rsplit('/').next();
        let names_pvc = pvcs
            .iter()
            .any(|&pvc| self.username == pvc || directory == Some(pvc));

        names_pvc
            || self.path == requested.path
            || self.username == requested.username
            || self.hostname == VOLSYNC_HOST
    }

    fn name(self, wanted_path: &str) -> String {
        let Self {
            username,
            hostname,
            path,
        } = self;
        if path == wanted_path {
            format!("{username}@{hostname}")
        } else {
            format!("{username}@{hostname}:{path}")
        }
    }
}

/// Returns the sources that may hold the requested volume's data, as `user@host`, followed by `:path` if the path differs.
/// Empty if the query has no path or no scope, or if the requested source has snapshots.
#[must_use]
pub fn other_names(candidates: &[Candidate], wanted: &SnapshotQuery, cluster: &str) -> BTreeSet<String> {
    let Some((wanted_path, scope)) = wanted.path.as_deref().zip(wanted.others.as_ref()) else {
        return BTreeSet::new();
    };

    // The names of the PVCs that each source is known to have backed up.
    let mut sources: BTreeMap<Source<'_>, BTreeSet<&str>> = BTreeMap::new();
    for candidate in candidates.iter().filter(|c| in_scope(c, wanted, scope, cluster)) {
        let pvcs = sources.entry(Source::of(candidate)).or_default();
        pvcs.extend(candidate.pvc.as_deref());
        pvcs.extend(pvc_of_path(&candidate.path));
    }

    let requested = Source {
        username: &wanted.username,
        hostname: &wanted.hostname,
        path: wanted_path,
    };
    if sources.contains_key(&requested) {
        return BTreeSet::new();
    }

    let wanted_pvcs: BTreeSet<&str> = scope
        .pvc
        .as_deref()
        .into_iter()
        .chain(pvc_of_path(wanted_path))
        .collect();
    sources.retain(|source, pvcs| {
        // Unrelated policies often share a path such as `/data`, so a known PVC takes precedence.
        if pvcs.is_empty() {
            source.resembles(requested, &wanted_pvcs)
        } else {
            !pvcs.is_disjoint(&wanted_pvcs)
        }
    });

    sources
        .into_keys()
        .map(|s| shorten(&s.name(wanted_path)))
        .collect()
}

/// The newest snapshot that the application may have had in another namespace. Prefers those of this cluster and of the
/// clusters that it replaces (`docs/design/history.md#moved-applications`).
#[must_use]
pub fn before_move(all: &[Candidate], wanted: &SnapshotQuery, cluster: &str) -> Option<Box<OtherSnapshot>> {
    let scope = wanted.others.as_ref()?;
    let policy = scope.moved_policy.as_ref()?;
    all.iter()
        .filter(|c| c.provenance.as_ref().and_then(|record| record.policy.as_ref()) == Some(policy))
        .filter(|c| c.pvc == scope.pvc && !in_scope(c, wanted, scope, cluster))
        .max_by_key(|c| (c.origin(wanted, cluster).is_own(), c.start))
        .map(|c| c.describe(wanted, cluster))
}

/// Hostnames recorded by this cluster keep their namespace when the repository's cluster suffix changes.
fn in_scope(candidate: &Candidate, wanted: &SnapshotQuery, scope: &IdentityScope, cluster: &str) -> bool {
    let Some(namespace) = &scope.namespace else {
        return true;
    };

    // The requested hostname belongs to this namespace, whatever the username.
    if candidate.hostname == wanted.hostname
        || (candidate.hostname == VOLSYNC_HOST && candidate.cluster.is_none())
    {
        return true;
    }

    let local = candidate.cluster.as_deref() == Some(cluster);
    let owner = if local {
        recorded_namespace(&candidate.hostname)
    } else {
        namespace_of(&candidate.hostname, scope.cluster.as_deref())
    };
    owner == namespace
}
