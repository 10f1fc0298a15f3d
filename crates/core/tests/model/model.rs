//! The stateright model of the deletion controller: its configuration, actions and transitions.
//!
//! As in the operator's leader election, a Job creation is assumed to arrive before the next leader starts,
//! unless `late_create` is set. A former leader's other writes may arrive at any time.

use super::facts::settings;
use super::properties;
use super::state::{
    Annotation, Budget, Cache, Lease, Lifecycle, MEMBERS, Mask, Phase, Process, REPOSITORIES, Schedule,
    State, Violations, bit, has,
};
use super::watch::VIEWS;
use holdfast_core::deletion::{DeletionPlan, DeletionQueue, Settings, wave};
use jiff::Timestamp;
use stateright::Property;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

pub type Decide = fn(&DeletionQueue, &Settings, Timestamp) -> DeletionPlan;

/// A bug injected into the controller or mover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    Not,
    /// The batch is submitted without uncached reads.
    NoPreflight,
    /// The final decision does not wait for the cache to show an assignment.
    NoBarrier,
    /// An assignment that changed nothing, which the cache therefore already shows, counts as the barrier.
    UnchangedWriteAsBarrier,
    /// Batch assignments omit the resourceVersion.
    BlindAssignment,
    /// Members are marked without the latch on the repository.
    LatchNotRecorded,
    /// The mover trusts the engine and does not list again.
    NoReadBack,
}

/// How the latch is cleared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Clearing {
    /// Based on the cache alone.
    FromTheWatch,
    /// Only if an uncached list shows no pending deletion that the cache lacks.
    AfterLiveList,
}

/// The user actions that a scenario allows.
#[derive(Debug, Clone, Copy)]
pub struct UserActions {
    pub skip: bool,
    pub acknowledge: bool,
    pub threshold: bool,
    pub schedule: bool,
    pub prune: bool,
}

/// Counters across all explored paths.
#[derive(Debug, Default)]
pub struct Counters {
    pub conflicts: AtomicUsize,
    pub disproven: AtomicUsize,
    pub drained: AtomicUsize,
}

#[derive(Clone)]
pub struct Model {
    pub decide: Decide,
    pub bug: Bug,
    pub settings: Settings,
    /// Ticks that the API server's clock is ahead of ours.
    pub skew: u8,
    /// A former leader's CREATE may come late.
    pub late_create: bool,
    /// The watches of the next leader may hang.
    pub hangs: bool,
    pub clearing: Clearing,
    /// Snapshot 3 is initially absent and may be created.
    pub appears: bool,
    pub clock_max: u8,
    /// Snapshots that are initially terminating.
    pub deleting: Mask,
    /// Members that may be deleted later.
    pub deletable: Mask,
    pub thresholds: [u8; REPOSITORIES],
    pub user_actions: UserActions,
    pub budget: Budget,
    /// Run the liveness check on one in this many states; 0 disables it.
    pub drain_one_in: u64,
    pub seen: Arc<Counters>,
}

impl Model {
    pub fn new(deleting: Mask, deletable: Mask, budget: Budget) -> Self {
        Self {
            decide: wave,
            bug: Bug::Not,
            settings: settings(),
            skew: 0,
            late_create: false,
            hangs: false,
            clearing: Clearing::FromTheWatch,
            appears: false,
            clock_max: 2,
            deleting,
            deletable,
            thresholds: [3, 2],
            user_actions: UserActions {
                skip: true,
                acknowledge: true,
                threshold: true,
                schedule: true,
                prune: false,
            },
            budget,
            drain_one_in: 0,
            seen: Arc::new(Counters::default()),
        }
    }

    /// Whether the liveness check runs on this state.
    pub fn samples(&self, state: &State) -> bool {
        let mut hasher = DefaultHasher::new();
        state.hash(&mut hasher);
        hasher.finish().is_multiple_of(self.drain_one_in)
    }

