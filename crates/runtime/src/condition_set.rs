//! Sets status conditions with the object's generation and the current time filled in.

use holdfast_api::conditions::{self, ConditionStatus, Kstatus, Reason, Type};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta};

/// Which of the three kstatus conditions is True.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// The object has reached its desired state.
    Ready,
    /// The controller is working or waiting.
    Reconciling,
    /// A user has to act.
    Stalled,
}

/// The conditions of one object during a status update.
pub struct ConditionSet<'a> {
    list: &'a mut Vec<Condition>,
    generation: Option<i64>,
    now: Timestamp,
}

impl<'a> ConditionSet<'a> {
    /// Wraps the conditions of the object with this metadata.
    pub fn new(list: &'a mut Vec<Condition>, metadata: &ObjectMeta, now: Timestamp) -> Self {
        let generation = metadata.generation;
        Self {
            list,
            generation,
            now,
        }
    }

    /// Adds or updates a condition.
    pub fn set(&mut self, kind: &Type, status: ConditionStatus, reason: impl Into<Reason>, message: &str) {
        conditions::set(
            self.list,
            kind,
            status,
            reason,
            message,
            self.generation,
            self.now,
        );
    }

    /// Sets a condition that reports a problem to False, if it is True. One that was never True is not added.
    pub fn resolve(&mut self, kind: &Type, message: &str) {
        if conditions::is_true(self.list, kind) {
            self.set(kind, ConditionStatus::False, Reason::AsExpected, message);
        }
    }

    /// Removes a condition.
    pub fn clear(&mut self, kind: &Type) {
        conditions::clear(self.list, kind);
    }

    /// Sets `Ready`, `Reconciling` and `Stalled` with one reason and message.
    pub fn set_state(&mut self, state: State, reason: impl Into<Reason>, message: &str) {
        let all = Kstatus {
            ready: state == State::Ready,
            reconciling: state == State::Reconciling,
            stalled: state == State::Stalled,
        };
        all.set(self.list, reason, message, self.generation, self.now);
    }
}
