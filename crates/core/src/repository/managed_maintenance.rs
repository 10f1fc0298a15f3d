//! Decides whether the operator creates, updates or deletes the Maintenance object that it manages for a
//! repository (`spec.maintenance`).
//!
//! A user-created Maintenance is never modified and replaces the managed one. None is created if the
//! repository's prefix overlaps another's. An existing one is left unchanged while the repository is
//! suspended, invalid or not connected.

use crate::reasons::Reason;

/// Observed state of a repository object and its Maintenance objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ManagedMaintenanceFacts {
    /// `spec.maintenance.enabled`, if set.
    pub enabled: Option<bool>,
    /// The repository format records a maintenance owner. Without one, two clients could prune concurrently
    /// and remove data that the other needs.
    pub records_owner: bool,
    /// The repository is connected, valid and not suspended.
    pub repository_ready: bool,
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
    Create,
    /// Update the object from the repository's spec.
    Update,
    /// Delete the object.
    Remove,
}

/// The result of [`decide`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ManagedDecision {
    pub action: ManagedAction,
    /// The reason of the `MaintenanceConfigured` condition.
    pub reason: Reason,
}

impl ManagedDecision {
    #[must_use]
    pub fn new(action: ManagedAction, reason: Reason) -> Self {
        Self { action, reason }
    }

    /// The repository should have no managed Maintenance.
    fn unwanted(state: ManagedState, reason: Reason) -> Self {
        let action = match state {
            ManagedState::Absent => ManagedAction::Keep,
            ManagedState::UpToDate | ManagedState::Differs => ManagedAction::Remove,
        };
        Self { action, reason }
    }
}

/// Decides how the managed Maintenance changes.
#[must_use]
pub fn decide(facts: &ManagedMaintenanceFacts) -> ManagedDecision {
    if facts.other {
        return ManagedDecision::unwanted(facts.own, Reason::MaintenanceConfigured);
    }
    if facts.overlaps {
        return ManagedDecision::unwanted(facts.own, Reason::OverlappingPrefix);
    }
    if !facts.repository_ready && facts.own != ManagedState::Absent {
        return ManagedDecision::new(ManagedAction::Keep, Reason::MaintenanceConfigured);
    }

    match facts.enabled {
        Some(false) => return ManagedDecision::unwanted(facts.own, Reason::MaintenanceDisabled),
        None if !facts.records_owner => {
            return ManagedDecision::unwanted(facts.own, Reason::MaintenanceNotConfigured);
        }
        Some(true) | None => {}
    }
    if !facts.in_place {
        return ManagedDecision::unwanted(facts.own, Reason::MaintenanceNamespaceUnresolved);
    }

    match facts.own {
        ManagedState::Absent if facts.repository_ready => {
            ManagedDecision::new(ManagedAction::Create, Reason::MaintenancePending)
        }
        ManagedState::Absent => ManagedDecision::new(ManagedAction::Keep, Reason::MaintenancePending),
        ManagedState::UpToDate => ManagedDecision::new(ManagedAction::Keep, Reason::MaintenanceConfigured),
        ManagedState::Differs => ManagedDecision::new(ManagedAction::Update, Reason::MaintenanceConfigured),
    }
}
