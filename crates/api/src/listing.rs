//! Tells whether every backup that a repository has of a namespace has a Snapshot
//! (`docs/design/history.md#complete-lists`).

use crate::catalog::ALL_NAMESPACES;
use crate::conditions::{self, Reason};
use crate::mover::MoverCache;
use crate::repository::{Engine, RepositoryPhase, RepositorySpec, RepositoryStatus};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The state of a namespace's list of backups in one repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Listing {
    /// Every backup has a Snapshot, except those that `spec.catalog.retain` hides.
    Complete,
    /// A scan is about to create Snapshots of these PVCs or, if the set is empty, of any PVC.
    Pending(BTreeSet<String>),
    /// The list stays incomplete until someone acts. The message says nothing about other namespaces.
    Failed(String),
    /// No scan of the repository's new location has succeeded, so that it may lack any backup.
    UnscannedMove,
    /// A state that only a newer release knows.
    #[serde(untagged)]
    Unknown(serde_json::Value),
}

/// A ClusterRepository that a namespace may use, as [`crate::names::REPOSITORIES_CONFIG_MAP`] shows it. A tenant can
/// edit that ConfigMap, so only a user who may not read the ClusterRepository relies on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UsableRepository {
    /// The name of the ClusterRepository.
    pub name: String,
    /// Whether it accepts backups.
    pub writable: bool,
    /// Whether its Jobs run in the operator's namespace.
    pub central_movers: bool,
    /// Its `spec.moverDefaults.podLabels`, which the namespace's restore tests need.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pod_labels: BTreeMap<String, String>,
    /// What decides whether a new policy gets a persistent cache.
    pub cache: RepositoryCache,
    /// Whether the namespace's backups all have Snapshots.
    pub listing: Listing,
    /// Its [`crate::backend::Storage::server`], only if that is named like a Service of this namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
}

/// The settings of a repository that decide whether its backups gain from a persistent cache, and how large that is
/// (`docs/design/movers.md#persistent-cache`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepositoryCache {
    /// Only Kopia uses a cache.
    pub engine: Engine,
    /// Whether the storage is remote, and not a volume.
    pub remote: bool,
    /// The repository's `spec.moverDefaults.cache`.
    pub defaults: MoverCache,
}

impl From<&RepositorySpec> for RepositoryCache {
    fn from(spec: &RepositorySpec) -> Self {
        let defaults = spec.mover_defaults.as_ref();
        Self {
            engine: spec.engine,
            remote: spec.backend.storage().remote().is_some(),
            defaults: defaults.and_then(|mover| mover.cache.clone()).unwrap_or_default(),
        }
    }
}

impl Listing {
    /// Reads the state from the status of a repository that `namespace` may use. For [`ALL_NAMESPACES`], returns the
    /// state of each namespace that [`awaiting_scan`] does not name.
    #[must_use]
    pub fn of(status: &RepositoryStatus, namespace: &str) -> Self {
        let awaiting = awaiting_scan(status);
        let catalog = status.catalog.as_ref();
        let lacks_all = catalog.is_none_or(|catalog| catalog.last_refresh_at.is_none())
            || awaiting.contains_key(ALL_NAMESPACES);
        let needs_scan = lacks_all || awaiting.contains_key(namespace);

        // Whatever made a failed scan necessary may concern any namespace.
        if catalog.is_some_and(|catalog| catalog.failures > 0) || (needs_scan && !can_scan(status)) {
            let moved_at = catalog.and_then(|catalog| catalog.moved_at);
            let scanned_at = catalog.and_then(|catalog| catalog.last_refresh_at);
            if moved_at.is_some() && moved_at >= scanned_at {
                return Self::UnscannedMove;
            }
            let message = "The repository cannot be scanned. An administrator finds the cause in its status.";
            Self::Failed(message.to_owned())
        } else if let Some(error) = awaiting.get(namespace).and_then(|gap| gap.error) {
            Self::Failed(format!(
                "The operator cannot create Snapshots, and tries again every ten minutes: {error}"
            ))
        } else if lacks_all {
            Self::Pending(BTreeSet::new())
        } else if let Some(gap) = awaiting.get(namespace) {
            Self::Pending(gap.pvcs.cloned().unwrap_or_default())
        } else {
            Self::Complete
        }
    }

    /// Whether this is [`Self::Complete`].
    #[must_use]
    pub fn is_complete(&self) -> bool {
        *self == Self::Complete
    }

    /// Whether this is [`Self::Pending`].
    #[must_use]
    pub fn is_pending(&self) -> bool {
        matches!(self, Self::Pending(_))
    }

    /// Whether this is [`Self::UnscannedMove`].
    #[must_use]
    pub fn is_unscanned_move(&self) -> bool {
        *self == Self::UnscannedMove
    }

    /// Whether backups of this PVC may be missing from the list.
    #[must_use]
    pub fn may_lack(&self, pvc: &str) -> bool {
        match self {
            Self::Complete => false,
            Self::Pending(pvcs) => pvcs.is_empty() || pvcs.contains(pvc),
            Self::Failed(_) | Self::UnscannedMove | Self::Unknown(_) => true,
        }
    }

    /// Why the list is incomplete, or `None` if it is complete.
    #[must_use]
    pub fn cause(&self) -> Option<&str> {
        match self {
            Self::Complete => None,
            Self::Pending(_) => {
                Some("The backups were kept and are being listed, which usually takes minutes.")
            }
            Self::Failed(message) => Some(message),
            Self::UnscannedMove => Some(
                "The repository has moved, and its new location cannot be scanned. An administrator finds the cause in its status.",
            ),
            Self::Unknown(_) => Some("The operator is newer than the plugin. Upgrade the plugin."),
        }
    }
}

/// What is known about the Snapshots that a namespace lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Gap<'a> {
    /// The PVCs that they belong to. If there is none, they may belong to any PVC.
    pub pvcs: Option<&'a BTreeSet<String>>,
    /// The error that kept the last scan from creating them.
    pub error: Option<&'a str>,
}

/// The namespaces that are known to lack Snapshots. A namespace may not exist, or may not be allowed to use the repository.
#[must_use]
pub fn awaiting_scan(status: &RepositoryStatus) -> BTreeMap<&str, Gap<'_>> {
    let Some(catalog) = &status.catalog else {
        return BTreeMap::new();
    };

    let mut gaps = BTreeMap::<&str, Gap<'_>>::new();
    for (name, entry) in &catalog.incomplete_namespaces {
        let gap = gaps.entry(name).or_default();
        gap.pvcs = Some(&entry.pvcs);
        gap.error = entry.error.as_deref();
    }
    for entry in &catalog.unplaced_namespaces {
        gaps.entry(&entry.name).or_default().pvcs = None;
    }
    gaps
}

/// Whether the repository is connected, or is about to be.
#[must_use]
pub fn can_scan(status: &RepositoryStatus) -> bool {
    status.phase.is_none_or(|phase| phase == RepositoryPhase::Ready)
        || conditions::get(&status.conditions, conditions::READY)
            .is_some_and(|ready| ready.reason == Reason::Connecting)
}
