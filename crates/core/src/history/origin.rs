//! Says who took a backup, as seen from one namespace of this cluster (`docs/design/history.md#terms`).

/// Who took a backup. It follows from what the backup records, which can be forged, so it grants no access.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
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

/// The inputs of [`Origin::of`].
#[derive(Debug, Clone, Copy, Default)]
pub struct OriginFacts<'a> {
    /// The hostname is that of the namespace, or one of its policies has the backup's identity.
    pub is_of_namespace: bool,
    /// The backup has Holdfast's record of its PVC.
    pub is_of_holdfast: bool,
    /// The ID of the cluster that took the backup, unless that is this cluster.
    pub other_cluster: Option<&'a str>,
    /// The hostname ends in a cluster name that this cluster does not use.
    pub has_other_cluster_name: bool,
    /// The IDs in the repository's `replaces-clusters` annotation.
    pub replaced_clusters: &'a [String],
}

impl Origin {
    /// Classifies a backup that no policy has adopted.
    #[must_use]
    pub fn of(facts: OriginFacts<'_>) -> Self {
        match facts.other_cluster {
            _ if !facts.is_of_namespace => Self::OtherNamespace,
            Some(id) if facts.replaced_clusters.iter().any(|replaced| replaced == id) => {
                Self::ReplacedCluster
            }
            Some(_) if facts.has_other_cluster_name => Self::NamedCluster,
            Some(_) => Self::OtherCluster,
            None if facts.is_of_holdfast => Self::ThisCluster,
            None => Self::OtherTool,
        }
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
