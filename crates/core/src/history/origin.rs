//! Says who took a backup, as seen from one namespace of this cluster (`docs/design/history.md#terms`).

use super::Backup;

/// Who took a backup. It follows from what the backup records, which can be forged, so it grants no access.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Origin {
    /// Holdfast took the backup in this namespace, or a policy here has adopted it.
    #[default]
    ThisCluster,
    /// A cluster that this one replaces.
    ReplacedCluster,
    /// Another cluster, which may still run.
    OtherCluster,
    /// Another tool, under an identity of this namespace.
    OtherTool,
    /// Another cluster that has its own name in a shared repository.
    NamedCluster,
    /// Another namespace, or a machine outside Kubernetes.
    OtherNamespace,
}

impl Origin {
    /// Classifies a backup in a repository's listing by its cluster `tag` alone, for a caller that compares identities
    /// itself. `this` is the ID of this cluster.
    #[must_use]
    pub fn of_tag(tag: Option<&str>, this: &str, replaced: &[String]) -> Self {
        match tag {
            None => Self::OtherTool,
            Some(id) if id == this => Self::ThisCluster,
            Some(id) if Self::is_replaced(id, replaced) => Self::ReplacedCluster,
            Some(_) => Self::OtherCluster,
        }
    }

    /// Whether this cluster replaces another `cluster`. `replaced` has the IDs in the `replaces-clusters` annotation of the
    /// backup's repository (`docs/design/retention.md#other-clusters`).
    #[must_use]
    pub fn is_replaced(cluster: &str, replaced: &[String]) -> bool {
        replaced.iter().any(|id| id == cluster)
    }

    /// Whether this cluster took the backup, or one that it replaces.
    #[must_use]
    pub fn is_own(self) -> bool {
        matches!(self, Self::ThisCluster | Self::ReplacedCluster)
    }

    /// Whether the backup belongs to the history of this namespace's PVC with the same name.
    #[must_use]
    pub fn is_in_history(self) -> bool {
        !matches!(self, Self::NamedCluster | Self::OtherNamespace)
    }
}

/// Removes the backups that another cluster or tool took after this cluster's first backup of the PVC. From then on, the
/// PVC has its own data here, so they are of another volume (`docs/design/history.md#choosing-a-backup`).
pub(super) fn drop_later_foreign<T>(all: &mut Vec<T>, backup_of: impl Fn(&T) -> &Backup) {
    let local = all.iter().map(&backup_of).filter(|backup| backup.is_local());
    let first_local = local.map(|backup| backup.started_at).min();

    all.retain(|item| {
        let backup = backup_of(item);
        backup.origin.is_own() || first_local.is_none_or(|first| backup.started_at < first)
    });
}