    fn delete(&self, state: &mut State, member: usize, pruned: bool) {
        let at = state.clock + self.skew;
        state.change_object(member, |object| {
            object.lifecycle = Lifecycle::Deleting(at);
            object.pruned = pruned;
        });
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Tick,
    Delete(usize),
    Prune(usize),
    Skip(usize),
    /// A Snapshot with an already recorded ID is created.
    Appear(usize),
    Acknowledge(usize, Annotation),
    Threshold(usize, u8),
    Schedule(Schedule),
    /// The leader starts a reconcile, with stale caches for the kinds in `old`.
    Begin {
        old: Mask,
    },
    /// The leader sends its next request.
    ReconcileStep {
        refresh: bool,
    },
    /// The former leader sends its next request.
    FormerStep,
    /// The leader dies and is started again.
    Crash,
    /// Leadership changes during a reconcile. With `behind`, the new leader's cache is stuck at the initial
    /// state.
    Failover {
        behind: bool,
    },
    /// A container of a Job starts.
    Start(u8),
    /// A mover finishes. With `lost`, the engine silently skips the first deletion.
    Finish {
        job: u8,
        lost: bool,
    },
    /// A mover exits without a result, after the first deletion if `half` is set.
    Kill {
        job: u8,
        half: bool,
    },
    /// The last pod of a Job that is being deleted is gone.
    Leave(u8),
    /// A snapshot reappears after its deletion was verified.
    Reappear(usize),
}

impl stateright::Model for Model {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let cache = self.initial_cache();
        let mut state = State {
            clock: 1,
            objects: cache.objects,
            repositories: cache.repositories,
            schedule: cache.schedule,
            bytes: 7,
            jobs: [None; 2],
            lease: Lease { holder: 0, job: None },
            leader: Process {
                term: 1,
                cache,
                reconcile: None,
            },
            former: None,
            was_held: 0,
            serial: 0,
            budget: self.budget,
            violations: Violations::default(),
        };
        for member in 0..MEMBERS {
            if has(self.deleting, member) {
                self.delete(&mut state, member, false);
            }
        }
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.clock < self.clock_max {
            actions.push(Action::Tick);
        }
        self.push_user_actions(state, actions);
        if state.leader.reconcile.is_some() {
            actions.push(Action::ReconcileStep { refresh: false });
            let acts = state
                .leader
                .reconcile
                .is_some_and(|p| matches!(p.act, super::state::JobAction::Submit(_)));
            if acts && state.leader.cache.lags(state, 1) {
                actions.push(Action::ReconcileStep { refresh: true });
            }
        } else {
            for old in VIEWS {
                if old == 0 || (state.budget.stale > 0 && state.leader.cache.lags_each(state, old)) {
                    actions.push(Action::Begin { old });
                }
            }
        }
        if state.former.is_some() {
            actions.push(Action::FormerStep);
        }
        if state.budget.crashes > 0 {
            actions.push(Action::Crash);
            if state.leader.reconcile.is_some() && state.former.is_none() {
                actions.push(Action::Failover { behind: false });
                if self.hangs {
                    actions.push(Action::Failover { behind: true });
                }
            }
        }
        for job in state.jobs.iter().flatten() {
            let serial = job.serial;
            match job.phase {
                Phase::Waiting => actions.push(Action::Start(serial)),
                Phase::Running => {
                    actions.push(Action::Finish {
                        job: serial,
                        lost: false,
                    });
                    if state.budget.faults > 0 {
                        actions.push(Action::Finish {
                            job: serial,
                            lost: true,
                        });
                    }
                    if state.budget.faults > 0 || job.terminating {
                        actions.push(Action::Kill {
                            job: serial,
                            half: false,
                        });
                        actions.push(Action::Kill {
                            job: serial,
                            half: true,
                        });
                    }
                }
                Phase::Ended(_) => {}
            }
            if job.terminating && job.phase != Phase::Running {
                actions.push(Action::Leave(serial));
            }
        }
        if state.budget.faults > 0 {
            let back = (0..MEMBERS - 1).filter(|&id| !has(state.bytes, id));
            actions.extend(back.map(Action::Reappear));
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = *last;
        match action {
            Action::Tick => state.clock += 1,
            Action::Delete(member) => self.delete(&mut state, member, false),
            Action::Prune(member) => self.delete(&mut state, member, true),
            Action::Appear(member) => {
                state.budget.user_actions -= 1;
                state.change_object(member, |object| object.lifecycle = Lifecycle::Live);
            }
            Action::Skip(member) => {
                state.budget.user_actions -= 1;
                state.change_object(member, |object| object.skip = true);
            }
            Action::Acknowledge(index, note) => {
                state.budget.user_actions -= 1;
                state.change_repository(index, |repository| repository.note = note);
            }
            Action::Threshold(index, threshold) => {
                state.budget.user_actions -= 1;
                state.change_repository(index, |repository| repository.threshold = threshold);
            }
            Action::Schedule(schedule) => {
                state.budget.user_actions -= 1;
                state.schedule = schedule;
            }
            Action::Begin { old } => {
                state.budget.stale -= u8::from(old != 0);
                self.begin(&mut state, old);
            }
            Action::ReconcileStep { refresh } => self.step(&mut state, false, refresh),
            Action::FormerStep => self.step(&mut state, true, false),
            Action::Crash => {
                state.budget.crashes -= 1;
                state.leader = Process {
                    term: state.leader.term + 1,
                    cache: Cache::list(&state),
                    reconcile: None,
                };
            }
            Action::Failover { behind } => {
                state.budget.crashes -= 1;
                state.former = Some(state.leader);
                let cache = if behind {
                    self.before(&state)
                } else {
                    Cache::list(&state)
                };
                state.leader = Process {
                    term: state.leader.term + 1,
                    cache,
                    reconcile: None,
                };
            }
            Action::Start(_) | Action::Finish { .. } | Action::Kill { .. } | Action::Leave(_) => {
                self.cluster(&mut state, action);
            }
            Action::Reappear(id) => {
                state.budget.faults -= 1;
                state.bytes |= bit(id);
            }
        }
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::properties(self.drain_one_in > 0)
    }
}
