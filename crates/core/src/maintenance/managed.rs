//! Decides whether the operator creates, updates or deletes the Maintenance object that it manages for a
//! repository (`spec.maintenance`).
//!
//! A user-created Maintenance is never modified and replaces the managed one. None is created if the
//! repository's prefix overlaps another's. An existing one is left unchanged while the repository is
//! suspended, invalid or not connected.

/// Observed state of a repository object and its Maintenance objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Facts {
    /// `spec.maintenance.enabled`, if set.
    pub enabled: Option<bool>,
    /// The repository format records a maintenance owner. Without one, two clients could prune concurrently
    /// and remove data that the other needs.
    pub records_owner: bool,
    /// The repository is connected, valid and not suspended.
    pub settled: bool,
    /// `spec.maintenance.namespace` is unset or may use the repository.
    pub in_place: bool,
    /// The repository's prefix overlaps that of another repository.
    pub overlaps: bool,
    /// Another Maintenance targets the same physical repository.
    pub other: bool,
    /// State of this object's managed Maintenance.
    pub own: ManagedState,
}

/// State of the operator-managed Maintenance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ManagedState {
    /// Does not exist.
    Absent,
    /// Matches the repository's spec.
    UpToDate,
    /// Differs from the repository's spec.
    Differs,
}

/// The change to the managed Maintenance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ManagedAction {
    /// No change.
    Keep,
    /// Create the object.
    Create,
    /// Update the object from the repository's spec.
    Update,
    /// Delete the object.
    Remove,
}

/// Reason of the repository's condition `MaintenanceConfigured`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Reason {
    /// A Maintenance targets the repository. The only reason with status True.
    MaintenanceConfigured,
    /// The managed Maintenance is not created yet.
    MaintenancePending,
    /// `spec.maintenance.enabled` is false.
    MaintenanceDisabled,
    /// Maintenance is not enabled, and is opt-in because the format records no owner.
    MaintenanceNotConfigured,
    /// `spec.maintenance.namespace` may not use the repository.
    MaintenanceNamespaceUnresolved,
    /// The repository's prefix overlaps that of another repository.
    MaintenanceOverlaps,
    /// The API server rejected the managed Maintenance.
    MaintenanceApplyFailed,
}

impl Reason {
    /// Every reason, in the order of the docs.
    pub const ALL: [Self; 7] = [
        Self::MaintenanceConfigured,
        Self::MaintenancePending,
        Self::MaintenanceDisabled,
        Self::MaintenanceNotConfigured,
        Self::MaintenanceNamespaceUnresolved,
        Self::MaintenanceOverlaps,
        Self::MaintenanceApplyFailed,
    ];

    /// The CamelCase reason.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::MaintenanceConfigured => "MaintenanceConfigured",
            Self::MaintenancePending => "MaintenancePending",
            Self::MaintenanceDisabled => "MaintenanceDisabled",
            Self::MaintenanceNotConfigured => "MaintenanceNotConfigured",
            Self::MaintenanceNamespaceUnresolved => "MaintenanceNamespaceUnresolved",
            Self::MaintenanceOverlaps => "MaintenanceOverlaps",
            Self::MaintenanceApplyFailed => "MaintenanceApplyFailed",
        }
    }

    /// Explanation and remedy, for the docs and as the default condition message.
    #[must_use]
    pub fn meaning(self) -> &'static str {
        match self {
            Self::MaintenanceConfigured => "A Maintenance object exists for this repository.",
            Self::MaintenancePending => {
                "The operator will create a Maintenance once the repository is connected and not \
                 suspended."
            }
            Self::MaintenanceDisabled => {
                "spec.maintenance.enabled is false and no Maintenance refers to this repository, so \
                 Holdfast never reclaims the space of deleted snapshots. Set it to true, or create a \
                 Maintenance. A read-only repository is never maintained, whatever these settings are."
            }
            Self::MaintenanceNotConfigured => {
                "No Maintenance refers to this repository, so the space of deleted snapshots is never \
                 reclaimed. Maintenance is opt-in because the repository format does not record a \
                 maintenance owner. If no other cluster or client prunes the repository, set \
                 spec.maintenance.enabled to true."
            }
            Self::MaintenanceNamespaceUnresolved => {
                "spec.maintenance.namespace must be the namespace of the Repository. For a ClusterRepository, \
                 it must be the operator's namespace or an allowed namespace. Correct or remove the field."
            }
            Self::MaintenanceOverlaps => {
                "This repository's prefix overlaps that of another repository. Kopia mistakes the \
                 inner repository's directory for a blob of the outer one; nothing inside is deleted, \
                 but maintenance can fail partway. No Maintenance is created until you move one of \
                 them. The SharedRepository condition names the other repository."
            }
            Self::MaintenanceApplyFailed => {
                "The API server rejected the operator-managed Maintenance; the condition message has \
                 the error. The operator retries."
            }
        }
    }
}

/// Returns the change to the managed Maintenance and the reason for the `MaintenanceConfigured` condition.
#[must_use]
pub fn decide(facts: &Facts) -> (ManagedAction, Reason) {
    let exists = facts.own != ManagedState::Absent;
    let without = |reason| {
        (
            if exists {
                ManagedAction::Remove
            } else {
                ManagedAction::Keep
            },
            reason,
        )
    };
    if facts.other {
        return without(Reason::MaintenanceConfigured);
    }
    if facts.overlaps {
        return without(Reason::MaintenanceOverlaps);
    }
    if !facts.settled && exists {
        return (ManagedAction::Keep, Reason::MaintenanceConfigured);
    }
    match facts.enabled {
        Some(false) => return without(Reason::MaintenanceDisabled),
        None if !facts.records_owner => return without(Reason::MaintenanceNotConfigured),
        Some(true) | None => {}
    }
    if !facts.in_place {
        return without(Reason::MaintenanceNamespaceUnresolved);
    }
    match facts.own {
        ManagedState::Absent if facts.settled => (ManagedAction::Create, Reason::MaintenancePending),
        ManagedState::Absent => (ManagedAction::Keep, Reason::MaintenancePending),
        ManagedState::UpToDate => (ManagedAction::Keep, Reason::MaintenanceConfigured),
        ManagedState::Differs => (ManagedAction::Update, Reason::MaintenanceConfigured),
    }
}
