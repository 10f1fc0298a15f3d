//! Translates a deletion plan into the API requests of a modeled reconcile.
//!
//! The step order must match the operator's deletion controller. Events, metrics and conditions other than
//! `DeletionHeld` affect no decision and are omitted.

use super::facts::{self, batch_name, index_of, tick};
use super::state::{
    Cache, JobAction, JobName, MEMBERS, Phase, Reconcile, Recording, State, Step, bit, done, has,
    repository_of,
};
use holdfast_core::deletion::{AcknowledgementChange, DeletionPlan, HeldChange, LatchChange};

/// The steps of a reconcile that applies a plan.
pub const PLAN_STEPS: [Step; 26] = [
    Step::Finish(0),
    Step::Finish(1),
    Step::Finish(2),
    Step::Finish(3),
    Step::Record(0),
    Step::Record(1),
    Step::Mark(0),
    Step::Mark(1),
    Step::Mark(2),
    Step::Mark(3),
    Step::Kept(0),
    Step::Kept(1),
    Step::Finalize(0),
    Step::Finalize(1),
    Step::Finalize(2),
    Step::Finalize(3),
    Step::JobAction,
    Step::Lock,
    Step::Assign(0),
    Step::Assign(1),
    Step::Assign(2),
    Step::Assign(3),
    Step::Confirm,
    Step::Create,
    Step::After(0),
    Step::After(1),
];

/// The steps of a reconcile that records a finished Job's result.
pub const RESULT_STEPS: [Step; 11] = [
    Step::SettleRepository,
    Step::SettleMember(0),
    Step::SettleRelease(0),
    Step::SettleMember(1),
    Step::SettleRelease(1),
    Step::SettleMember(2),
    Step::SettleRelease(2),
    Step::SettleMember(3),
    Step::SettleRelease(3),
    Step::Reap,
    Step::Unlock,
];

/// Stores the parts of `plan` that later steps apply.
pub fn store_plan(reconcile: &mut Reconcile, plan: &DeletionPlan, state: &State, cache: &Cache) {
    let in_job = state
        .jobs
        .iter()
        .flatten()
        .fold(0, |mask, job| mask | job.members);
    reconcile.act = match (plan.withdraw, &plan.submit) {
        (Some(_), _) => state
            .jobs
            .iter()
            .flatten()
            .find(|job| job.phase == Phase::Waiting && !job.terminating)
            .map_or(JobAction::Nothing, |job| JobAction::Withdraw(job.serial)),
        (None, Some(batch)) => JobAction::Submit(batch_name(batch)),
        (None, None) => JobAction::Nothing,
    };
    let submitted = match reconcile.act {
        JobAction::Submit(JobName { members, .. }) => members,
        JobAction::Nothing | JobAction::Withdraw(_) => 0,
    };
    reconcile.finish = done(&cache.objects, in_job);
    for decision in &plan.decisions {
        let mask = facts::members([&decision.uid]);
        if decision.verdict.is_held() {
            reconcile.judged_held |= mask;
        }
        if decision.finalizes() {
            reconcile.release |= mask;
        } else if mask & submitted == 0 {
            if decision.held_change == HeldChange::Set {
                reconcile.mark |= mask;
            }
            let assigned = (0..MEMBERS).any(|m| has(mask, m) && cache.objects[m].assignment.is_some());
            if assigned && mask & in_job == 0 {
                reconcile.unassign |= mask;
            }
        }
    }
    for repository in &plan.repositories {
        let index = index_of(&repository.key);
        reconcile.recordings[index] = match &repository.acknowledgement {
            AcknowledgementChange::Keep => Recording::Keep,
            AcknowledgementChange::Record(record) => Recording::Write(facts::record(record)),
            AcknowledgementChange::Forget => Recording::Forget,
        };
        match repository.latest_held_deletion_at {
            LatchChange::Keep => {}
            LatchChange::Raise(through) => reconcile.raise[index] = Some(tick(through)),
            LatchChange::Clear => reconcile.clear |= bit(index),
        }
    }
}

/// Whether a step would send a request.
pub fn has_work(reconcile: &Reconcile, cache: &Cache, step: Step) -> bool {
    let submitted = match reconcile.act {
        JobAction::Submit(name) => name.members,
        JobAction::Nothing | JobAction::Withdraw(_) => 0,
    };
    let settles = |member: usize| {
        let job = reconcile.settles.filter(|job| has(job.members, member))?;
        let object = &cache.objects[member];
        object.deleting().map(|_| (job, object))
    };
    match step {
        Step::Finish(member) => has(reconcile.finish, member),
        Step::Kept(index) => {
            let keeps = (0..MEMBERS).any(|m| has(reconcile.release, m) && repository_of(m) == index);
            keeps && !cache.repositories[index].scan_due
        }
        Step::Record(index) => {
            reconcile.recordings[index] != Recording::Keep || reconcile.raise[index].is_some()
        }
        Step::Mark(member) => has(reconcile.mark | reconcile.unassign, member),
        Step::Finalize(member) => has(reconcile.release, member),
        Step::JobAction => reconcile.act != JobAction::Nothing,
        Step::Lock | Step::Create => submitted != 0,
        Step::Confirm => submitted != 0 && reconcile.assigned != 0,
        Step::Assign(member) => has(submitted, member),
        Step::After(index) => has(reconcile.clear, index),
        Step::SettleRepository => reconcile.settles.is_some_and(|job| {
            let known = &cache.repositories[usize::from(job.name.repository)];
            if job.phase == Phase::Ended(None) {
                known.counted != job.serial
            } else {
                known.backoff != 0 || known.counted != 0
            }
        }),
        Step::SettleMember(member) => settles(member).is_some_and(|(job, object)| match job.phase {
            // The outcome is written only if the object will remain. Snapshot 0 models the case without that write.
            Phase::Ended(Some(reported)) if has(reported, member) => member != 0 && !object.confirmed,
            Phase::Ended(_) | Phase::Waiting | Phase::Running => object.assignment == Some(job.name),
        }),
        Step::SettleRelease(member) => settles(member).is_some_and(|(job, _)| match job.phase {
            Phase::Ended(Some(reported)) => has(reported, member),
            Phase::Ended(None) | Phase::Waiting | Phase::Running => false,
        }),
        Step::Reap => reconcile.settles.is_some(),
        Step::Unlock => reconcile.unlock,
    }
}
