//! Tells whether every backup that a repository has of a namespace has a Snapshot
//! (`docs/design/history.md#complete-lists`).

use crate::catalog::ALL_NAMESPACES;
use crate::conditions::{self, Reason};
use crate::repository::{RepositoryPhase, RepositoryStatus};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The state of a namespace's list of backups in one repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Listing {
    /// Every backup has a Snapshot, except those that `spec.catalog.retain` hides.
    Complete,
    /// A scan is about to create Snapshots.
    Pending,
    /// The list stays incomplete until someone acts. The message says nothing about other namespaces.
    Failed(String),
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
    /// Whether the namespace's backups all have Snapshots.
    pub listing: Listing,
}

impl Listing {
    /// Reads the state from the status of a repository that `namespace` may use. For [`ALL_NAMESPACES`], returns the
    /// state of each namespace that [`awaiting_scan`] does not name.
    #[must_use]
    pub fn of(status: &RepositoryStatus, namespace: &str) -> Self {
        let awaiting = awaiting_scan(status);
        let catalog = status.catalog.as_ref();
        let needs_scan = catalog.is_none_or(|catalog| catalog.last_refresh_at.is_none())
            || awaiting.contains_key(namespace)
            || awaiting.contains_key(ALL_NAMESPACES);

        // Whatever made a failed scan necessary may concern any namespace.
        if catalog.is_some_and(|catalog| catalog.failures > 0) || (needs_scan && !can_scan(status)) {
            Self::Failed(
                "The repository cannot be scanned. An administrator finds the cause in its status."
                    .to_owned(),
            )
        } else if let Some(Some(error)) = awaiting.get(namespace) {
            Self::Failed(format!(
                "The operator cannot create Snapshots, and tries again every ten minutes: {error}"
            ))
        } else if needs_scan {
            Self::Pending
        } else {
            Self::Complete
        }
    }

    /// Whether this is [`Self::Complete`].
    #[must_use]
    pub fn is_complete(&self) -> bool {
        *self == Self::Complete
    }

    /// Why the list is incomplete, or `None` if it is complete.
    #[must_use]
    pub fn cause(&self) -> Option<&str> {
        match self {
            Self::Complete => None,
            Self::Pending => Some("The backups were kept and are being listed, which usually takes minutes."),
            Self::Failed(message) => Some(message),
        }
    }
}

/// The namespaces that are known to lack Snapshots, each with the error that kept the last scan from creating them.
/// A namespace may not exist, or may not be allowed to use the repository.
#[must_use]
pub fn awaiting_scan(status: &RepositoryStatus) -> BTreeMap<&str, Option<&str>> {
    let Some(catalog) = &status.catalog else {
        return BTreeMap::new();
    };

    let unplaced = catalog
        .unplaced_namespaces
        .iter()
        .map(|entry| (entry.name.as_str(), None));
    let incomplete = catalog
        .incomplete_namespaces
        .iter()
        .map(|(name, entry)| (name.as_str(), entry.error.as_deref()));
    unplaced.chain(incomplete).collect()
}

/// Whether the repository is connected, or is about to be.
#[must_use]
pub fn can_scan(status: &RepositoryStatus) -> bool {
    status.phase.is_none_or(|phase| phase == RepositoryPhase::Ready)
        || conditions::get(&status.conditions, conditions::READY)
            .is_some_and(|ready| ready.reason == Reason::Connecting)
}
