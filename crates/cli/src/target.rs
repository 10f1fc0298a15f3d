//! Parses `KIND/NAME` command-line arguments. As in kubectl, a kind can be singular, plural or a short name.

use std::fmt;

use anyhow::{Result, bail};
use holdfast_core::deletion::RepositoryKey;

use crate::kinds::Kind;

/// An object named on the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// A Snapshot.
    Snapshot { namespace: String, name: String },
    /// A SnapshotSchedule.
    Schedule { namespace: String, name: String },
    /// A SnapshotPolicy.
    Policy { namespace: String, name: String },
    /// Either kind of repository.
    Repository(RepositoryKey),
    /// A namespace.
    Namespace(String),
}

impl Target {
    /// Parses `KIND/NAME` or `KIND.GROUP/NAME`. `namespace` applies to namespaced kinds.
    pub fn parse(text: &str, namespace: &str) -> Result<Self> {
        let Some((kind, name)) = text.split_once('/') else {
            bail!("{text:?} has no kind: use KIND/NAME, for example snapshotschedule/{text}");
        };
        if name.is_empty() || name.contains('/') {
            bail!("{text:?} has no valid name: use {kind}/NAME and select the namespace with -n");
        }
        let namespace = namespace.to_owned();
        let name = name.to_owned();
        let suffix = format!(".{}", holdfast_api::names::GROUP);
        let kind = kind.strip_suffix(&suffix).unwrap_or(kind);
        Ok(match kind.to_lowercase().as_str() {
            "snapshot" | "snapshots" | "kopiasnap" => Self::Snapshot { namespace, name },
            "snapshotschedule" | "snapshotschedules" | "kopiasched" | "schedule" => {
                Self::Schedule { namespace, name }
            }
            "snapshotpolicy" | "snapshotpolicies" | "kopiasp" | "policy" => Self::Policy { namespace, name },
            "repository" | "repositories" | "kopiarepo" => {
                Self::Repository(RepositoryKey::Repository { namespace, name })
            }
            "clusterrepository" | "clusterrepositories" | "kopiacrepo" => {
                Self::Repository(RepositoryKey::ClusterRepository { name })
            }
            "namespace" | "namespaces" | "ns" => Self::Namespace(name),
            _ => bail!(
                "unsupported kind {kind}: use snapshot, snapshotschedule, snapshotpolicy, repository, \
                 clusterrepository or namespace"
            ),
        })
    }

    /// Reads `repository/NAME` or `clusterrepository/NAME`.
    pub fn repository(text: &str, namespace: &str) -> Result<RepositoryKey> {
        // `approve` deletes data, so a name that both kinds could have is never guessed.
        if !text.contains('/') {
            bail!("{text:?} has no kind: use repository/{text} or clusterrepository/{text}");
        }
        let Ok(Self::Repository(key)) = Self::parse(text, namespace) else {
            bail!("{text:?} is not a repository: use repository/NAME or clusterrepository/NAME");
        };
        Ok(key)
    }

    /// Reads `NAME` or `snapshot/NAME`.
    pub fn snapshot(text: &str, namespace: &str) -> Result<String> {
        if !text.contains('/') {
            return Ok(text.to_owned());
        }
        let Ok(Self::Snapshot { name, .. }) = Self::parse(text, namespace) else {
            bail!("{text:?} is not a Snapshot: use NAME or snapshot/NAME");
        };
        Ok(name)
    }

    /// Returns the name in `deletedsnapshot/NAME`, or `None` for any other argument.
    pub fn deleted_snapshot(text: &str) -> Option<&str> {
        let (kind, name) = text.split_once('/')?;
        Kind::named(kind)
            .is_ok_and(|kind| kind.name == "DeletedSnapshot")
            .then_some(name)
    }

    /// Reads `NAME`, `snapshot/NAME` or `deletedsnapshot/NAME`.
    pub fn any_snapshot(text: &str, namespace: &str) -> Result<String> {
        Self::deleted_snapshot(text)
            .map_or_else(|| Self::snapshot(text, namespace), |name| Ok(name.to_owned()))
    }

    /// Reads `NAME` or `snapshotpolicy/NAME`.
    pub fn policy(text: &str, namespace: &str) -> Result<String> {
        if !text.contains('/') {
            return Ok(text.to_owned());
        }
        let Ok(Self::Policy { name, .. }) = Self::parse(text, namespace) else {
            bail!("{text:?} is not a SnapshotPolicy: use NAME or snapshotpolicy/NAME");
        };
        Ok(name)
    }

    /// The namespace to read if cluster-wide access is forbidden.
    pub fn namespace(&self) -> Option<&str> {
        match self {
            Self::Snapshot { namespace, .. }
            | Self::Schedule { namespace, .. }
            | Self::Policy { namespace, .. }
            | Self::Namespace(namespace) => Some(namespace),
            Self::Repository(key) => key.namespace(),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Snapshot { namespace, name } => write!(f, "snapshot {namespace}/{name}"),
            Self::Schedule { namespace, name } => write!(f, "snapshotschedule {namespace}/{name}"),
            Self::Policy { namespace, name } => write!(f, "snapshotpolicy {namespace}/{name}"),
            Self::Repository(key) => key.fmt(f),
            Self::Namespace(name) => write!(f, "namespace {name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_aliases_are_accepted() {
        for kind in ["snapshot", "Snapshots", "kopiasnap"] {
            let found = Target::parse(&format!("{kind}/x"), "a").unwrap();
            assert_eq!(found.to_string(), "snapshot a/x");
        }
        assert_eq!(Target::parse("ns/x", "a").unwrap().to_string(), "namespace x");
        let cluster = Target::parse("clusterrepository/x", "a").unwrap();
        assert_eq!(cluster.to_string(), "clusterrepository x");
        let qualified = Target::parse("snapshot.kopiur.home-operations.com/x", "a");
        assert!(matches!(qualified, Ok(Target::Snapshot { .. })));
        for bad in [
            "x",
            "pod/x",
            "snapshot.longhorn.io/x",
            "snapshot/",
            "snapshot/a/b",
        ] {
            Target::parse(bad, "a").expect_err(bad);
        }
    }

    #[test]
    fn parse_errors_show_expected_form() {
        let message = |result: Result<RepositoryKey>| result.unwrap_err().to_string();
        assert!(message(Target::repository("snapshot/x", "a")).contains("repository/NAME"));
        assert!(message(Target::repository("x", "a")).contains("use repository/x"));
        assert_eq!(Target::snapshot("x", "a").unwrap(), "x");
        Target::snapshot("pod/x", "a").unwrap_err();
        assert_eq!(Target::snapshot("kopiasnap/x", "a").unwrap(), "x");
        assert_eq!(Target::policy("x", "a").unwrap(), "x");
        assert_eq!(Target::policy("kopiasp/x", "a").unwrap(), "x");
        for other in ["ns/x", "pvc/x"] {
            let error = Target::policy(other, "a").unwrap_err().to_string();
            assert!(error.ends_with("use NAME or snapshotpolicy/NAME"), "{error}");
        }
    }
}
