//! Finds snapshots of a restore's source stored under a different username, hostname or path, so that an
//! identity change does not silently produce an empty volume.

use super::{Candidate, Wanted};
use crate::identity::{namespace_of, pvc_of_path, recorded_namespace};
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// The hostname of VolSync's restic snapshots. VolSync uses one repository per PVC and records no other identity.
const VOLSYNC_HOST: &str = "volsync";

/// Limits the search to the snapshots of one namespace.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SearchScope {
    /// The owning namespace; `None` searches all of a namespaced repository.
    pub namespace: Option<String>,
    /// `spec.identityDefaults.cluster` of the repository.
    pub cluster: Option<String>,
    /// Name of the PVC that the policy backs up.
    pub pvc: Option<String>,
    /// Also search other namespaces, for the backups that a policy with this name took of the PVC.
    pub moved_policy: Option<String>,
    /// IDs of the clusters whose backups count as this cluster's in that search.
    pub replaced_clusters: Vec<String>,
}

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
/// A source of another namespace ends with the time of its newest backup, in parentheses.
/// Empty if no path is requested or the requested source has snapshots.
#[must_use]
pub fn other_names(candidates: &[Candidate], wanted: &Wanted, scope: &SearchScope) -> BTreeSet<String> {
    let Some(wanted_path) = wanted.path.as_deref() else {
        return BTreeSet::new();
    };

    // The names of the PVCs that each source is known to have backed up.
    let mut sources: BTreeMap<Source<'_>, BTreeSet<&str>> = BTreeMap::new();
    for candidate in candidates.iter().filter(|c| in_scope(c, wanted, scope)) {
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

    let mut names: BTreeSet<_> = sources.into_keys().map(|s| s.name(wanted_path)).collect();
    for (source, newest) in before_move(candidates, wanted, scope) {
        names.insert(format!("{} ({newest:.0})", source.name(wanted_path)));
    }
    names
}

/// The sources that the application may have had in another namespace, with the start of their newest backups.
fn before_move<'a>(
    all: &'a [Candidate],
    wanted: &Wanted,
    scope: &SearchScope,
) -> BTreeMap<Source<'a>, Timestamp> {
    let is_local = |id: &String| *id == wanted.cluster || scope.replaced_clusters.contains(id);
    let mut found: Vec<_> = all
        .iter()
        .filter(|c| c.policy.is_some() && c.policy == scope.moved_policy && c.pvc == scope.pvc)
        .filter(|c| c.cluster.as_ref().is_some_and(is_local) && !in_scope(c, wanted, scope))
        .collect();

    // The map keeps the last entry of each source.
    found.sort_by_key(|candidate| candidate.start);
    found.into_iter().map(|c| (Source::of(c), c.start)).collect()
}

/// Hostnames recorded by this cluster keep their namespace when the repository's cluster suffix changes.
fn in_scope(candidate: &Candidate, wanted: &Wanted, scope: &SearchScope) -> bool {
    let Some(namespace) = &scope.namespace else {
        return true;
    };

    // The requested hostname belongs to this namespace, whatever the username.
    if candidate.hostname == wanted.hostname
        || (candidate.hostname == VOLSYNC_HOST && candidate.cluster.is_none())
    {
        return true;
    }

    let local = candidate.cluster.as_deref() == Some(wanted.cluster.as_str());
    let owner = if local {
        recorded_namespace(&candidate.hostname)
    } else {
        namespace_of(&candidate.hostname, scope.cluster.as_deref())
    };
    owner == namespace
}
