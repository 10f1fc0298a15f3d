//! Finds snapshots of a restore's source stored under a different username, hostname or path, so that an
//! identity change does not silently produce an empty volume.

use super::{Candidate, Wanted};
use crate::identity::{namespace_of, pvc_of_path, recorded_namespace};
use std::collections::{BTreeMap, BTreeSet};

/// The hostname of VolSync's restic snapshots. VolSync uses one repository per PVC and records no other identity.
const VOLSYNC_HOST: &str = "volsync";

/// Limits the search to the snapshots of one namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchScope {
    /// The owning namespace; `None` searches all of a namespaced repository.
    pub namespace: Option<String>,
    /// `spec.identityDefaults.cluster` of the repository.
    pub cluster: Option<String>,
    /// Name of the PVC that the policy backs up.
    pub pvc: Option<String>,
}

/// Returns the sources that may hold the requested volume's data, as `user@host`, followed by `:path` if the path differs.
/// Empty if no path is requested or the requested source has snapshots.
#[must_use]
pub fn other_names(candidates: &[Candidate], wanted: &Wanted, scope: &SearchScope) -> BTreeSet<String> {
    let Some(wanted_path) = wanted.path.as_deref() else {
        return BTreeSet::new();
    };
    let mut sources: BTreeMap<(&str, &str, &str), BTreeSet<&str>> = BTreeMap::new();
    for c in candidates.iter().filter(|c| in_scope(c, wanted, scope)) {
        let pvcs = sources.entry((&c.username, &c.hostname, &c.path)).or_default();
        pvcs.extend(c.pvc.as_deref().into_iter().chain(pvc_of_path(&c.path)));
    }
    if sources.contains_key(&(wanted.username.as_str(), wanted.hostname.as_str(), wanted_path)) {
        return BTreeSet::new();
    }
    let wanted_pvcs: BTreeSet<&str> = scope
        .pvc
        .as_deref()
        .into_iter()
        .chain(pvc_of_path(wanted_path))
        .collect();
    sources.retain(|&(username, hostname, path), pvcs| {
        // Unrelated policies often share a path such as `/data`, so a known PVC takes precedence.
        if !pvcs.is_empty() {
            return !pvcs.is_disjoint(&wanted_pvcs);
        }
        let names_pvc = wanted_pvcs
            .iter()
            .any(|&pvc| username == pvc || path.rsplit('/').next() == Some(pvc));
        names_pvc || path == wanted_path || username == wanted.username || hostname == VOLSYNC_HOST
    });
    let name = |(username, hostname, path): (&str, &str, &str)| {
        if path == wanted_path {
            format!("{username}@{hostname}")
        } else {
            format!("{username}@{hostname}:{path}")
        }
    };
    sources.into_keys().map(name).collect()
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
