//! Keys that identify objects in the cache and in the operator's work queues.

use holdfast_api::SnapshotPolicy;
use holdfast_api::shared::{RepositoryKind, RepositoryRef};
use holdfast_protocol::ids::RepositoryId;
use std::fmt;

pub use holdfast_core::deletion::RepositoryKey;

/// One PVC of a policy in one repository.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct TargetKey {
    pub policy: ObjectKey,
    pub pvc: String,
    pub repository: RepositoryKey,
}

/// Namespace and name of an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectKey {
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    pub name: String,
}

impl ObjectKey {
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    /// Returns the key of an object.
    pub fn of<K: kube::Resource>(object: &K) -> Self {
        let meta = object.meta();
        Self::new(
            meta.namespace.clone().unwrap_or_default(),
            meta.name.clone().unwrap_or_default(),
        )
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// Resolves a reference made in `namespace`. Returns `None` for an unknown repository kind.
#[must_use]
pub fn resolve(reference: &RepositoryRef, namespace: &str) -> Option<RepositoryKey> {
    match reference.kind {
        RepositoryKind::Repository => Some(RepositoryKey::Repository {
            namespace: reference
                .namespace
                .clone()
                .unwrap_or_else(|| namespace.to_owned()),
            name: reference.name.clone(),
        }),
        RepositoryKind::ClusterRepository => Some(RepositoryKey::ClusterRepository {
            name: reference.name.clone(),
        }),
        RepositoryKind::Unknown => None,
    }
}

/// Returns a fully qualified reference to a repository object.
#[must_use]
pub fn reference_to(key: &RepositoryKey) -> RepositoryRef {
    match key {
        RepositoryKey::Repository { namespace, name } => RepositoryRef {
            kind: RepositoryKind::Repository,
            name: name.clone(),
            namespace: Some(namespace.clone()),
        },
        RepositoryKey::ClusterRepository { name } => RepositoryRef {
            kind: RepositoryKind::ClusterRepository,
            name: name.clone(),
            namespace: None,
        },
    }
}

/// Identifies a deletion queue: the pending Snapshot deletions of one physical repository, which several
/// Repository and ClusterRepository objects may point to (`docs/design/deletion.md#deletion-queues`).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QueueKey {
    /// A connected repository, identified by `status.uniqueId`.
    Physical(RepositoryId),
    /// A repository object that has not connected yet. No delete Job can start.
    Unconnected(RepositoryKey),
    /// Snapshots without a repository. Their finalizers can be removed, but their data cannot be deleted.
    Unresolved,
}

impl fmt::Display for QueueKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Physical(id) => write!(f, "repository {id}"),
            Self::Unconnected(key) => write!(f, "{key} (not connected)"),
            Self::Unresolved => write!(f, "Snapshots without a repository"),
        }
    }
}

/// The repositories that a policy references.
pub fn repositories(policy: &SnapshotPolicy) -> impl Iterator<Item = RepositoryKey> {
    let namespace = policy.metadata.namespace.as_deref().unwrap_or_default();
    policy
        .spec
        .repository_refs()
        .filter_map(move |reference| resolve(reference, namespace))
}

/// Formats a repository as `kind/namespace/name` for the `job-owner` annotation.
#[must_use]
pub fn name_repository(key: &RepositoryKey) -> String {
    format!(
        "{}/{}/{}",
        key.kind(),
        key.namespace().unwrap_or_default(),
        key.name()
    )
}

/// Parses the output of [`name_repository`].
#[must_use]
pub fn parse_repository(text: &str) -> Option<RepositoryKey> {
    let mut parts = text.splitn(3, '/');
    let kind = parts.next()?;
    let namespace = parts.next()?;
    let name = parts.next()?;

    match kind {
        "Repository" => Some(RepositoryKey::Repository {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }),
        "ClusterRepository" => Some(RepositoryKey::ClusterRepository {
            name: name.to_owned(),
        }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repository_names_round_trip() {
        let keys = [
            RepositoryKey::Repository {
                namespace: "a".into(),
                name: "nas".into(),
            },
            RepositoryKey::ClusterRepository { name: "nas".into() },
        ];
        for key in keys {
            assert_eq!(parse_repository(&name_repository(&key)), Some(key));
        }
    }
}
