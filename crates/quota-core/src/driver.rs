//! Decides from a backup driver's Kubernetes objects, such as Velero's Backup and DeleteBackupRequest,
//! whether backup data was deleted and whether a run has finished (`docs/quota.md#freeing-quota`).
//!
//! Data counts as deleted only if the driver reports success, or if its previously observed backup object
//! disappears after a deletion was requested. The absence of an object that was never observed, or whose CRD
//! was removed, proves nothing.
//!
//! Callers must remember request outcomes, because Velero removes successful requests immediately. Success is
//! final: later requests for the same backup fail only because nothing is left to delete.

use super::ledger::Change;
use super::record::{Reason, Record, State};
use super::transitions::{Evidence, released};
use jiff::Timestamp;

/// The combined outcome of all observed deletion requests for one artifact.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Request {
    /// No request was observed.
    #[default]
    None,
    /// A request exists and has no outcome yet.
    Pending,
    /// The last processed request had errors.
    Failed,
    /// A request was processed without errors.
    Succeeded,
}

impl Request {
    /// Merges another request. `processed` is its error count, or `None` while it is pending.
    #[must_use]
    pub fn with(self, processed: Option<usize>) -> Self {
        match (self, processed) {
            (Self::Succeeded, _) | (_, Some(0)) => Self::Succeeded,
            (_, Some(_)) => Self::Failed,
            (Self::None, None) => Self::Pending,
            (Self::Pending | Self::Failed, None) => self,
        }
    }
}

/// The state of the driver's own backup object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum DriverObject {
    /// Not observed since this process started.
    #[default]
    NeverSeen,
    /// The object exists.
    Exists,
    /// The object was observed, then deleted at this time.
    Gone(Timestamp),
}

/// Observations of the driver's objects for one artifact.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct DriverFacts {
    /// The outcome of deletion requests.
    pub request: Request,
    /// The state of the driver's backup object.
    pub driver_object: DriverObject,
}

/// The outcome of a requested deletion, or `None` while it is undetermined.
#[must_use]
pub fn evidence(record: &Record, facts: DriverFacts) -> Option<Evidence> {
    match record.state {
        State::PendingPurge | State::Retained => {}
        State::InFlight | State::Attributed | State::Released | State::WrittenOff | State::Unknown => {
            return None;
        }
    }
    match (facts.request, facts.driver_object) {
        // The driver deletes its object last. While the object exists, the success may belong to an earlier
        // backup.
        (Request::Succeeded, DriverObject::Exists) => None,
        (Request::Succeeded, DriverObject::NeverSeen | DriverObject::Gone(_)) => Some(Evidence::Succeeded),
        // If the object disappeared despite the failure, a user removed it, which does not delete the data.
        (Request::Failed, DriverObject::NeverSeen | DriverObject::Exists | DriverObject::Gone(_)) => {
            Some(Evidence::Failed)
        }
        (Request::Pending, DriverObject::Gone(_)) => Some(Evidence::DriverRecordGone),
        // Without a request, a user may have deleted the object or its namespace, which keeps the data.
        (Request::None, _) | (Request::Pending, DriverObject::NeverSeen | DriverObject::Exists) => None,
    }
}

/// Releases a backup that its driver pruned while the Backup object remains, or that never had a Backup object.
/// This takes a successful deletion request, not just a missing driver object. For data that a listing has found,
/// the listing decides instead.
#[must_use]
pub fn pruned(record: &Record, facts: DriverFacts, now: Timestamp) -> Option<Change> {
    let deleted = facts.request == Request::Succeeded && matches!(facts.driver_object, DriverObject::Gone(_));
    let prunable = record.state == State::Attributed
        || matches!(record.reason, Reason::NoBackupRecorded | Reason::FailedRun);
    (deleted && prunable && record.listing.is_none())
        .then(|| Change::Write(Box::new(released(record, Reason::PurgeConfirmed, now))))
}

/// The state of a run according to the driver's objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RunState {
    /// The run has no driver object.
    Unobserved,
    /// At least one object is still running.
    Running,
    /// All objects finished, and at least one succeeded fully or partially.
    Completed,
    /// All objects failed.
    Failed,
}

