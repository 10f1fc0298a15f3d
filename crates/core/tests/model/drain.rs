//! Liveness check for the deletion model: from any state, without further faults, every deletion completes or
//! is reported as held, and all complete after an acknowledgement.

use super::facts::{members, queue, time};
use super::model::{Action, Model};
use super::oracle::covered;
use super::state::{Annotation, Cache, MEMBERS, Phase, REPOSITORIES, State, has, sharer};
use holdfast_core::deletion::Wait;
use std::sync::atomic::Ordering;

/// Upper bound on the steps needed to converge.
const TURNS: usize = 400;

/// Takes one fault-free step. Returns false if only time can make progress.
fn turn(model: &Model, state: &mut State) -> bool {
    if state.leader.reconcile.is_some() {
        model.step(state, false, true);
        return true;
    }
    let job = state.jobs.iter().flatten().next().copied();
    let action = job.and_then(|job| match job.phase {
        Phase::Ended(_) => None,
        Phase::Waiting if job.terminating => Some(Action::Leave(job.serial)),
        Phase::Waiting => Some(Action::Start(job.serial)),
        Phase::Running => Some(Action::Finish {
            job: job.serial,
            lost: false,
        }),
    });
    let before = *state;
    // The operator reconciles before Jobs advance.
    model.begin(state, 0);
    if *state != before {
        return true;
    }
    if let Some(action) = action {
        model.cluster(state, action);
    }
    action.is_some()
}

/// Runs until idle. Returns false if the model does not converge.
fn settle(model: &Model, state: &mut State) -> bool {
    let mut idle = 0;
    for _ in 0..TURNS {
        if turn(model, state) {
            idle = 0;
        } else {
            idle += 1;
            state.clock += 1;
        }
        // Longer than quiet window and backoff.
        if idle > 3 {
            return true;
        }
    }
    false
}

pub fn converges(model: &Model, state: &State) -> bool {
    let mut state = *state;
    state.former = None;
    if !settle(model, &mut state) || !pending_is_explained(model, &state) {
        return false;
    }
    for index in 0..REPOSITORIES {
        let now = state.clock + model.skew;
        // The new acknowledgement must differ from the existing value.
        state.change_repository(index, |repository| {
            let taken = repository.note == Annotation::At(now);
            repository.note = Annotation::At(now + u8::from(taken));
        });
    }
    model.seen.drained.fetch_add(1, Ordering::Relaxed);
    settle(model, &mut state) && state.objects.iter().all(|object| object.deleting().is_none())
}

/// Whether every pending deletion is reported as held and is unacknowledged, or waits for a held Snapshot
/// with the same ID.
fn pending_is_explained(model: &Model, state: &State) -> bool {
    let cache = Cache::list(state);
    let queue = queue(&cache, &state.repositories, state.schedule, &state.jobs);
    let plan = (model.decide)(&queue, &model.settings, time(state.clock));
    let mut held = 0;
    for decision in &plan.decisions {
        let mask = members([&decision.uid]);
        let Some(member) = (0..MEMBERS).find(|&m| has(mask, m)) else {
            return false;
        };
        let object = &state.objects[member];
        let released = object
            .deleting()
            .is_some_and(|at| covered(state, model.skew, member, at));
        let waits = decision.deferred_by == Some(Wait::SharedWithPending)
            && sharer(member).is_some_and(|other| state.objects[other].held);
        let held_back = decision.verdict.is_held() && object.held && !released;
        if !waits && !held_back {
            return false;
        }
        held += usize::from(decision.verdict.is_held());
    }
    let holds = plan.repositories.iter().filter_map(|r| r.hold.as_ref());
    holds.map(|hold| hold.held).sum::<usize>() == held && state.jobs.iter().all(Option::is_none)
}
