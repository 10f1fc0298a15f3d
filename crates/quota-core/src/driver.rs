//! Decides from a backup driver's Kubernetes objects, such as Velero's Backup and DeleteBackupRequest,
//! whether backup data was deleted and whether a run has finished (`docs/reference/quota-accounting.md#freeing-quota`).
//!
//! Data counts as deleted only if the driver reports success, or if its previously observed backup object
//! disappears after a deletion was requested. The absence of an object that was never observed, or whose CRD
//! was removed, proves nothing.
//!
//! Callers must remember request outcomes, because Velero removes successful requests immediately. Success is
//! final: later requests for the same backup fail only because nothing is left to delete.

use super::ledger::Change;
use super::record::{Reason, Record, State};
use super::transitions::released;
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
    Exists,
    /// The object was observed, then deleted.
    Gone,
}

/// Observations of the driver's objects for one artifact.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct DriverFacts {
    /// The outcome of deletion requests.
    pub request: Request,
    /// The state of the driver's backup object.
    pub driver_object: DriverObject,
}

/// Applies the driver's report of a deletion, whether a Backup's deletion or the driver's retention caused it. Data that a
/// BackupStore covers is released by listings only.
#[must_use]
pub fn deletion_reported(record: &Record, facts: DriverFacts, now: Timestamp) -> Option<Change> {
    if !record.state.is_charged() || record.state == State::Unknown {
        return None;
    }

    let requested = record.is_deletion_requested();
    let deleted = match (facts.request, facts.driver_object) {
        (Request::Succeeded, DriverObject::Gone) => true,
        (Request::Succeeded, DriverObject::NeverSeen) | (Request::Pending, DriverObject::Gone) => requested,
        // The driver deletes its object last, so a success while it exists may belong to an earlier backup. An object
        // that disappears without a successful request was removed by a user, which keeps the data.
        (Request::Succeeded | Request::Pending | Request::Failed | Request::None, _) => false,
    };

    let next = if deleted && record.listing.is_none() {
        released(record, Reason::PurgeConfirmed, now)
    } else if requested && facts.request == Request::Failed {
        record.moved(State::Retained, Reason::PurgeFailed)
    } else {
        return None;
    };

    (next != *record).then(|| Change::write(next))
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
    use super::*;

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
