//! Tests when the operator creates, updates or deletes the Maintenance object that it manages for a
//! repository.

use holdfast_core::reasons::Reason;
use holdfast_core::repository::managed_maintenance::{
    ManagedAction, ManagedDecision, ManagedMaintenanceFacts, ManagedState, decide,
};

/// A connected kopia repository without `spec.maintenance`.
const BASELINE: ManagedMaintenanceFacts = ManagedMaintenanceFacts {
    enabled: None,
    records_owner: true,
    repository_ready: true,
    in_place: true,
    overlaps: false,
    other: false,
    own: ManagedState::Absent,
};

type Change = fn(&mut ManagedMaintenanceFacts);

fn with(change: Change) -> ManagedMaintenanceFacts {
    let mut facts = BASELINE;
    change(&mut facts);
    facts
}

#[test]
fn maintenance_is_created_by_default_if_format_records_owner() {
    assert_eq!(
        decide(&BASELINE),
        ManagedDecision::new(ManagedAction::Create, Reason::MaintenancePending)
    );
    let without: [(Change, Reason); 4] = [
        (|f| f.enabled = Some(false), Reason::MaintenanceDisabled),
        (|f| f.records_owner = false, Reason::MaintenanceNotConfigured),
        (|f| f.in_place = false, Reason::MaintenanceNamespaceUnresolved),
        (|f| f.other = true, Reason::MaintenanceConfigured),
    ];
    for (change, reason) in without {
        let mut facts = with(change);
        assert_eq!(decide(&facts), ManagedDecision::new(ManagedAction::Keep, reason));
        for state in [ManagedState::UpToDate, ManagedState::Differs] {
            facts.own = state;
            assert_eq!(
                decide(&facts),
                ManagedDecision::new(ManagedAction::Remove, reason),
                "the managed object is deleted"
            );
        }
    }
    let opted_in = with(|f| (f.records_owner, f.enabled) = (false, Some(true)));
    assert_eq!(
        decide(&opted_in).action,
        ManagedAction::Create,
        "explicitly enabled"
    );
}

#[test]
fn managed_maintenance_is_updated_only_on_difference() {
    let same = with(|f| f.own = ManagedState::UpToDate);
    assert_eq!(
        decide(&same),
        ManagedDecision::new(ManagedAction::Keep, Reason::MaintenanceConfigured)
    );
    let other = with(|f| f.own = ManagedState::Differs);
    assert_eq!(
        decide(&other),
        ManagedDecision::new(ManagedAction::Update, Reason::MaintenanceConfigured)
    );
}

#[test]
fn suspended_or_unconnected_repository_changes_nothing() {
    let none = with(|f| f.repository_ready = false);
    assert_eq!(
        decide(&none),
        ManagedDecision::new(ManagedAction::Keep, Reason::MaintenancePending)
    );
    for enabled in [None, Some(true), Some(false)] {
        for state in [ManagedState::UpToDate, ManagedState::Differs] {
            let facts = ManagedMaintenanceFacts {
                enabled,
                own: state,
                ..none
            };
            assert_eq!(
                decide(&facts),
                ManagedDecision::new(ManagedAction::Keep, Reason::MaintenanceConfigured)
            );
        }
    }
}

#[test]
fn overlapping_repository_has_no_managed_maintenance() {
    for enabled in [None, Some(true)] {
        for repository_ready in [true, false] {
            for state in [
                ManagedState::Absent,
                ManagedState::UpToDate,
                ManagedState::Differs,
            ] {
                let facts = ManagedMaintenanceFacts {
                    enabled,
                    repository_ready,
                    own: state,
                    overlaps: true,
                    ..BASELINE
                };
                let act = if state == ManagedState::Absent {
                    ManagedAction::Keep
                } else {
                    ManagedAction::Remove
                };
                assert_eq!(
                    decide(&facts),
                    ManagedDecision::new(act, Reason::OverlappingPrefix)
                );
            }
        }
    }
}
