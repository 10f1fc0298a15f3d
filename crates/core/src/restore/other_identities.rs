//! Finds snapshots of a restore's source stored under a different username, hostname or path, so that an
//! identity change does not silently produce an empty volume.

use super::{Candidate, Wanted};
use crate::identity::{namespace_of, recorded_namespace};
use std::collections::BTreeSet;

/// Limits the search to the snapshots of one namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchScope {
    /// The owning namespace; `None` searches all of a namespaced repository.
    pub namespace: Option<String>,
    /// `spec.identityDefaults.cluster` of the repository.
    pub cluster: Option<String>,
}

/// Returns other identities with snapshots of the requested path (`user@host`), and non-PVC paths of the
/// requested identity (`user@host:path`). Empty if no path is requested or the requested source has
/// snapshots.
#[must_use]
pub fn other_names(candidates: &[Candidate], wanted: &Wanted, scope: &SearchScope) -> BTreeSet<String> {
    let same_path = || {
        let path = wanted.path.as_ref();
        candidates.iter().filter(move |c| path == Some(&c.path))
    };
    let is_requested = |c: &Candidate| c.username == wanted.username && c.hostname == wanted.hostname;
    if wanted.path.is_none() || same_path().any(is_requested) {
        return BTreeSet::new();
    }
    // Unrelated policies often share an overridden path such as `/data`, so the path alone identifies nothing.
    let overridden = wanted.path.as_deref().is_some_and(|path| !is_pvc_path(path));
    let other_paths = candidates
        .iter()
        .filter(|c| is_requested(c) && (overridden || !is_pvc_path(&c.path)))
        .map(|c| format!("{}@{}:{}", c.username, c.hostname, c.path));
    same_path()
        .filter(|c| !overridden || c.username == wanted.username)
        .filter(|c| in_scope(c, wanted, scope))
        .map(|c| format!("{}@{}", c.username, c.hostname))
        .chain(other_paths)
        .collect()
}

/// Whether this is a default PVC source path. Policies may share an identity, so other PVCs are unrelated.
fn is_pvc_path(path: &str) -> bool {
    path.strip_prefix("/pvc/").is_some_and(|pvc| !pvc.contains('/'))
}

/// Hostnames recorded by this cluster keep their namespace when the repository's cluster suffix changes.
fn in_scope(candidate: &Candidate, wanted: &Wanted, scope: &SearchScope) -> bool {
    let Some(namespace) = &scope.namespace else {
        return true;
    };
    // The requested hostname belongs to this namespace, whatever the username.
    if candidate.hostname == wanted.hostname {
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
