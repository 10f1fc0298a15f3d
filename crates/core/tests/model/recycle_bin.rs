//! Model check of one snapshot's way through the recycle bin (`docs/design.md#invariants`, number 11).
//!
//! The checker explores every interleaving of the controller's requests with an undelete, the expiry, stale caches,
//! crashes and the delete Job. The order of requests mirrors `recycle_bin::apply` in the operator.

use stateright::{Checker, Model, Property};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Snapshot {
    Terminating,
    Gone,
    Undeleted,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Entry {
    undelete: bool,
    assigned: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Job {
    Waiting,
    Running,
    Done,
}

/// A request of the controller. One that fails ends the reconcile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum BinAction {
    CreateEntry,
    AwaitEntry,
    RemoveFinalizer,
    /// Reads the entry uncached, and fails if it differs.
    Confirm(Entry),
    CreateSnapshot,
    AwaitSnapshot,
    DeleteEntry,
    /// Fails if the entry differs.
    Assign(Entry),
    CreateJob,
    DeleteJob,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    snapshot: Snapshot,
    entry: Option<Entry>,
    /// The deletion Lease names the Job, so the controller knows it without the cache.
    job: Option<Job>,
    cached_snapshot: Snapshot,
    cached_entry: Option<Entry>,
    steps: Vec<BinAction>,
    has_data: bool,
    expired: bool,
    /// A user asked to undelete before the entry was assigned to a Job.
    asked_in_time: bool,
    /// The Job started while it was being withdrawn. The next scan reports the undeleted Snapshot as vanished.
    withdrawn_late: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Undelete,
    Expire,
    WatchSnapshot,
    WatchEntry,
    Reconcile,
    Request,
    Fail,
    Crash,
    RunJob,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    FinalizerFirst,
    EntryDeletedFirst,
    UnconditionalAssignment,
    UndeleteIgnoresJob,
    UndeleteTrustsCache,
}

struct Bin(Option<Bug>);

impl Bin {
    fn plan(&self, state: &State) -> Vec<BinAction> {
        use BinAction::*;
        if state.cached_snapshot == Snapshot::Terminating {
            return match self.0 {
                Some(Bug::FinalizerFirst) => vec![RemoveFinalizer, CreateEntry],
                _ => vec![CreateEntry, AwaitEntry, RemoveFinalizer],
            };
        }
        let replaced = state.cached_snapshot == Snapshot::Undeleted;
        let ignored = |entry: Entry| entry.undelete && self.0 == Some(Bug::UndeleteIgnoresJob);
        let job = if state.cached_entry.is_some_and(ignored) {
            None
        } else {
            state.job
        };
        match (state.cached_entry, job) {
            (_, Some(Job::Done)) => vec![DeleteEntry, DeleteJob],
            (Some(entry), Some(Job::Waiting)) if entry.undelete || replaced => vec![DeleteJob],
            (_, Some(Job::Waiting | Job::Running)) | (None, None) => Vec::new(),
            (Some(_), None) if replaced => vec![DeleteEntry],
            (Some(entry), None) if entry.undelete => match self.0 {
                Some(Bug::EntryDeletedFirst) => vec![Confirm(entry), DeleteEntry, CreateSnapshot],
                Some(Bug::UndeleteTrustsCache) => vec![CreateSnapshot, AwaitSnapshot, DeleteEntry],
                _ => vec![Confirm(entry), CreateSnapshot, AwaitSnapshot, DeleteEntry],
            },
            (Some(entry), None) if state.expired => vec![Assign(entry), CreateJob],
            (Some(_), None) => Vec::new(),
        }
    }

    /// Returns false if the request fails.
    fn request(&self, state: &mut State, step: BinAction) -> bool {
        match step {
            BinAction::CreateEntry => state.entry = Some(state.entry.unwrap_or_default()),
            BinAction::AwaitEntry => return state.cached_entry.is_some(),
            BinAction::RemoveFinalizer if state.snapshot != Snapshot::Terminating => return false,
            BinAction::RemoveFinalizer => state.snapshot = Snapshot::Gone,
            BinAction::Confirm(seen) => return state.entry == Some(seen),
            BinAction::CreateSnapshot => state.snapshot = Snapshot::Undeleted,
            BinAction::AwaitSnapshot => return state.cached_snapshot == Snapshot::Undeleted,
            BinAction::DeleteEntry => state.entry = None,
            BinAction::Assign(seen) => match &mut state.entry {
                Some(entry) if *entry == seen || self.0 == Some(Bug::UnconditionalAssignment) => {
                    entry.assigned = true
                }
                Some(_) | None => return false,
            },
            BinAction::CreateJob => state.job = Some(Job::Waiting),
            BinAction::DeleteJob => {
                // A running Job finishes its work, and its result is lost.
                if state.job == Some(Job::Running) || (state.job == Some(Job::Done) && state.entry.is_some())
                {
                    (state.has_data, state.withdrawn_late) = (false, true);
                }
                state.job = None;
            }
        }
        true
    }
}

impl Model for Bin {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            snapshot: Snapshot::Terminating,
            entry: None,
            job: None,
            cached_snapshot: Snapshot::Terminating,
            cached_entry: None,
            steps: Vec::new(),
            has_data: true,
            expired: false,
            asked_in_time: false,
            withdrawn_late: false,
        }]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Action>) {
        use Action::*;
        actions.extend([
            Undelete,
            Expire,
            WatchSnapshot,
            WatchEntry,
            Reconcile,
            Request,
            Fail,
            Crash,
            RunJob,
        ]);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Undelete => {
                let entry = next.entry.as_mut()?;
                entry.undelete = true;
                next.asked_in_time |= !entry.assigned;
            }
            Action::Expire => next.expired = true,
            Action::WatchSnapshot => next.cached_snapshot = state.snapshot,
            Action::WatchEntry => next.cached_entry = state.entry,
            Action::Reconcile if state.steps.is_empty() => next.steps = self.plan(state),
            Action::Reconcile => return None,
            Action::Request => {
                let (step, rest) = state.steps.split_first()?;
                let succeeded = self.request(&mut next, *step);
                next.steps = if succeeded { rest.to_vec() } else { Vec::new() };
            }
            Action::Fail => next.steps.clear(),
            Action::Crash => {
                next.steps.clear();
                (next.cached_snapshot, next.cached_entry) = (state.snapshot, state.entry);
            }
            Action::RunJob => match state.job? {
                Job::Waiting => next.job = Some(Job::Running),
                Job::Running | Job::Done => (next.job, next.has_data) = (Some(Job::Done), false),
            },
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always("an object records the data", |_, s| {
                !s.has_data || s.entry.is_some() || s.snapshot != Snapshot::Gone
            }),
            Property::<Self>::always("data outlasts the window", |_, s| s.has_data || s.expired),
            Property::<Self>::always("a timely undelete wins", |_, s| s.has_data || !s.asked_in_time),
            Property::<Self>::always("an undeleted Snapshot has its data", |_, s| {
                s.has_data || s.snapshot != Snapshot::Undeleted || s.withdrawn_late
            }),
            Property::<Self>::sometimes("the entry expires", |_, s| {
                !s.has_data && s.entry.is_none() && s.job.is_none()
            }),
            Property::<Self>::sometimes("a late undelete cancels the Job", |_, s| {
                s.has_data && s.snapshot == Snapshot::Undeleted && s.entry.is_none() && !s.asked_in_time
            }),
        ]
    }
}

/// Invariant 11 (`docs/design.md#invariants`).
#[test]
fn undelete_and_expiry_never_both_succeed() {
    Bin(None).checker().spawn_bfs().join().assert_properties();
}

#[test]
fn bugs_in_the_order_of_requests_are_found() {
    for (bug, property) in [
        (Bug::FinalizerFirst, "an object records the data"),
        (Bug::EntryDeletedFirst, "an object records the data"),
        (Bug::UnconditionalAssignment, "a timely undelete wins"),
        (Bug::UndeleteIgnoresJob, "an undeleted Snapshot has its data"),
        (Bug::UndeleteTrustsCache, "an undeleted Snapshot has its data"),
    ] {
        let checker = Bin(Some(bug)).checker().spawn_bfs().join();
        assert!(checker.discovery(property).is_some(), "{bug:?}");
    }
}
