//! Translates a deletion plan into the API requests of a modeled reconcile.
//!
//! The step order must match the operator's deletion controller. Events, metrics and conditions other than
//! `DeletionHeld` affect no decision and are omitted.

use super::facts::{self, batch_name, index_of, tick};
use super::state::{
    Cache, JobAction, JobName, MEMBERS, Phase, Reconcile, ReconcileStep, Recording, State, bit, done, has,
    repository_of,
};
use holdfast_core::deletion::{AcknowledgementChange, DeletionPlan, HeldChange, LatchChange};

/// The steps of a reconcile that applies a plan.
pub const PLAN_STEPS: [ReconcileStep; 26] = [
    ReconcileStep::Finish(0),
    ReconcileStep::Finish(1),
    ReconcileStep::Finish(2),
    ReconcileStep::Finish(3),
    ReconcileStep::Record(0),
    ReconcileStep::Record(1),
    ReconcileStep::Mark(0),
    ReconcileStep::Mark(1),
    ReconcileStep::Mark(2),
    ReconcileStep::Mark(3),
    ReconcileStep::Kept(0),
    ReconcileStep::Kept(1),
    ReconcileStep::Finalize(0),
    ReconcileStep::Finalize(1),
    ReconcileStep::Finalize(2),
    ReconcileStep::Finalize(3),
    ReconcileStep::JobAction,
    ReconcileStep::Lock,
    ReconcileStep::Assign(0),
    ReconcileStep::Assign(1),
    ReconcileStep::Assign(2),
    ReconcileStep::Assign(3),
    ReconcileStep::Confirm,
    ReconcileStep::Create,
    ReconcileStep::After(0),
    ReconcileStep::After(1),
];

/// The steps of a reconcile that records a finished Job's result.
pub const RESULT_STEPS: [ReconcileStep; 11] = [
    ReconcileStep::RecordInRepository,
    ReconcileStep::RecordInMember(0),
    ReconcileStep::ReleaseAfterJob(0),
    ReconcileStep::RecordInMember(1),
    ReconcileStep::ReleaseAfterJob(1),
    ReconcileStep::RecordInMember(2),
    ReconcileStep::ReleaseAfterJob(2),
    ReconcileStep::RecordInMember(3),
    ReconcileStep::ReleaseAfterJob(3),
    ReconcileStep::Reap,
    ReconcileStep::Unlock,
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
pub fn has_work(reconcile: &Reconcile, cache: &Cache, step: ReconcileStep) -> bool {
    let submitted = match reconcile.act {
        JobAction::Submit(name) => name.members,
        JobAction::Nothing | JobAction::Withdraw(_) => 0,
    };
    let finished_job = |member: usize| {
        let job = reconcile.finished_job.filter(|job| has(job.members, member))?;
        let object = &cache.objects[member];
        object.deleting().map(|_| (job, object))
    };
    match step {
        ReconcileStep::Finish(member) => has(reconcile.finish, member),
        ReconcileStep::Kept(index) => {
            let keeps = (0..MEMBERS).any(|m| has(reconcile.release, m) && repository_of(m) == index);
            keeps && !cache.repositories[index].scan_due
        }
        ReconcileStep::Record(index) => {
            reconcile.recordings[index] != Recording::Keep || reconcile.raise[index].is_some()
        }
        ReconcileStep::Mark(member) => has(reconcile.mark | reconcile.unassign, member),
        ReconcileStep::Finalize(member) => has(reconcile.release, member),
        ReconcileStep::JobAction => reconcile.act != JobAction::Nothing,
        ReconcileStep::Lock | ReconcileStep::Create => submitted != 0,
        ReconcileStep::Confirm => submitted != 0 && reconcile.assigned != 0,
        ReconcileStep::Assign(member) => has(submitted, member),
        ReconcileStep::After(index) => has(reconcile.clear, index),
        ReconcileStep::RecordInRepository => reconcile.finished_job.is_some_and(|job| {
            let known = &cache.repositories[usize::from(job.name.repository)];
            if job.phase == Phase::Ended(None) {
                known.counted != job.serial
            } else {
                known.backoff != 0 || known.counted != 0
            }
        }),
        ReconcileStep::RecordInMember(member) => {
            finished_job(member).is_some_and(|(job, object)| match job.phase {
                // The outcome is written only if the object will remain. Snapshot 0 models the case without that write.
                Phase::Ended(Some(reported)) if has(reported, member) => member != 0 && !object.confirmed,
                Phase::Ended(_) | Phase::Waiting | Phase::Running => object.assignment == Some(job.name),
            })
        }
        ReconcileStep::ReleaseAfterJob(member) => {
            finished_job(member).is_some_and(|(job, _)| match job.phase {
                Phase::Ended(Some(reported)) => has(reported, member),
                Phase::Ended(None) | Phase::Waiting | Phase::Running => false,
            })
        }
        ReconcileStep::Reap => reconcile.finished_job.is_some(),
        ReconcileStep::Unlock => reconcile.unlock,
    }
}
