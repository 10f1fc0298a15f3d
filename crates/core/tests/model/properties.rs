//! The safety, liveness and reachability properties that the deletion model is checked against.
//!
//! A leading number refers to an invariant in `docs/design.md#invariants`; 0 means that state is stored
//! before it is acted on.

use super::drain;
use super::model::Model;
use super::state::Lifecycle;
use stateright::Property;

/// Returns the safety properties and, if `drains` is set, those for liveness and reachability.
pub fn properties(drains: bool) -> Vec<Property<Model>> {
    let mut properties = vec![
        Property::<Model>::always("0: state is stored before it is acted on", |_, s| {
            !s.violations.is(0)
        }),
        Property::<Model>::always("1: only eligible data is deleted", |_, s| !s.violations.is(1)),
        Property::<Model>::always("2: a hold ends only by approval", |_, s| !s.violations.is(2)),
        Property::<Model>::always("3: at most one active batch, and one Job per Snapshot", |_, s| {
            !s.violations.is(3)
        }),
        Property::<Model>::always(
            "4: a finalizer is removed only after a retain decision or a listing",
            |_, s| !s.violations.is(4),
        ),
    ];
    if drains {
        properties.push(Property::<Model>::always(
            "2: every deletion completes or is reported as held",
            |model, s| !model.samples(s) || drain::converges(model, s),
        ));
        properties.extend(reachable());
    }
    properties
}

/// States that must be reachable, so that the safety properties are not vacuous.
pub fn reachable() -> Vec<Property<Model>> {
    vec![
        Property::<Model>::sometimes("a member is held and marked", |_, s| {
            s.objects.iter().any(|object| object.held)
        }),
        Property::<Model>::sometimes("a held deletion is submitted", |_, s| {
            let jobs = s.jobs.iter().flatten();
            jobs.fold(0, |mask, job| mask | job.members) & s.was_held != 0
        }),
        Property::<Model>::sometimes("a whole wave is gone with its data", |_, s| {
            s.bytes == 0 && s.objects.iter().all(|object| object.lifecycle == Lifecycle::Gone)
        }),
        Property::<Model>::sometimes("a former leader writes concurrently with the next", |_, s| {
            s.former.is_some() && s.leader.reconcile.is_some()
        }),
    ]
}