impl RunState {
    /// Merges the state of another object of the same run.
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        match (self, other) {
            (Self::Running, _) | (_, Self::Running) => Self::Running,
            (Self::Completed, _) | (_, Self::Completed) => Self::Completed,
            (Self::Failed, _) | (_, Self::Failed) => Self::Failed,
            (Self::Unobserved, Self::Unobserved) => Self::Unobserved,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::capability::{CONSERVATIVE, DeclaredBy, EffectiveCapabilities};
    use super::super::identity::StrategyKind;
    use super::super::record::{Application, Reason, Size, Subject, Times};
    use super::*;
    use crate::References;

    const EPOCH: Timestamp = Timestamp::UNIX_EPOCH;

    fn record(state: State) -> Record {
        Record {
            name: "r".to_owned(),
            subject: Subject::Run {
                namespace: "a".to_owned(),
                strategy: None::<StrategyKind>,
            },
            state,
            reason: Reason::DeletionRequested,
            size: Size::UNKNOWN,
            effective: EffectiveCapabilities {
                capabilities: CONSERVATIVE,
                from: DeclaredBy::Unknown,
            },
            backups: References::default(),
            application: Application::default().into(),
            job: None,
            namespace_uid: None,
            storage: None,
            shared_across_namespaces: false,
            written_off_by: None,
            times: Times::default(),
            listing: None,
        }
    }

    fn proves(request: Request, driver_object: DriverObject) -> Option<Evidence> {
        let facts = DriverFacts {
            request,
            driver_object,
        };
        evidence(&record(State::PendingPurge), facts)
    }

    #[test]
    fn missing_driver_object_proves_deletion_only_after_request() {
        let gone = DriverObject::Gone(EPOCH);
        for never in [DriverObject::NeverSeen, DriverObject::Exists] {
            assert_eq!(proves(Request::None, never), None);
            assert_eq!(proves(Request::Pending, never), None);
        }
        assert_eq!(proves(Request::Pending, gone), Some(Evidence::DriverRecordGone));
        assert_eq!(
            proves(Request::None, gone),
            None,
            "a user may have deleted the object"
        );
    }

    #[test]
    fn success_requires_deleted_driver_object_but_failure_does_not() {
        let gone = DriverObject::Gone(EPOCH);
        assert_eq!(proves(Request::Succeeded, DriverObject::Exists), None);
        assert_eq!(proves(Request::Succeeded, gone), Some(Evidence::Succeeded));
        assert_eq!(
            proves(Request::Succeeded, DriverObject::NeverSeen),
            Some(Evidence::Succeeded)
        );
        for own in [DriverObject::NeverSeen, DriverObject::Exists, gone] {
            assert_eq!(proves(Request::Failed, own), Some(Evidence::Failed));
        }
    }

    #[test]
    fn evidence_applies_only_to_pending_or_retained_records() {
        let facts = DriverFacts {
            request: Request::Succeeded,
            driver_object: DriverObject::Gone(EPOCH),
        };
        for state in State::ALL {
            let eligible = matches!(state, State::PendingPurge | State::Retained);
            assert_eq!(evidence(&record(*state), facts).is_some(), eligible, "{state:?}");
        }
    }

    #[test]
    fn request_success_is_final_but_failure_is_not() {
        let seen = |all: &[Option<usize>]| {
            all.iter()
                .fold(Request::None, |request, item| request.with(*item))
        };
        assert_eq!(seen(&[None]), Request::Pending);
        assert_eq!(seen(&[None, Some(2)]), Request::Failed);
        assert_eq!(seen(&[None, Some(2), None]), Request::Failed);
        assert_eq!(seen(&[Some(2), Some(0)]), Request::Succeeded);
        assert_eq!(seen(&[Some(0), Some(1), None]), Request::Succeeded);
    }

    #[test]
    fn run_state_combines_all_driver_objects() {
        use RunState::{Completed, Failed, Running, Unobserved};
        let run = |all: &[RunState]| all.iter().fold(Unobserved, |state, item| state.with(*item));
        assert_eq!(run(&[]), Unobserved);
        assert_eq!(run(&[Failed, Failed]), Failed);
        assert_eq!(run(&[Failed, Completed, Failed]), Completed);
        assert_eq!(run(&[Completed, Running, Failed]), Running);
    }
}
