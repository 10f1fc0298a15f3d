//! Defines, independently of the production code, which deletions the model may carry out
//! (`docs/design.md#invariants`).
//!
//! The oracle runs just before a Job is submitted, on the cached Snapshots. A Snapshot that changed since
//! then causes a conflict and is not assigned.

use super::state::{
    Annotation, Cache, Lifecycle, MEMBERS, Mask, Object, REPOSITORIES, Schedule, State, bit, has,
    keeps_on_cascade, repository_of, sharer,
};

/// Whether a recorded acknowledgement covers the deletion: it is neither after the value nor after the value
/// was first seen.
pub fn covered(state: &State, skew: u8, member: usize, deleted_at: u8) -> bool {
    let repository = &state.repositories[repository_of(member)];
    match (repository.note, repository.record) {
        (Annotation::At(value), Some(record)) => {
            record.value == value && deleted_at <= value && deleted_at <= record.seen.saturating_add(skew)
        }
        (Annotation::At(_) | Annotation::Absent | Annotation::Garbage, _) => false,
    }
}

/// The smallest threshold that is not 0.
pub fn threshold(state: &State) -> Option<u8> {
    (0..REPOSITORIES)
        .map(|index| state.repositories[index].threshold)
        .filter(|threshold| *threshold != 0)
        .min()
}

/// Whether a rule retains the Snapshot's data.
pub fn keeps(objects: &[Object; MEMBERS], schedule: Schedule, member: usize) -> bool {
    objects[member].skip
        || (keeps_on_cascade(member) && schedule != Schedule::Alive)
        || sharer(member).is_some_and(|other| objects[other].lifecycle == Lifecycle::Live)
}

/// Number of unacknowledged external deletions that would destroy data, including those not yet cached.
fn wave(state: &State, skew: u8) -> usize {
    (0..MEMBERS)
        .filter(|&member| {
            let object = &state.objects[member];
            object.deleting().is_some_and(|at| {
                !object.done()
                    && (!object.pruned || has(state.was_held, member))
                    && !keeps(&state.objects, state.schedule, member)
                    && !covered(state, skew, member, at)
            })
        })
        .count()
}

/// Invariant 1: whether the Snapshot's data may be deleted.
pub fn may_delete(state: &State, skew: u8, cache: &Cache, member: usize) -> bool {
    let object = &cache.objects[member];
    let Some(at) = object.deleting() else {
        return false;
    };
    let mut objects = cache.objects;
    // Sharing is checked against the API server's state.
    if let Some(other) = sharer(member) {
        objects[other] = state.objects[other];
    }
    if keeps(&objects, state.schedule, member) {
        return false;
    }
    match threshold(state) {
        None => true,
        Some(threshold) => {
            (object.pruned && !has(state.was_held, member))
                || covered(state, skew, member, at)
                || wave(state, skew) < usize::from(threshold)
        }
    }
}

/// Invariant 2: a held deletion proceeds only after an acknowledgement or with threshold 0.
pub fn may_leave_hold(state: &State, skew: u8, cache: &Cache, member: usize) -> bool {
    !has(state.was_held, member)
        || threshold(state).is_none()
        || cache.objects[member]
            .deleting()
            .is_some_and(|at| covered(state, skew, member, at))
}

/// The elements of `set` for which `holds` is false.
pub fn without(set: Mask, holds: impl Fn(usize) -> bool) -> Mask {
    (0..MEMBERS)
        .filter(|&member| has(set, member) && !holds(member))
        .fold(0, |mask, member| mask | bit(member))
}
